//! [`Browser`]: headless Chromium, controlled over WebDriver.

use std::{path::Path, process::Stdio};

use kv_test_client::{HttpResponse, require};
use raft_rpc::TcpConnector;
use serde_json::{Value, json};
use tests::{
    cluster::{WAIT_LIMIT, free_ports, wait_until},
    process::Process,
};
use tokio::net::TcpStream;

/// WebDriver's codes for keys. Control stays down until the end of the input.
pub(crate) mod keys {
    pub(crate) const BACKSPACE: &str = "\u{e003}";
    pub(crate) const ENTER: &str = "\u{e007}";
    pub(crate) const CONTROL: &str = "\u{e009}";
    pub(crate) const ESCAPE: &str = "\u{e00c}";
    pub(crate) const END: &str = "\u{e010}";
    pub(crate) const RIGHT: &str = "\u{e014}";
    pub(crate) const DOWN: &str = "\u{e015}";
}

/// Finds the last visible element that matches a selector and contains a text. In a stack of dialogs, that is the top one.
const FIND: &str = "const [selector, text] = arguments;
    return [...document.querySelectorAll(selector)]
        .findLast((it) => it.checkVisibility() && it.textContent.includes(text)) ?? null";

pub(crate) struct Browser {
    _driver: Process,
    address: String,
    /// The path of the session.
    session: String,
}

impl Browser {
    /// Starts a browser with its files in `directory`.
    pub(crate) async fn start(directory: &Path) -> Self {
        let chromium = require::program("chromium", "chromium");
        let driver = require::program("chromedriver", "chromium-driver");
        let (port, log) = (free_ports(1), directory.join("chromedriver.log"));
        let _driver = Process::start(&driver, &[format!("--port={port}")], &log, Stdio::null());
        let address = format!("127.0.0.1:{port}");
        let connect = async || TcpStream::connect(&address).await.map_err(|it| it.to_string());
        wait_until(WAIT_LIMIT, connect).await.unwrap();

        let profile = format!("--user-data-dir={}", directory.join("chromium").display());
        let mut arguments = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            "--window-size=1280,900",
            // The browser exits when the pipe closes, so it cannot outlive the driver.
            "--remote-debugging-pipe",
            &profile,
        ];
        arguments.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            // The test's own CA signs the nodes' certificates.
            "acceptInsecureCerts": true,
            "goog:chromeOptions": { "binary": chromium, "args": arguments },
            "goog:loggingPrefs": { "browser": "SEVERE" },
        }}});
        let mut browser = Self { _driver, address, session: "/session".to_owned() };
        let started = browser.command("", capabilities).await.unwrap();
        browser.session = format!("/session/{}", started["sessionId"].as_str().unwrap());
        browser
    }

    async fn command(&self, path: &str, body: Value) -> Result<Value, String> {
        self.request("POST", path, body).await
    }

    async fn request(&self, method: &str, path: &str, body: Value) -> Result<Value, String> {
        let Self { address, session, .. } = self;
        let head = format!("{method} {session}{path} HTTP/1.1\r\nhost: {address}\r\n");
        let mut response =
            HttpResponse::to(&TcpConnector, address, &head, body.to_string().as_bytes()).await;
        let value = serde_json::from_str::<Value>(&response.text().await).unwrap()["value"].take();
        if response.status == 200 { Ok(value) } else { Err(value["message"].to_string()) }
    }

    pub(crate) async fn open(&self, url: &str) {
        self.command("/url", json!({ "url": url })).await.unwrap();
    }

    /// Continues in a new tab, and returns the previous one.
    pub(crate) async fn open_tab(&self, url: &str) -> Value {
        let previous = self.request("GET", "/window", json!({})).await.unwrap();
        let opened = self.command("/window/new", json!({ "type": "tab" })).await.unwrap();
        self.switch_to(&opened["handle"]).await;
        self.open(url).await;
        previous
    }

    pub(crate) async fn switch_to(&self, tab: &Value) {
        self.command("/window", json!({ "handle": tab })).await.unwrap();
    }

    /// Sets the width of the screen in pixels. Zero restores it.
    pub(crate) async fn set_width(&self, width: u32) {
        let params =
            json!({ "width": width, "height": 0, "deviceScaleFactor": 0, "mobile": false });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
        self.command("/goog/cdp/execute", command).await.unwrap();
    }

    /// Runs the body of a function in the page, and waits for its result.
    pub(crate) async fn run(&self, script: &str) -> Value {
        self.command("/execute/sync", json!({ "script": script, "args": [] })).await.unwrap()
    }

    /// Waits until an element that matches `selector` shows `text`.
    pub(crate) async fn sees(&self, selector: &str, text: &str) {
        self.on_element(selector, text, None).await;
    }

    pub(crate) async fn click(&self, selector: &str, text: &str) {
        self.on_element(selector, text, Some(("click", json!({})))).await;
    }

    /// Types into an element.
    pub(crate) async fn type_in(&self, selector: &str, input: &[&str]) {
        self.on_element(selector, "", Some(("value", json!({ "text": input.concat() })))).await;
    }

    pub(crate) async fn focus(&self, selector: &str) {
        self.sees(selector, "").await;
        self.run(&format!("document.querySelector({}).focus()", json!(selector))).await;
    }

    /// Presses keys, wherever the focus is.
    pub(crate) async fn press(&self, keys: &[&str]) {
        self.strike(keys, &["keyDown", "keyUp"]).await;
    }

    /// Holds keys down. Those that are down already repeat.
    pub(crate) async fn hold(&self, keys: &[&str]) {
        self.strike(keys, &["keyDown"]).await;
    }

    pub(crate) async fn release(&self, keys: &[&str]) {
        self.strike(keys, &["keyUp"]).await;
    }

    async fn strike(&self, keys: &[&str], motions: &[&str]) {
        let strokes = keys
            .iter()
            .flat_map(|key| motions.iter().map(move |it| json!({ "type": it, "value": key })));
        let keyboard =
            json!({ "type": "key", "id": "keyboard", "actions": Value::from_iter(strokes) });
        self.command("/actions", json!({ "actions": [keyboard] })).await.unwrap();
    }

    /// Waits until no element matches `selector`, not even an invisible one. A closed dialog is hidden at once, but the page
    /// removes it and acts on its result only in the next frame.
    pub(crate) async fn sees_no(&self, selector: &str) {
        let find =
            json!({ "script": "return document.querySelector(arguments[0])", "args": [selector] });
        let gone = wait_until(WAIT_LIMIT, async || {
            match self.command("/execute/sync", find.clone()).await? {
                Value::Null => Ok(()),
                _ => Err(format!("{selector} is still there")),
            }
        });
        self.expect(gone.await).await;
    }

    /// Fails if a script has thrown an exception, or violated the content security policy.
    pub(crate) async fn assert_no_script_errors(&self) {
        let log = self.command("/se/log", json!({ "type": "browser" })).await.unwrap();
        // Responses such as 401 and 409 are logged too.
        let errors = log.as_array().unwrap().iter().filter(|it| it["source"] != "network");
        assert_eq!(Value::from_iter(errors.cloned()), json!([]));
    }

    async fn find(&self, selector: &str, text: &str) -> Result<Option<String>, String> {
        let found = self
            .command("/execute/sync", json!({ "script": FIND, "args": [selector, text] }))
            .await?;
        Ok(found.as_object().and_then(|it| Some(it.values().next()?.as_str()?.to_owned())))
    }

    /// Waits for an element and acts on it. A live update may replace it in between, so the two are retried together.
    async fn on_element(&self, selector: &str, text: &str, action: Option<(&str, Value)>) {
        let done = wait_until(WAIT_LIMIT, async || {
            let id =
                self.find(selector, text).await?.ok_or(format!("no {selector} with {text:?}"))?;
            let Some((name, body)) = action.clone() else { return Ok(()) };
            self.command(&format!("/element/{id}/{name}"), body).await.map(drop)
        });
        self.expect(done.await).await;
    }

    async fn expect(&self, result: Result<(), String>) {
        if let Err(error) = result {
            self.assert_no_script_errors().await;
            let page = self.run("return document.body.innerText").await;
            panic!("{error}, in:\n{}", page.as_str().unwrap());
        }
    }
}

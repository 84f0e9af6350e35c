//! The web console in Chromium, as a user operates it.

use std::time::Duration;

use kv_client::{Client, LeaseId};
use kv_test_client::Op;
use serde_json::Value;
use tests::{
    cluster::{Cluster, node},
    kubernetes_secret, programs,
};

use crate::{
    console_browser::{
        Browser,
        keys::{BACKSPACE, CONTROL, DOWN, END, ENTER, ESCAPE, RIGHT},
    },
    secured::Secured,
};

pub(crate) async fn stored(kv: &Client, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    kv.get(key.as_ref().to_vec()).await.unwrap().map(|item| item.value.into())
}

/// Presses a dialog's button, and waits until it has closed.
pub(crate) async fn confirm(browser: &Browser, label: &str) {
    browser.click("dialog button:enabled", label).await;
    browser.sees_no("dialog").await;
}

/// One browser serves all flows, because it takes longer to start than they take to run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium"]
async fn browse_edit_and_revert() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    let browser = Browser::start(cluster.root()).await;
    cluster.set_extra_arguments(&["--http-anonymous-edit"]);
    cluster.start_all();
    let leader = cluster.wait_for_agreement().await.node;
    let (kv, url) =
        (cluster.client_of(leader).await, format!("http://{}/", cluster.endpoint(leader)));

    navigates_by_keyboard(&browser, &kv, &url).await;
    edits_without_changing_other_bytes(&browser, &kv, &url).await;
    resolves_a_conflict_and_reverts(&browser, &kv, &url).await;
    lists_leases_and_locks(&browser, &kv).await;
    lists_fit_a_phone(&browser).await;
    warns_of_broken_yaml(&browser, &kv, &url).await;
    masks_a_kubernetes_secret(&browser, &kv, &url).await;
    shows_fields_and_spaces(&browser, &kv, &url).await;
    deletes_a_folder_and_undoes_changes(&browser, &kv, &url).await;
    browser.click("#sections a", "Backups").await;
    browser.sees("main", "No backup is on record").await;
    browser.click("#sections a", "Users").await;
    browser.sees("tr", "change users and roles").await;
    assert_eq!(browser.run(include_str!("console_modules.js")).await, Value::Null);

    browser.click("#sections a", "Cluster").await;
    browser.sees("#status", "3 of 3 nodes up").await;
    browser.sees(".nodes", "Safe to restart").await;
    let dead = cluster.others(leader)[0];
    cluster.kill(dead);
    browser.sees(".problems", &format!("Node {dead} is down. One more node failure")).await;
    browser.sees(".nodes", "Not safe to restart").await;
    browser.sees(".nodes .down", "Start this node").await;
    browser.sees(".chart", "agonow").await;

    let other = cluster.others(leader)[1];
    cluster.kill(other);
    browser.sees(".problems", "nothing can be written").await;
    browser.open(&format!("{url}#/key/app/motd")).await;
    browser.sees("#stale", "its own copy").await;
    browser.sees(".code", "first").await;
    cluster.start(other);
    browser.sees_no("#stale:not([hidden])").await;
    browser.assert_no_script_errors().await;

    // A page of another origin: `/livez` of another node, which has no content security policy.
    browser.open(&format!("http://{}/livez", cluster.endpoint(other))).await;
    let put =
        format!("fetch('{url}api/key?key=forged&revision=0', {{ method: 'PUT', body: 'x' }})");
    assert_eq!(
        browser.run(&format!("return {put}.then(() => 'sent', () => 'blocked')")).await,
        "blocked"
    );
    assert_eq!(stored(&kv, "forged").await, None);
}

async fn navigates_by_keyboard(browser: &Browser, kv: &Client, url: &str) {
    let markup = "<img src=x onerror=document.title='run'>";
    kv.put_many([("app/config/a", "1"), ("app/config/b", "2"), (markup, "<b>bold</b>")])
        .await
        .unwrap();
    // A link in the form of release 0.3.0.
    browser.open(&format!("{url}#<img")).await;
    browser.sees("td", markup).await;
    browser.sees("td", "<b>bold</b>").await;
    browser.sees("[role=treeitem]", "app/2").await;

    browser.press(&["t", DOWN, DOWN, RIGHT]).await;
    browser.sees("[role=treeitem]", "config/").await;
    browser.press(&[DOWN, ENTER]).await;
    browser.sees("[role=treeitem][aria-level='4']", "b").await;
    browser.press(&[DOWN, DOWN, ENTER]).await;
    browser.sees("h1", "app/config/b").await;
    browser.sees(".code", "2").await;

    kv.put_many([("app/config/b", "live"), ("app/config/c", "3")]).await.unwrap();
    browser.sees(".code", "live").await;
    browser.sees("[role=treeitem]", "app/3").await;

    browser.press(&["/", "G", "/", "C", ENTER]).await;
    browser.sees(".content", "1 result in 4 keys").await;
    browser.sees("td", "app/config/c").await;
}

async fn edits_without_changing_other_bytes(browser: &Browser, kv: &Client, url: &str) {
    let json = r#"{"id":12345678901234567890,"price":1.10,"id":"\u00e9"}"#;
    let edited_json = json.replace("\"}", "\",\"n\":2}");
    /// The value, a part of its display, what is typed at its end, and the value after that.
    type Case<'a> = (&'a [u8], &'a str, &'a str, &'a [u8]);
    let cases: [Case<'_>; 4] = [
        (
            json.as_bytes(),
            "\"id\": 12345678901234567890,\n  \"price\": 1.10",
            &format!("{BACKSPACE}, \"n\": 2}}"),
            edited_json.as_bytes(),
        ),
        (b"\xef\xbb\xbfa\r\nb", "a\\r\nb", "\nc", b"\xef\xbb\xbfa\r\nb\r\nc"),
        (b"a\r\nb\nc\r\\n", "c\\r\\n", "\\xff", b"a\r\nb\nc\r\\n\xff"),
        (b"\xff\0<b>", "ff 00 3c 62 3e", " 0d", b"\xff\0<b>\r"),
    ];
    for (number, (value, shown, typed, expected)) in cases.into_iter().enumerate() {
        let key = [b"raw/\xff %", number.to_string().as_bytes()].concat();
        kv.put(key.clone(), value.to_vec()).await.unwrap();
        browser.open(&format!("{url}#/key/raw/%FF%20%25{number}")).await;
        browser.sees(".code", shown).await;
        browser.press(&["e"]).await;
        browser.type_in("textarea", &[CONTROL, END]).await;
        browser.type_in("textarea", &[typed, CONTROL, ENTER]).await;
        browser.sees_no("dialog").await;
        assert_eq!(stored(kv, key).await.unwrap(), expected, "case {number}");
    }
}

async fn resolves_a_conflict_and_reverts(browser: &Browser, kv: &Client, url: &str) {
    browser.open(&format!("{url}#/keys/app/")).await;
    // Only the fragment changes, so the previous page and its buttons are still there for a moment.
    browser.sees("h1", "app/").await;
    browser.click("button", "New key").await;
    browser.type_in("input[name=key]", &["motd"]).await;
    browser.type_in("textarea", &["first"]).await;
    confirm(browser, "Create").await;
    browser.sees(".code", "first").await;

    browser.click("button", "Edit").await;
    browser.type_in("textarea", &[END, " and mine", ESCAPE]).await;
    browser.sees("dialog", "Discard your changes?").await;
    kv.put("app/motd", "theirs").await.unwrap();
    browser.click("dialog button", "Save").await;
    browser.sees("dialog del", "theirs").await;
    assert_eq!(stored(kv, "app/motd").await.unwrap(), b"theirs");
    confirm(browser, "Overwrite").await;
    assert_eq!(stored(kv, "app/motd").await.unwrap(), b"first and mine");

    browser.sees(".history details:first-child ins", "first and mine").await;
    browser.click(".history summary", "created").await;
    browser.click(".history details:last-child button", "Revert to this version").await;
    confirm(browser, "Revert").await;
    assert_eq!(stored(kv, "app/motd").await.unwrap(), b"first");

    browser.click("button", "Delete").await;
    confirm(browser, "Delete").await;
    assert_eq!(stored(kv, "app/motd").await, None);
    browser.click("h1 a", "app/").await;
    browser.click(".tabs a", "Changes").await;
    browser.sees("tbody tr:first-child time", ":").await;
    browser.click("tbody tr:first-child a", "motd").await;
    browser.click("button", "Restore the deleted value").await;
    confirm(browser, "Revert").await;
    assert_eq!(stored(kv, "app/motd").await.unwrap(), b"first");
}

async fn deletes_a_folder_and_undoes_changes(browser: &Browser, kv: &Client, url: &str) {
    kv.put_many([("shop/a", "one"), ("shop/b", "one")]).await.unwrap();
    kv.put("shop/a", "two").await.unwrap();
    browser.open(&format!("{url}#/space/shop/")).await;
    browser.sees("tr", "Total218 B9 B").await;
    browser.click("button", "Export").await;
    browser.sees("dialog", "2 keys will be saved").await;
    confirm(browser, "Cancel").await;

    browser.click("button", "Delete folder").await;
    browser.sees("dialog", "2 keys will be deleted").await;
    kv.put("shop/c", "unseen").await.unwrap();
    browser.click("dialog button", "Delete").await;
    browser.sees("dialog", "3 keys will be deleted").await;
    confirm(browser, "Delete anyway").await;
    assert_eq!(stored(kv, "shop/c").await, None);

    browser.click(".tabs a", "Changes").await;
    browser.sees("tbody tr:first-child", "deleted").await;
    browser.click("tbody tr:first-child button", "Undo").await;
    browser.click("dialog summary", "shop/a").await;
    browser.sees("dialog ins", "two").await;
    confirm(browser, "Undo").await;
    assert_eq!(stored(kv, "shop/a").await.unwrap(), b"two");

    browser.sees("tbody tr:first-child", "created").await;
    browser.click("tbody tr:nth-child(4) button", "Undo from here").await;
    browser.sees("dialog", "2 keys will return").await;
    confirm(browser, "Undo").await;
    assert_eq!(
        (stored(kv, "shop/a").await, stored(kv, "shop/c").await),
        (Some("one".into()), None)
    );
}

async fn masks_a_kubernetes_secret(browser: &Browser, kv: &Client, url: &str) {
    for password in ["hunter1", "hunter2"] {
        kv.put("registry/db", kubernetes_secret(password)).await.unwrap();
    }
    let shows_password =
        async || browser.run("return document.body.innerText.includes('hunter')").await;
    browser.open(&format!("{url}#/key/registry/db")).await;
    browser.sees(".code", "password: (7 bytes, masked)").await;
    browser.sees(".diff", "is masked").await;
    assert_eq!(shows_password().await, false);
    browser.click(".value button", "Hex").await;
    browser.sees(".code", "are masked").await;
    browser.click(".value button", "Object").await;
    browser.click(".diff button", "Show secrets").await;
    browser.sees(".diff del", "password: hunter1").await;
    browser.click(".value button", "Show secrets").await;
    browser.sees(".code", "password: hunter2").await;
    browser.click(".heading button", "Edit").await;
    browser.sees("dialog", "Use kubectl edit instead").await;
    browser.click("dialog button", "Cancel").await;
    browser.sees_no("dialog").await;
    browser.click("h1 a", "registry").await;
    browser.sees("td", "Secret db").await;
    assert_eq!(shows_password().await, false);
}

async fn shows_fields_and_spaces(browser: &Browser, kv: &Client, url: &str) {
    for color in ["crimson", "teal"] {
        let metadata = r#"{"managedFields":[{"manager":"helm"}]}"#;
        let widget = format!(r#"{{"metadata":{metadata},"spec":{{"color":"{color}"}}}}"#);
        kv.put("widget ", widget).await.unwrap();
    }
    browser.open(&format!("{url}#/key/widget%20")).await;
    browser.sees("h1", r"widget\x20").await;
    browser.sees(".tree .escape", r"\x20").await;
    browser.sees(".diff ins", r#"spec.color: "teal""#).await;
    browser.sees(".code", r#""managedFields": [ … (3 lines)"#).await;
    browser.click(".value button", "Show managedFields").await;
    browser.sees(".code", "helm").await;
}

async fn warns_of_broken_yaml(browser: &Browser, kv: &Client, url: &str) {
    let cases = [
        ("routes", "a: 1\nb: 2", "\n  c: 3", true),
        ("short.yml", "a: 1", "\n\n  c: 3", true),
        ("intact", "a: 1\nb: 2", "\nc: 3", false),
        ("prose", "note: this", ": that", false),
        ("template", "a: 1\nb: @b@", "\n  c: 3", false),
    ];
    for (key, value, typed, warns) in cases {
        kv.put(key, value).await.unwrap();
        browser.open(&format!("{url}#/key/{key}")).await;
        browser.sees("h1", key).await;
        browser.click(".heading button", "Edit").await;
        browser.type_in("textarea", &[CONTROL, END]).await;
        browser.type_in("textarea", &[typed, CONTROL, ENTER]).await;
        if warns {
            browser.sees("dialog", "Line 3").await;
            assert_eq!(stored(kv, key).await.unwrap(), value.as_bytes());
            browser.click("dialog button", "Save anyway").await;
        }
        browser.sees_no("dialog").await;
        assert_eq!(stored(kv, key).await.unwrap(), [value, typed].concat().as_bytes());
    }
}

async fn lists_fit_a_phone(browser: &Browser) {
    let unreadable = "return [...document.querySelectorAll('td:not(:empty)')]
        .filter((cell) => !cell.offsetWidth || cell.getBoundingClientRect().right > 375).map((cell) => cell.textContent)";
    browser.set_width(375).await;
    for (page, text) in [("Clients", "127."), ("Events", "election"), ("Users", "root")] {
        browser.click("#sections a", page).await;
        browser.sees("h1", page).await;
        browser.sees("td", text).await;
        assert_eq!(browser.run(unreadable).await, serde_json::json!([]), "{page}");
    }
    browser.set_width(0).await;
}

async fn lists_leases_and_locks(browser: &Browser, kv: &Client) {
    let lease = kv.lease(Duration::from_secs(600)).id(LeaseId((1 << 62) + 1)).await.unwrap();
    kv.put("service/a", "up").lease(&lease).await.unwrap();
    let _held = kv.lock("nightly").value("worker 7").acquire().await.unwrap();
    browser.click("#sections a", "Leases").await;
    browser.click("td a", &lease.id().to_string()).await;
    browser.sees("h1", &lease.id().to_string()).await;
    browser.sees("td", "service/a").await;
    browser.click("#sections a", "Locks").await;
    browser.sees("tr", "nightlyheldworker 7").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium"]
async fn user_with_one_prefix_logs_in_and_edits() {
    let mut secured = Secured::start(1).await;
    let browser = Browser::start(secured.cluster.root()).await;
    for key in ["app/a", "secret/a"] {
        secured.root.run(Op::Put(key, 0)).await.unwrap();
    }
    browser.open(&format!("https://{}/", secured.cluster.endpoint(node(1)))).await;
    browser.type_in("input[name=user]", &["ci"]).await;
    browser.type_in("input[name=secret]", &["wrong", ENTER]).await;
    browser.sees("dialog .notice", "").await;
    browser.type_in("input[name=secret]", &["ci", ENTER]).await;
    browser.click("td a", "app/a").await;
    browser.sees("[role=treeitem]", "Keys you may read1").await;
    let page = browser.run("return document.body.innerText").await.to_string();
    assert!(!page.contains("secret") && !page.contains("Cluster"), "{page}");

    // The login ends during an edit, which must survive.
    browser.click("button", "Edit").await;
    browser.type_in("textarea", &["draft"]).await;
    secured.root.change_access(kv_types::AccessChange::SignOut { user: "ci".to_owned() }).await;
    browser.type_in("input[name=secret]", &["ci", ENTER]).await;
    browser.sees_no("dialog.login").await;
    confirm(&browser, "Save").await;
    browser.sees(".code", "draft").await;
    browser.sees(".history details:first-child", "by ci").await;
    browser.sees(".history details:last-child", "by alice").await;

    browser.run("location.hash = '#/cluster'").await;
    browser.sees("main", "You do not have permission").await;
    browser.click("button", "Log out").await;
    browser.sees("dialog", "This cluster requires a login").await;
    browser.assert_no_script_errors().await;
}

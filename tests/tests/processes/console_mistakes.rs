//! The web console in Chromium never confirms by a double press, hides a failure, or shows old data as current.

use std::{sync::Arc, time::Duration};

use kv_client::Client;
use kv_test_client::{FrontEnd, Op, Session, Visitor};
use kv_types::{BackupChange, BackupReport, Growing, LeaseId};
use raft_rpc::TcpConnector;
use serde_json::Value;
use tests::{
    cluster::{Cluster, node},
    programs,
};

use crate::{
    console_browser::{
        Browser,
        keys::{CONTROL, END, ENTER},
    },
    console_page::{confirm, stored},
    secured::Secured,
};

/// Opens the editor of a key, and appends to its value.
async fn edit(browser: &Browser, url: &str, key: &str, typed: &str) {
    browser.open(&format!("{url}#/key/{key}")).await;
    browser.sees("h1", key).await;
    browser.click(".heading button", "Edit").await;
    browser.type_in("textarea", &[END, typed]).await;
}

/// Waits until the dialog has done whatever a press has started, and checks that it still warns.
async fn still_warns(browser: &Browser, warning: &str) {
    browser.sees_no("dialog[aria-busy]").await;
    browser.sees("dialog .notice", warning).await;
}

async fn discard(browser: &Browser) {
    browser.click("dialog button", "Cancel").await;
    confirm(browser, "Discard").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium"]
async fn console_beside_other_clients() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    let browser = Browser::start(cluster.root()).await;
    cluster.set_extra_arguments(&["--http-anonymous-edit"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (kv, address) = (cluster.client().await, cluster.endpoint(node(1)));
    let url = format!("http://{address}/");
    browser.open(&url).await;
    // On a busy machine, a toast could go before the test has seen it.
    let keep_toasts = "const toasts = document.getElementById('toasts');
        new MutationObserver(() => (toasts.lastChild.remove = () => {})).observe(toasts, { childList: true })";
    browser.run(keep_toasts).await;

    a_second_tap_does_not_overwrite(&browser, &kv, &url).await;
    a_second_enter_does_not_confirm(&browser, &kv, &url).await;
    a_second_tap_does_not_delete(&browser, &kv, &url).await;
    a_search_stays_current(&browser, &kv).await;
    the_focus_stays_with_its_revision(&browser, &kv, &url).await;
    an_old_value_returns_whole_and_with_its_expiry(&browser, &kv, &url).await;
    a_closed_connection_is_reported(&browser, &address).await;
    a_failing_backup_is_a_problem(&browser, &kv).await;
    browser.assert_no_script_errors().await;
}

async fn a_second_tap_does_not_overwrite(browser: &Browser, kv: &Client, url: &str) {
    kv.put("motd", "first").await.unwrap();
    browser.set_width(375).await;
    edit(browser, url, "motd", " and mine").await;
    kv.put("motd", "theirs").await.unwrap();
    for _ in 0..2 {
        browser.click("dialog [type=submit]", "").await;
        still_warns(browser, "the key has changed").await;
    }
    browser.type_in("textarea", &[END]).await;
    for _ in 0..2 {
        browser.hold(&[CONTROL, ENTER]).await;
        still_warns(browser, "the key has changed").await;
    }
    browser.release(&[CONTROL, ENTER]).await;
    assert_eq!(stored(kv, "motd").await.unwrap(), b"theirs");

    // The next question takes the place of this one. An observer sees what a tap would hit, however slow the test is.
    let observe = "addEventListener('pointerdown', ({ x, y }) => {
            const observer = new MutationObserver(() => (window.hit = document.elementFromPoint(x, y).className, observer.disconnect()));
            observer.observe(document.querySelector('.question').parentNode, { childList: true });
        }, { once: true })";
    browser.run(observe).await;
    kv.put("motd", "newer").await.unwrap();
    browser.click("dialog button", "Overwrite").await;
    browser.sees("dialog del", "newer").await;
    assert_eq!(browser.run("return window.hit").await, "shield");

    // As after an attempt whose response was lost.
    kv.put("motd", "first and mine").await.unwrap();
    confirm(browser, "Overwrite").await;
    browser.sees(".toast", "Already saved").await;
    browser.set_width(0).await;
}

async fn a_second_enter_does_not_confirm(browser: &Browser, kv: &Client, url: &str) {
    browser.open(&format!("{url}#/keys")).await;
    for (key, warning) in [("motd", "already exists"), ("x.json", "Save invalid JSON?")] {
        browser.sees("h1", "All keys").await;
        let before = stored(kv, key).await;
        browser.click("button", "New key").await;
        browser.type_in("textarea", &["{broken"]).await;
        for input in [key, ""] {
            browser.type_in("input[name=key]", &[input, ENTER]).await;
            still_warns(browser, warning).await;
        }
        discard(browser).await;
        assert_eq!(stored(kv, key).await, before);
    }
}

async fn a_second_tap_does_not_delete(browser: &Browser, kv: &Client, url: &str) {
    browser.open(&format!("{url}#/key/motd")).await;
    browser.sees("h1", "motd").await;
    browser.click(".heading button", "Delete").await;
    browser.sees("dialog del", "first and mine").await;
    kv.put("motd", "unseen").await.unwrap();
    for _ in 0..2 {
        browser.click("dialog [type=submit]", "").await;
        still_warns(browser, "has changed").await;
    }
    assert_eq!(stored(kv, "motd").await.unwrap(), b"unseen");
    kv.delete("motd").await.unwrap();
    confirm(browser, "Delete anyway").await;
    browser.sees(".toast", "Already gone").await;
}

async fn a_search_stays_current(browser: &Browser, kv: &Client) {
    kv.put("city/bonn", "").await.unwrap();
    browser.type_in("input[type=search]", &["city/", ENTER]).await;
    browser.sees("td", "city/bonn").await;
    kv.delete("city/bonn").await.unwrap();
    kv.put("city/rome", "").await.unwrap();
    browser.sees("td", "city/rome").await;
    browser.sees(".content", "1 result in 1 key").await;

    // This key is no result, so only another search counts it.
    kv.put("other", "").await.unwrap();
    browser.type_in("input[type=search]", &[ENTER]).await;
    browser.sees(".content", "1 result in 2 keys").await;
}

async fn the_focus_stays_with_its_revision(browser: &Browser, kv: &Client, url: &str) {
    let revision = kv.put("log/old", "").await.unwrap().revision;
    browser.open(&format!("{url}#/changes/log/")).await;
    let undo = format!("button[data-first='{revision}']");
    browser.focus(&undo).await;
    kv.put("log/new", "").await.unwrap();
    browser.sees("td", "new").await;
    browser.sees(&format!("{undo}:focus"), "Undo").await;
}

async fn an_old_value_returns_whole_and_with_its_expiry(browser: &Browser, kv: &Client, url: &str) {
    let lease = kv.lease(Duration::from_secs(600)).await.unwrap();
    kv.put("job/token", "expiring").lease(&lease).await.unwrap();
    kv.put_many([("job/a", "1"), ("job/b", "1")]).await.unwrap();
    browser.open(&format!("{url}#/keys/job/")).await;
    browser.sees("h1", "job/").await;
    browser.click("button", "Export").await;
    browser.sees("dialog", "2 keys will be saved").await;
    browser.sees("dialog", "1 key with a lease").await;
    confirm(browser, "Cancel").await;

    lease.revoke().await.unwrap();
    kv.put_many([("job/a", "2"), ("job/b", "2")]).await.unwrap();
    let cases = [
        ("job/token", "Restore the deleted value", "whose lease has ended", "expiring"),
        ("job/a", "Revert to before", "also changed job/b", "1"),
    ];
    for (key, button, warning, value) in cases {
        browser.open(&format!("{url}#/key/{key}")).await;
        browser.sees("h1", key).await;
        browser.click("button", button).await;
        browser.sees("dialog", warning).await;
        browser.sees("dialog button:disabled", "Revert").await;
        browser.click("dialog .choice input", "").await;
        confirm(browser, "Revert").await;
        assert_eq!(stored(kv, key).await.unwrap(), value.as_bytes());
    }
}

async fn a_closed_connection_is_reported(browser: &Browser, address: &str) {
    let visitor = Visitor::new(Arc::new(TcpConnector), address.to_owned());
    let connect = async || {
        let session = Session::connect(FrontEnd::Native, Arc::new(TcpConnector), address.into());
        let session = session.await;
        session.put("other", LeaseId::NONE).await;
        let listed = visitor.get("clients").await;
        let clients = listed["clients"].as_array().unwrap().iter().map(|it| &it["client"]);
        let native = clients.filter(|it| it["protocol"] == "native");
        let newest = native.filter_map(|it| it["id"].as_u64()).max().unwrap();
        (session, format!("button[data-id='{newest}']"))
    };
    let mut both = [connect().await, connect().await];
    browser.click("#sections a", "Clients").await;
    browser.sees(&both[1].1, "Disconnect").await;
    let below =
        format!("return document.querySelector(\"tr:has({}) ~ tr {}\")", both[0].1, both[1].1);
    if browser.run(&below).await == Value::Null {
        both.reverse();
    }
    let [(upper, upper_button), (lower, lower_button)] = both;

    browser.focus(&lower_button).await;
    drop(upper);
    browser.sees_no(&upper_button).await;
    browser.sees(&format!("{lower_button}:focus"), "Disconnect").await;

    browser.press(&[ENTER]).await;
    browser.sees("dialog", "Close the connection").await;
    drop(lower);
    browser.sees_no(&lower_button).await;
    confirm(browser, "Disconnect").await;
    browser.sees(".toast", "already closed").await;
}

async fn a_failing_backup_is_a_problem(browser: &Browser, kv: &Client) {
    let (name, failure) = ("nightly".to_owned(), "the disk is full".to_owned());
    let report = BackupReport { name, failure, ..BackupReport::default() };
    kv.change_backups(BackupChange::Report(Growing(report))).await.unwrap();
    browser.click("#sections a", "Cluster").await;
    browser.sees(".problems", "The backup nightly is failing: the disk is full").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium"]
async fn console_on_a_node_that_fails() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    let browser = Browser::start(cluster.root()).await;
    cluster.set_extra_arguments(&["--http-anonymous-edit", "--raft-election", "1s"]);
    cluster.start_all();
    let leader = cluster.wait_for_agreement().await.node;
    cluster.client().await.put("motd", "first").await.unwrap();
    cluster.wait_for_equal_states().await;
    let has_no_verdicts = async || {
        browser.sees("main", "The current state is unknown").await;
        browser.sees_no(".nodes").await;
    };

    edit(&browser, &format!("http://{}/", cluster.endpoint(leader)), "motd", "!").await;
    cluster.freeze(leader);
    browser.click("dialog button", "Save").await;
    browser.sees("dialog .notice", "unknown whether anything was saved").await;
    browser.sees("dialog .notice", "does not respond in time").await;
    browser.click("dialog button", "Save").await;
    discard(&browser).await;
    browser.sees("#toasts", "unknown whether anything was saved").await;
    browser.click("#sections a", "Cluster").await;
    has_no_verdicts().await;

    cluster.thaw(leader);
    browser.sees(".nodes", "Safe to restart").await;
    cluster.kill(leader);
    has_no_verdicts().await;

    let others = cluster.others(leader);
    cluster.kill(others[0]);
    browser.open(&format!("http://{}/#/keys", cluster.endpoint(others[1]))).await;
    browser.sees("#stale", "no leader").await;
    edit(&browser, &format!("http://{}/", cluster.endpoint(others[1])), "motd", "?").await;
    browser.click("dialog button", "Save").await;
    browser.sees("dialog .notice", "Nothing was saved").await;
    browser.assert_no_script_errors().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium"]
async fn logout_ends_the_login_in_all_tabs_or_fails() {
    let mut secured = Secured::start(3).await;
    let browser = Browser::start(secured.cluster.root()).await;
    secured.root.run(Op::Put("app/private", 0)).await.unwrap();
    let log_in = async || {
        browser.type_in("input[name=secret]", &["ci", ENTER]).await;
        browser.sees_no("dialog").await;
    };
    let url = format!("https://{}/#/key/app/private", secured.endpoint());
    browser.open(&url).await;
    browser.type_in("input[name=user]", &["ci"]).await;
    log_in().await;
    browser.sees("h1", "app/private").await;

    let first = browser.open_tab(&url).await;
    browser.click("button", "Log out").await;
    browser.sees("dialog", "This cluster requires a login").await;
    browser.switch_to(&first).await;
    browser.sees("dialog", "Your login has ended").await;
    let page = browser.run("return document.body.innerText").await.to_string();
    assert!(!page.contains("private"), "{page}");
    log_in().await;

    for other in secured.cluster.others(secured.entry) {
        secured.cluster.freeze(other);
    }
    browser.click("button", "Log out").await;
    browser.sees("dialog", "You may still be logged in").await;
    browser.assert_no_script_errors().await;
}

//! The service of the client's README, in three copies.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use kv_client::{Client, Revision, WatchEvent, prefix};
use rustix::process::Signal;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, wait_until},
    process::signal_process,
    programs,
};
use tokio::process::{Child, Command};

const SOURCE: &str = include_str!("../../../kv-client/examples/service.rs");

#[test]
fn readme_shows_it_in_30_lines() {
    let code = &SOURCE[SOURCE.find("use ").unwrap()..];
    assert!(include_str!("../../../kv-client/README.md").contains(code));
    let parts = code.split("\n\n").filter(|part| !part.contains("struct "));
    assert!(parts.flat_map(str::lines).count() <= 30);
}

/// Starts a copy, and waits until it is a candidate.
async fn start(cluster: &Cluster, kv: &Client, name: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_example-service"));
    command.arg(name).env("KVCTL_ENDPOINTS", cluster.endpoints(&cluster.ids()));
    let copy = command.kill_on_drop(true).spawn().unwrap();
    let has_joined = async || (keys_of(kv, name).await == 2).then_some(()).ok_or(name.to_owned());
    wait_until(WAIT_LIMIT, has_joined).await.unwrap();
    copy
}

/// Counts the registrations and the candidacies of a copy.
async fn keys_of(kv: &Client, name: &str) -> usize {
    kv.range(prefix("shop/")).await.unwrap().items.iter().filter(|it| it.value == name).count()
}

/// Waits for a new report, and returns its author.
async fn next_report(kv: &Client, greeting: &str) -> String {
    let after = kv.revision().await.unwrap();
    let author = async || {
        let report = kv.get("shop/report").await.unwrap().filter(|it| it.mod_revision > after);
        let text = report.as_ref().map_or("none", |it| it.text().unwrap());
        text.strip_suffix(&format!(" says {greeting}")).map(str::to_owned).ok_or(text.to_owned())
    };
    wait_until(WAIT_LIMIT, author).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn it_outlasts_restarts_a_killed_node_and_a_broken_setting() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let kv = cluster.client().await.with_timeout(WAIT_LIMIT);
    let apply = |greeting, pause| {
        kv.put_many([("shop/config/greeting", greeting), ("shop/config/pause_ms", pause)])
    };
    apply("hello", "20").await.unwrap();
    let mut copies = BTreeMap::new();
    for name in ["a", "b", "c"] {
        copies.insert(name, start(&cluster, &kv, name).await);
    }
    assert_eq!(next_report(&kv, "hello").await, "a");

    apply("broken", "2O").await.unwrap();
    let leader = cluster.wait_for_agreement().await.node;
    cluster.kill(leader);
    // A candidate stops before the leader does. In the end, each copy has started on the broken setting.
    for name in ["b", "a", "c", "b"] {
        next_report(&kv, "hello").await;
        let mut copy = copies.remove(name).unwrap();
        signal_process(copy.id().unwrap(), Signal::TERM);
        assert!(copy.wait().await.unwrap().success());
        assert_eq!(keys_of(&kv, name).await, 0, "no successor waits for the lease of {name}");
        copies.insert(name, start(&cluster, &kv, name).await);
    }
    next_report(&kv, "hello").await;
    apply("again", "20").await.unwrap();
    next_report(&kv, "again").await;
    check_history(&kv).await;
}

/// Checks that each report is from the first candidate, and has none of the broken settings.
async fn check_history(kv: &Client) {
    let (last, mut queue) = (kv.revision().await.unwrap(), Vec::new());
    let mut events = kv.watch(prefix("shop/")).from_revision(Revision::FIRST).await.unwrap();
    while let Some(event) = events.try_next().await.unwrap().filter(|it| it.revision() < last) {
        let WatchEvent::Changes { changes, .. } = event else { continue };
        for change in changes {
            match (change.key.starts_with(b"shop/election/"), change.now) {
                (true, Some(candidate)) => queue.push(candidate),
                (true, None) => queue.retain(|it| it.key != change.key),
                (false, Some(report)) if report.key == "shop/report" => {
                    let (author, greeting) = report.text().unwrap().split_once(" says ").unwrap();
                    assert!(queue[0].value == author && greeting != "broken", "{report:?}");
                }
                (false, _) => {}
            }
        }
    }
}

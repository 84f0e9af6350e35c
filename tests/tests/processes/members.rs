//! Membership changes during an import: `kvctl members` grows a cluster from one node to four, replaces every node, and
//! shrinks it to one again. No write fails and no row is lost.

use std::{
    collections::BTreeMap,
    io::Write as _,
    process::{Command, Stdio},
};

use futures::StreamExt as _;
use kv_client::{Revision, WatchEvent};
use raft_core::NodeId;
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::test_data,
    programs,
};

/// The input is fed in parts, so that the import is active during every membership change.
const PARTS: usize = 9;

/// Runs a command, asserts success, and returns its JSON output.
#[track_caller]
fn kvctl(cluster: &Cluster, at: NodeId, arguments: &[&str]) -> Value {
    let all = [&["-o", "json", "--timeout", "20s"], arguments].concat();
    let output = cluster.kvctl(&[at], &all);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "kvctl {arguments:?}: {errors}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Adds a node and starts it with the command that was printed.
fn add(cluster: &mut Cluster, at: NodeId) -> NodeId {
    let port = free_ports(1);
    let addresses = format!("127.0.0.1:{}/127.0.0.1:{port}", port + 1000);
    let added = kvctl(cluster, at, &["members", "add", &addresses]);
    let command: Vec<String> = serde_json::from_value(added["command"].clone()).unwrap();
    let id = cluster.join(&command);
    assert_eq!(added["id"], Value::from(id.get()));
    id
}

fn voters(members: &Value) -> Vec<u64> {
    let members = members["members"].as_array().unwrap();
    let voters = members.iter().filter(|member| member["voter"] == Value::Bool(true));
    voters.map(|member| member["id"].as_u64().unwrap()).collect()
}

/// Asserts that a removed node logs its removal and exits.
fn assert_removed(cluster: &mut Cluster, id: NodeId) {
    assert_eq!(cluster.wait_for_exit(id), Some(3), "{}", cluster.log(id));
    let log = cluster.log(id);
    let last = log.lines().last().unwrap();
    assert!(last.contains("error: this node was removed from the cluster"), "{last}");
}

fn pairs(lines: &str) -> BTreeMap<String, String> {
    let pair = |line: &str| {
        let item: Value = serde_json::from_str(line).unwrap();
        let field = |name: &str| item[name].as_str().unwrap().to_owned();
        (field("key"), field("value"))
    };
    lines.lines().map(pair).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn every_node_is_replaced_during_an_import() {
    let packed = std::fs::File::open(test_data("cities.jsonl.zst")).unwrap();
    let input = String::from_utf8(zstd::decode_all(packed).unwrap()).unwrap();
    let lines: Vec<&str> = input.split_inclusive('\n').collect();
    let mut parts = lines.chunks(lines.len().div_ceil(PARTS));

    let mut cluster = Cluster::started(programs!(), 1).await;
    let mut import = Command::new(&cluster.programs().kvctl)
        .args([
            "--endpoints",
            &cluster.endpoint(node(1)),
            "--discover",
            "-o",
            "json",
            "import",
            "-",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = import.stdin.take().unwrap();
    let mut feed = |parts: &mut dyn Iterator<Item = &[&str]>| {
        stdin.write_all(parts.next().unwrap().concat().as_bytes()).unwrap();
    };

    // The import holds the start of a pipe back, and its writes should meet the changes.
    let kv = cluster.client().await;
    let mut changes = kv.watch(kv_client::all()).from_revision(Revision(1)).await.unwrap();
    feed(&mut parts);
    while !matches!(changes.next().await.unwrap().unwrap(), WatchEvent::Changes { .. }) {}
    drop((changes, kv));

    for expected in 2..=4 {
        feed(&mut parts);
        let id = add(&mut cluster, node(1));
        let promote = ["members", "promote", &id.to_string(), "--wait", "20s"];
        let members = kvctl(&cluster, node(1), &promote);
        assert_eq!(voters(&members).len(), expected, "{members}");
    }
    for old in 1..=4 {
        feed(&mut parts);
        let (old, at) = (node(old), node(old + 1));
        let new = add(&mut cluster, at);
        let (from, to) = (old.to_string(), new.to_string());
        let members = kvctl(&cluster, at, &["members", "replace", &from, &to, "--wait", "20s"]);
        assert!(!voters(&members).contains(&old.get()), "{members}");
        assert_removed(&mut cluster, old);
    }
    feed(&mut parts);
    assert!(parts.next().is_none(), "all of the input was given");
    drop(stdin);
    let output =
        tokio::task::spawn_blocking(move || import.wait_with_output().unwrap()).await.unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(summary["written"], Value::from(lines.len()), "no write failed");

    let last = kvctl(&cluster, node(5), &["members", "list"]);
    assert_eq!(voters(&last), [5, 6, 7, 8], "all are new");
    cluster.wait_for_equal_states().await;
    let expected = pairs(&input);
    for id in 5..=8 {
        let export = cluster.kvctl(&[node(id)], &["export", "--stale"]);
        let found = pairs(std::str::from_utf8(&export.stdout).unwrap());
        assert!(found == expected, "node {id} has {} rows of {}", found.len(), expected.len());
    }

    for gone in 5..=7 {
        let id = gone.to_string();
        wait_until(WAIT_LIMIT, async || {
            // The leader may have changed, and must hear from the other nodes first.
            let removed = cluster.kvctl(&[node(8)], &["members", "remove", &id]);
            let errors = String::from_utf8_lossy(&removed.stderr).into_owned();
            if removed.status.success() { Ok(()) } else { Err(errors) }
        })
        .await
        .unwrap();
        assert_removed(&mut cluster, node(gone));
    }
    kvctl(&cluster, node(8), &["put", "alone", "x"]);
    let count = kvctl(&cluster, node(8), &["range", "--count"]);
    assert_eq!(count["count"], Value::from(expected.len() + 1));
}

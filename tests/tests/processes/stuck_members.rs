//! `status`, `doctor` and the console tell a learner that is stuck from one that catches up slowly.

use std::fs;

use lsm_store::rng::SplitMix64;
use raft_core::NodeId;
use serde_json::Value;
use tests::{
    cluster::{Cluster, free_ports, node},
    programs,
};

use crate::{
    diagnosis::{await_output, await_status},
    tls::words,
};

/// Settings that make a new node fetch a snapshot.
#[rustfmt::skip]
pub(crate) const SHORT_LOG: [&str; 10] = [
    "--storage-log-segment", "1MiB", "--storage-memtable", "1MiB", "--storage-log-trailing-entries", "1",
    "--storage-log-trailing", "1KiB", "--storage-log-lag", "1MiB",
];

fn json(cluster: &Cluster, command: &[&str]) -> Value {
    let output = cluster.kvctl(&[node(1)], &[&["-o", "json"], command].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", words(&output)))
}

/// Adds a learner, and returns the command that starts it.
fn add_learner(cluster: &Cluster) -> Vec<String> {
    let port = free_ports(1);
    let addresses = format!("127.0.0.1:{}/127.0.0.1:{port}", port + 1000);
    let added = json(cluster, &["--timeout", "30s", "members", "add", &addresses]);
    serde_json::from_value(added["command"].clone()).unwrap()
}

/// Starts a learner that cannot store a snapshot, because a file has the name of the directory for it.
async fn join_obstructed(cluster: &mut Cluster, command: &[String]) -> NodeId {
    cluster.freeze(node(1));
    let id = cluster.join(command);
    cluster.wait_for_status(id, "has started", |_any| true).await;
    fs::write(cluster.directory(id).join("store/incoming"), "").unwrap();
    cluster.thaw(node(1));
    id
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stuck_learner_is_reported_but_slow_one_is_not() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&[&SHORT_LOG[..], &["--storage-snapshot-rate", "64KiB"]].concat());
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (client, mut rng) = (cluster.client().await, SplitMix64::new(1));
    for key in 0..96 {
        let value: Vec<u8> = (0..8 << 10).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect();
        client.put(key.to_string(), value).await.unwrap();
    }
    let (at, commands) = (cluster.endpoint(node(1)), [(); 2].map(|()| add_learner(&cluster)));
    let slow = cluster.join(&commands[0]);
    cluster.wait_for_status(slow, "knows the leader", |it| it.leader.is_some()).await;
    let stuck = join_obstructed(&mut cluster, &commands[1]).await;

    // The slow learner started first, so it has had as long to be mistaken for stuck.
    let findings =
        await_output(&cluster, &at, "doctor", 6, &format!("node {stuck}: it is stuck")).await;
    assert!(
        findings.contains(&format!("node {slow} has no vote, and has not caught up")),
        "{findings}"
    );
    assert!(!findings.contains("keeps up") && !findings.contains("promote"), "{findings}");
    let status = json(&cluster, &["status"]);
    let healthy = [0, 1, 2].map(|at| status["nodes"][at]["healthy"].as_bool());
    assert_eq!(healthy, [true, true, false].map(Some), "{status}");
    let console = r#""is_healthy":false,"problem":"it is stuck"#;
    let view = await_output(&cluster, &at, "top -o json", 0, console).await;
    assert_eq!(view.matches(r#""is_healthy":true"#).count(), 2, "{view}");

    // Without the obstacle and the limit, both catch up.
    fs::remove_file(cluster.directory(stuck).join("store/incoming")).unwrap();
    cluster.kill(node(1));
    cluster.set_extra_arguments(&SHORT_LOG);
    cluster.start(node(1));
    await_status(&cluster, &at, |it| (0..3).all(|at| it["nodes"][at]["healthy"] == true)).await;
    for id in [slow, stuck] {
        await_output(&cluster, &at, "doctor", 0, &format!("kvctl members promote {id}")).await;
    }
}

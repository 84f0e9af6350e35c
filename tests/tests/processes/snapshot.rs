//! A node catches up by snapshot after the log entries it needs were truncated.

use std::{path::Path, sync::Arc, time::Duration};

use kv_client::{Client, Consistency};
use kv_server::cli::probe::wait_until;
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    programs,
};
use tokio::sync::watch;

/// Settings that truncate the log aggressively, and throttle snapshots so that the test can interrupt them.
const SETTINGS: &[&str] = &[
    "--storage-log-segment",
    "1MiB",
    "--storage-log-trailing-entries",
    "100",
    "--storage-log-trailing",
    "256KiB",
    "--storage-log-lag",
    "1MiB",
    "--storage-memtable",
    "1MiB",
    "--storage-snapshot-rate",
    "3MiB",
];

/// The number of keys written before the node restarts.
const FIRST: u64 = 1_500;

/// Returns an incompressible value. Values written during the transfer are small, so that the node can catch up.
fn value(number: u64) -> Vec<u8> {
    let mut random = lsm_store::rng::SplitMix64::new(number);
    let words = if number < FIRST { 1_024 } else { 16 };
    (0..words).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

/// Writes continuously until `stop` is set. Returns the total number of keys.
async fn write_until_stopped(client: Client, from: u64, stop: watch::Receiver<bool>) -> u64 {
    let mut next = from;
    while !*stop.borrow() {
        client.put(format!("load/{next:06}"), value(next)).await.unwrap();
        next += 1;
    }
    next
}

/// Returns the number of snapshot tables that were received completely.
fn received(directory: &Path) -> usize {
    let snapshots = std::fs::read_dir(directory.join("store/incoming")).into_iter().flatten();
    let files = snapshots.flatten().flat_map(|snapshot| std::fs::read_dir(snapshot.path()));
    let names = files.flatten().flatten().map(|file| file.path());
    names.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).count()
}

async fn wait_for_tables(cluster: &Cluster, id: NodeId, more_than: usize) -> usize {
    let found = wait_until(WAIT_LIMIT, async || {
        let count = received(cluster.directory(id));
        if count > more_than { Ok(count) } else { Err(format!("{count} tables")) }
    });
    found.await.unwrap_or_else(|last| panic!("node {id} receives no more: {last}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn snapshot_survives_receiver_and_sender_crashes() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    cluster.set_extra_arguments(SETTINGS);
    cluster.start_all();
    let lead = cluster.wait_for_agreement().await;
    let lagging = cluster.others(lead.node)[0];
    let client = cluster.client().await;
    client.put("before", "everything").await.unwrap();
    cluster.kill(lagging);
    for from in (0..FIRST).step_by(100) {
        let puts = (from..from + 100).map(|number| {
            let put = client.put(format!("load/{number:06}"), value(number));
            async move { put.await.unwrap() }
        });
        futures::future::join_all(puts).await;
    }
    let (stop, stopping) = watch::channel(false);
    let writer = tokio::spawn(write_until_stopped(cluster.client().await, FIRST, stopping));

    cluster.start(lagging);
    let some = wait_for_tables(&cluster, lagging, 1).await;
    cluster.kill(lagging);
    cluster.start(lagging);
    wait_for_tables(&cluster, lagging, some).await;
    let sender = cluster.wait_for_leader_above(0, &cluster.others(lagging)).await;
    cluster.kill(sender.node);
    cluster.start(sender.node);

    let installed = wait_until(WAIT_LIMIT, async || {
        let log = cluster.log(lagging);
        if log.contains("snapshot installed") { Ok(()) } else { Err(String::new()) }
    });
    assert!(installed.await.is_ok(), "no snapshot was installed");
    stop.send(true).unwrap();
    let written = writer.await.unwrap();
    cluster.wait_for_equal_states().await;

    let direct = Arc::new(cluster.client_of(lagging).await);
    let stale = Consistency::Stale { max_age: Some(Duration::from_secs(60)) };
    assert!(direct.get("before").consistency(stale).await.unwrap().is_some());
    for number in 0..written {
        let found = direct.get(format!("load/{number:06}")).consistency(stale).await.unwrap();
        let found = found.unwrap_or_else(|| panic!("key {number} of {written} is lost"));
        assert!(found.value == value(number), "key {number} has the wrong value");
    }
    for (id, line) in [(lagging, "snapshot received"), (lagging, "snapshot installed")] {
        assert!(cluster.log(id).contains(line), "node {id} did not log: {line}");
    }
    let logs: String = cluster.others(lagging).into_iter().map(|id| cluster.log(id)).collect();
    assert!(
        logs.contains("snapshot made") && logs.contains("snapshot sent"),
        "the senders log the transfer"
    );
}

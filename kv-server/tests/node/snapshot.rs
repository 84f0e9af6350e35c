//! A node catches up by snapshot after the log entries it needs were truncated.

use std::{pin::pin, time::Duration};

use kv_client::{Client, Consistency};
use kv_server::config::ServerConfig;
use kv_testbed::{Calls, Cluster, Setup, until};
use tokio::{sync::watch, time::timeout};

use crate::native::other_than;

/// Truncates the log aggressively, and throttles snapshots so that the test can interrupt them.
fn configure(config: &mut ServerConfig) {
    let storage = &mut config.storage;
    (storage.log_trailing_entries, storage.log_trailing_bytes) = (100, 256 << 10);
    (storage.log_lag_bytes, storage.memtable_bytes) = (1 << 20, 1 << 20);
    storage.snapshot_bytes_a_second = 3 << 20;
}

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
fn received(cluster: &Cluster, id: u64) -> usize {
    let paths = cluster.disk(id).files.files().into_iter().map(|it| it.display().to_string());
    paths.filter(|path| path.contains("store/incoming") && path.ends_with(".sst")).count()
}

async fn wait_for_tables(cluster: &Cluster, id: u64, more_than: usize) -> usize {
    until("more tables", async || received(cluster, id) > more_than).await;
    received(cluster, id)
}

#[test]
#[ignore = "slow"]
fn snapshot_survives_receiver_and_sender_crashes() {
    Setup::nodes(3).configure(configure).run(async |cluster| {
        let lead = cluster.leader().await;
        let lagging = other_than(lead);
        let client = cluster.client();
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
        let writer = kv_runtime::spawn(write_until_stopped(cluster.client(), FIRST, stopping));

        cluster.restart(lagging).await;
        let some = wait_for_tables(cluster, lagging, 1).await;
        cluster.kill(lagging);
        cluster.restart(lagging).await;
        wait_for_tables(cluster, lagging, some).await;
        let sender = cluster.leader().await;
        cluster.kill(sender);
        cluster.restart(sender).await;

        until("a snapshot", async || cluster.log(lagging).contains("snapshot installed")).await;
        stop.send(true).unwrap();
        let written = writer.await.unwrap();
        cluster.converged().await;

        let direct = cluster.client_of(lagging);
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
        let logs: String = (1..=3).filter(|id| *id != lagging).map(|id| cluster.log(id)).collect();
        assert!(
            logs.contains("snapshot made") && logs.contains("snapshot sent"),
            "the senders log the transfer"
        );
    });
}

/// Requests a defragmentation from a node that has begun to install a snapshot.
async fn defragment_during_an_installation(cluster: &Cluster, has_closed_the_engine: bool) {
    let leader = cluster.leader().await;
    let (client, lagging) = (cluster.client_of(leader), other_than(leader));
    client.put("unflushed", "").await.unwrap();
    cluster.converged().await;
    cluster.partition(&[lagging]);
    for number in 0..FIRST / 3 {
        client.put(number.to_string(), value(number)).await.unwrap();
    }

    let stall = cluster.disk(lagging).stall_calls(Calls::Reads("kv-apply"));
    cluster.network().heal();
    until("the installation", async || stall.has_blocked()).await;
    assert!(cluster.log(lagging).contains("snapshot received"), "another job has stalled");
    let (parts, second) = (cluster.parts(lagging), Duration::from_secs(1));
    if has_closed_the_engine {
        // This is the next step of the installation, after which a simulated thread cannot be stalled.
        let engine = lsm_store::Store::clone(&parts.state.engine());
        engine.flush().unwrap();
        engine.close().unwrap();
    }
    let mut defragmentation = pin!(parts.capacity.defragment());
    let early = timeout(second, &mut defragmentation).await;
    assert!(early.is_err(), "it has ended with {early:?}");
    drop(stall);
    assert_eq!(timeout(second, defragmentation).await, Ok(Ok(None)), "after the installation");
    assert!(cluster.log(lagging).contains("snapshot installed"), "it caught up from the log");
}

/// The flush is queued behind the installation, so the engine that it was meant for never gets it.
#[test]
fn defragmentation_continues_on_the_installed_snapshot() {
    Setup::nodes(3)
        .configure(configure)
        .run(async |cluster| defragment_during_an_installation(cluster, false).await);
}

#[test]
fn defragmentation_waits_for_the_successor_of_a_closed_engine() {
    Setup::nodes(3)
        .configure(configure)
        .run(async |cluster| defragment_during_an_installation(cluster, true).await);
}

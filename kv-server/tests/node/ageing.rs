//! A cluster that runs for years, with or without restarts.

use std::time::Duration;

use futures::future::try_join_all;
use kv_client::{Client, ErrorKind, Revision, prefix};
use kv_test_client::{strict, value};
use kv_testbed::{Cluster, Setup, eventually, until};
use lsm_store::vfs::{Fault, FaultKind, FaultWhen, OpSet};
use tokio::time::{advance, sleep};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

async fn is_readable(kv: &Client, revision: Revision) -> bool {
    let read = kv.get("key").at(revision).await;
    read.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::Compacted, "{error}")).is_ok()
}

async fn restart_each(cluster: &Cluster) {
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.restart(id).await;
        cluster.leader().await;
    }
}

/// A minute stands for a week.
#[test]
fn history_stays_as_long_as_configured_although_no_node_runs_that_long() {
    let setup =
        Setup::nodes(3).configure(|it| (it.history.revisions, it.history.time) = (50, 60 * SECOND));
    setup.run(async |cluster| {
        let (kv, mut written) = (cluster.client(), Vec::new());
        for round in 0..40_usize {
            written.push(kv.revision().await.unwrap());
            try_join_all((0..20).map(|_| kv.put("key", "").into_future())).await.unwrap();
            sleep(5 * SECOND).await;
            if round % 6 == 5 {
                restart_each(cluster).await;
            }
            assert!(is_readable(&kv, written[round.saturating_sub(9)]).await, "round {round}");
            if let Some(old) = round.checked_sub(17) {
                assert!(!is_readable(&kv, written[old]).await, "round {round}");
            }
        }
    });
}

#[test]
fn hot_key_does_not_keep_the_quota_full_with_old_versions() {
    let setup = Setup::nodes(3).configure(|it| it.history.time = 30 * SECOND);
    setup.operate(|it| it.quota_bytes = 4 << 20).run(async |cluster| {
        let (kv, value) = (cluster.client(), value(100 << 10));
        let first = kv.put("key", "").await.unwrap().revision;
        for _ in 0..20 {
            kv.put("key", value.clone()).await.unwrap();
        }
        sleep(60 * SECOND).await;
        assert!(is_readable(&kv, first).await, "half of the quota is no reason to compact");

        let recent = kv.revision().await.unwrap();
        while kv.put("key", value.clone()).await.is_ok() {}
        sleep(20 * SECOND).await;
        assert!(!is_readable(&kv, first).await && is_readable(&kv, recent).await);
        sleep(20 * SECOND).await;
        eventually(async || kv.put("key", "").await).await;
    });
}

#[test]
fn connections_outlast_the_timers_of_tarpc() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        for _ in 0..10 {
            kv.put("key", "").await.unwrap();
            // A follower forwards these.
            for id in cluster.ids() {
                assert_eq!(strict::put(&cluster.etcd(id).await, "key", 0).await, "");
            }
            advance(200 * DAY).await;
            sleep(3 * SECOND).await;
        }
    });
}

/// The revisions in the history, and the bytes on disk, bytes in memory, tasks and sessions of node 1.
fn footprint(cluster: &Cluster) -> [u64; 5] {
    let node = cluster.parts(1);
    let (applied, engine) = (node.state.applied(), node.state.engine().metrics());
    let memory =
        engine.table_memory_bytes + engine.active_memtable_bytes + node.memory.total().used();
    let (disk, tasks) = (cluster.disk(1).files.used(), cluster.process(1).tasks() as u64);
    [applied.revision.since(applied.oldest_revision), disk, memory, tasks, applied.sessions]
}

#[test]
#[ignore = "slow"]
fn three_years_of_churn_and_weekly_restarts_leave_the_footprint_flat() {
    age(1);
    age(3);
}

fn age(nodes: u64) {
    let setup = Setup::nodes(nodes).configure(|it| {
        (it.history.revisions, it.history.time) = (200, 10 * DAY);
        // Otherwise, three years would not fill what a node keeps in any case.
        (it.storage.log_segment_bytes, it.storage.flush_log_bytes) = (64 << 10, 256 << 10);
        (it.storage.log_trailing_entries, it.storage.log_trailing_bytes) = (100, 64 << 10);
        it.storage.memtable_bytes = 128 << 10;
    });
    setup.run(async |cluster| {
        let mut peaks = [[0; 5]; 3];
        for week in 0..3 * 52 {
            let kv = cluster.client();
            let puts = (0..40).map(|n| {
                let put = kv.put(format!("{week}/{n}"), value(1 << 10));
                if n % 2 == 0 { put.ttl(DAY) } else { put }.into_future()
            });
            try_join_all(puts).await.unwrap();
            if week > 0 {
                kv.delete(prefix(format!("{}/", week - 1))).await.unwrap();
            }
            advance(7 * DAY).await;
            sleep(10 * SECOND).await;
            for (peak, now) in peaks[week / 52].iter_mut().zip(footprint(cluster)) {
                *peak = now.max(*peak);
            }
            restart_each(cluster).await;
        }
        // Among several nodes, a skipped week ends the leadership, and so does not count as the cluster time by which sessions expire.
        let checked = if nodes == 1 { 5 } else { 4 };
        let mut pairs = peaks[0].iter().zip(peaks[2]).take(checked);
        let is_flat = pairs.all(|(first, third)| third <= first + first / 4);
        assert!(is_flat, "{nodes} nodes; the peaks of each year: {peaks:?}");
    });
}

#[test]
fn job_that_keeps_failing_raises_an_alarm_until_it_recovers() {
    Setup::nodes(3).run(async |cluster| {
        let has_alarm =
            || cluster.parts(1).telemetry.alarms.lock().names().contains(&("job_failing", true));
        let kv = cluster.client();
        for _ in 0..180 {
            kv.put("key", "").await.unwrap();
            sleep(SECOND).await;
            assert!(!has_alarm(), "the node is healthy");
        }
        let disk = cluster.disk(1).files;
        let (when, kind, path_contains) = (FaultWhen::Always, FaultKind::Io, "EVENTS".to_owned());
        disk.add_fault(Fault { ops: OpSet::WRITES, when, kind, path_contains });
        // Its absence is an event to save.
        cluster.stop(3).await;
        sleep(55 * SECOND).await;
        assert!(!has_alarm(), "it is too early");
        until("the alarm", async || has_alarm()).await;
        assert!(cluster.log(1).contains("saving the events keeps failing"));
        let status = kv.cluster().status().await.unwrap().nodes.remove(0).status.unwrap();
        assert!(status.alarms.iter().any(|it| it.contains("keeps failing")), "{status:?}");
        disk.clear_faults();
        until("the end of the alarm", async || !has_alarm()).await;
    });
}

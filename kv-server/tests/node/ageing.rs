//! A cluster that runs for years, with or without restarts.

use std::time::Duration;

use futures::future::try_join_all;
use kv_client::{Client, ErrorKind};
use kv_test_client::{strict, value};
use kv_testbed::{Cluster, Setup, eventually};
use tokio::time::{advance, sleep};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

async fn is_readable(kv: &Client, revision: u64) -> bool {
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

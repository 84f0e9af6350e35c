//! A lack of space shortens only a default retention, only if that frees enough, and never silently.

use std::time::Duration;

use kv_client::{Client, ErrorKind};
use kv_test_client::value;
use kv_testbed::{Cluster, Setup, until};
use kv_types::{BackupChange, BackupReport, Growing, Revision};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
const QUOTA: u64 = 4 << 20;
const VALUE_BYTES: usize = 50 << 10;
const REPORT: &str = "was compacted early";

async fn is_readable(kv: &Client, revision: Revision) -> bool {
    let read = kv.get("key").at(revision).await;
    read.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::Compacted, "{error}")).is_ok()
}

/// Fills 85 % of the quota, with `history` versions of one key and the rest with live keys. Returns the first revision.
async fn fill(cluster: &Cluster, history: usize) -> u64 {
    let kv = cluster.client();
    let first = kv.put("key", "").await.unwrap().revision;
    for number in 0.. {
        let key = if number < history { "key".to_owned() } else { format!("live/{number}") };
        kv.put(key, value(VALUE_BYTES)).await.unwrap();
        if cluster.parts(1).capacity.usage().exceeds(85) {
            break;
        }
    }
    first.0
}

/// Returns whether a node with a nearly full quota keeps all its history for some minutes.
fn keeps_history(config: (usize, Duration), chosen: Option<usize>, history: usize) -> bool {
    let setup =
        Setup::nodes(1).configure(move |it| (it.history.revisions, it.history.time) = config);
    let setup = setup.operate(|it| (it.quota_bytes, it.chosen_history.revisions) = (QUOTA, chosen));
    setup.run(async |cluster| {
        let first = fill(cluster, history).await;
        sleep(2 * MINUTE).await;
        let is_kept = is_readable(&cluster.client(), Revision(first)).await;
        assert_eq!(cluster.log(1).contains(REPORT), !is_kept, "only a loss is reported");
        is_kept
    })
}

#[test]
fn default_number_of_revisions_yields_only_if_that_frees_enough() {
    // Two old versions are 2.4 % of the quota, and six are 7.3 %.
    let kept = [0, 3, 7].map(|history| keeps_history((100_000, MINUTE), None, history));
    assert_eq!(kept, [true, true, false]);
}

#[test]
fn default_retention_keeps_a_store_writable_whose_live_data_is_close_to_the_quota() {
    let setup = Setup::nodes(1).configure(|it| it.history.time = MINUTE / 6);
    setup.operate(|it| it.quota_bytes = QUOTA).run(async |cluster| {
        let kv = cluster.client();
        fill(cluster, 0).await;
        while !cluster.parts(1).capacity.usage().exceeds(95) {
            let key = format!("more/{}", kv.revision().await.unwrap());
            kv.put(key, value(VALUE_BYTES / 2)).await.unwrap();
        }
        // A tenth of the quota in all.
        for _ in 0..200 {
            kv.put("key", value(2 << 10)).await.unwrap();
            sleep(MINUTE / 30).await;
        }
    });
}

#[test]
fn chosen_number_of_revisions_outlasts_a_full_quota() {
    assert!(keeps_history((100_000, MINUTE), Some(100_000), 40));
    assert!(keeps_history((1_000, Duration::ZERO), Some(1_000), 40), "etcd's mode `revision`");
}

#[test]
fn minimum_of_etcd_flags_yields_to_the_retention_that_they_set() {
    assert!(!keeps_history((1_000, MINUTE), Some(0), 40), "etcd's mode `periodic`");
    assert!(keeps_history((1_000, 10 * MINUTE), Some(0), 40));
    assert!(!keeps_history((1_000, Duration::ZERO), Some(10), 40));
}

#[test]
fn short_disk_shortens_only_a_default_time_and_only_if_that_frees_enough() {
    const RESERVE: u64 = 4 << 20;
    for (has_time, value_bytes, is_kept) in
        [(false, VALUE_BYTES, false), (false, 10, true), (true, VALUE_BYTES, true)]
    {
        let setup = Setup::nodes(1)
            .configure(|it| (it.history.revisions, it.storage.reserve_bytes) = (10, RESERVE));
        setup.operate(|it| it.chosen_history.has_time = has_time).run(async |cluster| {
            let kv = cluster.client();
            let first = kv.put("key", "").await.unwrap().revision;
            for _ in 0..40 {
                kv.put("key", value(value_bytes)).await.unwrap();
            }
            let disk = cluster.disk(1).files;
            disk.set_capacity(Some(disk.used() + 3 * RESERVE));
            let alarms = || cluster.parts(1).telemetry.alarms.lock().names();
            until("the alarm", async || alarms().contains(&("disk_low", true))).await;
            sleep(MINUTE).await;
            assert_eq!(is_readable(&kv, first).await, is_kept, "{has_time}, {value_bytes}");
            assert!(is_readable(&kv, first + 30).await, "the last ten revisions stay");
            assert_eq!(cluster.log(1).contains(REPORT), !is_kept, "only a loss is reported");
        });
    }
}

#[test]
fn hold_of_a_backup_is_given_up_only_if_that_frees_enough() {
    Setup::nodes(1).operate(|it| it.quota_bytes = QUOTA).run(async |cluster| {
        let kv = cluster.client();
        let position = kv.put("key", "").await.unwrap().revision;
        let report = BackupReport { name: "nightly".to_owned(), position, ..Default::default() };
        kv.change_backups(BackupChange::Report(Growing(report))).await.unwrap();
        fill(cluster, 0).await;
        while !cluster.parts(1).capacity.usage().exceeds(92) {
            let key = format!("more/{}", kv.revision().await.unwrap());
            kv.put(key, value(VALUE_BYTES)).await.unwrap();
        }
        let holds_after_compaction = async || {
            kv.cluster().compact(kv.revision().await.unwrap()).await.unwrap();
            sleep(MINUTE).await;
            cluster.parts(1).state.backups().list[0].is_holding
        };
        assert!(holds_after_compaction().await, "all of it is live data");
        // It writes next to nothing, and frees an eighth.
        kv.delete(kv_client::prefix("live/1")).await.unwrap();
        assert!(!holds_after_compaction().await);
    });
}

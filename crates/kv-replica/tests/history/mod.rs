//! History retention: the leader compacts automatically, and all nodes agree on the oldest revision.

use std::time::Duration;

use kv_replica::{HistoryConfig, ReplicaConfig};
use lsm_store::vfs::CrashPolicy;

use crate::{
    harness::{Cluster, put},
    written,
};

const KEPT: Duration = Duration::from_secs(60);

fn tune(config: &mut ReplicaConfig) {
    config.history = HistoryConfig { revisions: 100, time: KEPT };
}

fn write(cluster: &mut Cluster, times: u64) {
    let leader = cluster.await_leader();
    for _ in 0..times {
        written(cluster.write(leader, &put("k", "v")));
    }
}

/// Returns the oldest revision, asserting that all nodes agree on it.
fn oldest(cluster: &mut Cluster) -> u64 {
    cluster.run(200);
    let found: Vec<u64> =
        cluster.nodes.keys().map(|id| cluster.status(*id).applied.oldest_revision.0).collect();
    assert!(found.iter().all(|oldest| *oldest == found[0]), "{found:?}");
    found[0]
}

#[test]
fn old_history_is_compacted_without_writes() {
    let mut cluster = Cluster::with(3, 1, tune);
    write(&mut cluster, 300);
    assert_eq!(oldest(&mut cluster), 1, "none of it is old");
    cluster.idle(50);
    assert_eq!(oldest(&mut cluster), 1, "still within the retention time");
    // Cluster time advances even without sessions.
    cluster.idle(30);
    assert_eq!(oldest(&mut cluster), 201, "the last 100 revisions stay");
    let quiet = cluster.status(1).last_index;
    cluster.idle(60);
    assert_eq!(cluster.status(1).last_index, quiet, "no more ticks are logged");
}

#[test]
fn revision_age_survives_leader_change() {
    let mut cluster = Cluster::with(3, 2, tune);
    write(&mut cluster, 200);
    cluster.idle(50);
    write(&mut cluster, 200);
    let leader = cluster.await_leader();
    cluster.crash(leader, CrashPolicy::LOSE_UNSYNCED);
    cluster.await_leader();
    cluster.start(leader).unwrap();
    cluster.idle(25);
    let first = oldest(&mut cluster);
    assert!((190..=202).contains(&first), "{first}: only what was there before the pause is old");
}

#[test]
fn low_disk_space_does_not_override_a_chosen_history_time() {
    let mut cluster = Cluster::with(1, 3, |config| {
        tune(config);
        config.storage.space_reserve_bytes = 1 << 20;
    });
    write(&mut cluster, 300);
    assert_eq!(oldest(&mut cluster), 1);
    let vfs = cluster.node(1).vfs.clone();
    let used: u64 = vfs.files().iter().map(|file| vfs.content(file).unwrap().len() as u64).sum();
    vfs.set_capacity(Some(used + (3 << 20)));
    assert_eq!(oldest(&mut cluster), 1);
    cluster.idle(80);
    assert_eq!(oldest(&mut cluster), 201, "the last 100 revisions stay");
}

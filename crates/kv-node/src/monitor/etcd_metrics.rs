//! The metrics that etcd's alert rules and dashboards use, under etcd's names and labels.

use kv_replica::{ReplicaStatus, Usage};
use kv_telemetry::metrics::{
    Operation,
    families::{Each, Families, label},
};
use raft_core::{NodeId, RoleKind};

use crate::monitor::Monitor;

/// The version of etcd that a node reports, because clients select features by it.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster version and the storage version that go with [`ETCD_VERSION`].
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";

const ETCD_HELP: &str = "As etcd's metric of this name.";
/// The reported size of an empty store. etcd's is never 0, and its tools divide by it.
const SIZE_MIN: u64 = 4 << 10;
/// The default of etcd's `--warning-apply-duration`.
const SLOW_APPLY_MICROS: u64 = 100_000;

/// The counters of requests: the name, the name before etcd 3.4, and what is counted.
const OPERATIONS: [(&str, &str, &[Operation]); 4] = [
    ("etcd_mvcc_put", "etcd_debugging_mvcc_put", &[Operation::Put]),
    (
        "etcd_mvcc_delete",
        "etcd_debugging_mvcc_delete",
        &[Operation::Delete, Operation::DeleteRange],
    ),
    (
        "etcd_mvcc_range",
        "etcd_debugging_mvcc_range",
        &[Operation::Get, Operation::Range, Operation::Count],
    ),
    ("etcd_mvcc_txn", "etcd_debugging_mvcc_txn", &[Operation::Transaction]),
];
const OPERATIONS_HELP: &str = "Successful requests of this kind from the clients of this node.";

/// Returns the size of the data as etcd's tools expect it.
pub fn db_size(usage: Usage) -> u64 {
    usage.used.max(SIZE_MIN)
}

pub(super) fn export(monitor: &Monitor, status: &ReplicaStatus, families: &mut Families) {
    let metrics = &monitor.telemetry.metrics;
    let hex = |id: NodeId| format!("{:x}", id.get());
    for (name, key, value) in [
        ("etcd_server_id", "server_id", hex(monitor.local.id)),
        ("etcd_server_version", "server_version", ETCD_VERSION.to_owned()),
        (
            "etcd_cluster_version",
            "cluster_version",
            ETCD_CLUSTER_VERSION.trim_end_matches(".0").to_owned(),
        ),
    ] {
        families.gauge(name, ETCD_HELP, Each([(vec![(key, value)], 1_u64)]));
    }
    let usage = monitor.capacity.usage();
    families.gauge("etcd_mvcc_db_total_size_in_bytes", ETCD_HELP, db_size(usage));
    // The engine frees space by itself, so there is no fragmentation for an operator to remove.
    families.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", ETCD_HELP, db_size(usage));
    // Absent without a quota: alerts divide by it.
    if usage.quota > 0 {
        families.gauge("etcd_server_quota_backend_bytes", ETCD_HELP, usage.quota);
    }
    families.gauge(
        "etcd_server_is_learner",
        ETCD_HELP,
        !status.membership.is_voter(monitor.local.id),
    );
    families.gauge("etcd_server_has_leader", ETCD_HELP, status.leader.is_some());
    families.gauge("etcd_server_is_leader", ETCD_HELP, status.role == RoleKind::Leader);
    families.counter("etcd_server_leader_changes_seen", ETCD_HELP, metrics.leader_changes.get());
    families.counter("etcd_server_proposals_committed", ETCD_HELP, status.commit_index.0);
    families.counter("etcd_server_proposals_applied", ETCD_HELP, status.applied.index.0);
    families.counter("etcd_server_proposals_failed", ETCD_HELP, metrics.requests.failed_writes());
    families.gauge("etcd_server_proposals_pending", ETCD_HELP, status.waiting_proposals);
    families.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        ETCD_HELP,
        metrics.log_write.counts(),
    );
    families.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        ETCD_HELP,
        metrics.apply.counts(),
    );
    let (clients, peers) = (&metrics.connections.client_traffic, &metrics.connections.peer_traffic);
    families.counter("etcd_network_client_grpc_received_bytes", ETCD_HELP, clients.received.get());
    families.counter("etcd_network_client_grpc_sent_bytes", ETCD_HELP, clients.sent.get());
    families.counter("etcd_network_peer_received_bytes", ETCD_HELP, peers.received.get());
    families.counter("etcd_network_peer_sent_bytes", ETCD_HELP, peers.sent.get());
    // Only current peers, so that a removed member does not keep an alert firing.
    let cluster = monitor.cluster.current();
    let to = |id| vec![label("To", hex(id))];
    let round_trips =
        metrics.round_trips().into_iter().filter(|(id, _)| cluster.peer(*id).is_some());
    let times = round_trips.map(|(id, counts)| (to(id), counts));
    families.histogram("etcd_network_peer_round_trip_time_seconds", ETCD_HELP, Each(times));
    let failures = metrics.send_failures.lock().clone();
    let failures =
        cluster.peers().iter().map(|it| (to(it.id), failures.get(&it.id).copied().unwrap_or(0)));
    families.counter("etcd_network_peer_sent_failures", ETCD_HELP, Each(failures));
    for (name, _old_name, operations) in OPERATIONS {
        families.counter(name, OPERATIONS_HELP, metrics.requests.succeeded(operations));
    }
    let slow_applies = metrics.apply.counts().count_above(SLOW_APPLY_MICROS);
    families.counter("etcd_server_slow_apply", ETCD_HELP, slow_applies);
    // As counters, these would get the suffix `_total`, which etcd's lack.
    families.gauge("etcd_server_health_success", ETCD_HELP, metrics.etcd.health_successes.get());
    families.gauge("etcd_server_health_failures", ETCD_HELP, metrics.etcd.health_failures.get());
    if monitor.local.settings.load().policies().has_debugging_metrics {
        export_debugging(monitor, families);
    }
    metrics.rpcs.export(families);
}

fn export_debugging(monitor: &Monitor, families: &mut Families) {
    let (metrics, applied) = (&monitor.telemetry.metrics, monitor.gate.applied());
    for (name, value) in [
        ("etcd_debugging_mvcc_current_revision", applied.revision.0),
        ("etcd_debugging_mvcc_compact_revision", applied.oldest_revision.0),
        ("etcd_debugging_mvcc_watch_stream_total", metrics.etcd.watch_streams.get()),
        ("etcd_debugging_mvcc_watcher_total", metrics.etcd.watches.get()),
        ("etcd_debugging_mvcc_db_total_size_in_bytes", db_size(monitor.capacity.usage())),
    ] {
        families.gauge(name, ETCD_HELP, value);
    }
    if let Some(keys) = monitor.key_count.get() {
        families.gauge("etcd_debugging_mvcc_keys_total", ETCD_HELP, keys);
    }
    families.counter("etcd_debugging_mvcc_events", ETCD_HELP, metrics.etcd.events.get());
    for (_name, old_name, operations) in OPERATIONS {
        families.counter(old_name, OPERATIONS_HELP, metrics.requests.succeeded(operations));
    }
}

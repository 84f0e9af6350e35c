//! [`Exposition`]: collects all metrics of a node for a scrape.
//!
//! Collection reads the disk and visits every table, so it runs on a blocking thread.

use std::{fs, sync::Arc, time::Duration};

use kv_replica::LOG_DIR;
use kv_state::level::RELEASE;
use kv_telemetry::metrics::{
    Counts,
    families::{Each, Families, Format, label},
    histogram::{BOUNDS, seconds},
};
use lsm_store::{Work, events::StallCause};
use raft_core::{NodeId, RoleKind};

use crate::{
    handle::replica::Replica,
    monitor::{Monitor, description::is_restoring, etcd_metrics, latency_metrics, limits},
    platform::Process,
};

/// The collector of a node's metrics.
#[derive(Debug)]
pub struct Exposition {
    /// The source of the values.
    pub monitor: Arc<Monitor>,
}

impl Exposition {
    /// Collects and encodes all metrics. Returns `None` if the node is shutting down.
    pub async fn text(self, format: Format) -> Option<String> {
        let replica = self.monitor.replica_status().await;
        let is_restoring = is_restoring(&self.monitor).await;
        if self.monitor.local.settings.load().policies().has_debugging_metrics {
            let revision = self.monitor.gate.applied().revision;
            self.monitor.key_count.refresh(&self.monitor.dispatcher, revision).await;
        }
        let text =
            kv_runtime::spawn_blocking(move || self.families(&replica, is_restoring).text(format));
        text.await.ok()
    }

    fn families(&self, replica: &Replica, is_restoring: bool) -> Families {
        let mut families = Families::default();
        self.requests(&mut families);
        latency_metrics::export(&self.monitor, &mut families);
        self.connections(&mut families);
        limits::export(&self.monitor, &mut families);
        self.consensus(&mut families, replica);
        self.disk(&mut families);
        self.engine(&mut families);
        families.gauge(
            "kv_restoring",
            "1 while a snapshot restore or an import from etcd is incomplete.",
            u64::from(is_restoring),
        );
        etcd_metrics::export(&self.monitor, &replica.status, &mut families);
        process_metrics(&mut families, Process::now());
        families
    }

    fn requests(&self, families: &mut Families) {
        let metrics = &self.monitor.telemetry.metrics;
        let requests = &metrics.requests;
        let outcomes = requests.outcomes().map(|(operation, outcome, count)| {
            (vec![label("op", operation.as_str()), label("result", outcome.as_str())], count)
        });
        families.counter(
            "kv_requests",
            "Client requests, by operation and result.",
            Each(outcomes),
        );
        let overloads = requests.overloads.lock().clone().into_iter();
        families.counter(
            "kv_overloads",
            "Client requests that were rejected as overloaded, by cause.",
            Each(overloads.map(|(cause, count)| (vec![label("cause", cause)], count))),
        );
        let durations = requests
            .durations()
            .map(|(operation, counts)| (vec![label("op", operation.as_str())], counts));
        families.histogram(
            "kv_request_duration_seconds",
            "Request latency, excluding watches.",
            Each(durations),
        );
        families.gauge(
            "kv_requests_in_flight",
            "Client requests in flight.",
            requests.in_flight.get(),
        );
        let memory = self.monitor.memory.total();
        families.gauge(
            "kv_client_memory_bytes",
            "Memory that is reserved for clients.",
            memory.used(),
        );
        families.gauge(
            "kv_client_memory_limit_bytes",
            "Memory budget for clients.",
            memory.capacity(),
        );
        let slow = requests
            .slow()
            .map(|(operation, count)| (vec![label("op", operation.as_str())], count));
        families.counter(
            "kv_slow_requests",
            "Requests that took longer than `log.slow`.",
            Each(slow),
        );
        families.gauge(
            "kv_watches",
            "Watches that wait for a change.",
            self.monitor.watchers.count(),
        );
        families.counter("kv_watch_events", "Events sent to watches.", metrics.watch_events.get());
        families.gauge(
            "kv_reads_queued",
            "Calls whose reads wait for a reader thread.",
            self.monitor.gate.queues.len(),
        );
        families.counter(
            "kv_read_seconds",
            "Time that reader threads spent on reads.",
            seconds(metrics.read_time_us.get()),
        );
        families.counter(
            "kv_forwarded",
            "Requests forwarded to the leader.",
            self.monitor.telemetry.metrics.forwarded.get(),
        );
    }

    fn connections(&self, families: &mut Families) {
        let connections = &self.monitor.telemetry.metrics.connections;
        let open = [
            ("client", "native", &connections.clients),
            ("client", "http", &connections.http),
            ("peer", "native", &connections.peers),
        ];
        let open = open.map(|(port, kind, gauge)| {
            (vec![label("port", port), label("kind", kind)], gauge.get())
        });
        families.gauge("kv_connections", "Open incoming connections.", Each(open));
        let refused = connections.refused();
        let refused =
            refused.into_iter().map(|(reason, count)| (vec![label("reason", reason)], count));
        families.counter(
            "kv_connections_refused",
            "Connections refused or cut, by reason.",
            Each(refused),
        );
        let logins = &self.monitor.telemetry.metrics.logins;
        let logins = [("ok", &logins.accepted), ("refused", &logins.refused)];
        let logins = logins.map(|(result, count)| (vec![label("result", result)], count.get()));
        families.counter("kv_logins", "Logins by password, key or token.", Each(logins));
        families.counter(
            "kv_audit_dropped",
            "Lines of the audit log that were lost.",
            self.monitor.telemetry.audit.dropped.get(),
        );
        let ports = [("client", &connections.client_traffic), ("peer", &connections.peer_traffic)];
        let received =
            ports.map(|(port, traffic)| (vec![label("port", port)], traffic.received.get()));
        families.counter(
            "kv_received_bytes",
            "Bytes received, connections made by this node included.",
            Each(received),
        );
        let sent = ports.map(|(port, traffic)| (vec![label("port", port)], traffic.sent.get()));
        families.counter(
            "kv_sent_bytes",
            "Bytes sent, connections made by this node included.",
            Each(sent),
        );
    }

    fn consensus(&self, families: &mut Families, replica: &Replica) {
        let (status, metrics) = (&replica.status, &self.monitor.telemetry.metrics);
        let role = |name, is| (vec![label("role", name)], is);
        let is_voter = status.membership.is_voter(self.monitor.local.id);
        let follows = status.role == RoleKind::Follower;
        let elects = matches!(status.role, RoleKind::PreCandidate | RoleKind::Candidate);
        let roles = [
            role("leader", status.role == RoleKind::Leader),
            role("follower", follows && is_voter),
            role("learner", follows && !is_voter),
            role("candidate", elects),
        ];
        families.gauge("kv_raft_role", "1 for the role that the node has now.", Each(roles));
        families.gauge(
            "kv_raft_has_leader",
            "Whether the node knows of a leader.",
            status.leader.is_some(),
        );
        families.gauge("kv_raft_term", "Term of the last election.", status.term.0);
        families.gauge("kv_raft_last_index", "Last entry of the log.", status.last_index.0);
        families.gauge(
            "kv_raft_durable_index",
            "Last entry on this node's disk.",
            status.durable_index.0,
        );
        families.gauge(
            "kv_raft_commit_index",
            "Last entry known to be committed.",
            status.commit_index.0,
        );
        families.gauge(
            "kv_raft_uncommitted_age_seconds",
            "Age of the oldest uncommitted entry, on the leader.",
            replica.commits.age.as_secs_f64(),
        );
        families.gauge(
            "kv_raft_applied_index",
            "Last entry applied to the data.",
            status.applied.index.0,
        );
        families.counter("kv_raft_elections", "Elections that the node began.", status.elections);
        families.counter(
            "kv_raft_role_changes",
            "Changes of the node's role.",
            status.role_changes,
        );
        families.gauge(
            "kv_raft_proposals_waiting",
            "Writes that are not committed yet.",
            status.waiting_proposals,
        );
        families.gauge(
            "kv_raft_reads_waiting",
            "Reads that wait until a quorum confirms the leader.",
            status.waiting_reads,
        );

        let peer = |id: NodeId| vec![label("peer", id)];
        let lag = |matched: u64| status.last_index.0.saturating_sub(matched);
        let lags = replica.peers.iter().map(|it| (peer(it.id), lag(it.matched.0)));
        families.gauge(
            "kv_raft_peer_lag_entries",
            "Entries that a peer lacks; on the leader.",
            Each(lags),
        );
        let inflight = replica.peers.iter().map(|it| (peer(it.id), it.inflight_bytes));
        families.gauge(
            "kv_raft_peer_inflight_bytes",
            "Bytes of entries in flight to a peer; on the leader.",
            Each(inflight),
        );
        let round_trips = metrics.round_trips();
        let times = round_trips.into_iter().map(|(id, counts)| (peer(id), counts));
        families.histogram(
            "kv_raft_peer_round_trip_seconds",
            "Round-trip time from the leader to a peer, including its log write.",
            Each(times),
        );
        let cluster = self.monitor.cluster.current();
        let links = cluster.peers().iter().map(|it| (peer(it.id), it.link.status().connected));
        families.gauge(
            "kv_raft_peer_connected",
            "Whether this node is connected to a peer.",
            Each(links),
        );
        families.counter(
            "kv_raft_dropped_batches",
            "Batches of messages dropped because the queue was full.",
            self.monitor.telemetry.metrics.dropped_batches.get(),
        );
        families.histogram(
            "kv_raft_commit_duration_seconds",
            "Time to commit the writes of a call.",
            metrics.commit.counts(),
        );
        families.histogram(
            "kv_log_write_duration_seconds",
            "Time of one append to the log and its sync.",
            metrics.log_write.counts(),
        );
        families.counter(
            "kv_log_entries",
            "Entries written to the log.",
            metrics.log_entries.get(),
        );
        families.histogram(
            "kv_apply_duration_seconds",
            "Time to apply a batch of committed entries.",
            metrics.apply.counts(),
        );

        families.gauge("kv_revision", "Revision of the data.", status.applied.revision.0);
        let uptime = Duration::from_micros(self.monitor.local.clock.now().0);
        families.gauge(
            "kv_data_age_seconds",
            "Time since the data was last known to be current, or else since the start.",
            self.monitor.consensus.data_age.get().unwrap_or(uptime).as_secs_f64(),
        );
        families.gauge(
            "kv_oldest_revision",
            "Oldest revision that can be read.",
            status.applied.oldest_revision.0,
        );
        if let Some(backup) = kv_types::from_unix_ms(status.applied.backup_unix_ms) {
            let help = "Age of the state in the latest backup; absent before the first one.";
            families.gauge(
                "kv_backup_age_seconds",
                help,
                kv_runtime::wall_clock().duration_since(backup).unwrap_or_default().as_secs(),
            );
        }
        self.monitor.backup_metrics(families);
        families.gauge(
            "kv_sessions",
            "Client sessions, which deduplicate retried writes.",
            status.applied.sessions,
        );
        families.gauge("kv_leases", "Active leases.", replica.leases);
        let alarms = self.monitor.telemetry.alarms.lock().names();
        let alarms = alarms.map(|(name, is_active)| (vec![label("name", name)], is_active));
        families.gauge("kv_alarm", "1 while the alarm is active.", Each(alarms));
        if let Some(expires_at) = self.monitor.tls.as_ref().and_then(|tls| tls.expires_at()) {
            let help =
                "Earliest expiry among the node's certificates and their CAs, as a Unix timestamp.";
            families.gauge("kv_tls_expiry_timestamp_seconds", help, expires_at);
        }
        let clients = self.monitor.client_certificates();
        if let Some(expires_at) = clients.iter().map(|it| it.validity.not_after).min() {
            let help =
                "Earliest expiry among the certificates of recent clients, as a Unix timestamp.";
            families.gauge("kv_tls_client_expiry_timestamp_seconds", help, expires_at);
        }
        let level = status.applied.level.get();
        let build = [(vec![label("version", RELEASE), label("level", level)], 1_u64)];
        families.gauge(
            "kv_build_info",
            "Release of the program, and the cluster's level.",
            Each(build),
        );
    }

    fn disk(&self, families: &mut Families) {
        // Both metrics are absent if the data is not on a real file system.
        if let Ok(disk) = rustix::fs::statvfs(&self.monitor.local.data_dir) {
            let (free, size) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
            families.gauge("kv_disk_free_bytes", "Free space on the disk with the data.", free);
            families.gauge("kv_disk_size_bytes", "Size of the disk with the data.", size);
        }
        if let Ok(files) = fs::read_dir(self.monitor.local.data_dir.join(LOG_DIR)) {
            let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
            families.gauge("kv_log_bytes", "Size of the log's files.", sizes.sum::<u64>());
        }
        let metrics = &self.monitor.telemetry.metrics;
        let both = |received: u64, sent: u64| {
            Each(
                [("received", received), ("sent", sent)]
                    .map(|(direction, count)| (vec![label("direction", direction)], count)),
            )
        };
        let (received, sent) = (metrics.snapshots_received.get(), metrics.snapshots_sent.get());
        families.counter(
            "kv_snapshots",
            "Snapshots exchanged with other nodes.",
            both(received, sent),
        );
        let (received, sent) =
            (metrics.snapshot_bytes_received.get(), metrics.snapshot_bytes_sent.get());
        families.counter(
            "kv_snapshot_bytes",
            "Bytes of snapshots exchanged with other nodes.",
            both(received, sent),
        );
    }

    fn engine(&self, families: &mut Families) {
        let engine = self.monitor.state.engine();
        let metrics = engine.metrics();
        let mut levels: Vec<(usize, u64)> = Vec::new();
        for level in
            metrics.partitions.iter().flat_map(|partition| partition.levels.iter().enumerate())
        {
            let (number, level) = level;
            levels.resize(levels.len().max(number + 1), (0, 0));
            levels[number].0 += level.tables;
            levels[number].1 += level.bytes;
        }
        let by_level = |number: usize| vec![label("level", number)];
        let tables =
            levels.iter().enumerate().map(|(number, (tables, _))| (by_level(number), *tables));
        families.gauge("kv_store_tables", "Tables of the storage engine.", Each(tables));
        let bytes =
            levels.iter().enumerate().map(|(number, (_, bytes))| (by_level(number), *bytes));
        families.gauge("kv_store_table_bytes", "Size of the tables.", Each(bytes));
        let blobs = metrics.blobs;
        families.gauge("kv_store_blob_files", "Files that hold the large values.", blobs.files);
        families.gauge("kv_store_blob_bytes", "Size of the blob files.", blobs.bytes);
        families.gauge(
            "kv_store_blob_garbage_bytes",
            "Discarded values that are still in blob files.",
            blobs.garbage_bytes,
        );
        families.gauge(
            "kv_store_tables_to_convert",
            "Tables that have yet to be converted to the format of the feature level.",
            blobs.tables_to_convert,
        );
        let usage = self.monitor.capacity.usage();
        families.gauge(
            "kv_quota_used_bytes",
            "Size of the data that `quota.size` limits: tables, blob files and memtables.",
            usage.used,
        );
        // Absent without a quota: alerts divide by it.
        if usage.quota > 0 {
            families.gauge("kv_quota_bytes", "The setting `quota.size`.", usage.quota);
        }
        let memtables = metrics.active_memtable_bytes + metrics.frozen_memtable_bytes;
        families.gauge(
            "kv_store_memtable_bytes",
            "Memory for data that is not in tables yet.",
            memtables,
        );
        let cache = &metrics.cache;
        families.gauge("kv_store_cache_bytes", "Memory for blocks of tables.", cache.bytes());
        let hits = cache.data.hits + cache.index.hits + cache.filter.hits;
        families.counter("kv_store_cache_hits", "Blocks found in memory.", hits);
        families.counter("kv_store_cache_misses", "Blocks read from files.", cache.misses());

        let times = |work, sum: u64| Counts::of_micros(sum, engine.durations(work, &BOUNDS));
        let flushes = times(Work::Flush, metrics.flush_micros.sum);
        families.histogram(
            "kv_store_flush_duration_seconds",
            "Time to write data from memory to tables.",
            flushes,
        );
        let compactions = times(Work::Compaction, metrics.compaction_micros.sum);
        families.histogram(
            "kv_store_compaction_duration_seconds",
            "Duration of table compactions.",
            compactions,
        );
        let bytes = [
            ("read", metrics.compaction_bytes_read),
            ("written", metrics.compaction_bytes_written),
        ]
        .map(|(direction, bytes)| (vec![label("direction", direction)], bytes));
        families.counter(
            "kv_store_compaction_bytes",
            "Bytes read and written by compactions.",
            Each(bytes),
        );
        families.gauge(
            "kv_store_compaction_debt_bytes",
            "Bytes that compactions have yet to write.",
            metrics.compaction_debt,
        );
        let waits = &metrics.stall_micros;
        let stalls = [
            ("memtables", StallCause::Memtables, waits.memtables.sum),
            ("level0", StallCause::Level0, waits.level0.sum),
            ("debt", StallCause::Debt, waits.debt.sum),
        ]
        .map(|(name, cause, sum)| (vec![label("cause", name)], times(Work::Stall(cause), sum)));
        families.histogram(
            "kv_store_stall_duration_seconds",
            "Time that writes waited for flushes and compactions.",
            Each(stalls),
        );
        families.gauge(
            "kv_store_damaged_tables",
            "Tables with unreadable data.",
            metrics.damaged_tables,
        );
        families.counter(
            "kv_store_job_failures",
            "Flushes and compactions that failed and were retried.",
            metrics.job_failures,
        );
    }
}

/// Adds the standard process metrics.
fn process_metrics(families: &mut Families, process: Process) {
    if let Some(started_at) = process.started_at {
        let help = "Start time of the process, as a Unix timestamp.";
        families.gauge("process_start_time_seconds", help, started_at);
    }
    families.counter("process_cpu_seconds", "CPU time of the process.", process.cpu_seconds);
    if let Some(bytes) = process.resident_bytes {
        families.gauge("process_resident_memory_bytes", "Memory of the process.", bytes);
    }
    if let Some(count) = process.open_files {
        families.gauge("process_open_fds", "Open files and connections.", count);
    }
    if let Some(limit) = process.files_max {
        families.gauge("process_max_fds", "Limit on open files and connections.", limit);
    }
}

//! The rows of the settings table, and the parsers of their values.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use crate::sizing::Sizing;
use kv_state::{
    OPERATIONS_MAX,
    limits::{TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX},
};

use super::Setting;
use crate::settings::{ListenAddress, LogFormat, cluster, members, tls};
use kv_types::units::{self, show_duration, show_size};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(60 * 60);
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Returns an error message if `value` is outside `range`.
fn outside<T: PartialOrd + Copy>(
    value: T,
    range: &RangeInclusive<T>,
    show: impl Fn(T) -> String,
) -> Option<String> {
    let (least, most) = (*range.start(), *range.end());
    let bound = match value {
        _ if value < least => format!("at least {}", show(least)),
        _ if value > most => format!("at most {}", show(most)),
        _ => return None,
    };
    Some(format!("is {}, but must be {bound}", show(value)))
}

fn count(text: &str) -> Result<usize, String> {
    text.trim().parse().map_err(|error| format!("invalid number `{text}`: {error}"))
}

fn size(text: &str) -> Result<usize, String> {
    usize::try_from(units::size(text)?)
        .map_err(|error| format!("`{text}` is more than this machine can address: {error}"))
}

fn optional_listeners(text: &str) -> Result<Vec<ListenAddress>, String> {
    if text.is_empty() { Ok(Vec::new()) } else { ListenAddress::parse_list(text) }
}

fn show_required(listeners: &[ListenAddress]) -> Option<String> {
    (!listeners.is_empty()).then(|| ListenAddress::show_list(listeners))
}

fn show_usize(bytes: usize) -> String {
    u64::try_from(bytes).map_or_else(|_| bytes.to_string(), show_size)
}

fn switch(text: &str) -> Result<bool, String> {
    text.trim()
        .parse()
        .map_err(|_neither| format!("invalid value `{text}`: expected true or false"))
}

fn optional_file(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

fn show_file(file: Option<&PathBuf>) -> String {
    file.map(|file| file.display().to_string()).unwrap_or_default()
}

fn cluster_id(text: &str) -> Result<u128, String> {
    let is_id = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let id = u128::from_str_radix(text, 16).ok().filter(|id| is_id && *id != 0);
    id.ok_or_else(|| {
        format!("invalid cluster id `{text}`: expected the 32 hexadecimal digits that `kvctl members add` prints")
    })
}

/// Defines a duration setting with a range.
macro_rules! duration {
    ($name:literal, $flag:literal, $variable:literal, $($field:ident).+, $range:expr, $help:literal) => {
        Setting { name: $name, flag: $flag, variable: $variable, value_name: "DURATION", help: $help,
            set: |draft, text| { draft.$($field).+ = units::duration(text)?; Ok(()) },
            show: |draft| Some(show_duration(draft.$($field).+)),
            check: |draft| outside(draft.$($field).+, &$range, show_duration) }
    };
}

/// Defines a memory size setting with a range.
macro_rules! size {
    ($name:literal, $flag:literal, $variable:literal, $($field:ident).+, $range:expr, $help:literal) => {
        Setting { name: $name, flag: $flag, variable: $variable, value_name: "SIZE", help: $help,
            set: |draft, text| { draft.$($field).+ = size(text)?; Ok(()) },
            show: |draft| Some(show_usize(draft.$($field).+)),
            check: |draft| outside(draft.$($field).+ as u64, &$range, show_size) }
    };
}

/// Defines a disk size setting with a range.
macro_rules! file_size {
    ($name:literal, $flag:literal, $variable:literal, $($field:ident).+, $range:expr, $help:literal) => {
        Setting { name: $name, flag: $flag, variable: $variable, value_name: "SIZE", help: $help,
            set: |draft, text| { draft.$($field).+ = units::size(text)?; Ok(()) },
            show: |draft| Some(show_size(draft.$($field).+)),
            check: |draft| outside(draft.$($field).+, &$range, show_size) }
    };
}

/// Defines an integer setting with a range.
macro_rules! count {
    ($name:literal, $flag:literal, $variable:literal, $($field:ident).+, $range:expr, $help:literal) => {
        Setting { name: $name, flag: $flag, variable: $variable, value_name: "N", help: $help,
            set: |draft, text| { draft.$($field).+ = count(text)?; Ok(()) },
            show: |draft| Some(draft.$($field).+.to_string()),
            check: |draft| outside(draft.$($field).+, &$range, |count| count.to_string()) }
    };
}

/// Defines a boolean setting.
macro_rules! switch {
    ($name:literal, $flag:literal, $variable:literal, $($field:ident).+, $help:literal) => {
        Setting { name: $name, flag: $flag, variable: $variable, value_name: "", help: $help,
            set: |draft, text| { draft.$($field).+ = switch(text)?; Ok(()) },
            show: |draft| Some(draft.$($field).+.to_string()),
            check: |_draft| None }
    };
}

/// Defines a TLS file setting.
macro_rules! tls_file {
    ($name:literal, $flag:literal, $variable:literal, $field:ident, $help:literal) => {
        Setting {
            name: $name,
            flag: $flag,
            variable: $variable,
            value_name: "FILE",
            help: $help,
            set: |draft, text| {
                draft.tls.$field = PathBuf::from(text);
                Ok(())
            },
            show: |draft| Some(draft.tls.$field.display().to_string()),
            check: |_draft| None,
        }
    };
}

/// Defines a TLS setting that is a list of names.
macro_rules! tls_list {
    ($name:literal, $flag:literal, $variable:literal, $($field:ident).+, $help:literal) => {
        Setting { name: $name, flag: $flag, variable: $variable, value_name: "LIST", help: $help,
            set: |draft, text| {
                let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
                draft.tls.$($field).+ = names.map(str::to_owned).collect();
                Ok(())
            },
            show: |draft| Some(draft.tls.$($field).+.join(",")),
            check: |_draft| None }
    };
}

/// All settings, grouped by section.
#[rustfmt::skip]
pub static SETTINGS: &[Setting] = &[
    Setting { name: "node.id", flag: "id", variable: "KV_ID", value_name: "N",
        help: "Id of the node, unique in the cluster",
        set: |draft, text| { draft.node_id = Some(cluster::parse_node_id(text.trim())?); Ok(()) },
        show: |draft| draft.node_id.map(|id| id.to_string()),
        check: |_draft| None },
    Setting { name: "node.data-dir", flag: "data-dir", variable: "KV_DATA_DIR", value_name: "DIR",
        help: "Directory for all data of the node; created if missing",
        set: |draft, text| {
            if text.is_empty() {
                return Err("the directory name is empty".to_owned());
            }
            draft.data_dir = Some(PathBuf::from(text));
            Ok(())
        },
        show: |draft| draft.data_dir.as_ref().map(|dir| dir.display().to_string()),
        check: |_draft| None },
    Setting { name: "node.listen-client", flag: "listen-client", variable: "KV_LISTEN_CLIENT", value_name: "ADDR",
        help: "Addresses to listen on for clients: HOST:PORT, or URLs whose scheme (http, https, unix, unixs) decides on TLS",
        set: |draft, text| { draft.operations.listen.client = ListenAddress::parse_list(text)?; Ok(()) },
        show: |draft| show_required(&draft.operations.listen.client),
        check: |_draft| None },
    Setting { name: "node.listen-peer", flag: "listen-peer", variable: "KV_LISTEN_PEER", value_name: "ADDR",
        help: "Addresses to listen on for other nodes: HOST:PORT, or http and https URLs",
        set: |draft, text| { draft.operations.listen.peer = ListenAddress::parse_list(text)?; Ok(()) },
        show: |draft| show_required(&draft.operations.listen.peer),
        check: |_draft| None },
    Setting { name: "node.cluster", flag: "cluster", variable: "KV_CLUSTER", value_name: "LIST",
        help: "Initial members of a new cluster, the same list on every node: `1=PEER_ADDR/CLIENT_ADDR,2=…`",
        set: |draft, text| { draft.cluster = Some(cluster::parse(text)?); Ok(()) },
        show: |draft| draft.cluster.as_ref().map(cluster::show),
        check: |_draft| None },
    switch!("node.join", "join", "KV_JOIN", join,
        "Join an existing cluster, which has added this node, instead of starting a new one"),
    Setting { name: "node.cluster-id", flag: "cluster-id", variable: "KV_CLUSTER_ID", value_name: "ID",
        help: "Id of the cluster to join, which `kvctl members add` prints. With `--cluster`, that list holds the new addresses of this cluster",
        set: |draft, text| { draft.cluster_id = Some(cluster_id(text.trim())?); Ok(()) },
        show: |draft| draft.cluster_id.map(|id| format!("{id:032x}")),
        check: |_draft| None },
    Setting { name: "node.name", flag: "name", variable: "KV_NAME", value_name: "NAME",
        help: "Name of the node, unique in the cluster; with `--peers`, the host name by default",
        set: |draft, text| { draft.operations.members.name = members::parse_name(text.trim())?; Ok(()) },
        show: |draft| Some(draft.operations.members.name.clone()),
        check: |_draft| None },
    Setting { name: "node.peers", flag: "peers", variable: "KV_PEERS", value_name: "LIST",
        help: "Names and peer URLs of the nodes, instead of `--id` and `--cluster`: `NAME=http://HOST:PORT,…`",
        set: |draft, text| { draft.operations.members.peers = members::parse_peers(text)?; Ok(()) },
        show: |draft| Some(members::show_peers(&draft.operations.members.peers)),
        check: |_draft| None },
    Setting { name: "node.advertise-peer", flag: "advertise-peer", variable: "KV_ADVERTISE_PEER", value_name: "URLS",
        help: "URLs at which other nodes reach this one; by default, its entry in `--peers`",
        set: |draft, text| { draft.operations.members.advertise_peer = members::parse_urls(text)?; Ok(()) },
        show: |draft| Some(draft.operations.members.advertise_peer.join(",")),
        check: |_draft| None },
    Setting { name: "node.advertise-client", flag: "advertise-client", variable: "KV_ADVERTISE_CLIENT", value_name: "URLS",
        help: "URLs at which clients reach this node; by default, the host of its peer URL with the client port",
        set: |draft, text| { draft.operations.members.advertise_client = members::parse_urls(text)?; Ok(()) },
        show: |draft| Some(draft.operations.members.advertise_client.join(",")),
        check: |_draft| None },
    Setting { name: "node.standbys", flag: "standbys", variable: "KV_STANDBYS", value_name: "NAMES",
        help: "Names of the nodes in `--peers` that join without a vote, such as those at a second site",
        set: |draft, text| { draft.operations.members.standbys = members::parse_names(text)?; Ok(()) },
        show: |draft| Some(Vec::from_iter(draft.operations.members.standbys.iter().cloned()).join(",")),
        check: |_draft| None },
    Setting { name: "node.cluster-token", flag: "cluster-token", variable: "KV_CLUSTER_TOKEN", value_name: "TEXT",
        help: "Text that all nodes with `--peers` share, and that distinguishes their cluster from others",
        set: |draft, text| { draft.operations.members.token = text.to_owned(); Ok(()) },
        show: |draft| Some(draft.operations.members.token.clone()),
        check: |_draft| None },
    Setting { name: "node.cluster-state", flag: "cluster-state", variable: "KV_CLUSTER_STATE", value_name: "STATE",
        help: "What a node with `--peers` and an empty directory does: `new` bootstraps, `existing` joins after being added, `auto` finds out",
        set: |draft, text| { draft.operations.members.state = text.trim().parse()?; Ok(()) },
        show: |draft| Some(draft.operations.members.state.to_string()),
        check: |_draft| None },
    switch!("node.insecure", "insecure", "KV_INSECURE", operations.insecure,
        "Serve other machines without authentication: clients while it is disabled, and peers without a certificate"),
    Setting { name: "node.priority", flag: "priority", variable: "KV_PRIORITY", value_name: "N",
        help: "Preference for this node as the leader, from 0 to 255; the healthy voter with the highest one leads",
        set: |draft, text| {
            let invalid = |_error| format!("invalid priority `{text}`: expected a number from 0 to 255");
            draft.operations.priority = text.trim().parse().map_err(invalid)?;
            Ok(())
        },
        show: |draft| Some(draft.operations.priority.to_string()),
        check: |_draft| None },
    Setting { name: "node.admin-socket", flag: "admin-socket", variable: "KV_ADMIN_SOCKET", value_name: "FILE",
        help: "Unix socket in the data directory that gives its owner full access without authentication; empty to disable",
        set: |draft, text| { draft.operations.admin_socket = optional_file(text); Ok(()) },
        show: |draft| Some(show_file(draft.operations.admin_socket.as_ref())),
        check: |_draft| None },
    size!("node.memory", "memory", "KV_MEMORY", sizing.memory, Sizing::MEMORY_MIN as u64..=128 * GIB,
        "Memory that determines the default sizes of the request budget, caches and memtables; under a memory limit below 1GiB, the default is half of that limit, but at least 128MiB"),
    count!("node.network-threads", "network-threads", "KV_NETWORK_THREADS", network_threads, 1..=1_024,
        "Number of network threads; with more than 2 cores, the default is half of them, up to 16"),

    duration!("raft.heartbeat", "raft-heartbeat", "KV_RAFT_HEARTBEAT", raft.heartbeat, Duration::from_millis(1)..=HOUR,
        "Interval between heartbeats to idle followers"),
    duration!("raft.election", "raft-election", "KV_RAFT_ELECTION", raft.election, Duration::ZERO..=HOUR,
        "Minimum time without a leader before a node starts an election"),
    duration!("raft.election-jitter", "raft-election-jitter", "KV_RAFT_ELECTION_JITTER", raft.election_jitter, Duration::ZERO..=HOUR,
        "Maximum random delay of an election at startup, or after a failed one"),
    duration!("raft.disk-stall", "raft-disk-stall", "KV_RAFT_DISK_STALL", raft.disk_stall, Duration::ZERO..=HOUR,
        "Time that writing, replicating or applying the log may take before a leader gives way to a faster node"),
    switch!("raft.lease-reads", "raft-lease-reads", "KV_RAFT_LEASE_READS", raft.lease_reads,
        "Let the leader serve reads without contacting other nodes, assuming that clocks drift by less than 0.05 %"),
    size!("raft.append", "raft-append", "KV_RAFT_APPEND", raft.append_bytes_max, 4 * KIB..=3 * MIB,
        "Maximum bytes of entries per message"),
    count!("raft.inflight-messages", "raft-inflight-messages", "KV_RAFT_INFLIGHT_MESSAGES", raft.inflight_messages_max, 1..=65_536,
        "Maximum unacknowledged messages per peer"),
    size!("raft.inflight", "raft-inflight", "KV_RAFT_INFLIGHT", raft.inflight_bytes_max, 0..=GIB,
        "Maximum unacknowledged bytes per peer"),
    size!("raft.uncommitted", "raft-uncommitted", "KV_RAFT_UNCOMMITTED", raft.uncommitted_bytes_max, 0..=4 * GIB,
        "Maximum bytes of writes not yet applied; further writes are refused as \"overloaded\"; by default, 1/8 of `node.memory`, up to 64MiB"),
    size!("raft.apply", "raft-apply", "KV_RAFT_APPLY", raft.apply_bytes_max, 4 * KIB..=GIB,
        "Maximum bytes of entries applied in one batch"),
    count!("raft.waiting-reads", "raft-waiting-reads", "KV_RAFT_WAITING_READS", raft.waiting_reads_max, 1..=10_000_000,
        "Maximum reads waiting for a leadership check"),

    size!("limits.value", "limits-value", "KV_LIMITS_VALUE", limits.value_bytes, 1..=VALUE_BYTES_MAX as u64,
        "Maximum size of a value, up to 16MiB"),
    size!("limits.transaction", "limits-transaction", "KV_LIMITS_TRANSACTION", limits.transaction_bytes, 1..=TRANSACTION_BYTES_MAX as u64,
        "Maximum size of all keys and values in a transaction, up to 16MiB"),
    count!("limits.operations", "limits-operations", "KV_LIMITS_OPERATIONS", limits.operations, 1..=OPERATIONS_MAX,
        "Maximum number of operations and comparisons in a transaction"),
    size!("limits.page", "limits-page", "KV_LIMITS_PAGE", limits.page_bytes, KIB..=16 * MIB,
        "Maximum size of one page of a range"),
    count!("limits.queue", "limits-queue", "KV_LIMITS_QUEUE", limits.queue, 1..=10_000_000,
        "Maximum requests queued in the node; further requests are refused as \"overloaded\""),
    count!("limits.connections", "limits-connections", "KV_LIMITS_CONNECTIONS", limits.connections, 1..=1_000_000,
        "Maximum client connections; beyond that, connections idle for a minute are closed to admit new ones"),
    count!("limits.requests", "limits-requests", "KV_LIMITS_REQUESTS", limits.requests_per_connection, 1..=1_000_000,
        "Maximum concurrent requests per connection"),
    size!("limits.client-memory", "limits-client-memory", "KV_LIMITS_CLIENT_MEMORY", operations.client_memory_bytes, 32 * MIB..=64 * GIB,
        "One memory budget for request bodies, responses, streams, watches and password hashing over all protocols; by default, half of `node.memory`; capped at a quarter of the process's memory limit"),

    count!("history.revisions", "history-revisions", "KV_HISTORY_REVISIONS", history.revisions, 1_000..=1_000_000_000_000,
        "Minimum number of old revisions kept for reads and watches; unless it is set, fewer if the quota is nearly full"),
    duration!("history.time", "history-time", "KV_HISTORY_TIME", history.time, Duration::ZERO..=Duration::MAX,
        "Minimum time that old revisions are kept; unless it is set, less if disk space is low"),
    file_size!("history.backup-hold", "history-backup-hold", "KV_HISTORY_BACKUP_HOLD", operations.backup_hold_bytes, 0..=u64::MAX,
        "Maximum compacted history that is kept for a backup which has not saved it yet"),

    size!("storage.memtable", "storage-memtable", "KV_STORAGE_MEMTABLE", storage.memtable_bytes, 64 * KIB..=4 * GIB,
        "Size at which the memtable is flushed to disk; by default, 1/32 of `node.memory`, up to 128MiB"),
    size!("storage.block-cache", "storage-block-cache", "KV_STORAGE_BLOCK_CACHE", storage.block_cache_bytes, 0..=TIB,
        "Size of the cache for table blocks; by default, 1/8 of `node.memory`"),
    file_size!("storage.log-segment", "storage-log-segment", "KV_STORAGE_LOG_SEGMENT", storage.log_segment_bytes, MIB..=4 * GIB - 1,
        "Size of a segment file of the replicated log"),
    count!("storage.log-trailing-entries", "storage-log-trailing-entries", "KV_STORAGE_LOG_TRAILING_ENTRIES", storage.log_trailing_entries, 0..=usize::MAX,
        "Minimum number of recent log entries to keep"),
    file_size!("storage.log-trailing", "storage-log-trailing", "KV_STORAGE_LOG_TRAILING", storage.log_trailing_bytes, 0..=TIB,
        "Upper limit in bytes for `log-trailing-entries`"),
    file_size!("storage.log-lag", "storage-log-lag", "KV_STORAGE_LOG_LAG", storage.log_lag_bytes, 0..=TIB,
        "Maximum bytes of log kept for a lagging node; beyond that, it gets a snapshot"),
    file_size!("storage.snapshot-rate", "storage-snapshot-rate", "KV_STORAGE_SNAPSHOT_RATE", storage.snapshot_bytes_a_second, 64 * KIB..=TIB,
        "Maximum bytes of snapshots sent per second, to all nodes together"),
    file_size!("storage.flush-log", "storage-flush-log", "KV_STORAGE_FLUSH_LOG", storage.flush_log_bytes, MIB..=TIB,
        "Bytes of log to replay at startup that trigger a flush of the memtable"),
    duration!("storage.flush-idle", "storage-flush-idle", "KV_STORAGE_FLUSH_IDLE", storage.flush_idle, SECOND..=Duration::MAX,
        "Idle time after which the memtable is flushed and the caches are freed"),
    file_size!("storage.reserve", "storage-reserve", "KV_STORAGE_RESERVE", storage.reserve_bytes, 0..=TIB,
        "Minimum free disk space; below it, writes are refused, but reads still work"),
    count!("storage.reader-threads", "storage-reader-threads", "KV_STORAGE_READER_THREADS", storage.reader_threads, 1..=1_024,
        "Number of threads for reads of single keys from disk, and of those for ranges; with more than 4 cores, the default is half of them, up to 16"),

    file_size!("quota.size", "quota-size", "KV_QUOTA_SIZE", operations.quota_bytes, 0..=u64::MAX,
        "Maximum size of the data and its history; beyond it, puts are refused; 0 for no limit"),

    switch!("http.enabled", "http-enabled", "KV_HTTP_ENABLED", operations.http,
        "Serve HTTP on the client port: the web console, health checks and metrics"),
    Setting { name: "http.listen", flag: "http-listen", variable: "KV_HTTP_LISTEN", value_name: "ADDR",
        help: "Additional addresses that serve only health checks and metrics, without TLS unless they are https URLs",
        set: |draft, text| { draft.operations.listen.probes = optional_listeners(text)?; Ok(()) },
        show: |draft| Some(ListenAddress::show_list(&draft.operations.listen.probes)),
        check: |_draft| None },
    Setting { name: "http.separate", flag: "http-separate", variable: "KV_HTTP_SEPARATE", value_name: "ADDR",
        help: "Addresses that serve HTTP without gRPC; the client listeners then serve no HTTP but gRPC",
        set: |draft, text| { draft.operations.listen.http = optional_listeners(text)?; Ok(()) },
        show: |draft| Some(ListenAddress::show_list(&draft.operations.listen.http)),
        check: |_draft| None },
    duration!("http.ping-interval", "http-ping-interval", "KV_HTTP_PING_INTERVAL", operations.listen.ping_interval, Duration::ZERO..=YEAR,
        "Idle time after which a gRPC client is pinged; `0s` to disable"),
    duration!("http.ping-timeout", "http-ping-timeout", "KV_HTTP_PING_TIMEOUT", operations.listen.ping_timeout, Duration::from_millis(1)..=YEAR,
        "Time within which a gRPC client must respond to a ping"),
    count!("http.streams", "http-streams", "KV_HTTP_STREAMS", operations.listen.streams, 1..=100_000,
        "Maximum concurrent streams per gRPC connection"),
    Setting { name: "http.hosts", flag: "http-hosts", variable: "KV_HTTP_HOSTS", value_name: "LIST",
        help: "Host names allowed for the web console, in addition to those of the members",
        set: |draft, text| { draft.operations.http_hosts = list(text); Ok(()) },
        show: |draft| Some(draft.operations.http_hosts.join(",")),
        check: |_draft| None },

    switch!("http.anonymous-edit", "http-anonymous-edit", "KV_HTTP_ANONYMOUS_EDIT", operations.http_anonymous_edit,
        "Allow editing keys in the web console without logging in; `kv-server dev` sets it"),
    switch!("http.open-metrics", "http-open-metrics", "KV_HTTP_OPEN_METRICS", operations.open_metrics,
        "Serve metrics without authentication, even if the cluster has users"),

    switch!("etcd.enabled", "etcd-enabled", "KV_ETCD_ENABLED", operations.etcd,
        "Serve the etcd API on the client port; requires `http.enabled`"),
    switch!("etcd.strict", "etcd-strict", "KV_ETCD_STRICT", operations.etcd_strict,
        "Follow etcd where its behaviour differs from this store's; `kv-server etcd` sets it"),
    switch!("etcd.json", "etcd-json", "KV_ETCD_JSON", operations.etcd_json,
        "Serve the etcd API as JSON under /v3 too"),
    Setting { name: "etcd.cors", flag: "etcd-cors", variable: "KV_ETCD_CORS", value_name: "LIST",
        help: "Origins of the web pages that may call the JSON API, or * for all",
        set: |draft, text| { draft.operations.etcd_cors = list(text); Ok(()) },
        show: |draft| Some(draft.operations.etcd_cors.join(",")),
        check: |_draft| None },
    Setting { name: "etcd.hosts", flag: "etcd-hosts", variable: "KV_ETCD_HOSTS", value_name: "LIST",
        help: "Host names that HTTP requests without TLS must use, against DNS rebinding; any if empty",
        set: |draft, text| { draft.operations.etcd_hosts = list(text); Ok(()) },
        show: |draft| Some(draft.operations.etcd_hosts.join(",")),
        check: |_draft| None },
    count!("etcd.max-txn-ops", "etcd-max-txn-ops", "KV_ETCD_MAX_TXN_OPS", operations.etcd_operations, 1..=OPERATIONS_MAX,
        "Maximum number of comparisons, and of operations per branch, in an etcd transaction; raises limits.operations as needed"),
    size!("etcd.max-request-bytes", "etcd-max-request-bytes", "KV_ETCD_MAX_REQUEST_BYTES", operations.etcd_request_bytes, 1..=VALUE_BYTES_MAX as u64,
        "Maximum size of an etcd write request, used instead of limits.value; up to 16MiB"),
    switch!("etcd.strict-reconfig-check", "etcd-strict-reconfig-check", "KV_ETCD_STRICT_RECONFIG_CHECK", operations.members.strict_reconfig_check,
        "Refuse membership changes from etcd clients unless a quorum has started and has been connected for 5 seconds"),
    Setting { name: "etcd.max-learners", flag: "etcd-max-learners", variable: "KV_ETCD_MAX_LEARNERS", value_name: "N",
        help: "Maximum number of learners that etcd clients can add; empty for no limit",
        set: |draft, text| { draft.operations.members.learners_max = (!text.is_empty()).then(|| count(text)).transpose()?.map(|max| max as u64); Ok(()) },
        show: |draft| Some(draft.operations.members.learners_max.map(|max| max.to_string()).unwrap_or_default()),
        check: |_draft| None },
    duration!("etcd.progress", "etcd-progress", "KV_ETCD_PROGRESS", operations.etcd_progress, Duration::from_millis(100)..=YEAR,
        "Interval between progress notifications for etcd watches that request them"),

    Setting { name: "auth.token", flag: "auth-token", variable: "KV_AUTH_TOKEN", value_name: "KIND",
        help: "Tokens for etcd clients: `simple`, `none`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`",
        set: |draft, text| { draft.operations.auth.token = text.trim().parse()?; Ok(()) },
        show: |draft| Some(draft.operations.auth.token.to_string()),
        check: |_draft| None },
    duration!("auth.token-ttl", "auth-token-ttl", "KV_AUTH_TOKEN_TTL", operations.auth.token_ttl, SECOND..=100 * 366 * 24 * HOUR,
        "Time after which an unused token expires"),
    Setting { name: "auth.bcrypt-cost", flag: "auth-bcrypt-cost", variable: "KV_AUTH_BCRYPT_COST", value_name: "N",
        help: "Hash new passwords with bcrypt at this cost, 4 to 14, so that etcd can verify them; 0 for argon2id",
        set: |draft, text| { draft.operations.auth.bcrypt_cost = count(text)?; Ok(()) },
        show: |draft| Some(draft.operations.auth.bcrypt_cost.to_string()),
        check: |draft| match draft.operations.auth.bcrypt_cost {
            0 => None,
            cost => outside(cost, &(4..=kv_types::BCRYPT_COST_MAX as usize), |cost| cost.to_string()),
        } },
    switch!("auth.allow-plaintext", "auth-allow-plaintext", "KV_AUTH_ALLOW_PLAINTEXT", operations.auth.allow_plaintext,
        "Accept passwords and tokens from other machines without TLS"),
    switch!("auth.required", "auth-required", "KV_AUTH_REQUIRED", operations.auth.required,
        "While authentication is disabled, also refuse clients on this machine or with a certificate, except on the admin socket"),

    Setting { name: "audit.file", flag: "audit-file", variable: "KV_AUDIT_FILE", value_name: "FILE",
        help: "Audit log of logins, denied requests and user changes, one JSON object per line",
        set: |draft, text| { draft.operations.audit_file = optional_file(text); Ok(()) },
        show: |draft| Some(show_file(draft.operations.audit_file.as_ref())),
        check: |_draft| None },
    switch!("audit.writes", "audit-writes", "KV_AUDIT_WRITES", operations.audit_writes,
        "Record every write in the audit log, without its value"),

    tls_file!("tls.cert", "tls-cert", "KV_TLS_CERT", cert,
        "Certificate of the node, in PEM format; `kvctl tls` creates one"),
    tls_file!("tls.key", "tls-key", "KV_TLS_KEY", key,
        "Private key of the certificate"),
    tls_file!("tls.ca", "tls-ca", "KV_TLS_CA", ca,
        "Certificates of the CAs that sign node and client certificates"),
    switch!("tls.required", "tls-required", "KV_TLS_REQUIRED", tls.required,
        "Refuse all connections without TLS, even from this machine or with `node.insecure`"),
    switch!("tls.client-cert", "tls-client-cert", "KV_TLS_CLIENT_CERT", tls.client_cert,
        "Refuse clients without a certificate, and take its common name as the user"),
    duration!("tls.grace", "tls-grace", "KV_TLS_GRACE", tls.grace, Duration::ZERO..=Duration::MAX,
        "Grace period during which expired peer certificates are accepted"),
    tls_file!("tls.crl", "tls-crl", "KV_TLS_CRL", crl,
        "Revocation lists for the certificates of `tls.ca`, in PEM or DER format"),
    tls_list!("tls.allowed-cn", "tls-allowed-cn", "KV_TLS_ALLOWED_CN", allowed_cn,
        "Accept only client certificates with one of these common names"),
    tls_list!("tls.allowed-hosts", "tls-allowed-hosts", "KV_TLS_ALLOWED_HOSTS", allowed_hosts,
        "Accept only client certificates that are valid for one of these hosts"),
    tls_file!("tls.peer-cert", "tls-peer-cert", "KV_TLS_PEER_CERT", peer_cert,
        "Certificate for the peer port, instead of `tls.cert`"),
    tls_file!("tls.peer-key", "tls-peer-key", "KV_TLS_PEER_KEY", peer_key,
        "Private key of `tls.peer-cert`"),
    tls_file!("tls.peer-client-cert", "tls-peer-client-cert", "KV_TLS_PEER_CLIENT_CERT", peer_client_cert,
        "Certificate for dialling peers, instead of `tls.peer-cert`"),
    tls_file!("tls.peer-client-key", "tls-peer-client-key", "KV_TLS_PEER_CLIENT_KEY", peer_client_key,
        "Private key of `tls.peer-client-cert`"),
    tls_file!("tls.peer-ca", "tls-peer-ca", "KV_TLS_PEER_CA", peer_ca,
        "CA certificates for the peer port, instead of `tls.ca`"),
    tls_file!("tls.peer-crl", "tls-peer-crl", "KV_TLS_PEER_CRL", peer_crl,
        "Revocation lists for the peer port, instead of `tls.crl`"),
    tls_list!("tls.peer-allowed-cn", "tls-peer-allowed-cn", "KV_TLS_PEER_ALLOWED_CN", peer_allowed_cn,
        "Accept only peer certificates with one of these common names"),
    tls_list!("tls.peer-allowed-hosts", "tls-peer-allowed-hosts", "KV_TLS_PEER_ALLOWED_HOSTS", peer_allowed_hosts,
        "Accept only peer certificates that are valid for one of these hosts"),
    Setting { name: "tls.peer-verify", flag: "tls-peer-verify", variable: "KV_TLS_PEER_VERIFY", value_name: "MODE",
        help: "What a peer's certificate must prove: `host`, only its `ca`, its host only as a `server`, or `none`",
        set: |draft, text| { draft.tls.peer_verify = tls::parse_peer_verify(text)?; Ok(()) },
        show: |draft| tls::show_peer_verify(draft.tls.peer_verify),
        check: |_draft| None },
    Setting { name: "tls.min-version", flag: "tls-min-version", variable: "KV_TLS_MIN_VERSION", value_name: "VERSION",
        help: "Lowest TLS version: `TLS1.2` or `TLS1.3`",
        set: |draft, text| { draft.tls.protocols.min = text.parse()?; Ok(()) },
        show: |draft| Some(draft.tls.protocols.min.to_string()),
        check: |_draft| None },
    Setting { name: "tls.max-version", flag: "tls-max-version", variable: "KV_TLS_MAX_VERSION", value_name: "VERSION",
        help: "Highest TLS version",
        set: |draft, text| { draft.tls.protocols.max = text.parse()?; Ok(()) },
        show: |draft| Some(draft.tls.protocols.max.to_string()),
        check: |_draft| None },
    tls_list!("tls.cipher-suites", "tls-cipher-suites", "KV_TLS_CIPHER_SUITES", protocols.cipher_suites,
        "Permitted TLS 1.2 cipher suites, by their IANA names; by default, all that are supported"),

    Setting { name: "log.filter", flag: "log", variable: "KV_LOG", value_name: "FILTER",
        help: "Log filter, as in `RUST_LOG`: `info`, `kv_server=debug,tarpc=warn`",
        set: |draft, text| { text.clone_into(&mut draft.log.filter); Ok(()) },
        show: |draft| Some(draft.log.filter.clone()),
        check: |_draft| None },
    Setting { name: "log.format", flag: "log-format", variable: "KV_LOG_FORMAT", value_name: "text|json",
        help: "Log format",
        set: |draft, text| { draft.log.format = LogFormat::parse(text)?; Ok(()) },
        show: |draft| Some(draft.log.format.to_string()),
        check: |_draft| None },
    duration!("log.slow", "log-slow", "KV_LOG_SLOW", operations.slow, Duration::ZERO..=HOUR,
        "Log requests that take longer than this; `0s` to disable"),
    switch!("log.keys", "log-keys", "KV_LOG_KEYS", operations.log_keys,
        "Include keys in log messages"),
];

/// Splits a comma-separated list.
fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

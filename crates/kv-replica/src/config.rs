//! The configuration that a replica is opened with.

use std::{sync::Arc, time::Duration};

use kv_state::{level::Level, limits::Limits};
use lsm_store::events::EventSink;
use raft_core::{Membership, NodeId};

use crate::progress::Progress;

/// The configuration passed to [`open`](crate::open()).
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The id of this node.
    pub node_id: NodeId,
    /// The [cluster id](kv_state::identity::cluster_id). A directory that belongs to another cluster is rejected.
    pub cluster_id: u128,
    /// The membership to bootstrap with. It is written at the first start; after that, the log takes precedence.
    /// A joining node uses [`Membership::unknown`] and stays a follower until it receives a membership.
    pub initial_membership: Membership,
    /// The Raft timeouts and limits.
    pub raft: raft_core::Config,
    /// The history retention that applies while this node leads.
    pub history: HistoryConfig,
    /// The limits on requests and on queued writes.
    pub limits: Limits,
    /// The settings of the log and the engine.
    pub storage: StorageConfig,
    /// The highest supported feature level: [`Level::NEWEST`], except in tests that emulate another release.
    pub newest_level: Level,
    /// The replay progress, updated while the replica opens.
    pub progress: Arc<Progress>,
}

/// Sizes and flush thresholds for the log and the engine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageConfig {
    /// The size of a log segment in bytes, which also bounds the space lost to preallocation.
    pub log_segment_bytes: u64,
    /// The size in bytes above which a memtable is frozen and flushed.
    pub memtable_bytes: usize,
    /// The size of the engine's block cache in bytes.
    pub block_cache_bytes: usize,
    /// The number of bytes replayed per batch at startup.
    pub replay_chunk_bytes: usize,
    /// The size in bytes of the log past the engine's durable position that triggers a flush.
    pub flush_log_bytes: u64,
    /// The idle time after which unflushed writes are flushed.
    pub flush_idle: Duration,
    /// The free disk space in bytes required to accept new entries; 0 disables the reserve.
    pub space_reserve_bytes: u64,
    /// The rate at which tables are scrubbed for corruption; 0 disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// The sink for the engine's events.
    pub events: EventSink,
}

impl StorageConfig {
    /// Returns the size of each of the two caches of recent writes: log entries and watch events.
    ///
    /// It follows the memtable, so that one setting scales the memory of the whole write path.
    #[must_use]
    pub fn recent_writes_bytes(&self) -> usize {
        (self.memtable_bytes / 2).clamp(4 << 20, 32 << 20)
    }
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self::from(&StorageSettings::default())
    }
}

impl From<&StorageSettings> for StorageConfig {
    fn from(settings: &StorageSettings) -> Self {
        Self {
            log_segment_bytes: settings.log_segment_bytes,
            memtable_bytes: settings.memtable_bytes,
            block_cache_bytes: settings.block_cache_bytes,
            replay_chunk_bytes: 1 << 20,
            flush_log_bytes: settings.flush_log_bytes,
            flush_idle: settings.flush_idle,
            space_reserve_bytes: settings.reserve_bytes,
            scrub_bytes_per_second: 1 << 20,
            events: EventSink::default(),
        }
    }
}

/// The history retention. A revision is kept while either limit covers it. The leader's settings apply to all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryConfig {
    /// The number of past revisions that can be read. The default may yield to a nearly full quota.
    pub revisions: usize,
    /// How far back in time the store can be read. The default may yield to a short disk.
    pub time: Duration,
}

impl Default for HistoryConfig {
    fn default() -> Self {
        Self { revisions: 100_000, time: Duration::from_secs(60 * 60) }
    }
}

/// The part of the retention that the user has set, which never yields to a lack of space. A value of [`HistoryConfig`] that
/// differs from its default counts as set, unless this says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ChosenHistory {
    /// The number of revisions. With etcd's flags, it can be lower than [`HistoryConfig::revisions`].
    pub revisions: Option<usize>,
    /// Whether [`HistoryConfig::time`] was set.
    pub has_time: bool,
}

/// Memory and file sizes of the log and the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageSettings {
    /// Size at which a memtable is frozen and written to a table.
    pub memtable_bytes: usize,
    /// Memory for caching table blocks.
    pub block_cache_bytes: usize,
    /// Size of a segment of the replicated log.
    pub log_segment_bytes: u64,
    /// Size of the log past the flushed state that triggers a flush. Bounds the replay at startup.
    pub flush_log_bytes: u64,
    /// Number of entries at the end of the log that are always kept.
    pub log_trailing_entries: usize,
    /// Upper limit in bytes for `log_trailing_entries`.
    pub log_trailing_bytes: u64,
    /// Maximum bytes of log that a leader retains for a lagging peer. Beyond this, the peer gets a snapshot.
    pub log_lag_bytes: u64,
    /// Rate limit for outgoing snapshots, shared by all peers.
    pub snapshot_bytes_a_second: u64,
    /// Idle time after which the memtable is flushed.
    pub flush_idle: Duration,
    /// Free disk space in bytes below which writes are rejected; 0 disables the reserve.
    pub reserve_bytes: u64,
    /// Number of threads that serve reads, which may block on disk I/O.
    pub reader_threads: usize,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 * (1 << 20),
            block_cache_bytes: 64 * (1 << 20),
            log_segment_bytes: 64 * (1 << 20),
            flush_log_bytes: 256 * (1 << 20),
            log_trailing_entries: 10_000,
            log_trailing_bytes: 64 * (1 << 20),
            log_lag_bytes: 256 * (1 << 20),
            snapshot_bytes_a_second: 64 * (1 << 20),
            flush_idle: Duration::from_secs(30),
            reserve_bytes: 256 * (1 << 20),
            reader_threads: 2,
        }
    }
}

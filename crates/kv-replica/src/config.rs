//! The configuration that a replica is opened with.

use std::{sync::Arc, time::Duration};

use kv_state::{level::Level, limits::Limits};
use lsm_store::events::EventSink;
use raft_core::{Membership, NodeId};

use crate::Progress;

/// Everything [`open`](crate::open()) needs to know.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This node.
    pub node_id: NodeId,
    /// The cluster; see [`cluster_id`](kv_state::identity::cluster_id). A directory of another cluster is refused.
    pub cluster_id: u128,
    /// The members a new cluster begins with. Written at the first start; later the log has the last word.
    /// [`Membership::unknown`] for a node that joins a cluster: it follows until it has received one.
    pub initial_membership: Membership,
    /// Timing and limits of consensus.
    pub raft: raft_core::Config,
    /// How much history is kept while this node leads.
    pub history: HistoryConfig,
    /// Limits on requests, and on the writes that wait.
    pub limits: Limits,
    /// The storage below.
    pub storage: StorageConfig,
    /// The newest level that the node applies: [`Level::NEWEST`], but for tests that pretend another release.
    pub newest_level: Level,
    /// Says while it opens how far it is.
    pub progress: Arc<Progress>,
}

/// Sizes of the log and of the engine, and when to flush.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageConfig {
    /// Size of a segment of the log, in bytes; also the most that is lost to preallocation.
    pub log_segment_bytes: u64,
    /// The engine's memtable is frozen and flushed above this, in bytes.
    pub memtable_bytes: usize,
    /// The engine's block cache, in bytes.
    pub block_cache_bytes: usize,
    /// Entries and bodies replayed at a start before they are published, in bytes.
    pub replay_chunk_bytes: usize,
    /// The engine is flushed when the log above its durable position exceeds this, in bytes.
    pub flush_log_bytes: u64,
    /// The engine is flushed when nothing was applied for this long and something is not in tables.
    pub flush_idle: Duration,
    /// New entries are taken only while so much of the disk is free, in bytes; 0: no reserve.
    pub space_reserve_bytes: u64,
    /// Bytes of tables read per second in search of damage; 0: none.
    pub scrub_bytes_per_second: u64,
    /// Receives the events of the engine.
    pub events: EventSink,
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

/// How much history is kept: whichever of the two is more. The current leader's settings count for all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryConfig {
    /// The number of past revisions that can be read.
    pub revisions: usize,
    /// How far back in time the store can be read, unless disk space is low.
    pub time: Duration,
}

impl Default for HistoryConfig {
    fn default() -> Self {
        Self { revisions: 100_000, time: Duration::from_secs(60 * 60) }
    }
}

/// Memory and file sizes of the log and the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageSettings {
    /// Size at which a memtable is frozen and written to a table.
    pub memtable_bytes: usize,
    /// Memory for blocks of tables read lately.
    pub block_cache_bytes: usize,
    /// Size of a segment of the replicated log.
    pub log_segment_bytes: u64,
    /// Bytes of log above what the tables hold at which a flush is asked for; bounds the replay at start.
    pub flush_log_bytes: u64,
    /// Entries at the end of the log that are always kept.
    pub log_trailing_entries: usize,
    /// Upper limit in bytes for `log_trailing_entries`.
    pub log_trailing_bytes: u64,
    /// Most bytes of log that a leader keeps for a peer that is behind; beyond it, the peer gets a snapshot.
    pub log_lag_bytes: u64,
    /// Most bytes a second that are sent of snapshots, to all nodes together.
    pub snapshot_bytes_a_second: u64,
    /// Idle time after which what is in memory is flushed.
    pub flush_idle: Duration,
    /// Writes are refused while less disk space is free, in bytes; 0: never.
    pub reserve_bytes: u64,
    /// Threads that serve reads, which may have to wait for the disk.
    pub reader_threads: usize,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            memtable_bytes: 64 * (1 << 20),
            block_cache_bytes: 128 * (1 << 20),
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

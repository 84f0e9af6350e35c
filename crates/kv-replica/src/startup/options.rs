//! The options of the log and the engine, from the replica's configuration.

use kv_state::identity::{Identity, boot_seed};
use lsm_store::Options;
use raft_core::NodeId;
use raft_log::parts::{LogOptions, LogState};

use crate::{
    config::ReplicaConfig,
    directories::{LOG_DIR, STORE_DIR},
    fd_budget::Shares,
};

/// Returns the options for the log. `first` is the initial state of a new log.
pub(crate) fn log_options(
    config: &ReplicaConfig,
    identity: &Identity,
    seed: u64,
    first: Option<LogState>,
    helper: bool,
) -> LogOptions {
    LogOptions {
        store_id: identity.store_id(LOG_DIR),
        segment_bytes: config.storage.log_segment_bytes,
        epoch_seed: boot_seed(seed, config.node_id, "segment epochs"),
        bootstrap: first,
        helper,
    }
}

/// Returns the options for the engine.
pub(crate) fn store_options(config: &ReplicaConfig, identity: &Identity, seed: u64) -> Options {
    let defaults = Options::new(identity.store_id(STORE_DIR), kv_state::partitions());
    Options {
        // Freeing space on a full disk rewrites one table at a time, inside the reserve.
        table_bytes: match config.storage.space_reserve_bytes {
            0 => defaults.table_bytes,
            reserve => (reserve / 4).clamp(1 << 20, defaults.table_bytes),
        },
        uid_seed: boot_seed(seed, config.node_id, "table uids"),
        memtable_bytes: staggered(config.storage.memtable_bytes, config.node_id),
        cache_bytes: config.storage.block_cache_bytes,
        space_reserve_bytes: Some(config.storage.space_reserve_bytes),
        scrub_bytes_per_second: config.storage.scrub_bytes_per_second,
        events: config.storage.events.clone(),
        max_open_files: Shares::now().tables,
        ..defaults
    }
}

/// Returns a per-node memtable size, up to a quarter smaller than configured. All nodes apply the same writes, so with
/// equal sizes they would all flush at once, and every write would wait for a busy disk.
pub(super) fn staggered(memtable_bytes: usize, node: NodeId) -> usize {
    let sixteenths = usize::try_from(node.get() % 5).unwrap_or(0);
    memtable_bytes - memtable_bytes / 16 * sixteenths
}

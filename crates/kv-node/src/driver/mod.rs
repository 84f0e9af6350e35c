//! The threads that drive the replica.

pub(crate) mod apply;
pub mod capacity;
pub(crate) mod consensus;
mod elections;
mod idle;
pub(crate) mod promotions;
pub(crate) mod repair;
pub(crate) mod replica_config;
pub(crate) mod roles;
pub(crate) mod roll_call;
pub(crate) mod snapshot_fetcher;
pub(crate) mod snapshots;
pub(crate) mod storage_events;
pub(crate) mod storage_ids;
pub(crate) mod storage_threads;

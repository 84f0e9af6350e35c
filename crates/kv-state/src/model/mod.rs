//! The replicated state and its encoding in the engine.

pub mod access;
pub(crate) mod backups;
pub(crate) mod census;
pub mod lease;
pub(crate) mod limits;
pub(crate) mod live_store;
pub(crate) mod loaded;
pub(crate) mod partitions;
pub(crate) mod row;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod timeline;

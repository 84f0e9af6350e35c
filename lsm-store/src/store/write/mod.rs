//! The write path: applying batches to the memtables, and back-pressure on writers.
//!
//! * `run`: applies batches to the active memtables and publishes them together.
//! * `group_commit`, `replay`: write and replay the WAL of a store that has one.
//! * `disk_space` rejects writes when the disk is nearly full; `stall` slows writers down when flushes or compactions
//!   fall behind.

pub(crate) mod disk_space;
pub(crate) mod group_commit;
mod replay;
pub(crate) mod run;
pub(crate) mod stall;

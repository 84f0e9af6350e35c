//! The layer of `lsm-store` that handles individual entries and bytes. It manages no levels, logs or background work.
//!
//! * [`sstable`] writes and reads sorted files, through the block [`cache`].
//! * [`memtable`] holds the entries that are not in a file yet.
//! * [`iter`] merges both.
//! * [`vfs`] is the file system, real or with simulated crashes.
//!
//! This crate is internal, and its API may change in any release. `lsm-store` re-exports the stable items.

#![expect(
    clippy::missing_errors_doc,
    reason = "nearly every error is an I/O error or damaged data"
)]

pub mod cache;
pub mod checksum;
pub mod coding;
pub mod error;
pub mod format_version;
pub mod internal_key;
pub mod iter;
pub mod memtable;
pub mod perf;
pub mod read_metrics;
pub mod rng;
pub mod sstable;
pub mod types;
pub mod vfs;

mod platform;
mod sharded_counters;

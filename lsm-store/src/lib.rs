#![doc = include_str!("../README.md")]

#[cfg(feature = "bench")]
pub mod bench;
pub mod checksum;
pub mod coding;
pub mod error;
pub mod events;
#[doc(hidden)]
pub mod formats {
    pub use crate::{format_version::Formats, store::newest_in};
}
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
pub mod journal;
#[cfg(feature = "lsmctl")]
pub mod lsmctl;
pub mod perf;
pub mod rng;
#[doc(hidden)]
pub mod small_file;
pub mod vfs;

#[doc = include_str!("../PITFALLS.md")]
pub mod pitfalls {}

/// The exchange by which [`Store::repair`] obtains lost data from other copies of a store.
pub mod repair {
    pub use crate::store::{Donor, Entry, Page, Region, VersionId};
}

mod cache;
mod compaction;
mod format_version;
mod histogram;
mod internal_key;
mod iter;
mod manifest;
mod memtable;
mod options;
mod platform;
mod read_metrics;
mod sharded_counters;
mod sstable;
mod store;
mod sync;
mod types;
mod wal;

pub use cache::{CacheLookups, CacheMetrics};
pub use error::{Error, Result};
pub use histogram::Distribution;
pub use iter::reading::FillCache;
pub use options::{
    Compression, Executor, Keep, LEVELS, Mode, Options, PartitionOptions, Separation,
};
pub use read_metrics::ReadMetrics;
pub use store::{
    BlobMetrics, Checkpoint, Damage, Entries, IncomingSnapshot, Iter, IterOptions, LazyIter,
    LazyValue, LevelMetrics, Metrics, PartitionMetrics, Pressure, RangeDigest, Run, Salvaged,
    ScrubProgress, Size, SnapshotTable, StagedSnapshot, Store, VerifyReport, Versions, View,
    WaitMetrics, Wanted, Work,
};
#[doc(hidden)]
pub use store::{VersionSize, VersionSizes};
pub use types::{
    FileNumber, Found, KeyRange, MAX_EXTRA_BYTES, MAX_KEY_BYTES, MAX_PARTITIONS, MAX_VALUE_BYTES,
    Op, PartitionId, Position, Replaced, SequenceNumber,
};
pub use wal::{Durability, MAX_BATCH_BYTES, SequenceNumbers, WalMetrics, WriteBatch};

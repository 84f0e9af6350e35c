#![doc = include_str!("../README.md")]

#[cfg(feature = "bench")]
pub mod bench;
pub mod events;
/// The versions of the file formats, for an application that decides when newer ones may be written.
pub mod formats {
    pub use lsm_table::format_version::Formats;

    pub use crate::store::newest_in;
}
#[cfg(feature = "internals")]
pub mod internals;
pub mod journal;
#[cfg(feature = "lsmctl")]
pub mod lsmctl;
pub mod perf;
pub mod small_file;

#[doc = include_str!("../PITFALLS.md")]
pub mod pitfalls {}

/// The exchange by which [`Store::repair`] obtains lost data from other copies of a store.
pub mod repair {
    pub use crate::store::{Donor, Entry, Page, Region, VersionId};
}

mod compaction;
mod db;
mod histogram;
mod manifest;
mod options;
mod store;
mod sync;
mod wal;

#[doc(inline)]
pub use lsm_table::{checksum, error, rng, vfs};

pub use db::{Batch, Db, Snapshot, Tree};
#[doc(inline)]
pub use events::Replaced;
pub use histogram::Distribution;
pub use lsm_table::cache::{CacheLookups, CacheMetrics};
pub use lsm_table::error::{Error, Result};
pub use lsm_table::iter::reading::FillCache;
pub use lsm_table::read_metrics::ReadMetrics;
pub use lsm_table::types::{
    FileNumber, Found, KeyRange, MAX_EXTRA_BYTES, MAX_KEY_BYTES, MAX_PARTITIONS, MAX_VALUE_BYTES,
    Op, PartitionId, Position, SequenceNumber,
};
pub use options::{
    Compression, Executor, Keep, LEVELS, Mode, Options, PartitionOptions, Separation,
};
pub use store::{
    BlobMetrics, Checkpoint, Damage, IncomingSnapshot, Iter, IterOptions, LazyIter, LazyValue,
    LevelMetrics, Metrics, PartitionMetrics, Pressure, Range, RangeDigest, Run, Salvaged,
    ScrubProgress, Size, SnapshotTable, StagedSnapshot, Store, VerifyReport, Versions, View,
    WaitMetrics, Wanted, Work,
};
pub use store::{VersionSize, VersionSizes, is_in_memory};
pub use wal::{Durability, MAX_BATCH_BYTES, SequenceNumbers, WalMetrics, WriteBatch};

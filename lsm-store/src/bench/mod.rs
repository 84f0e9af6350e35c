//! The `db_bench` workloads, under their usual names, for any engine (feature `bench`).
//!
//! `benches/db_bench.rs` runs them on this store, and the engine comparison on every engine, with identical loops,
//! keys, timing and checks. The modules are:
//!
//! * `data` generates keys and values. Even key numbers are written; odd ones are for misses. Each value carries its
//!   key number and a checksum, so every value is read in full and verified.
//! * `engine` defines the engine traits; `own` implements them for [`Store`](crate::Store).
//! * `run` has one loop for each kind of [`Workload`].
//! * `meter` measures latencies, process CPU time including background threads, bytes written, peak memory, and the
//!   load from other processes. `platform` reads these from the operating system.
//!
//! Only `own` may contain engine-specific code.

mod data;
mod engine;
mod meter;
mod own;
mod run;

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

pub use data::{KEY_BYTES, Key, Values, key};
pub use engine::{Durability, Engine, Reader, Settings};
pub use meter::{Latencies, Row, pause, rest};
pub use own::{LsmStore, StoreReader};
pub use run::Bench;

pub use platform::peak_memory;

/// The result type of benchmarks. Any engine error aborts the run.
pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The configuration of a [`Bench`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The engine's directory. It is cleared whenever a workload needs an empty store.
    pub dir: PathBuf,
    /// Number of keys, at least 1000.
    pub keys: u64,
    /// Length of every value, at least 16 bytes.
    pub value_bytes: usize,
    /// Time limit for each workload, even if it has operations left. Does not apply to loading a store for other
    /// workloads.
    pub row_time_max: Duration,
    /// Seed for the random keys and values.
    pub seed: u64,
    /// The engine's own settings.
    pub settings: Settings,
}

/// A workload, reported as one row of the table. They are listed in dependency order: a store is filled, modified,
/// reloaded, compacted, read, and read during writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// Writes every key once, in ascending order, into an empty store.
    FillSeq,
    /// Writes every key once, in random order, into an empty store.
    FillRandom,
    /// Overwrites random keys of a filled store.
    Overwrite,
    /// Deletes random keys of a filled store.
    DeleteRandom,
    /// Writes random keys into an empty store from one thread, syncing each write.
    FillSync,
    /// Like `FillSync`, from eight threads.
    FillSync8,
    /// Like `FillRandom`, in batches of 1000. Has no time limit, because later workloads read its data.
    FillBatch,
    /// Compacts the whole store into the last level.
    Compact,
    /// Reopens the store and performs the first read.
    Reopen,
    /// Reads random existing keys.
    ReadRandom,
    /// Like `ReadRandom`, from two threads.
    ReadRandom2,
    /// Reads random missing keys that fall between existing ones.
    ReadMissing,
    /// Reads existing keys with YCSB's scrambled Zipfian distribution (exponent 0.99).
    ReadHot,
    /// Seeks to a random key and reads the next ten.
    SeekRandom,
    /// Scans all keys in ascending order.
    ReadSeq,
    /// Scans all keys in descending order.
    ReadReverse,
    /// Reads random existing keys while another thread writes 20,000 times per second.
    ReadWhileWriting,
    /// Runs 95 % reads and 5 % writes on Zipfian keys.
    Mixed,
}

impl Workload {
    /// All workloads, in dependency order.
    pub const ALL: [Self; 18] = [
        Self::FillSeq,
        Self::FillSync,
        Self::FillSync8,
        Self::FillRandom,
        Self::Overwrite,
        Self::DeleteRandom,
        Self::FillBatch,
        Self::Compact,
        Self::Reopen,
        Self::ReadRandom,
        Self::ReadRandom2,
        Self::ReadMissing,
        Self::ReadHot,
        Self::SeekRandom,
        Self::ReadSeq,
        Self::ReadReverse,
        Self::ReadWhileWriting,
        Self::Mixed,
    ];

    /// Returns the name used on the command line and in the table.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::FillSeq => "fillseq",
            Self::FillRandom => "fillrandom",
            Self::Overwrite => "overwrite",
            Self::DeleteRandom => "deleterandom",
            Self::FillSync => "fillsync",
            Self::FillSync8 => "fillsync8",
            Self::FillBatch => "fillbatch",
            Self::Compact => "compact",
            Self::Reopen => "reopen",
            Self::ReadRandom => "readrandom",
            Self::ReadRandom2 => "readrandom2",
            Self::ReadMissing => "readmissing",
            Self::ReadHot => "readhot",
            Self::SeekRandom => "seekrandom",
            Self::ReadSeq => "readseq",
            Self::ReadReverse => "readreverse",
            Self::ReadWhileWriting => "readwhilewriting",
            Self::Mixed => "mixed",
        }
    }

    /// Looks up a workload by name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|workload| workload.name() == name)
    }
}

mod platform;
#[cfg(test)]
mod tests;

//! The traits that an engine implements to be benchmarked. All calls are statically dispatched.

use std::fmt::Debug;
use std::path::Path;

use crate::bench::Outcome;
use crate::bench::data::Key;

/// The settings shared by all engines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Bytes for blocks or pages in memory.
    pub cache_bytes: usize,
    /// Size at which a memtable is frozen.
    pub memtable_bytes: usize,
    /// Size of a data block.
    pub block_bytes: usize,
    /// Bits of Bloom filter per key.
    pub filter_bits_per_key: usize,
    /// Enables table compression, with LZ4 if the engine supports it.
    pub compressed: bool,
    /// Threads for flushes and compactions.
    pub background_threads: usize,
}

impl Default for Settings {
    fn default() -> Self {
        const MIB: usize = 1 << 20;
        Self {
            cache_bytes: 512 * MIB,
            memtable_bytes: 64 * MIB,
            block_bytes: 4096,
            filter_bits_per_key: 10,
            compressed: false,
            background_threads: 2,
        }
    }
}

/// The durability that a write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The log record has reached the operating system and survives a process crash.
    Buffered,
    /// The log record is on disk.
    Sync,
}

/// An open engine, which may be called from multiple threads.
pub trait Engine: Sync + Sized + Debug {
    /// The engine's name in the results table.
    const NAME: &'static str;

    /// The engine's per-thread reader.
    type Reader<'a>: Reader
    where
        Self: 'a;

    /// Opens the store in a directory, or creates it.
    ///
    /// # Errors
    /// Any engine error.
    fn open(dir: &Path, settings: &Settings) -> Outcome<Self>;

    /// Sets a key to a value.
    ///
    /// # Errors
    /// Any engine error.
    fn put(&self, key: &Key, value: &[u8], durability: Durability) -> Outcome<()>;

    /// Deletes a key with a buffered write.
    ///
    /// # Errors
    /// Any engine error.
    fn delete(&self, key: &Key) -> Outcome<()>;

    /// Writes a batch atomically with a buffered write. `values` is the concatenation of one value per key.
    ///
    /// # Errors
    /// Any engine error.
    fn put_batch(&self, keys: &[Key], values: &[u8]) -> Outcome<()>;

    /// Returns a reader for one thread. If `live`, it sees concurrent writes; otherwise it may use one snapshot or
    /// transaction for all its reads, if that is cheaper.
    ///
    /// # Errors
    /// Any engine error.
    fn reader(&self, live: bool) -> Outcome<Self::Reader<'_>>;

    /// Flushes in-memory data to tables. May return before the flush is complete, because the caller then waits for the
    /// process to become idle.
    ///
    /// # Errors
    /// Any engine error.
    fn flush(&self) -> Outcome<()>;

    /// Compacts all data into the last level.
    ///
    /// # Errors
    /// Any engine error.
    fn compact(&mut self) -> Outcome<()>;

    /// Shuts the engine down cleanly.
    ///
    /// # Errors
    /// Any engine error.
    fn close(self) -> Outcome<()>;
}

/// A single-threaded reader.
pub trait Reader {
    /// Passes the value of a key to `show` without an extra copy. Returns whether the key exists.
    ///
    /// # Errors
    /// Any engine error.
    fn get(&mut self, key: &Key, show: impl FnOnce(&[u8])) -> Outcome<bool>;

    /// Passes entries to `show` in ascending order, starting at `from`, until it returns false or the entries run out.
    /// Each call creates a new iterator.
    ///
    /// # Errors
    /// Any engine error.
    fn seek(&mut self, from: &Key, show: impl FnMut(&[u8], &[u8]) -> bool) -> Outcome<()>;

    /// Passes all entries to `show`, in ascending or descending order.
    ///
    /// # Errors
    /// Any engine error.
    fn scan(&mut self, backward: bool, show: impl FnMut(&[u8], &[u8])) -> Outcome<()>;
}

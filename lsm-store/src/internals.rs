//! The memtable, for its benchmark. The feature `internals` serves nothing else.

use bytes::Bytes;
use lsm_table::memtable::{FreezePoint, MemSet, Start, Stretch};
use lsm_table::types::{Op, Position};

/// The memtable of one partition.
#[derive(Debug)]
pub struct Memtable(MemSet);

/// Entries copied out of a [`Memtable`] in ascending order.
#[derive(Debug, Default)]
pub struct Scan(Stretch);

impl Memtable {
    /// Creates an empty memtable.
    pub fn new() -> Self {
        Self(MemSet::new(1))
    }

    /// Applies a batch.
    pub fn apply(&self, sequence: u64, ops: &[Op<'_>]) {
        self.0.apply(0, sequence, ops);
    }

    /// Returns the value of the newest version of `key` at or below `sequence`.
    pub fn get(&self, key: &[u8], sequence: u64) -> Option<Bytes> {
        self.0.table(0)?.get(key, sequence).map(|found| found.value)
    }

    /// Copies up to `max` entries, starting at `from` or else after the previous copy. Returns the number copied.
    pub fn scan(&self, from: Option<&[u8]>, max: usize, out: &mut Scan) -> usize {
        let start = from.map_or(Start::AfterLast, |key| Start::Including(key, u64::MAX));
        if let Some(table) = self.0.table(0) {
            table.copy_forward(start, max, &mut out.0);
        }
        out.0.len()
    }

    /// Makes the memtable immutable.
    pub fn freeze(&self) {
        self.0.freeze(FreezePoint { position: Position::default(), sequences: vec![0] });
    }

    /// Returns the memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }
}

impl Default for Memtable {
    fn default() -> Self {
        Self::new()
    }
}

impl Scan {
    /// Returns the key and value of an entry.
    pub fn entry(&self, at: usize) -> (&[u8], &[u8]) {
        (self.0.key(at), self.0.value(at))
    }
}

//! Memtables, which hold writes until a flush moves them into tables.
//!
//! A [`MemSet`] holds one [`Memtable`] per partition. All are frozen together at a run boundary, so that one flush can
//! record one position for all of them. The index implements `MemIndex`; in production it is the B+tree in `tree`,
//! over records in the `arena`.
//!
//! Invariants:
//! 1. There is one writer, the open run, which releases the lock every few inserts. Readers hold the lock for one
//!    lookup or one short copy, never across I/O.
//! 2. Entries are only added. An entry of an unpublished run has a sequence number above every published one, so no
//!    reader sees it. Only such an entry may be overwritten, by a later operation on the same key in the same batch.
//! 3. After [`MemSet::freeze`], nothing is added and readers take no lock.
//! 4. Entry digests are summed on insertion. A flush fails unless it computes the same sum.

mod arena;
#[cfg(test)]
mod model;
mod node;
mod stretch;
#[cfg(test)]
mod tests;
mod tree;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::internal_key::Kind;
use crate::types::{Op, Position};

pub(crate) use arena::LARGE_BYTES;
use arena::NewValue;
pub use stretch::Stretch;
use tree::Tree;

/// The writer releases the lock after this many inserts, so that a reader waits at most a few microseconds.
const INSERTS_PER_LOCK: usize = 8;

/// The result of a memtable lookup.
#[derive(Clone, Debug)]
pub struct MemFound {
    /// The sequence number of the version found, at or below the requested one.
    pub sequence: u64,
    /// Tells a value from a tombstone, which hides the key in all older sources.
    pub kind: Kind,
    /// Shares the memtable's memory if that is immutable, and is a copy otherwise.
    pub value: Bytes,
}

/// The starting point of a copy of entries.
#[derive(Clone, Copy, Debug)]
pub enum Start<'a> {
    /// At the first (or last) entry.
    End,
    /// At this internal key or, if it is absent, at the next one in the direction of the copy.
    Including(&'a [u8], u64),
    /// Just past the last entry of the destination stretch.
    AfterLast,
}

/// The ordered map inside a memtable.
pub(crate) trait MemIndex: Default + Send + Sync + std::fmt::Debug {
    /// Adds an entry; one with the same key and sequence number is replaced.
    fn insert(&mut self, key: &[u8], sequence: u64, kind: Kind, value: NewValue<'_>);
    /// Returns the newest entry of `key` at or below `sequence`.
    fn get(&self, key: &[u8], sequence: u64) -> Option<MemFound>;
    /// Replaces `out` with up to `max` entries in ascending order.
    fn copy_forward(&self, from: Start<'_>, max: usize, out: &mut Stretch);
    /// Replaces `out` with up to `max` entries in descending order.
    fn copy_backward(&self, from: Start<'_>, max: usize, out: &mut Stretch);
    /// Returns the number of entries.
    fn len(&self) -> usize;
    /// Returns the memory in use, in bytes.
    fn bytes(&self) -> usize;
    /// Returns the sum of the digests of all entries.
    fn digest(&self) -> u64;
    /// Marks the index as immutable.
    fn seal(&mut self);
}

/// The memtable of one partition.
#[derive(Debug, Default)]
pub struct Memtable {
    index: RwLock<Tree>,
    /// The index after the freeze, which leaves `index` empty.
    frozen: OnceLock<Tree>,
    /// Set before the first entry is added.
    min_sequence: OnceLock<u64>,
    /// A copy of the index's length for lock-free access; likewise `bytes`.
    entries: AtomicUsize,
    bytes: AtomicUsize,
}

impl Memtable {
    fn apply(&self, sequence: u64, ops: &[Op<'_>]) {
        let mut rest = ops;
        while !rest.is_empty() {
            self.min_sequence.get_or_init(|| sequence);
            let small = rest.iter().take(INSERTS_PER_LOCK).take_while(|op| !is_large(op)).count();
            let (now, later) = rest.split_at(small.max(1));
            rest = later;
            // Copy a large value before taking the lock. Small ones are copied into the arena.
            let mut large = match now {
                [Op::Put { value, .. }] if small == 0 => Some(Bytes::copy_from_slice(value)),
                _ => None,
            };
            let mut index = self.index.write();
            for op in now {
                match (op, large.take()) {
                    (Op::Put { key, .. }, Some(value)) => {
                        index.insert(key, sequence, Kind::Value, NewValue::Large(value));
                    }
                    (Op::Put { key, value }, None) => {
                        index.insert(key, sequence, Kind::Value, NewValue::Small(value));
                    }
                    (Op::Delete { key }, _) => {
                        index.insert(key, sequence, Kind::Delete, NewValue::Small(&[]));
                    }
                }
            }
            self.entries.store(index.len(), Ordering::Release);
            self.bytes.store(index.bytes(), Ordering::Relaxed);
        }
    }

    fn freeze(&self) {
        let mut index = self.index.write();
        let mut tree = std::mem::take(&mut *index);
        tree.seal();
        // Set before the lock is released, so that a reader that finds `index` empty sees `frozen`.
        self.frozen.get_or_init(|| tree);
    }

    fn read<R>(&self, f: impl FnOnce(&Tree) -> R) -> R {
        if let Some(frozen) = self.frozen.get() {
            return f(frozen);
        }
        self.read_locked(f)
    }

    /// The slow path of [`read`](Self::read). The memtable may have been frozen while the reader waited for the lock.
    fn read_locked<R>(&self, f: impl FnOnce(&Tree) -> R) -> R {
        let index = self.index.read();
        f(self.frozen.get().unwrap_or(&*index))
    }

    /// Damages the last value.
    #[cfg(any(test, feature = "testing"))]
    pub fn flip_a_bit(&self) {
        self.index.write().flip_a_bit();
    }

    /// Returns the newest entry of `key` at or below `sequence`.
    pub fn get(&self, key: &[u8], sequence: u64) -> Option<MemFound> {
        if self.is_empty() {
            return None;
        }
        self.read(|tree| tree.get(key, sequence))
    }

    /// Returns the number of entries, counting all versions and tombstones.
    pub fn len(&self) -> usize {
        self.entries.load(Ordering::Acquire)
    }

    /// Returns whether the memtable has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the sequence number of the oldest entry, or `None` if the memtable is empty.
    pub fn min_sequence(&self) -> Option<u64> {
        self.min_sequence.get().copied()
    }

    /// Returns the sum of the digests of all entries, modulo 2^64.
    pub fn digest(&self) -> u64 {
        self.read(MemIndex::digest)
    }

    /// Replaces `out` with up to `max` entries in ascending order.
    pub fn copy_forward(&self, from: Start<'_>, max: usize, out: &mut Stretch) {
        self.read(|tree| tree.copy_forward(from, max, out));
    }

    /// Replaces `out` with up to `max` entries in descending order.
    pub(crate) fn copy_backward(&self, from: Start<'_>, max: usize, out: &mut Stretch) {
        self.read(|tree| tree.copy_backward(from, max, out));
    }
}

const fn is_large(op: &Op<'_>) -> bool {
    match op {
        Op::Put { value, .. } => value.len() >= LARGE_BYTES,
        Op::Delete { .. } => false,
    }
}

/// The point up to which a frozen set holds all writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FreezePoint {
    /// The position in the caller's log that a flush of the set records.
    pub position: Position,
    /// The last sequence number per partition.
    pub sequences: Vec<u64>,
}

/// The memtables of all partitions.
#[derive(Debug)]
pub struct MemSet {
    tables: Box<[Memtable]>,
    frozen: OnceLock<FreezePoint>,
}

impl MemSet {
    /// Creates an active set with one empty memtable per partition.
    pub fn new(partitions: usize) -> Self {
        Self {
            tables: (0..partitions).map(|_| Memtable::default()).collect(),
            frozen: OnceLock::new(),
        }
    }

    /// Returns the memtable of the partition with this index.
    pub fn table(&self, partition: usize) -> Option<&Memtable> {
        self.tables.get(partition)
    }

    /// Applies a batch to one partition. Only the open run calls this.
    ///
    /// # Panics
    /// If the set is frozen.
    pub fn apply(&self, partition: usize, sequence: u64, ops: &[Op<'_>]) {
        assert!(
            self.frozen.get().is_none(),
            "write with sequence number {sequence} to a frozen memtable"
        );
        if let Some(table) = self.tables.get(partition) {
            table.apply(sequence, ops);
        }
    }

    /// Returns the memory used by keys, values and the index, in bytes.
    pub fn bytes(&self) -> usize {
        self.tables.iter().map(|t| t.bytes.load(Ordering::Relaxed)).sum()
    }

    /// Returns the number of entries in all partitions.
    pub fn entries(&self) -> usize {
        self.tables.iter().map(Memtable::len).sum()
    }

    /// Makes the set immutable, recording that it holds all writes up to `point`. Readers no longer take a lock.
    ///
    /// # Panics
    /// If the set is already frozen.
    pub fn freeze(&self, point: FreezePoint) {
        let index = point.position.index;
        assert!(
            self.frozen.set(point).is_ok(),
            "memtables frozen twice, second time at position {index}"
        );
        self.tables.iter().for_each(Memtable::freeze);
    }

    /// Returns the freeze point, or `None` for the active set.
    pub fn freeze_point(&self) -> Option<&FreezePoint> {
        self.frozen.get()
    }
}

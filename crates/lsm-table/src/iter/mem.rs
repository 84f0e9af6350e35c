//! Iterates over a memtable by copying a few entries at a time, so that its lock is held only for microseconds.
//!
//! This is correct because entries are never removed from a memtable: each stretch starts next to the last entry
//! copied, regardless of insertions in between. The buffers are reused.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Result;
use crate::internal_key::Kind;
use crate::iter::InternalIter;
use crate::iter::reading::Reading;
use crate::memtable::{MemSet, Start, Stretch};

/// The first copy is short, to suit reads of a few rows. Each later one doubles, up to `STRETCH_MAX`.
const STRETCH_MIN: usize = 8;
const STRETCH_MAX: usize = 64;

/// An iterator over one partition's memtable.
#[derive(Debug)]
pub struct MemIter {
    set: Arc<MemSet>,
    partition: usize,
    /// The copied entries, in the direction of iteration.
    copied: Stretch,
    at: usize,
    backward: bool,
    max: usize,
}

impl MemIter {
    /// Creates an iterator that is invalid until the first seek. It is empty if `set` has no partition with this index.
    pub fn new(set: Arc<MemSet>, partition: usize, reading: Reading) -> Self {
        let copied = Stretch::newest_at(reading.newest_at).truncating(reading.head_bytes);
        Self { set, partition, copied, at: 0, backward: false, max: STRETCH_MIN }
    }

    fn copy(&mut self, from: Start<'_>) {
        self.at = 0;
        let Some(table) = self.set.table(self.partition) else { return };
        if self.backward {
            table.copy_backward(from, self.max, &mut self.copied);
        } else {
            table.copy_forward(from, self.max, &mut self.copied);
        }
    }

    /// Steps in the direction of the last seek.
    fn step(&mut self, backward: bool) {
        assert_eq!(self.backward, backward, "a memtable iterator must seek to change direction");
        self.at += 1;
        if self.at == self.copied.len() {
            self.max = (self.max * 2).min(STRETCH_MAX);
            self.copy(Start::AfterLast);
        }
    }

    fn search(&mut self, from: Start<'_>, backward: bool) {
        self.max = STRETCH_MIN;
        self.backward = backward;
        self.copy(from);
    }
}

impl InternalIter for MemIter {
    fn valid(&self) -> bool {
        self.at < self.copied.len()
    }

    fn key(&self) -> &[u8] {
        self.copied.key(self.at)
    }

    fn sequence(&self) -> u64 {
        self.copied.sequence(self.at)
    }

    fn kind(&self) -> Kind {
        self.copied.kind(self.at)
    }

    fn value(&self) -> &[u8] {
        self.copied.value(self.at)
    }

    fn value_bytes(&self) -> Bytes {
        self.copied.value_bytes(self.at)
    }

    fn seek_to_first(&mut self) -> Result<()> {
        self.search(Start::End, false);
        Ok(())
    }

    fn seek_to_last(&mut self) -> Result<()> {
        self.search(Start::End, true);
        Ok(())
    }

    fn seek(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        self.search(Start::Including(key, sequence), false);
        Ok(())
    }

    fn seek_for_prev(&mut self, key: &[u8], sequence: u64) -> Result<()> {
        self.search(Start::Including(key, sequence), true);
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.step(false);
        Ok(())
    }

    fn prev(&mut self) -> Result<()> {
        self.step(true);
        Ok(())
    }
}

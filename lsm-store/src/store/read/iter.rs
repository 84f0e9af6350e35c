//! A bounded, bidirectional iterator over the newest visible versions of a partition.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::cache::BlockCache;
use lsm_table::error::{Error, Result};
use lsm_table::internal_key::{Kind, SEQUENCE_ABOVE_ALL, SEQUENCE_BELOW_ALL};
use lsm_table::iter::InternalIter;
use lsm_table::iter::bounds::{Bounds, SharedBounds};
use lsm_table::iter::merge::MergeIter;
use lsm_table::iter::reading::{FillCache, Reading};
use lsm_table::perf::{self, Count};
use lsm_table::read_metrics::ReadCount;
use lsm_table::sstable::iter::SHORT_SCAN_BYTES;
use lsm_table::types::SequenceNumber;

use crate::manifest::blobs::{self, Blobs};
use crate::store::read::deleted::Skipper;
use crate::store::read::lazy::LazyIter;
use crate::store::read::superversion::SuperVersion;
use crate::store::read::view::View;

/// After skipping this many versions, a seek is cheaper than more steps.
const STEPS_BEFORE_SEEK: usize = 8;

/// An iterator over the keys and values within bounds, in key order, at a fixed sequence number.
///
/// Positioning methods return whether the iterator is on an entry. After an error it is invalid until the next seek, so
/// an error is never mistaken for the end. It keeps the memtables and tables it reads alive, so do not hold it for
/// long.
pub struct Iter {
    merge: MergeIter,
    partition: usize,
    options: IterOptions,
    /// The generation of the superversion being read.
    generation: u64,
    sequence: u64,
    bounds: SharedBounds,
    state: State,
    /// The current key in the `BeforeKey` state; otherwise a scratch buffer.
    key: Vec<u8>,
    entry_sequence: u64,
    /// The stored value in the `BeforeKey` state, with its kind.
    value: Bytes,
    kind: Kind,
    blobs: Option<Arc<Blobs>>,
    /// Set if moves leave values in their blob files.
    is_lazy: bool,
    /// The current value, if the move read it from a blob file.
    loaded: Option<Bytes>,
    /// The bytes of values read from blob files since the last seek.
    scanned: u64,
    skipper: Skipper,
    /// Holds the read counters.
    cache: Arc<BlockCache>,
}

/// Options for an iterator. [`IterOptions::default`] suits most uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct IterOptions {
    /// The policy for adding blocks read from disk to the cache.
    pub fill_cache: FillCache,
    head_bytes: Option<usize>,
}

impl IterOptions {
    /// Sets [`fill_cache`](IterOptions::fill_cache).
    #[must_use]
    pub const fn fill_cache(self, fill_cache: FillCache) -> Self {
        Self { fill_cache, ..self }
    }

    /// Declares that only the first `bytes` of each value are needed, at most the
    /// [`head_bytes`](crate::Separation::head_bytes) of the store. The iterator may then read key blocks instead of
    /// data blocks. Its values, and their lengths, may be truncated to as little as `bytes`.
    #[must_use]
    pub const fn heads_only(self, bytes: usize) -> Self {
        Self { head_bytes: Some(bytes), ..self }
    }

    const fn reading(self, sequence: u64) -> Reading {
        Reading { head_bytes: self.head_bytes, ..Reading::newest_at(sequence, self.fill_cache) }
    }
}

/// The state of an iterator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Not positioned since creation or the last change of bounds.
    Fresh,
    /// On the newest visible version of a key. The merge is on the same entry, moving forward.
    Forward,
    /// On the newest version of a key. The merge is on the same entry, moving backward.
    Backward,
    /// On a buffered entry. The merge, moving backward, has passed all versions of its key.
    BeforeKey,
    /// Past either end.
    End,
    /// A move failed.
    Failed,
}

/// Omits keys and values, which are user data.
impl fmt::Debug for Iter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter")
            .field("sequence", &self.sequence)
            .field("valid", &self.valid())
            .finish_non_exhaustive()
    }
}

impl Iter {
    pub(crate) fn new(
        superversion: &SuperVersion,
        partition: usize,
        sequence: u64,
        (lower, upper): (Bound<&[u8]>, Bound<&[u8]>),
        options: IterOptions,
    ) -> Self {
        let bounds = Bounds::shared(lower, upper);
        let mut merge = superversion.merge(partition, options.reading(sequence));
        if bounds.is_some() {
            merge.set_bounds(bounds.clone());
        }
        Self {
            merge,
            partition,
            options,
            generation: superversion.generation,
            sequence,
            bounds,
            state: State::Fresh,
            key: Vec::new(),
            entry_sequence: 0,
            value: Bytes::new(),
            kind: Kind::Value,
            blobs: superversion.blobs(partition),
            is_lazy: false,
            loaded: None,
            scanned: 0,
            skipper: superversion.skipper(partition, sequence),
            cache: Arc::clone(&superversion.cache),
        }
    }

    /// Converts the iterator into one that reads values from blob files only on request, for counts and scans of keys.
    #[must_use]
    pub fn lazy(self) -> LazyIter {
        LazyIter(Self { is_lazy: true, ..self })
    }

    /// Changes the bounds and resets the iterator to its unpositioned state. This is cheaper than creating a new
    /// iterator, because loaded blocks are kept.
    pub fn set_bounds(&mut self, lower: Bound<&[u8]>, upper: Bound<&[u8]>) {
        self.bounds = Bounds::shared(lower, upper);
        self.merge.set_bounds(self.bounds.clone());
        self.state = State::Fresh;
    }

    /// Returns how many times memtables were frozen or tables replaced since the iterator was created or refreshed. If
    /// nonzero, it may be pinning memory and files that the store has released. `view` is any view of the same store.
    ///
    /// The age involves no clock, so it is deterministic with the inline executor.
    #[must_use]
    pub fn age(&self, view: &View) -> u64 {
        view.superversion().generation.saturating_sub(self.generation)
    }

    /// Releases the pinned memtables and tables and continues on the current ones, as of `view`: the same view, for a
    /// long scan, or a newer view of the same store. The bounds are kept. A positioned iterator stays on its key or, if
    /// the view does not contain that key, moves to the next one in the direction of its last move.
    ///
    /// Returns whether the iterator is on an entry.
    ///
    /// # Errors
    /// As [`Iter::seek_to_first`]. The iterator is then invalid until the next seek.
    pub fn refresh(&mut self, view: &View) -> Result<bool> {
        let backward = matches!(self.state, State::Backward | State::BeforeKey);
        if matches!(self.state, State::Forward | State::Backward) {
            self.save_key();
        }
        let was_valid = self.valid();
        self.value = Bytes::new();
        let superversion = view.superversion();
        self.sequence = view.number(self.partition);
        self.merge = superversion.merge(self.partition, self.options.reading(self.sequence));
        self.merge.set_bounds(self.bounds.clone());
        self.blobs = superversion.blobs(self.partition);
        self.skipper = superversion.skipper(self.partition, self.sequence);
        self.generation = superversion.generation;
        if !was_valid {
            return Ok(false);
        }
        let key = std::mem::take(&mut self.key);
        if backward { self.seek_for_prev(&key) } else { self.seek(&key) }
    }

    /// Moves to the first key in bounds.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table.
    pub fn seek_to_first(&mut self) -> Result<bool> {
        self.run_seek(|this| {
            match this.bounds.as_ref().map(|b| &b.lower) {
                None | Some(Bound::Unbounded) => this.merge.seek_to_first()?,
                Some(Bound::Included(key)) => this.merge.seek(key, this.sequence)?,
                Some(Bound::Excluded(key)) => this.merge.seek(key, SEQUENCE_BELOW_ALL)?,
            }
            this.find_forward(false)
        })
    }

    /// Moves to the last key in bounds.
    ///
    /// # Errors
    /// As [`Iter::seek_to_first`].
    pub fn seek_to_last(&mut self) -> Result<bool> {
        self.run_seek(|this| {
            match this.bounds.as_ref().map(|b| &b.upper) {
                None | Some(Bound::Unbounded) => this.merge.seek_to_last()?,
                Some(Bound::Included(key)) => this.merge.seek_for_prev(key, SEQUENCE_BELOW_ALL)?,
                Some(Bound::Excluded(key)) => this.merge.seek_for_prev(key, SEQUENCE_ABOVE_ALL)?,
            }
            this.find_backward()
        })
    }

    /// Moves to the first key in bounds at or after `key`.
    ///
    /// # Errors
    /// As [`Iter::seek_to_first`].
    pub fn seek(&mut self, key: &[u8]) -> Result<bool> {
        if self.bounds.as_ref().is_some_and(|b| !b.above_lower(key)) {
            return self.seek_to_first();
        }
        self.run_seek(|this| {
            this.merge.seek(key, this.sequence)?;
            this.find_forward(false)
        })
    }

    /// Moves to the last key in bounds at or before `key`.
    ///
    /// # Errors
    /// As [`Iter::seek_to_first`].
    pub fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        if self.bounds.as_ref().is_some_and(|b| !b.below_upper(key)) {
            return self.seek_to_last();
        }
        self.run_seek(|this| {
            this.merge.seek_for_prev(key, SEQUENCE_BELOW_ALL)?;
            this.find_backward()
        })
    }

    /// Moves to the next key, or to the first key if the iterator is new. Does nothing once it is past either end.
    ///
    /// # Errors
    /// As [`Iter::seek_to_first`]; `InvalidArgument` after a failed move.
    #[expect(
        clippy::should_implement_trait,
        reason = "moves both ways, lends its entry, and can fail"
    )]
    pub fn next(&mut self) -> Result<bool> {
        match self.state {
            State::Fresh => self.seek_to_first(),
            State::End => Ok(false),
            State::Failed => Err(invalid_after_error()),
            State::Forward => self.run_move(|this| {
                this.merge.next()?;
                this.find_forward(true)
            }),
            State::Backward => {
                self.save_key();
                self.next_after_key()
            }
            State::BeforeKey => self.next_after_key(),
        }
    }

    /// Seeks to the first key after `self.key`.
    fn next_after_key(&mut self) -> Result<bool> {
        self.run_move(|this| {
            this.merge.seek(&this.key, SEQUENCE_BELOW_ALL)?;
            this.find_forward(false)
        })
    }

    /// Moves to the previous key, or to the last key if the iterator is new. Does nothing once it is past either end.
    ///
    /// # Errors
    /// As [`Iter::next`].
    pub fn prev(&mut self) -> Result<bool> {
        match self.state {
            State::Fresh => self.seek_to_last(),
            State::End => Ok(false),
            State::Failed => Err(invalid_after_error()),
            State::Backward => self.run_move(|this| {
                this.merge.prev()?;
                this.find_backward()
            }),
            State::BeforeKey => self.run_move(Self::find_backward),
            State::Forward => self.run_move(|this| {
                this.save_key();
                this.merge.seek_for_prev(&this.key, SEQUENCE_ABOVE_ALL)?;
                this.find_backward()
            }),
        }
    }

    /// Returns whether the iterator is on an entry.
    #[must_use]
    pub const fn valid(&self) -> bool {
        matches!(self.state, State::Forward | State::Backward | State::BeforeKey)
    }

    /// Returns the current key; empty unless [`valid`](Iter::valid).
    #[must_use]
    pub fn key(&self) -> &[u8] {
        match self.state {
            State::Forward | State::Backward => self.merge.key(),
            State::BeforeKey => &self.key,
            State::Fresh | State::End | State::Failed => &[],
        }
    }

    /// Returns the current value; empty unless [`valid`](Iter::valid). A value in a blob file was read by the move; use
    /// [`lazy`](Iter::lazy) to avoid that.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        match &self.loaded {
            Some(loaded) if self.valid() => loaded,
            Some(_) | None => self.stored(),
        }
    }

    /// Returns the current entry's value as it is stored, which may be a reference.
    #[inline]
    fn stored(&self) -> &[u8] {
        match self.state {
            State::Forward | State::Backward => self.merge.value(),
            State::BeforeKey => &self.value,
            State::Fresh | State::End | State::Failed => &[],
        }
    }

    /// Returns the current value, sharing the engine's memory; empty unless [`valid`](Iter::valid).
    #[must_use]
    pub fn value_bytes(&self) -> Bytes {
        if let Some(loaded) = self.loaded.as_ref().filter(|_| self.valid()) {
            return loaded.clone();
        }
        match self.state {
            State::Forward | State::Backward => self.merge.value_bytes(),
            State::BeforeKey => self.value.clone(),
            State::Fresh | State::End | State::Failed => Bytes::new(),
        }
    }

    /// Returns the sequence number of the current entry; 0 unless [`valid`](Iter::valid).
    #[must_use]
    pub fn sequence(&self) -> SequenceNumber {
        SequenceNumber(match self.state {
            State::Forward | State::Backward => self.merge.sequence(),
            State::BeforeKey => self.entry_sequence,
            State::Fresh | State::End | State::Failed => 0,
        })
    }

    #[inline]
    fn is_reference(&self) -> bool {
        match self.state {
            State::Forward | State::Backward => self.merge.kind() == Kind::Blob,
            State::BeforeKey => self.kind == Kind::Blob,
            State::Fresh | State::End | State::Failed => false,
        }
    }

    /// See [`LazyIter::head`].
    pub(super) fn head(&self) -> Result<(&[u8], usize)> {
        let stored = self.stored();
        if !self.is_reference() {
            return Ok((stored, stored.len()));
        }
        blobs::decode(stored).map(|reference| (reference.head, reference.value_len))
    }

    /// See [`LazyIter::load`].
    pub(super) fn load(&mut self) -> Result<Bytes> {
        if !self.is_reference() {
            return Ok(self.value_bytes());
        }
        let has_room = || self.scanned < SHORT_SCAN_BYTES || self.cache.has_room();
        let fill = self.options.fill_cache.fills(has_room);
        let none = Blobs::default();
        let blobs = self.blobs.as_deref().unwrap_or(&none);
        let value = blobs.load(self.stored(), self.sequence().0, fill)?;
        self.scanned += value.len() as u64;
        Ok(value)
    }

    /// Runs a move. On error the state is `Failed`, never `End`.
    #[inline]
    fn run_move(&mut self, step: impl FnOnce(&mut Self) -> Result<State>) -> Result<bool> {
        self.state = State::Failed;
        self.loaded = None;
        let moved = step(self);
        self.skipper.end_run();
        self.state = moved?;
        if !self.is_lazy && self.is_reference() {
            self.loaded = Some(self.load().inspect_err(|_| self.state = State::Failed)?);
        }
        Ok(self.valid())
    }

    /// Runs a move that starts with a seek, and counts the seek.
    fn run_seek(&mut self, search: impl FnOnce(&mut Self) -> Result<State>) -> Result<bool> {
        self.cache.counts().add(ReadCount::Seeks, 1);
        self.scanned = 0;
        self.run_move(search)
    }

    /// Counts skipped versions. `deciding` is the kind of the newest visible version among them, if any: a delete is
    /// counted separately, and a value is yielded rather than skipped.
    fn count_skipped(&self, versions: u64, deciding: Option<Kind>) {
        let others = versions - u64::from(deciding.is_some());
        if others > 0 {
            perf::count(Count::VersionsSkipped, others);
            self.cache.counts().add(ReadCount::VersionsSkipped, others);
        }
        if deciding == Some(Kind::Delete) {
            perf::count(Count::DeletesSkipped, 1);
            self.cache.counts().add(ReadCount::DeletesSkipped, 1);
        }
    }

    /// Copies the current key before the merge moves on.
    fn save_key(&mut self) {
        self.key.clear();
        self.key.extend_from_slice(self.merge.key());
    }

    /// Advances the merge to the next key with a visible value. If `decided`, the remaining versions of the previous
    /// user key are skipped.
    fn find_forward(&mut self, decided: bool) -> Result<State> {
        let mut decided = decided;
        let mut steps = 0;
        while self.merge.valid() {
            let passed = decided && self.merge.repeats_key();
            let too_new = self.merge.sequence() > self.sequence;
            if !passed && !too_new {
                // The newest visible version determines the key's state.
                if self.merge.kind() != Kind::Delete {
                    return Ok(State::Forward);
                }
                self.count_skipped(1, Some(Kind::Delete));
                let end = self.skipper.on_deleted(self.merge.key(), false);
                (decided, steps) = (end.is_none(), 0);
                match end {
                    Some(end) => self.merge.seek(end, SEQUENCE_ABOVE_ALL)?,
                    None => self.merge.next()?,
                }
                continue;
            }
            self.count_skipped(1, None);
            decided = passed;
            // Seek past a long run of versions of one key, but step over distinct keys.
            steps = if self.merge.repeats_key() { steps + 1 } else { 1 };
            if steps < STEPS_BEFORE_SEEK && !self.merge.is_in_long_history() {
                self.merge.next()?;
                continue;
            }
            self.save_key();
            self.merge.seek(&self.key, if passed { SEQUENCE_BELOW_ALL } else { self.sequence })?;
            decided = false;
        }
        Ok(State::End)
    }

    /// Moves the merge back to the nearest key with a visible value, starting on the oldest version of an unvisited
    /// key.
    fn find_backward(&mut self) -> Result<State> {
        while self.merge.valid() {
            if self.merge.is_newest() {
                // This is known to be the newest version, so the merge can stay on it without looking further back.
                if self.merge.sequence() <= self.sequence && self.merge.kind() != Kind::Delete {
                    return Ok(State::Backward);
                }
                let visible = (self.merge.sequence() <= self.sequence).then(|| self.merge.kind());
                self.count_skipped(1, visible);
                match visible.and_then(|_| self.skipper.on_deleted(self.merge.key(), true)) {
                    Some(start) => self.merge.seek_for_prev(start, SEQUENCE_ABOVE_ALL)?,
                    None => self.merge.prev()?,
                }
                continue;
            }
            self.save_key();
            match self.newest_visible_backward()? {
                Some((sequence, kind @ (Kind::Value | Kind::Blob))) => {
                    (self.entry_sequence, self.kind) = (sequence, kind);
                    return Ok(State::BeforeKey);
                }
                Some((_, Kind::Delete)) => {
                    if let Some(start) = self.skipper.on_deleted(&self.key, true) {
                        self.merge.seek_for_prev(start, SEQUENCE_ABOVE_ALL)?;
                    }
                }
                None => {}
            }
        }
        Ok(State::End)
    }

    /// Moves back over all versions of `self.key`, oldest first, and returns the newest visible one.
    fn newest_visible_backward(&mut self) -> Result<Option<(u64, Kind)>> {
        let mut newest = None;
        let mut steps = 0;
        while self.merge.valid() && self.merge.key() == self.key {
            if self.merge.sequence() <= self.sequence {
                newest = Some((self.merge.sequence(), self.merge.kind()));
                self.value = self.merge.value_bytes();
            }
            steps += 1;
            if steps < STEPS_BEFORE_SEEK {
                self.merge.prev()?;
                continue;
            }
            self.merge.seek(&self.key, self.sequence)?;
            if self.merge.valid() && self.merge.key() == self.key {
                newest = Some((self.merge.sequence(), self.merge.kind()));
                self.value = self.merge.value_bytes();
            }
            self.merge.seek_for_prev(&self.key, SEQUENCE_ABOVE_ALL)?;
            break;
        }
        self.count_skipped(steps as u64, newest.map(|(_, kind)| kind));
        Ok(newest)
    }
}

fn invalid_after_error() -> Error {
    Error::InvalidArgument(
        "an earlier move of this iterator failed: seek before going on".to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use lsm_table::types::{Op, PartitionId, Position};
    use lsm_table::vfs::MemVfs;

    use super::*;
    use crate::options::{Executor, Keep, Options, PartitionOptions};
    use crate::store::Store;

    #[test]
    fn refresh_releases_the_memtable() {
        let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
        let (vfs, options) = (Arc::new(MemVfs::new(1)), Options::new(7, partitions));
        let store = Store::open(vfs, Path::new("/db"), options, Executor::Inline).expect("opens");
        let mut run =
            store.begin_run(Position { index: 1, term: 1, extra: vec![] }).expect("begins");
        let data = PartitionId(0);
        // In a table, the preceding key reveals that this version is the newest of its key.
        let puts = [b"a", b"k"].map(|key| Op::Put { key, value: b"in a memtable" });
        run.apply(data, SequenceNumber(1), &puts).expect("applies");
        run.publish().expect("publishes");
        let view = store.view();
        let mut iter = view.iter(data, Bound::Unbounded, Bound::Unbounded).expect("opens");
        assert!(iter.prev().expect("moves"), "on the key");
        assert!(!iter.value.is_empty(), "the value is kept: the memtable is passed");
        store.flush().expect("flushes");
        assert!(iter.refresh(&view).expect("moves"), "on the key");
        assert_eq!(iter.value(), b"in a memtable", "as before");
        assert!(iter.value.is_empty(), "of the table: nothing keeps the memtable");
    }
}

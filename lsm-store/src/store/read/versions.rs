//! An iterator over all versions of each key, for reading history and the changes since a sequence number.

use std::fmt;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, Result};
use lsm_table::internal_key::{Kind, SEQUENCE_ABOVE_ALL, SEQUENCE_BELOW_ALL};
use lsm_table::iter::InternalIter;
use lsm_table::iter::bounds::{Bounds, SharedBounds};
use lsm_table::iter::merge::MergeIter;
use lsm_table::iter::reading::Reading;
use lsm_table::types::SequenceNumber;

use crate::manifest::blobs::{self, Blobs};
use crate::store::inner::Inner;
use crate::store::read::superversion::SuperVersion;

/// After skipping this many versions, a seek is cheaper than more steps.
const STEPS_BEFORE_SEEK: usize = 8;

/// A forward iterator over the versions of keys, including deletes, ordered by key and then newest first.
///
/// Positioning methods return whether the iterator is on a version. After an error it is invalid until the next seek,
/// so an error is never mistaken for the end. It keeps the memtables and tables it reads alive, so do not hold it for
/// long. It does not add blocks to the cache.
pub struct Versions {
    merge: MergeIter,
    wanted: RangeInclusive<u64>,
    bounds: SharedBounds,
    state: State,
    /// A scratch copy of the current key, for seeks.
    key: Vec<u8>,
    /// `None` if values in blob files are not wanted.
    blobs: Option<Arc<Blobs>>,
    /// The current value, if it is in a blob file.
    loaded: Option<Bytes>,
}

/// Omits keys and values, which are user data.
impl fmt::Debug for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Versions")
            .field("wanted", &self.wanted)
            .field("valid", &self.valid())
            .finish_non_exhaustive()
    }
}

/// The state of the iterator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Not positioned yet.
    Fresh,
    /// On the version that the merge is on.
    Valid,
    End,
    /// A move failed.
    Failed,
}

impl Versions {
    /// Creates an iterator over the versions whose sequence numbers are in `wanted`.
    pub(crate) fn new(
        superversion: &SuperVersion,
        partition: usize,
        wanted: RangeInclusive<u64>,
        (lower, upper): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Self {
        let bounds = Bounds::shared(lower, upper);
        let reading = Reading::versions_since(*wanted.start());
        let mut merge = superversion.merge(partition, reading);
        merge.set_bounds(bounds.clone());
        let blobs = Some(superversion.blobs(partition).unwrap_or_default());
        Self { merge, wanted, bounds, state: State::Fresh, key: Vec::new(), blobs, loaded: None }
    }

    /// Like [`Versions::new`], but checks that all `wanted` versions are still retained.
    ///
    /// # Errors
    /// `Compacted`, with the smallest available sequence number.
    pub(crate) fn complete(
        inner: &Inner,
        partition: usize,
        wanted: RangeInclusive<u64>,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Result<Self> {
        // Load the superversion before the floor: any job whose output it contains used a bound at or below that floor.
        let superversion = inner.superversion.load_full();
        let visible = inner.visible.load();
        let floor = inner.retention.lock().complete_from(partition, visible.sequence(partition));
        let asked = *wanted.start();
        if asked < floor {
            return Err(Error::Compacted { asked, floor });
        }
        Ok(Self::new(&superversion, partition, wanted, bounds))
    }

    /// Moves to the first version in bounds.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table.
    pub fn seek_to_first(&mut self) -> Result<bool> {
        self.run_move(|this| match this.bounds.as_ref().map(|b| &b.lower) {
            None | Some(Bound::Unbounded) => this.merge.seek_to_first(),
            Some(Bound::Included(key)) => this.merge.seek(key, SEQUENCE_ABOVE_ALL),
            Some(Bound::Excluded(key)) => this.merge.seek(key, SEQUENCE_BELOW_ALL),
        })
    }

    /// Moves to the newest version of the first key in bounds at or after `key`.
    ///
    /// # Errors
    /// As [`Versions::seek_to_first`].
    pub fn seek(&mut self, key: &[u8]) -> Result<bool> {
        if self.bounds.as_ref().is_some_and(|b| !b.above_lower(key)) {
            return self.seek_to_first();
        }
        self.run_move(|this| this.merge.seek(key, SEQUENCE_ABOVE_ALL))
    }

    /// Moves to the next version: an older one of the same key, or the newest of the next key. A new iterator moves to
    /// the first version. Does nothing past the end.
    ///
    /// # Errors
    /// As [`Versions::seek_to_first`]; `InvalidArgument` after a failed move.
    #[expect(clippy::should_implement_trait, reason = "lends its entry, and can fail")]
    pub fn next(&mut self) -> Result<bool> {
        match self.state {
            State::Fresh => self.seek_to_first(),
            State::Valid => self.run_move(|this| this.merge.next()),
            State::End => Ok(false),
            State::Failed => Err(Error::InvalidArgument(
                "an earlier move of this iterator failed: seek before going on".to_owned(),
            )),
        }
    }

    /// Moves to the newest version of the next key, skipping the remaining versions of the current key.
    ///
    /// # Errors
    /// As [`Versions::next`].
    pub fn next_key(&mut self) -> Result<bool> {
        if self.state != State::Valid {
            return self.next();
        }
        self.run_move(|this| {
            for _ in 0..STEPS_BEFORE_SEEK {
                this.merge.next()?;
                if !this.merge.valid() || !this.merge.repeats_key() {
                    return Ok(());
                }
            }
            this.seek_in_key(SEQUENCE_BELOW_ALL)
        })
    }

    /// Returns whether the iterator is on a version.
    #[must_use]
    pub const fn valid(&self) -> bool {
        matches!(self.state, State::Valid)
    }

    /// Returns the current key; empty unless [`valid`](Versions::valid).
    #[must_use]
    pub fn key(&self) -> &[u8] {
        if self.valid() { self.merge.key() } else { &[] }
    }

    /// Returns the sequence number of the current version; 0 unless [`valid`](Versions::valid).
    #[must_use]
    pub fn sequence(&self) -> SequenceNumber {
        SequenceNumber(if self.valid() { self.merge.sequence() } else { 0 })
    }

    /// Returns the current value, or `None` if the version is a delete or the iterator is not
    /// [`valid`](Versions::valid).
    #[must_use]
    pub fn value(&self) -> Option<&[u8]> {
        self.has_value().then(|| self.loaded.as_deref().unwrap_or_else(|| self.merge.value()))
    }

    /// Like [`Versions::value`], but the result may share the engine's memory.
    #[must_use]
    pub fn value_bytes(&self) -> Option<Bytes> {
        self.has_value().then(|| self.loaded.clone().unwrap_or_else(|| self.merge.value_bytes()))
    }

    /// Converts the iterator into one that reports sizes, and reads no blob file.
    #[must_use]
    pub fn sizes(self) -> VersionSizes {
        VersionSizes(Self { blobs: None, ..self })
    }

    fn has_value(&self) -> bool {
        self.valid() && self.merge.kind() != Kind::Delete
    }

    /// Runs a move, then advances to the first wanted version.
    fn run_move(&mut self, step: impl FnOnce(&mut Self) -> Result<()>) -> Result<bool> {
        self.state = State::Failed;
        self.loaded = None;
        step(self)?;
        let state = self.find()?;
        if state == State::Valid
            && self.merge.kind() == Kind::Blob
            && let Some(blobs) = &self.blobs
        {
            self.loaded = Some(blobs.load(self.merge.value(), self.merge.sequence(), false)?);
        }
        self.state = state;
        Ok(self.valid())
    }

    /// Advances the merge to the first wanted version at or after its current entry.
    fn find(&mut self) -> Result<State> {
        let mut steps = 0;
        while self.merge.valid() {
            let sequence = self.merge.sequence();
            if self.wanted.contains(&sequence) {
                return Ok(State::Valid);
            }
            // Seek past a long run of versions of one key, but step over distinct keys.
            steps = if self.merge.repeats_key() { steps + 1 } else { 1 };
            if steps < STEPS_BEFORE_SEEK {
                self.merge.next()?;
                continue;
            }
            // If this version is too new, an older one may be wanted. If it is too old, so are the key's remaining
            // ones.
            let too_new = sequence > *self.wanted.end();
            self.seek_in_key(if too_new { *self.wanted.end() } else { SEQUENCE_BELOW_ALL })?;
        }
        Ok(State::End)
    }

    /// Seeks to the current key's newest version at or below `sequence`, or else to the next key.
    fn seek_in_key(&mut self, sequence: u64) -> Result<()> {
        self.key.clear();
        self.key.extend_from_slice(self.merge.key());
        self.merge.seek(&self.key, sequence)
    }
}

/// Returns whether an iterator reads only memtables, so that a thread which must not block may use it.
#[must_use]
pub fn is_in_memory(versions: &Versions) -> bool {
    versions.merge.is_in_memory()
}

/// The sizes of all versions, in the order of [`Versions`].
#[derive(Debug)]
pub struct VersionSizes(Versions);

/// The size of one version.
#[expect(missing_debug_implementations, reason = "keys and values are user data")]
pub struct VersionSize<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The sequence number.
    pub sequence: SequenceNumber,
    /// The start of the value and the length of all of it, or `None` for a delete.
    pub value: Option<(&'a [u8], usize)>,
    /// The bytes in the table before block compression, plus those in a blob file.
    pub stored_bytes: u64,
}

impl VersionSizes {
    /// Returns the next version, or `None` past the end.
    ///
    /// # Errors
    /// As [`Versions::next`].
    #[expect(clippy::should_implement_trait, reason = "lends its entry, and can fail")]
    pub fn next(&mut self) -> Result<Option<VersionSize<'_>>> {
        if !self.0.next()? {
            return Ok(None);
        }
        let (key, stored) = (self.0.key(), self.0.value());
        let mut value = stored.map(|it| (it, it.len()));
        let mut stored_bytes = (key.len() + stored.map_or(0, <[u8]>::len)) as u64;
        if let Some(stored) = stored.filter(|_| self.0.merge.kind() == Kind::Blob) {
            let reference = blobs::decode(stored)?;
            value = Some((reference.head, reference.value_len));
            stored_bytes += reference.block.len;
        }
        Ok(Some(VersionSize { key, sequence: self.0.sequence(), value, stored_bytes }))
    }
}

//! Reads that fetch a value from its blob file only on request.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::Result;
use lsm_table::iter::reading::FillCache;
use lsm_table::sstable::blob::Reference;
use lsm_table::sstable::format::Handle;
use lsm_table::sstable::reader::Table;
use lsm_table::types::SequenceNumber;

use crate::manifest::blobs::Blobs;
use crate::store::read::iter::Iter;
use crate::store::read::superversion::Lookup;

/// The result of a lookup whose value may not have been read yet. It keeps the value's blob file on disk, so do not hold
/// it for long.
#[derive(Clone)]
pub struct LazyValue {
    sequence: u64,
    /// The whole value, or its head if there is a `rest`.
    known: Bytes,
    rest: Option<Rest>,
}

/// The location of a value that has not been read.
#[derive(Clone)]
struct Rest {
    file: Arc<Table>,
    block: Handle,
    value_len: usize,
}

/// Omits the value, which is user data.
impl fmt::Debug for LazyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LazyValue").field("sequence", &self.sequence).finish_non_exhaustive()
    }
}

impl Lookup for LazyValue {
    fn inline(value: Bytes, sequence: u64) -> Self {
        Self { sequence, known: value, rest: None }
    }

    fn referenced(blobs: &Blobs, stored: &Bytes, sequence: u64) -> Result<Self> {
        let (file, Reference { block, value_len, head, .. }) = blobs.resolve(stored)?;
        let rest = Rest { file: Arc::clone(file), block, value_len };
        Ok(Self { sequence, known: stored.slice(stored.len() - head.len()..), rest: Some(rest) })
    }
}

impl LazyValue {
    /// Returns the sequence number of the write that set the value.
    #[must_use]
    pub const fn sequence(&self) -> SequenceNumber {
        SequenceNumber(self.sequence)
    }

    /// Returns the start of the value: all of it, or at least [`head_bytes`](crate::Separation::head_bytes).
    #[must_use]
    pub fn head(&self) -> &[u8] {
        &self.known
    }

    /// Returns the length of the whole value.
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.rest.as_ref().map_or(self.known.len(), |rest| rest.value_len)
    }

    /// Returns the whole value. Pass [`FillCache::Never`] for one that is about to be replaced.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a blob file.
    pub fn load(&self, fill: FillCache) -> Result<Bytes> {
        let Some(Rest { file, block, value_len }) = &self.rest else {
            return Ok(self.known.clone());
        };
        let (blob, head) = (file.blob_id(), &self.known);
        let reference = Reference { blob, block: *block, value_len: *value_len, head };
        file.value(&reference, self.sequence, fill != FillCache::Never)
    }
}

/// An [`Iter`] that reads a value from its blob file only when [`load`](LazyIter::load) is called. Create it with
/// [`Iter::lazy`].
#[derive(Debug)]
pub struct LazyIter(pub(super) Iter);

impl LazyIter {
    /// See [`Iter::seek_to_first`].
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table.
    pub fn seek_to_first(&mut self) -> Result<bool> {
        self.0.seek_to_first()
    }

    /// See [`Iter::seek_to_last`].
    ///
    /// # Errors
    /// As [`LazyIter::seek_to_first`].
    pub fn seek_to_last(&mut self) -> Result<bool> {
        self.0.seek_to_last()
    }

    /// See [`Iter::seek`].
    ///
    /// # Errors
    /// As [`LazyIter::seek_to_first`].
    pub fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.0.seek(key)
    }

    /// See [`Iter::seek_for_prev`].
    ///
    /// # Errors
    /// As [`LazyIter::seek_to_first`].
    pub fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.0.seek_for_prev(key)
    }

    /// See [`Iter::next`].
    ///
    /// # Errors
    /// As [`Iter::next`].
    #[expect(
        clippy::should_implement_trait,
        reason = "moves both ways, lends its entry, and can fail"
    )]
    pub fn next(&mut self) -> Result<bool> {
        self.0.next()
    }

    /// See [`Iter::prev`].
    ///
    /// # Errors
    /// As [`Iter::next`].
    pub fn prev(&mut self) -> Result<bool> {
        self.0.prev()
    }

    /// Returns whether the iterator is on an entry.
    #[must_use]
    pub const fn valid(&self) -> bool {
        self.0.valid()
    }

    /// Returns the current key; empty unless [`valid`](LazyIter::valid).
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.0.key()
    }

    /// Returns the sequence number of the current entry; 0 unless [`valid`](LazyIter::valid).
    #[must_use]
    pub fn sequence(&self) -> SequenceNumber {
        self.0.sequence()
    }

    /// Returns the start of the current value and the length of all of it. The start is the whole value, or at least
    /// [`head_bytes`](crate::Separation::head_bytes) of it; empty unless [`valid`](LazyIter::valid).
    ///
    /// # Errors
    /// `Corruption` of the table.
    pub fn head(&self) -> Result<(&[u8], usize)> {
        self.0.head()
    }

    /// Returns the whole current value; empty unless [`valid`](LazyIter::valid).
    ///
    /// # Errors
    /// `Io` or `Corruption` of a blob file. The iterator stays on its entry.
    pub fn load(&mut self) -> Result<Bytes> {
        self.0.load()
    }
}

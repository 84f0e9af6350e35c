//! Reads records sequentially, and decides whether a file that was being written ends in a torn tail or in corruption.
//!
//! Let `X` be the first offset without a valid record, and `P` the largest synced offset of any valid record,
//! before or after `X`. Bytes below `P` were synced, so `X < P` proves corruption and the file is rejected. Otherwise
//! nothing after `X` was ever promised, and it is a torn tail. The mere presence of valid records after `X` proves
//! nothing, because a device may write unsynced sectors in any order.

#![deny(clippy::indexing_slicing)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_table::checksum::fold16;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::vfs::VfsFile;

use super::record::{ALIGNMENT_BYTES, HEADER_BYTES, Place, RecordHeader, kind};

const WINDOW_BYTES: u64 = 256 << 10;

/// A record in a scanner's window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Found<'a> {
    /// The offset of the record.
    pub(crate) offset: u64,
    /// The offset of the next record.
    pub(crate) end: u64,
    pub(crate) header: RecordHeader,
    pub(crate) payload: &'a [u8],
}

/// The result of [`Scanner::step`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step<'a> {
    /// A valid record.
    Record(Found<'a>),
    /// No valid record starts here, for the given reason.
    Invalid(&'static str),
    /// The scanner has reached its limit.
    End,
}

/// The result of [`Scanner::advance`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Advance {
    /// A valid record.
    Record { offset: u64, header: RecordHeader },
    /// No valid record starts here, for the given reason.
    Invalid(&'static str),
    /// The scanner has reached its limit.
    End,
}

/// Reads the records of one file in order.
#[derive(Debug)]
pub(crate) struct Scanner {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    epoch: u64,
    /// The next record's offset.
    offset: u64,
    /// The exclusive end of the range to read.
    limit: u64,
    window: Vec<u8>,
    window_start: u64,
    /// Records below this offset were verified by an earlier pass.
    checked_to: u64,
}

impl Scanner {
    /// Creates a scanner from `offset` up to `limit`, which must be within the file.
    pub(crate) fn new(
        file: Arc<dyn VfsFile>,
        path: &Path,
        epoch: u64,
        offset: u64,
        limit: u64,
    ) -> Self {
        let path = path.to_path_buf();
        let (window, window_start, checked_to) = (Vec::new(), 0, 0);
        Self { file, path, epoch, offset, limit, window, window_start, checked_to }
    }

    /// Skips checksum verification for records below `checked_to`.
    fn trust(mut self, checked_to: u64) -> Self {
        self.checked_to = checked_to;
        self
    }

    /// Returns the offset of the next record.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the `len` bytes at `at`, or `None` if they extend past the limit.
    fn bytes(&mut self, at: u64, len: usize) -> Result<Option<&[u8]>> {
        let end = at.saturating_add(len as u64);
        if end > self.limit {
            return Ok(None);
        }
        let window_end = self.window_start + self.window.len() as u64;
        if at < self.window_start || end > window_end {
            let take = (self.limit - at).min(WINDOW_BYTES.max(len as u64));
            let take = usize::try_from(take).unwrap_or(len);
            self.window.clear();
            self.window.resize(take, 0);
            self.window_start = at;
            let read = self.file.read_exact_at(&mut self.window, at);
            if read.is_err() {
                self.window.clear();
            }
            read.context("read", &self.path)?;
        }
        let from = usize::try_from(at - self.window_start).unwrap_or(usize::MAX);
        Ok(self.window.get(from..from.saturating_add(len)))
    }

    /// Checks the record at `at`.
    ///
    /// # Errors
    /// `UnknownFeature` if the record is intact but was written by a newer build; `Io`.
    fn check(&mut self, at: u64) -> Result<std::result::Result<RecordHeader, &'static str>> {
        let place = Place { epoch: self.epoch, offset: at };
        let Some(header_bytes) =
            self.bytes(at, HEADER_BYTES)?.and_then(|bytes| bytes.first_chunk().copied())
        else {
            return Ok(Err("the file ends inside a record's header"));
        };
        let header = match RecordHeader::parse(&header_bytes, place) {
            Ok(header) => header,
            Err(reason) => return Ok(Err(reason)),
        };
        let checked_before = at < self.checked_to;
        let Some(record) = self.bytes(at, HEADER_BYTES + header.body_bytes())? else {
            return Ok(Err("the record's length reaches beyond the end"));
        };
        let (_, body) = record.split_at_checked(HEADER_BYTES).unwrap_or((&[], &[]));
        if !checked_before && !header.matches(&header_bytes, body, place) {
            return Ok(Err("record checksum mismatch"));
        }
        match RecordHeader::unknown(&header_bytes) {
            None => Ok(Ok(header)),
            Some(what) => Err(Error::unknown_feature(&self.path, at, what)),
        }
    }

    /// Returns the next record and moves past it. The scanner does not move past an invalid record.
    ///
    /// # Errors
    /// `Io` or `UnknownFeature`, neither of which is treated as the end.
    pub(crate) fn step(&mut self) -> Result<Step<'_>> {
        Ok(match self.advance()? {
            Advance::Record { offset, header } => Step::Record(Found {
                offset,
                end: self.offset,
                header,
                payload: self.payload(offset, &header),
            }),
            Advance::Invalid(reason) => Step::Invalid(reason),
            Advance::End => Step::End,
        })
    }

    /// Like [`Scanner::step`], but leaves the payload to [`Scanner::payload`].
    ///
    /// # Errors
    /// `Io` or `UnknownFeature`, neither of which is treated as the end.
    pub(super) fn advance(&mut self) -> Result<Advance> {
        if self.offset >= self.limit {
            return Ok(Advance::End);
        }
        let offset = self.offset;
        let header = match self.check(offset)? {
            Ok(header) => header,
            Err(reason) => return Ok(Advance::Invalid(reason)),
        };
        self.offset = offset + header.record_bytes();
        Ok(Advance::Record { offset, header })
    }

    /// Moves to a record that [`Scanner::scan_remainder`] has found.
    pub(super) const fn skip_to(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// Returns the payload of the record most recently advanced over.
    pub(super) fn payload(&self, offset: u64, header: &RecordHeader) -> &[u8] {
        let from = offset + HEADER_BYTES as u64 - self.window_start;
        let from = usize::try_from(from).unwrap_or(usize::MAX);
        let to = from.saturating_add(header.payload_bytes as usize);
        self.window.get(from..to).unwrap_or_default()
    }

    /// Searches the rest of the file, calling `found` for every valid record. Returns the offset after the last
    /// non-zero byte.
    pub(super) fn scan_remainder(
        &mut self,
        mut found: impl FnMut(u64, &RecordHeader),
    ) -> Result<u64> {
        let mut used_to = self.offset;
        let mut chunk = Vec::new();
        let mut at = self.offset;
        while at < self.limit {
            let take = (self.limit - at).min(WINDOW_BYTES);
            chunk.clear();
            chunk.resize(usize::try_from(take).unwrap_or(0), 0);
            self.file.read_exact_at(&mut chunk, at).context("read", &self.path)?;
            if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
                used_to = at + last as u64 + 1;
                for (index, word) in chunk.as_chunks().0.iter().enumerate() {
                    let offset = at + index as u64 * ALIGNMENT_BYTES;
                    // The first word holds length, kind, flags and tag, which make a cheap filter before the full
                    // check.
                    let &[_, _, _, _, kind, _, low, high] = word;
                    if kind == kind::INVALID
                        || offset == self.offset
                        || u16::from_le_bytes([low, high]) != fold16(self.epoch ^ offset)
                    {
                        continue;
                    }
                    if let Ok(header) = self.check(offset)? {
                        found(offset, &header);
                    }
                }
            }
            at += take;
        }
        Ok(used_to)
    }
}

/// The end of a file that was being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tail {
    /// The first offset without a valid record.
    pub(crate) end: u64,
    /// The highest synced offset. Always a record boundary.
    pub(crate) synced_offset: u64,
    /// The checksum of the last record that ends at `synced_offset`; 0 if none does.
    pub(crate) synced_checksum: u64,
    /// The end of any data written after `end`; equal to `end` if there is no torn tail.
    pub(crate) torn_to: u64,
    /// The number of the caller's records between `synced_offset` and `end`.
    pub(crate) unconfirmed_records: u64,
    /// The size of those records on disk.
    pub(crate) unconfirmed_bytes: u64,
    /// Set if the file has a seal record, which proves that it had a successor.
    pub(crate) has_seal: bool,
}

/// Scans a file that was being written, from `first` to its length `len`, and determines its tail. Bytes below
/// `published` are known to have been synced.
///
/// # Errors
/// `Corruption`, with the offset of the damage, if synced bytes are lost; `Io`.
pub(crate) fn settle_tail(
    file: &Arc<dyn VfsFile>,
    path: &Path,
    epoch: u64,
    first: u64,
    published: u64,
    len: u64,
) -> Result<Tail> {
    let mut scanner = Scanner::new(Arc::clone(file), path, epoch, first, len);
    let mut synced_offset = published.max(first);
    let reason = loop {
        match scanner.step()? {
            Step::Record(found) => synced_offset = synced_offset.max(found.header.durable_to),
            Step::Invalid(reason) => break reason,
            Step::End => break "the file ends here",
        }
    };
    let end = scanner.offset();
    let torn_to =
        scanner.scan_remainder(|_, header| synced_offset = synced_offset.max(header.durable_to))?;
    if end < synced_offset {
        let detail = format!(
            "{reason}, but the bytes up to {synced_offset} were synced: this is damage, not a torn tail"
        );
        return Err(Error::corruption(path, end, detail));
    }
    // A second pass splits the records at the synced offset: the journal seals there and copies the rest.
    let mut scanner = Scanner::new(Arc::clone(file), path, epoch, first, end).trust(end);
    let mut tail = Tail {
        end,
        synced_offset,
        synced_checksum: 0,
        torn_to,
        unconfirmed_records: 0,
        unconfirmed_bytes: 0,
        has_seal: false,
    };
    let mut boundary = first;
    while let Step::Record(found) = scanner.step()? {
        tail.has_seal |= found.header.kind == kind::SEAL;
        if found.end <= synced_offset {
            boundary = found.end;
            tail.synced_checksum = found.header.checksum;
        } else if !kind::is_own(found.header.kind) {
            tail.unconfirmed_records += 1;
            tail.unconfirmed_bytes += found.end - found.offset;
        }
    }
    if boundary != synced_offset {
        let detail = format!("bytes up to {synced_offset} were synced, but no record ends there");
        return Err(Error::corruption(path, boundary, detail));
    }
    Ok(tail)
}

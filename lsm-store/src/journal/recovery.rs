//! Journal recovery, which runs on open:
//!
//! 1. If a newer build wrote any segment, recovery fails without changing anything. Otherwise the unpublished files in
//!    `tmp/` are removed.
//! 2. Segments older than the caller needs are removed, oldest first. The rest must form a chain. A segment that the
//!    chain skips has been copied, and is removed.
//! 3. The end of the log is located (see `end.rs`). Older segments are complete; the newest one or two were being
//!    written and may have a torn tail or corruption.
//! 4. Records above the last synced offset are readable but may not be durable: after an exit without a sync, or
//!    after a failed sync, they can exist only in the page cache. They are copied into a new segment that seals the log
//!    at the synced offset. That segment is published once it is durable, so a crash at any point leaves either the old or
//!    the new state. The old segments are then removed or trimmed.
//! 5. The caller reads all records from [`Recovery`], which verifies each sealed segment up to its seal.
//!
//! After a crash at any point of a recovery, the next recovery finds the same records.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::format_version::{Formats, newest_among};
use lsm_table::rng::SplitMix64;
use lsm_table::vfs::{Vfs, VfsFile, create_dir_durable};

use super::draft::Draft;
use super::end::{LogEnd, SegmentRange};
use super::reader::Segment;
use super::record::{self, Meta, Place, RecordHeader, kind};
use super::scan::{Advance, Found, Scanner, Step};
use super::segment::{SEGMENT_HEADER_BYTES, Seal, SegmentHeader, file_name, parse_file_name};
use super::writer::draw_epoch;
use super::{JournalOptions, Record, RecordAddress};

/// The subdirectory of the journal in which segments are written before they are published.
pub const TMP_DIR: &str = "tmp";

const COPY_BUFFER_BYTES: usize = 1 << 20;

/// The point at which the last segment was truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub segment: u64,
    /// The first byte without a valid record.
    pub offset: u64,
    /// The number of bytes written after that offset. None of them was acknowledged as durable.
    pub bytes: u64,
}

/// An iterator over all recovered records, in order. Consume it before using the journal, because each segment is
/// verified only when it is reached. The iterator ends after an error.
#[derive(Debug)]
pub struct Recovery {
    vfs: Arc<dyn Vfs>,
    pending: VecDeque<Sealed>,
    current: Option<(Sealed, Scanner, u64)>,
    torn: Option<TornTail>,
    segments: u64,
    copied: u64,
}

/// A record that recovery has read; the payload is borrowed from the read buffer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BorrowedRecord<'a> {
    pub(crate) address: RecordAddress,
    pub(crate) kind: u8,
    pub(crate) sequence: u64,
    pub(crate) payload: &'a [u8],
}

#[derive(Debug)]
struct Sealed {
    number: u64,
    epoch: u64,
    path: PathBuf,
    end: u64,
    last_checksum: u64,
}

impl Recovery {
    /// Returns the torn tail that was discarded, if any.
    pub fn torn_tail(&self) -> Option<TornTail> {
        self.torn
    }

    /// Returns the number of segments found; 0 for a new journal.
    pub fn segments(&self) -> u64 {
        self.segments
    }

    /// Returns the number of records above the last synced offset that were copied to make them durable.
    pub fn copied_records(&self) -> u64 {
        self.copied
    }

    fn open_next(&mut self) -> Result<bool> {
        let Some(sealed) = self.pending.pop_front() else { return Ok(false) };
        let file = self.vfs.open_read(&sealed.path).context("open", &sealed.path)?;
        let scanner =
            Scanner::new(file, &sealed.path, sealed.epoch, SEGMENT_HEADER_BYTES, sealed.end);
        self.current = Some((sealed, scanner, 0));
        Ok(true)
    }

    /// Returns the next record without copying its payload. After an error, there are no more records.
    ///
    /// # Errors
    /// The same as for [`Journal::open`](super::Journal::open).
    pub(crate) fn next_borrowed(&mut self) -> Result<Option<BorrowedRecord<'_>>> {
        let next = self.advance();
        if next.is_err() {
            self.pending.clear();
            self.current = None;
        }
        let Some((address, header)) = next? else { return Ok(None) };
        let Some((_, scanner, _)) = &self.current else { return Ok(None) };
        let payload = scanner.payload(address.offset, &header);
        Ok(Some(BorrowedRecord { address, kind: header.kind, sequence: header.sequence, payload }))
    }

    fn advance(&mut self) -> Result<Option<(RecordAddress, RecordHeader)>> {
        loop {
            let Some((sealed, scanner, last_checksum)) = &mut self.current else {
                if self.open_next()? {
                    continue;
                }
                return Ok(None);
            };
            let offset = scanner.offset();
            match scanner.advance()? {
                Advance::Record { offset, header } => {
                    *last_checksum = header.checksum;
                    if kind::is_own(header.kind) {
                        continue;
                    }
                    return Ok(Some((RecordAddress { segment: sealed.number, offset }, header)));
                }
                Advance::Invalid(reason) => {
                    let detail = format!("{reason}, but the segment is sealed at {}", sealed.end);
                    return Err(Error::corruption(&sealed.path, offset, detail));
                }
                Advance::End if *last_checksum != sealed.last_checksum => {
                    let detail = format!(
                        "the last record's checksum is {last_checksum:016x}, but the segment was sealed with {:016x}",
                        sealed.last_checksum
                    );
                    return Err(Error::corruption(&sealed.path, offset, detail));
                }
                Advance::End => self.current = None,
            }
        }
    }
}

impl Iterator for Recovery {
    type Item = Result<(RecordAddress, Record)>;

    fn next(&mut self) -> Option<Self::Item> {
        let owned = |found: BorrowedRecord<'_>| {
            let BorrowedRecord { address, kind, sequence, payload } = found;
            (address, Record { kind, sequence, payload: Bytes::copy_from_slice(payload) })
        };
        self.next_borrowed().map(|found| found.map(owned)).transpose()
    }
}

/// The state from which a writer resumes.
pub(super) struct Recovered {
    pub(super) recovery: Recovery,
    pub(super) segments: BTreeMap<u64, Segment>,
    /// The seal of the last segment.
    pub(super) sealed: Seal,
    /// The highest segment number in use.
    pub(super) newest_number: u64,
    /// Files whose records, if any, are in newer segments. They must be kept as evidence until a newer segment
    /// supersedes them in the chain.
    pub(super) superseded: Vec<PathBuf>,
    /// The newest format version among the segments.
    pub(super) formats: Formats,
}

/// A segment found on disk.
#[derive(Debug)]
pub(super) struct OnDisk {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) header: SegmentHeader,
    pub(super) len: u64,
}

pub(super) fn recover(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    options: &JournalOptions,
    epochs: &mut SplitMix64,
) -> Result<Recovered> {
    let formats = newest_among(&**vfs, &[dir.to_path_buf()], super::segment::version_of)?;
    let tmp_dir = dir.join(TMP_DIR);
    // A segment is published only after both directories are durable, so they need no second sync.
    let known = has_segments(&**vfs, dir)? && vfs.exists(&tmp_dir).context("look for", &tmp_dir)?;
    if !known {
        create_dir_durable(&**vfs, dir).context("create", dir)?;
        create_dir_durable(&**vfs, &tmp_dir).context("create", &tmp_dir)?;
    }
    let leftovers = vfs.list(&tmp_dir).context("list", &tmp_dir)?;
    for path in &leftovers {
        vfs.unlink(path).context("remove", path)?;
    }
    let found = find_segments(&**vfs, dir, options)?;
    if let Some(newest) = found.last() {
        // Each open must draw different epochs, even with the same seed.
        let opening = SplitMix64::new(newest.header.number).next_u64();
        *epochs = SplitMix64::new(options.epoch_seed ^ opening);
    }
    let mut newest_number = found.last().map_or(0, |newest| newest.header.number);
    let LogEnd { seals, seal, torn, unconfirmed, copied } = LogEnd::find(&found)?;
    let mut sealed_segments = VecDeque::new();
    let mut segments = BTreeMap::new();
    let kept = found.iter().zip(&seals);
    for (segment, Seal { end, last_checksum, .. }) in kept {
        let SegmentHeader { number, epoch, copies, .. } = segment.header;
        let (path, end, last_checksum) = (segment.path.clone(), *end, *last_checksum);
        segments.insert(number, Segment { epoch, path: path.clone(), limit: end, copies });
        sealed_segments.push_back(Sealed { number, epoch, path, end, last_checksum });
    }
    let mut superseded: Vec<PathBuf> =
        found.iter().skip(seals.len()).map(|segment| segment.path.clone()).collect();
    let mut sealed = seal;
    if copied > 0 {
        newest_number += 1;
        let header = SegmentHeader {
            store_id: options.store_id,
            number: newest_number,
            epoch: draw_epoch(epochs),
            predecessor: seal,
            first_sequence: 0,
            published_end: 0,
            published_len: 0,
            copies: true,
            prepared: false,
        };
        if !leftovers.is_empty() {
            // The space of the removed files is only certain to be free after a sync.
            vfs.sync_dir(&tmp_dir).context("sync", &tmp_dir)?;
        }
        let (segment, copy_seal) = copy_records(vfs, dir, formats, header, &unconfirmed)?;
        if let Some(last) = found.get(seals.len().wrapping_sub(1)) {
            trim(&**vfs, &last.path, seal.end)?;
        }
        for path in superseded.drain(..) {
            remove_durably(&**vfs, dir, &path)?;
        }
        sealed_segments.push_back(Sealed {
            number: newest_number,
            epoch: segment.epoch,
            path: segment.path.clone(),
            end: copy_seal.end,
            last_checksum: copy_seal.last_checksum,
        });
        segments.insert(newest_number, segment);
        sealed = copy_seal;
    }
    let recovery = Recovery {
        vfs: Arc::clone(vfs),
        pending: sealed_segments,
        current: None,
        torn,
        segments: found.len() as u64,
        copied,
    };
    Ok(Recovered { recovery, segments, sealed, newest_number, superseded, formats })
}

fn has_segments(vfs: &dyn Vfs, dir: &Path) -> Result<bool> {
    let named = |path: &PathBuf| path.file_name().and_then(OsStr::to_str).and_then(parse_file_name);
    match vfs.list(dir) {
        Ok(paths) => Ok(paths.iter().any(|path| named(path).is_some())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io("list", dir, error)),
    }
}

/// Step 2: lists the segments and checks that they form a chain.
fn find_segments(vfs: &dyn Vfs, dir: &Path, options: &JournalOptions) -> Result<Vec<OnDisk>> {
    let mut numbers = Vec::new();
    for path in vfs.list(dir).context("list", dir)? {
        // Files that are not named like a segment are left alone.
        if let Some(number) = path.file_name().and_then(OsStr::to_str).and_then(parse_file_name) {
            if number < options.oldest_needed {
                remove_durably(vfs, dir, &path)?;
            } else {
                numbers.push(number);
            }
        }
    }
    numbers.sort_unstable();
    let missing = |number: u64| {
        let path = dir.join(file_name(number));
        Error::corruption(&path, 0, "the segment is missing, although its neighbours are there")
    };
    // Segment 1 is the first to be created, so it may be required before it exists.
    match numbers.first() {
        None if options.oldest_needed > 1 => return Err(missing(options.oldest_needed)),
        Some(first) if options.oldest_needed > 0 && *first > options.oldest_needed => {
            return Err(missing(options.oldest_needed));
        }
        None | Some(_) => {}
    }
    let mut found: Vec<OnDisk> = Vec::with_capacity(numbers.len());
    for number in numbers {
        let segment = open_segment(vfs, dir, options.store_id, number)?;
        let seal = segment.header.predecessor;
        // Segments between this one and its predecessor have been copied into newer ones.
        while found.last().is_some_and(|last| last.header.number > seal.segment) {
            if let Some(copied) = found.pop() {
                remove_durably(vfs, dir, &copied.path)?;
            }
        }
        if found.last().is_some_and(|before| before.header.number != seal.segment) {
            return Err(missing(seal.segment));
        }
        found.push(segment);
    }
    // A removal was interrupted between a head and the copies that depend on it. The log starts at the next head.
    let has_head = |segment: &OnDisk| !segment.header.copies;
    if options.oldest_needed == 0
        && let Some(first) = found.iter().position(has_head)
    {
        for copied in found.drain(..first) {
            remove_durably(vfs, dir, &copied.path)?;
        }
    }
    Ok(found)
}

pub(super) fn open_segment(
    vfs: &dyn Vfs,
    dir: &Path,
    store_id: u128,
    number: u64,
) -> Result<OnDisk> {
    let path = dir.join(file_name(number));
    let file = vfs.open_read(&path).context("open", &path)?;
    let len = file.len().context("read the length of", &path)?;
    let mut bytes = vec![0; usize::try_from(len.min(SEGMENT_HEADER_BYTES)).unwrap_or(0)];
    file.read_exact_at(&mut bytes, 0).context("read", &path)?;
    let header = SegmentHeader::decode(&path, &bytes, store_id, number)?;
    Ok(OnDisk { path, file, header, len })
}

/// Step 4: copies the records above the synced offset into a new segment, which is synced before it is published. The segment
/// has a head if the first record is one; later heads are redundant and dropped. The fields of `header` that depend on
/// the records are filled in here.
fn copy_records(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    formats: Formats,
    mut header: SegmentHeader,
    unconfirmed: &[SegmentRange<'_>],
) -> Result<(Segment, Seal)> {
    let SegmentHeader { number, epoch, .. } = header;
    // Compute the total size first, because every copied record promises the whole segment.
    let mut end = SEGMENT_HEADER_BYTES;
    let mut first = true;
    each_unconfirmed(unconfirmed, |found| {
        if first {
            header.copies = found.header.kind != kind::HEAD;
            header.first_sequence = found.header.sequence;
        }
        if first || found.header.kind != kind::HEAD {
            end += found.header.record_bytes();
        }
        first = false;
        Ok(())
    })?;
    (header.published_end, header.published_len) = (end, end);
    let copies = header.copies;
    let draft = Draft::create(vfs, dir, number)?;
    let mut buffer = header.encode_in(formats);
    let mut written = 0_u64;
    let mut last_checksum = 0;
    let mut first = true;
    each_unconfirmed(unconfirmed, |found| {
        if first || found.header.kind != kind::HEAD {
            let place = Place { epoch, offset: written + buffer.len() as u64 };
            let meta =
                Meta { kind: found.header.kind, sequence: found.header.sequence, durable_to: end };
            last_checksum = record::encode(&mut buffer, place, meta, &[found.payload]);
        }
        first = false;
        if buffer.len() >= COPY_BUFFER_BYTES {
            draft.file.write_all_at(&buffer, written).context("write", &draft.tmp)?;
            written += buffer.len() as u64;
            buffer.clear();
        }
        Ok(())
    })?;
    draft.file.write_all_at(&buffer, written).context("write", &draft.tmp)?;
    written += buffer.len() as u64;
    assert!(written == end, "copied records end at {written}, expected {end}");
    draft.file.sync_all().context("sync", &draft.tmp)?;
    let path = draft.publish()?;
    Ok((Segment { epoch, path, limit: end, copies }, Seal { segment: number, end, last_checksum }))
}

/// Calls `each` for each of the caller's records in the given ranges.
fn each_unconfirmed(
    ranges: &[SegmentRange<'_>],
    mut each: impl FnMut(&Found<'_>) -> Result<()>,
) -> Result<()> {
    for SegmentRange { segment, from, to } in ranges {
        let file = Arc::clone(&segment.file);
        let mut scanner = Scanner::new(file, &segment.path, segment.header.epoch, *from, *to);
        while let Step::Record(found) = scanner.step()? {
            if !kind::is_own(found.header.kind) {
                each(&found)?;
            }
        }
    }
    Ok(())
}

/// Releases the preallocated space after the end of a sealed segment. Call this only once the successor is durable,
/// because a newest segment that has shrunk counts as corrupt. The truncation itself need not be durable.
pub(super) fn trim(vfs: &dyn Vfs, path: &Path, end: u64) -> Result<()> {
    let file = vfs.open_rw(path).context("open", path)?;
    if file.len().context("read the length of", path)? > end {
        file.set_len(end).context("shorten", path)?;
    }
    Ok(())
}

/// Removes a segment and syncs the directory, so that a crash cannot leave a gap in the chain.
pub(super) fn remove_durably(vfs: &dyn Vfs, dir: &Path, path: &Path) -> Result<()> {
    vfs.unlink(path).context("remove", path)?;
    vfs.sync_dir(dir).context("sync", dir)
}

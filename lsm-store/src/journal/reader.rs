//! Reads single records by address, from any thread, concurrently with the writer.
//!
//! Readers share only the list of segments and their written lengths with the writer. They use their own file handles,
//! a few of which are cached.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::vfs::{Vfs, VfsFile};
use parking_lot::{Mutex, RwLock};

use super::record::{HEADER_BYTES, Place, RecordHeader};
use super::syncer::Syncer;
use super::{Record, RecordAddress};

/// The size of the first read, which covers most records entirely.
const FIRST_READ_BYTES: u64 = 4096;

/// Segment files kept open by all readers of a journal together.
const OPEN_FILES: usize = 16;

/// The state shared by the readers and the writer.
#[derive(Debug)]
pub(super) struct Shared {
    vfs: Arc<dyn Vfs>,
    segments: RwLock<BTreeMap<u64, Segment>>,
    /// The active segment, if any: its number, its syncer and the end of its head record.
    newest: Mutex<Option<(u64, Arc<Syncer>, u64)>>,
    /// Cached file handles, most recently used last.
    open: Mutex<Vec<(u64, Arc<dyn VfsFile>)>>,
}

/// A segment as readers see it.
#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub(super) epoch: u64,
    pub(super) path: PathBuf,
    /// The end of the last complete record written.
    pub(super) limit: u64,
    /// Set if the segment holds records copied by recovery and has no head record.
    pub(super) copies: bool,
}

impl Shared {
    pub(super) fn new(vfs: Arc<dyn Vfs>, segments: BTreeMap<u64, Segment>) -> Self {
        Self {
            vfs,
            segments: RwLock::new(segments),
            newest: Mutex::default(),
            open: Mutex::default(),
        }
    }

    pub(super) fn add(&self, number: u64, epoch: u64, path: PathBuf, limit: u64, copies: bool) {
        self.segments.write().insert(number, Segment { epoch, path, limit, copies });
    }

    pub(super) fn set_limit(&self, number: u64, limit: u64) {
        if let Some(segment) = self.segments.write().get_mut(&number) {
            segment.limit = limit;
        }
    }

    pub(super) fn oldest(&self) -> u64 {
        self.segments.read().keys().next().copied().unwrap_or(0)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.read().values().map(|segment| segment.limit).sum()
    }

    /// Records the active segment and the end of its head record.
    pub(super) fn set_newest(&self, number: u64, syncer: &Arc<Syncer>, head_end: u64) {
        *self.newest.lock() = Some((number, Arc::clone(syncer), head_end));
    }

    /// Returns the oldest segment to keep when removing those below `number`: the newest one at or below `number` that
    /// has a head record, or 0 if there is none. If that is the active segment, also returns the offset to which it
    /// must be synced first.
    pub(super) fn kept_from(&self, number: u64) -> (u64, Option<(Arc<Syncer>, u64)>) {
        let segments = self.segments.read();
        let found = segments.range(..=number).rev().find(|(_, segment)| !segment.copies);
        let kept = found.map_or(0, |(number, _)| *number);
        drop(segments);
        let newest = self.newest.lock();
        let newest = newest.as_ref().filter(|(newest, ..)| *newest == kept);
        (kept, newest.map(|(_, syncer, head_end)| (Arc::clone(syncer), *head_end)))
    }

    /// Unlists the oldest segment if it is older than `first_kept`. The caller must remove the returned file.
    pub(super) fn forget_oldest_below(&self, first_kept: u64) -> Option<PathBuf> {
        let (number, segment) = {
            let mut segments = self.segments.write();
            let oldest = *segments.keys().next()?;
            if oldest >= first_kept {
                return None;
            }
            (oldest, segments.remove(&oldest)?)
        };
        self.open.lock().retain(|(open, _)| *open != number);
        Some(segment.path)
    }

    fn file(&self, number: u64, segment: &Segment) -> Result<Arc<dyn VfsFile>> {
        let mut open = self.open.lock();
        if let Some(index) = open.iter().position(|(open, _)| *open == number) {
            let found = open.remove(index);
            let file = Arc::clone(&found.1);
            open.push(found);
            return Ok(file);
        }
        drop(open);
        let file = self.vfs.open_read(&segment.path).context("open", &segment.path)?;
        let mut open = self.open.lock();
        if open.len() >= OPEN_FILES {
            open.remove(0);
        }
        open.push((number, Arc::clone(&file)));
        Ok(file)
    }
}

/// Reads records by address. Cheap to clone; usable from any thread.
#[derive(Debug, Clone)]
pub struct JournalReader {
    shared: Arc<Shared>,
}

impl JournalReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Reads the record at `address`, which must come from recovery, or from
    /// [`Journal::append`](super::Journal::append) followed by a sync.
    ///
    /// # Errors
    /// `InvalidArgument` if its segment was removed or its bytes were not written yet; `Corruption`
    /// naming file and offset; `UnknownFeature`; `Io`.
    pub fn read(&self, address: RecordAddress) -> Result<Record> {
        let find = || {
            let detail = || format!("there is no segment {}: it was removed", address.segment);
            let segment = self.shared.segments.read().get(&address.segment).cloned();
            segment.ok_or_else(|| Error::InvalidArgument(detail()))
        };
        let segment = find()?;
        let RecordAddress { offset, .. } = address;
        let available = segment.limit.saturating_sub(offset);
        let first_bytes = usize::try_from(available.min(FIRST_READ_BYTES)).unwrap_or(0);
        if first_bytes < HEADER_BYTES {
            let detail = format!(
                "byte {offset} of segment {} is not written yet; it ends at {}",
                address.segment, segment.limit
            );
            return Err(Error::InvalidArgument(detail));
        }
        let file = match self.shared.file(address.segment, &segment) {
            Ok(file) => file,
            // The segment may have been removed in the meantime.
            Err(error) => return Err(find().err().unwrap_or(error)),
        };
        let damaged = |detail: &str| Error::corruption(&segment.path, offset, detail);
        let mut bytes = vec![0; first_bytes];
        file.read_exact_at(&mut bytes, offset).context("read", &segment.path)?;
        let place = Place { epoch: segment.epoch, offset };
        let header_bytes =
            *bytes.first_chunk::<HEADER_BYTES>().ok_or_else(|| damaged("no header"))?;
        let header = RecordHeader::parse(&header_bytes, place).map_err(damaged)?;
        if header.record_bytes() > available {
            return Err(damaged("the record extends beyond the written data"));
        }
        let total = HEADER_BYTES + header.body_bytes();
        bytes.resize(total, 0);
        if let Some(rest) = bytes.get_mut(first_bytes..) {
            file.read_exact_at(rest, offset + first_bytes as u64).context("read", &segment.path)?;
        }
        let mut bytes = Bytes::from(bytes);
        let mut body = bytes.split_off(HEADER_BYTES);
        if !header.matches(&header_bytes, &body, place) {
            return Err(damaged("record checksum mismatch"));
        }
        if let Some(what) = RecordHeader::unknown(&header_bytes) {
            return Err(Error::unknown_feature(&segment.path, offset, what));
        }
        body.truncate(header.payload_bytes as usize);
        Ok(Record { kind: header.kind, sequence: header.sequence, payload: body })
    }
}

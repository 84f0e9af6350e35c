//! The journal writer: buffers appends, writes and syncs them together, and rolls over to new segments.
//!
//! * A sync ([`PendingSync`]) and the tasks in `maintenance.rs` may run concurrently with the writer.
//! * A failure to create a segment or preallocate space is reported before the log is modified. A failure to write,
//!   sync or publish a segment poisons the journal.
//! * At most two segments are unsynced: the newest and its predecessor.

mod closing;
mod unsynced;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::format_version::Formats;
use lsm_table::rng::SplitMix64;
use lsm_table::vfs::Vfs;

use super::counters::{Counters, JournalMetrics};
use super::draft::{Draft, no_space};
use super::maintenance::{Maintenance, Plan, Prepared};
use super::reader::{JournalReader, Shared};
use super::record::{self, MAX_PAYLOAD_BYTES, Meta, Place, kind, record_bytes};
use super::recovery::{self, Recovery};
use super::remover::SegmentRemover;
use super::segment::{SEGMENT_HEADER_BYTES, Seal, SegmentHeader, file_name};
use super::syncer::{Handover, PendingSync, Syncer, check_alive};
use super::{JournalOptions, RecordAddress};

/// The size at which the buffer is written out, without a sync.
const BUFFER_BYTES: usize = 1 << 20;

/// The unit in which a device or file system may lose data.
const PAGE_BYTES: u64 = 4096;

/// The number of bytes that are zero-filled ahead of the written data.
const FILL_BYTES: usize = 256 << 10;
static ZEROS: [u8; FILL_BYTES] = [0; FILL_BYTES];
/// Syncs of at least this size skip zero-filling. They take longer than the extent map update that it saves, and the
/// zeros would double their cost.
const LARGE_SYNC_BYTES: u64 = 64 << 10;

/// The preallocation step, which keeps a small log small on disk.
const RESERVE_BYTES: u64 = 4 << 20;

/// The next segment is prepared when the current one reaches `1 / PREPARE_AT` of its size.
const PREPARE_AT: u64 = 4;

/// The size of a link record's payload: end offset and checksum.
pub(super) const LINK_BYTES: u64 = 16;

/// A smaller segment would hold little but its header.
const MIN_SEGMENT_BYTES: u64 = 4096;

/// The writer of a journal. The caller must ensure that there is only one, for example with a lock file.
#[derive(Debug)]
pub struct Journal {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    options: JournalOptions,
    shared: Arc<Shared>,
    epochs: SplitMix64,
    /// The format version of new segments.
    formats: Formats,
    /// The active segment; `None` until the first append after opening.
    tail: Option<Tail>,
    /// The seal of the newest segment, while there is no active one.
    sealed: Seal,
    /// The highest segment number used, including segments whose records were copied.
    newest_number: u64,
    /// Files whose records were copied, to be removed once a newer segment exists.
    superseded: Vec<PathBuf>,
    /// Set if the next record should start a new segment.
    end_segment: bool,
    buffer: Vec<u8>,
    /// The first failure, shared with syncs in flight.
    poison: Arc<OnceLock<String>>,
    maintenance: Arc<Maintenance>,
    helper: Option<JoinHandle<()>>,
    counters: Counters,
}

#[derive(Debug)]
struct Tail {
    formats: Formats,
    number: u64,
    epoch: u64,
    syncer: Arc<Syncer>,
    /// The end of the last record, including buffered ones.
    end: u64,
    /// The end of the data written to the file.
    written: u64,
    /// The end of everything written to the file, including zero fill.
    filled: u64,
    /// The preallocated length.
    len: u64,
    /// The file length at publication.
    published_len: u64,
    /// The length of the last preallocation that was requested, which may be pending or have failed.
    len_requested: u64,
    /// Set once preparation of the next segment has been scheduled.
    next_requested: bool,
    /// Set if some records are not yet covered by a later record's synced offset.
    unconfirmed: bool,
    last_checksum: u64,
    last_sequence: u64,
    /// The end of the head record.
    head_end: u64,
}

/// Draws an epoch. It is never 0, which is how preallocated space reads.
pub(super) fn draw_epoch(epochs: &mut SplitMix64) -> u64 {
    epochs.next_u64() | 1
}

impl Journal {
    /// Opens the journal in `dir`, creating the directory if necessary. Read the [`Recovery`] to its end before
    /// appending, because verification is incomplete until then.
    ///
    /// # Errors
    /// `Corruption`, naming file and offset, if synced bytes are damaged or a segment is missing; `UnknownVersion` or
    /// `UnknownFeature` if a newer build wrote the journal; `WrongStore`; `Io`; `InvalidArgument` or `TooLarge` for
    /// invalid options.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        options: JournalOptions,
    ) -> Result<(Self, Recovery)> {
        if options.segment_bytes < MIN_SEGMENT_BYTES {
            let detail = format!(
                "segments of {} bytes are too small; at least {MIN_SEGMENT_BYTES} are needed",
                options.segment_bytes
            );
            return Err(Error::InvalidArgument(detail));
        }
        if options.max_record_bytes > MAX_PAYLOAD_BYTES {
            return Err(Error::TooLarge {
                what: "record limit",
                size: u64::from(options.max_record_bytes),
                limit: u64::from(MAX_PAYLOAD_BYTES),
            });
        }
        let mut epochs = SplitMix64::new(options.epoch_seed);
        let recovered = recovery::recover(&vfs, dir, &options, &mut epochs)?;
        let shared = Arc::new(Shared::new(Arc::clone(&vfs), recovered.segments));
        let poison = Arc::default();
        let maintenance =
            Maintenance::new(Arc::clone(&vfs), dir, Arc::clone(&poison), options.helper);
        let helper = if options.helper { Some(maintenance.start_helper()?) } else { None };
        let journal = Self {
            vfs,
            dir: dir.to_path_buf(),
            options,
            shared,
            epochs,
            formats: recovered.formats,
            tail: None,
            sealed: recovered.sealed,
            newest_number: recovered.newest_number,
            superseded: recovered.superseded,
            end_segment: false,
            buffer: Vec::new(),
            poison,
            maintenance,
            helper,
            counters: Counters::default(),
        };
        Ok((journal, recovered.recovery))
    }

    /// Appends a record whose payload is the concatenation of `parts`. After the next [`Journal::sync`], it is durable
    /// and can be read by address.
    ///
    /// `head` is called before the first record of a new segment. It appends the payload of the segment's head record:
    /// the state that the caller needs about all earlier records once the older segments are removed.
    ///
    /// # Errors
    /// `TooLarge`, `InvalidArgument` (a kind below [`kind::APPLICATION`] other than a batch) and `NoSpace` leave the
    /// journal unchanged, as does `Io` if a new segment could not be created. Any other `Io` poisons it:
    /// [`Journal::is_poisoned`] returns `true`, and every later call fails with `Poisoned`.
    pub fn append(
        &mut self,
        kind: u8,
        sequence: u64,
        parts: &[&[u8]],
        head: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<RecordAddress> {
        self.check_alive()?;
        if kind < kind::APPLICATION && kind != kind::BATCH {
            return Err(Error::InvalidArgument(format!(
                "record kind {kind} is reserved for the journal"
            )));
        }
        let payload_bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        self.check_size(payload_bytes)?;
        self.reserve(record_bytes(payload_bytes), sequence, head)?;
        let address = self.encode(kind, sequence, parts)?;
        if self.buffer.len() >= BUFFER_BYTES {
            match self.write() {
                // The record stays buffered. The next sync retries the write, and fails if the disk is still full.
                Err(error) if error.is_full_disk() => {}
                written => self.poison_on_error(written)?,
            }
        }
        Ok(address)
    }

    /// Ensures that the next records, which take `bytes` on disk in total, go into one segment. `sequence` is the
    /// number of the first one, and `head` is as for [`Journal::append`].
    ///
    /// # Errors
    /// The same as for [`Journal::append`].
    pub fn reserve(
        &mut self,
        bytes: u64,
        sequence: u64,
        head: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<()> {
        self.check_alive()?;
        let full = self.tail.as_ref().is_none_or(|tail| {
            let limit = if self.end_segment { 0 } else { self.options.segment_bytes };
            let is_full = tail.end > tail.head_end && tail.end.saturating_add(bytes) > limit;
            is_full || tail.formats < self.formats
        });
        if full {
            let mut payload = Vec::new();
            head(&mut payload);
            self.check_size(payload.len() as u64)?;
            self.begin_segment(sequence, &payload, bytes)?;
            self.end_segment = false;
        }
        self.reserve_space(bytes)
    }

    /// Raises the format version. The next record starts a segment in that version. A journal opens with the newest
    /// version among its segments, so the change persists once a record has been written.
    pub fn set_formats(&mut self, formats: Formats) {
        self.formats = self.formats.max(formats);
    }

    /// Makes the next record start a new segment, provided that the current one holds at least a quarter of
    /// [`JournalOptions::segment_bytes`].
    pub fn end_segment(&mut self) {
        let enough = self.options.segment_bytes / PREPARE_AT;
        self.end_segment = self.tail.as_ref().is_some_and(|tail| tail.end >= enough);
    }

    /// Starts a new segment now, however small the current one is. The arguments are those of [`Journal::append`].
    ///
    /// # Errors
    /// As [`Journal::append`].
    pub fn roll(&mut self, sequence: u64, head: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        self.end_segment = true;
        let rolled = self.reserve(record_bytes(0), sequence, head);
        self.end_segment = false;
        rolled
    }

    /// Preallocates space for `bytes` more, and schedules the background work that later appends will need.
    fn reserve_space(&mut self, bytes: u64) -> Result<()> {
        let Some(tail) = &mut self.tail else { return Ok(()) };
        let (end, step) = (tail.end.saturating_add(bytes), RESERVE_BYTES);
        if self.options.preallocate {
            if tail.len < tail.len_requested
                && let Some(grown) = self.maintenance.grown(&tail.syncer.path)
            {
                tail.len = tail.len.max(grown);
            }
            if end > tail.len {
                let needed = self.options.segment_bytes.min(end.saturating_add(step));
                let len = needed.max(end);
                let Syncer { file, path, .. } = &*tail.syncer;
                file.allocate(len)
                    .context("reserve space in", path)
                    .map_err(|error| no_space(error, &*self.vfs, &self.dir, len - tail.len))?;
                self.counters.reserved_late();
                (tail.len, tail.len_requested) = (len, len);
            } else if self.maintenance.has_helper()
                && tail.len_requested < self.options.segment_bytes
                && end.saturating_add(step / 2) > tail.len_requested
            {
                tail.len_requested = self.options.segment_bytes.min(tail.len_requested + step);
                self.maintenance.schedule_growth(&tail.syncer, tail.len_requested);
            }
        }
        let due = end >= self.options.segment_bytes / PREPARE_AT;
        if due && !tail.next_requested && self.maintenance.has_helper() {
            tail.next_requested = true;
            let number = tail.number;
            let plan = self.plan(number, 0);
            self.maintenance.schedule_prepare(plan);
        }
        Ok(())
    }

    /// Returns whether a failure has poisoned the journal.
    pub fn is_poisoned(&self) -> bool {
        self.poison.get().is_some()
    }

    /// Makes all records appended so far durable, with one write and one sync. Does nothing if there are no new
    /// records.
    ///
    /// # Errors
    /// `Io` poisons the journal, and records appended since the last sync may or may not be on disk. `Poisoned` after
    /// an earlier failure.
    pub fn sync(&mut self) -> Result<()> {
        self.check_alive()?;
        let synced = self.write_and_sync();
        self.poison_on_error(synced)
    }

    /// Like [`Journal::sync`], but a write that fails on a full disk does not poison the journal. On a copy-on-write
    /// file system, this can happen despite preallocation.
    ///
    /// # Errors
    /// `NoSpace`, in which case the records stay buffered for the next call; otherwise as [`Journal::sync`].
    pub fn sync_if_room(&mut self) -> Result<()> {
        self.check_alive()?;
        self.write_if_room()?;
        self.sync()
    }

    /// Like [`Journal::sync`], but returns the sync for the caller to run, or `None` if there is nothing to sync.
    ///
    /// # Errors
    /// The same as for [`Journal::sync`].
    pub fn start_sync(&mut self) -> Result<Option<PendingSync>> {
        self.check_alive()?;
        let written = self.write().and_then(|()| self.fill_ahead());
        self.poison_on_error(written)?;
        Ok(self.tail.as_ref().and_then(|tail| {
            let syncer = Arc::clone(&tail.syncer);
            (syncer.synced() < tail.written).then_some(PendingSync { syncer, upto: tail.written })
        }))
    }

    /// Returns a reader that any thread can use to read records by address.
    pub fn reader(&self) -> JournalReader {
        JournalReader::new(Arc::clone(&self.shared))
    }

    /// Returns the number of the newest segment, or 0 if there is none.
    pub fn newest_segment(&self) -> u64 {
        self.tail.as_ref().map_or(self.sealed.segment, |tail| tail.number)
    }

    /// Returns the number of the oldest segment, or 0 if there is none.
    pub fn oldest_segment(&self) -> u64 {
        self.shared.oldest()
    }

    /// Returns the size of the records and headers in all segments, excluding preallocated space.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes()
    }

    /// Returns the metrics since the journal was opened.
    pub fn metrics(&self) -> JournalMetrics {
        self.counters.metrics(self.bytes())
    }

    /// Removes the segments numbered below `segment`, oldest first and each durably before the next. The newest segment
    /// is never removed. A segment of records copied by recovery has no head record, so its predecessor is kept with
    /// it. Returns the number of segments removed; with a helper thread, the files are deleted asynchronously.
    ///
    /// # Errors
    /// `Io`, which poisons the journal; `Poisoned`.
    pub fn remove_segments_below(&mut self, segment: u64) -> Result<u64> {
        let removed = self.remover().remove_below(segment);
        self.poison_on_error(removed)
    }

    /// Waits until the files of the removed segments are deleted.
    ///
    /// # Errors
    /// One cannot be deleted.
    pub fn wait_for_removals(&self) -> Result<()> {
        self.maintenance.wait_for_removals();
        self.check_alive()
    }

    /// Returns a handle that any thread can use to remove segments.
    pub(crate) fn remover(&self) -> SegmentRemover {
        SegmentRemover {
            shared: Arc::clone(&self.shared),
            maintenance: Arc::clone(&self.maintenance),
            poison: Arc::clone(&self.poison),
        }
    }

    fn check_alive(&self) -> Result<()> {
        check_alive(&self.poison)
    }

    fn check_size(&self, payload_bytes: u64) -> Result<()> {
        let limit = u64::from(self.options.max_record_bytes);
        if payload_bytes > limit {
            return Err(Error::TooLarge { what: "record", size: payload_bytes, limit });
        }
        Ok(())
    }

    /// Poisons the journal if `result` is an error, and returns `result`.
    fn poison_on_error<T>(&mut self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result {
            self.poison.get_or_init(|| error.to_string());
        }
        result
    }

    fn encode(&mut self, kind: u8, sequence: u64, parts: &[&[u8]]) -> Result<RecordAddress> {
        let Some(tail) = &mut self.tail else {
            return Err(Error::InvalidArgument("no segment was begun".into()));
        };
        let address = RecordAddress { segment: tail.number, offset: tail.end };
        let before = self.buffer.len();
        let place = Place { epoch: tail.epoch, offset: tail.end };
        let meta = Meta { kind, sequence, durable_to: tail.syncer.synced() };
        tail.last_checksum = record::encode(&mut self.buffer, place, meta, parts);
        tail.end += (self.buffer.len() - before) as u64;
        tail.unconfirmed = kind != kind::SYNC_NOTE;
        tail.last_sequence = sequence;
        Ok(address)
    }

    fn write(&mut self) -> Result<()> {
        let Some(tail) = &mut self.tail else { return Ok(()) };
        if self.buffer.is_empty() {
            return Ok(());
        }
        let Syncer { file, path, .. } = &*tail.syncer;
        file.write_all_at(&self.buffer, tail.written).context("write", path)?;
        tail.written += self.buffer.len() as u64;
        tail.filled = tail.filled.max(tail.written);
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        self.shared.set_limit(tail.number, tail.written);
        if self.maintenance.has_helper() { Ok(()) } else { self.maintenance.run_pending() }
    }

    /// Fails with `NoSpace` on a full disk, and keeps the records buffered. Any other failure poisons the journal.
    fn write_if_room(&mut self) -> Result<()> {
        match self.write() {
            Err(error) if error.is_full_disk() => {
                Err(no_space(error, &*self.vfs, &self.dir, self.buffer.len() as u64))
            }
            written => self.poison_on_error(written),
        }
    }

    fn write_and_sync(&mut self) -> Result<()> {
        if let Some(pending) = self.start_sync()? { pending.run() } else { Ok(()) }
    }

    /// Zero-fills the space that will be written next, for the following sync to make durable. Writing into
    /// preallocated but unwritten space costs every sync an extent map update; this way, one sync in a thousand pays
    /// for the rest. A log that is never synced pays nothing.
    fn fill_ahead(&mut self) -> Result<()> {
        let Some(tail) = &mut self.tail else { return Ok(()) };
        let unsynced = tail.written.saturating_sub(tail.syncer.synced());
        let should_fill = unsynced > 0 && unsynced < LARGE_SYNC_BYTES;
        if !should_fill || tail.filled > tail.written || tail.filled >= tail.len {
            return Ok(());
        }
        let to = tail.len.min(tail.written.saturating_add(FILL_BYTES as u64));
        let zeros = &ZEROS[..usize::try_from(to - tail.written).unwrap_or(0)];
        let Syncer { file, path, .. } = &*tail.syncer;
        match file.write_all_at(zeros, tail.written).context("write", path) {
            Err(error) if error.is_full_disk() => Ok(()),
            Err(error) => Err(error),
            Ok(()) => {
                tail.filled = to;
                Ok(())
            }
        }
    }

    /// Starts a new segment. The log is unchanged until the file is complete, so a failure before then is harmless.
    fn begin_segment(&mut self, sequence: u64, head: &[u8], first_record_bytes: u64) -> Result<()> {
        if self.tail.is_some() {
            return self.continue_in_prepared(sequence, head, first_record_bytes);
        }
        let predecessor = self.sealed;
        let number = self.newest_number + 1;
        let epoch = draw_epoch(&mut self.epochs);
        let head_end = SEGMENT_HEADER_BYTES + record_bytes(head.len() as u64);
        let reserved = self.first_reserve().max(head_end.saturating_add(first_record_bytes));
        let published_len = if self.options.preallocate { reserved } else { head_end };
        let header = SegmentHeader {
            store_id: self.options.store_id,
            number,
            epoch,
            predecessor,
            first_sequence: sequence,
            published_end: head_end,
            published_len,
            copies: false,
            prepared: false,
        };
        let mut content = header.encode_in(self.formats);
        let place = Place { epoch, offset: SEGMENT_HEADER_BYTES };
        let meta = Meta { kind: kind::HEAD, sequence, durable_to: head_end };
        let last_checksum = record::encode(&mut content, place, meta, &[head]);
        let len = self.options.preallocate.then_some(published_len);
        let formats = self.formats;
        let plan = Plan { formats, number, header: content, epoch, len, needed: published_len };
        let draft = self.maintenance.prepare(plan)?.draft;
        let file = Arc::clone(&draft.file);
        let published = draft.publish();
        let path = self.poison_on_error(published)?;
        let settled = self.settle_recovered();
        self.poison_on_error(settled)?;
        let syncer = Syncer::new(file, path, head_end, None, Arc::clone(&self.poison));
        let begun = Tail {
            formats,
            number,
            epoch,
            syncer: Arc::new(syncer),
            end: head_end,
            written: head_end,
            filled: head_end,
            len: published_len,
            published_len,
            len_requested: published_len,
            next_requested: false,
            unconfirmed: false,
            last_checksum,
            last_sequence: sequence,
            head_end,
        };
        self.activate(begun, false);
        Ok(())
    }

    /// Trims the newest recovered segment and removes superseded ones, now that a newer segment exists.
    fn settle_recovered(&mut self) -> Result<()> {
        if self.sealed.segment > 0 {
            let sealed = self.dir.join(file_name(self.sealed.segment));
            if self.vfs.exists(&sealed).context("look for", &sealed)? {
                recovery::trim(&*self.vfs, &sealed, self.sealed.end)?;
            }
        }
        for path in self.superseded.drain(..) {
            recovery::remove_durably(&*self.vfs, &self.dir, &path)?;
        }
        Ok(())
    }

    /// Rolls over to a prepared segment, preparing one if necessary, without waiting for the current one to be synced.
    fn continue_in_prepared(
        &mut self,
        sequence: u64,
        head: &[u8],
        first_record_bytes: u64,
    ) -> Result<()> {
        self.write_if_room()?;
        let Some(old) = &self.tail else { return Ok(()) };
        let late = !old.syncer.is_settled()
            || (self.maintenance.has_helper() && !self.maintenance.is_ready());
        old.syncer.finish_handover()?;
        let link_end = SEGMENT_HEADER_BYTES + record_bytes(LINK_BYTES);
        let head_end = link_end + record_bytes(head.len() as u64);
        let needed = head_end.saturating_add(first_record_bytes);
        let (number, seal) = (old.number, [old.end, old.last_checksum]);
        // A segment prepared in an older format version is replaced.
        let prepared = match self.maintenance.claim().filter(|it| it.plan.formats == self.formats) {
            Some(prepared) => prepared,
            None => {
                let plan = self.plan(number, needed);
                self.maintenance.prepare(plan)?
            }
        };
        let (content, last_checksum) = first_records(seal, prepared.plan.epoch, sequence, head);
        // Before the file has its name, so that a failure leaves the log unchanged.
        let Draft { file, tmp, .. } = &prepared.draft;
        if let Err(error) = file.write_all_at(&content, SEGMENT_HEADER_BYTES).context("write", tmp)
        {
            return Err(prepared.draft.discard(error, needed));
        }
        let Some(old) = self.tail.take() else { return Ok(()) };
        let begun = self.hand_over(&old, prepared, sequence, (head_end, last_checksum));
        match self.poison_on_error(begun) {
            Ok(begun) => {
                self.maintenance.schedule_handover(&begun.syncer);
                self.activate(begun, late);
                Ok(())
            }
            Err(error) => {
                self.tail = Some(old);
                Err(error)
            }
        }
    }

    /// Publishes a prepared file, whose last record is its head.
    fn hand_over(
        &self,
        old: &Tail,
        prepared: Prepared,
        sequence: u64,
        (head_end, last_checksum): (u64, u64),
    ) -> Result<Tail> {
        let Prepared { plan: Plan { formats, number, epoch, len, .. }, draft } = prepared;
        let path = draft.name()?;
        let file = Arc::clone(&draft.file);
        let handover = Handover {
            vfs: Arc::clone(&self.vfs),
            dir: self.dir.clone(),
            old: Arc::clone(&old.syncer),
            epoch: old.epoch,
            end: old.end,
            last_sequence: old.last_sequence,
            published_end: SEGMENT_HEADER_BYTES,
            min_len: old.published_len,
        };
        let len = len.unwrap_or(SEGMENT_HEADER_BYTES);
        let poison = Arc::clone(&self.poison);
        Ok(Tail {
            formats,
            number,
            epoch,
            syncer: Arc::new(Syncer::new(file, path, 0, Some(handover), poison)),
            end: head_end,
            written: head_end,
            filled: head_end,
            len,
            published_len: len,
            len_requested: len,
            next_requested: false,
            unconfirmed: true,
            last_checksum,
            last_sequence: sequence,
            head_end,
        })
    }

    /// Makes a segment the active one.
    fn activate(&mut self, begun: Tail, late: bool) {
        let Tail { number, epoch, head_end, .. } = begun;
        let path = begun.syncer.path.clone();
        self.newest_number = number;
        self.shared.add(number, epoch, path, head_end, false);
        self.shared.set_newest(number, &begun.syncer, head_end);
        self.counters.segment_begun(late);
        self.tail = Some(begun);
    }

    /// Plans the segment after `number`, with room for at least `needed` bytes.
    fn plan(&mut self, number: u64, needed: u64) -> Plan {
        let epoch = draw_epoch(&mut self.epochs);
        let reserved = self.options.preallocate.then_some(self.first_reserve().max(needed));
        Plan::after(number, self.formats, epoch, self.options.store_id, reserved)
    }

    /// Returns the initial preallocation of a new segment.
    fn first_reserve(&self) -> u64 {
        self.options.segment_bytes.min(RESERVE_BYTES)
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.stop_helper();
    }
}

/// Encodes a segment's link and head records, and returns them with the checksum of the head. `seal` is the end and the last
/// checksum of its predecessor.
fn first_records(seal: [u64; 2], epoch: u64, sequence: u64, head: &[u8]) -> (Vec<u8>, u64) {
    let seal = seal.map(u64::to_le_bytes).concat();
    let mut content = Vec::new();
    let meta = |kind| Meta { kind, sequence, durable_to: 0 };
    let place =
        |content: &Vec<u8>| Place { epoch, offset: SEGMENT_HEADER_BYTES + content.len() as u64 };
    let at = place(&content);
    record::encode(&mut content, at, meta(kind::JOINT), &[&seal]);
    let at = place(&content);
    let last_checksum = record::encode(&mut content, at, meta(kind::HEAD), &[head]);
    (content, last_checksum)
}

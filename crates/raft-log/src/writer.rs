//! [`LogWriter`]: persists the core's units with group commit, and removes obsolete segments.
//!
//! If the disk has no space for a unit, none of it is written, and it stays queued with all later units. Any other
//! failure is fatal.

use std::{collections::VecDeque, fmt, sync::Arc};

use lsm_store::{
    Error,
    formats::Formats,
    journal::{Journal, RecordAddress, record::record_bytes},
    vfs::VfsLock,
};
use raft_core::{Ballot, Entry, LogIndex, PersistSeq, SnapshotMeta, WriteOp, codec};

use crate::{
    KIND_WRITES,
    ballot_file::BallotFile,
    entry_index::EntryIndex,
    jobs::{LogDone, LogJob},
    log_state::LogState,
    record::{
        RECORD_BYTES_MAX, encode_head_into, encode_install_into, encode_quarantine_into,
        encode_write_into,
    },
    segment_heads::SegmentHeads,
    summary_file::SummaryFile,
};

/// Selects the file format of the journal, which may rise while the log is open.
pub trait FormatSource: fmt::Debug + Send + Sync {
    /// Returns the formats for the next write.
    fn formats(&self) -> Formats;
}

/// The writer that appends to the log and syncs it. Owned by one thread.
#[derive(Debug)]
pub struct LogWriter {
    journal: Journal,
    ballots: BallotFile,
    state: LogState,
    index: EntryIndex,
    heads: SegmentHeads,
    /// The last unit that is durable.
    persisted: PersistSeq,
    /// The last unit that was appended.
    appended: PersistSeq,
    /// The last unit that was received.
    received: PersistSeq,
    /// Jobs that are not appended yet, in order.
    waiting: VecDeque<LogJob>,
    /// Records to add to the index once they are durable.
    unsynced: Vec<AppendedRecord>,
    /// Segments below this number are removed after the next sync.
    obsolete_below: Option<u64>,
    /// The segment that the latest [`LogJob::Roll`] started, and the last index before it.
    rolled: Option<(u64, LogIndex)>,
    purged: LogIndex,
    /// The payload being encoded; kept for its capacity.
    payload: Vec<u8>,
    formats: Option<Arc<dyn FormatSource>>,
    /// The second copy of the membership. A replacement log has none until it is in place.
    summary: Option<SummaryFile>,
    /// The first write failure. Units that were already in flight fail with the same reason.
    failed: Option<String>,
    /// Keeps the directory locked for as long as the log can be written.
    _lock: Arc<dyn VfsLock>,
}

/// A record that was appended.
#[derive(Debug)]
struct AppendedRecord {
    address: RecordAddress,
    truncate_from: Option<LogIndex>,
    entries: Option<(LogIndex, LogIndex)>,
    bytes: u64,
}

/// A failed append, with the part that was not written.
#[derive(Debug)]
struct AppendError<T> {
    rest: T,
    error: Error,
}

impl<T> AppendError<T> {
    fn new(rest: T, error: Error) -> Box<Self> {
        Box::new(Self { rest, error })
    }
}

impl LogWriter {
    pub(super) fn new(
        journal: Journal,
        ballots: BallotFile,
        state: LogState,
        index: EntryIndex,
        heads: SegmentHeads,
        lock: Arc<dyn VfsLock>,
    ) -> Self {
        Self {
            journal,
            ballots,
            state,
            index,
            heads,
            persisted: PersistSeq(0),
            appended: PersistSeq(0),
            received: PersistSeq(0),
            waiting: VecDeque::new(),
            unsynced: Vec::new(),
            obsolete_below: None,
            rolled: None,
            purged: LogIndex(0),
            payload: Vec::new(),
            formats: None,
            summary: None,
            failed: None,
            _lock: lock,
        }
    }

    /// Appends `jobs` in order and syncs once. Blocks on disk I/O. Obsolete segments are removed afterwards, by the
    /// journal's background thread if it has one.
    ///
    /// Units that do not fit on the disk stay queued for a later call, which may pass no jobs; see
    /// [`LogWriter::lacks_room`].
    ///
    /// After the first [`LogDone::Failed`], every call fails.
    ///
    /// # Panics
    /// Panics if a unit does not continue the log, since writing it would corrupt the log.
    pub fn handle(&mut self, jobs: Vec<LogJob>) -> LogDone {
        if let Some(reason) = &self.failed {
            return LogDone::Failed { reason: reason.clone() };
        }
        for job in jobs {
            if let Some(seq) = job.seq() {
                assert!(
                    seq.0 == self.received.0 + 1,
                    "unit {seq} was given after unit {}: the durable stream has a gap",
                    self.received
                );
                self.received = seq;
            }
            self.waiting.push_back(job);
        }
        if let Some(source) = &self.formats {
            self.journal.set_formats(source.formats());
        }
        match self.write() {
            Ok(()) => LogDone::Persisted { upto: self.persisted },
            Err(error) => {
                let reason = error.to_string();
                self.failed = Some(reason.clone());
                LogDone::Failed { reason }
            }
        }
    }

    /// Makes later units use the file format that `source` selects.
    pub fn follow(&mut self, source: Arc<dyn FormatSource>) {
        self.formats = Some(source);
    }

    /// Keeps `summary` up to date from now on.
    ///
    /// # Errors
    /// The file can be neither written nor removed.
    pub fn summarize_in(&mut self, summary: SummaryFile) -> Result<(), Error> {
        self.summary.insert(summary).update(&self.state)
    }

    /// Returns whether jobs are waiting for disk space.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        !self.waiting.is_empty() || self.appended > self.persisted
    }

    /// Returns the last index before the latest [`LogJob::Roll`] whose earlier segments have all been deleted.
    #[must_use]
    pub const fn purged(&self) -> LogIndex {
        self.purged
    }

    /// Records on disk how far the log is durable, so that later damage to its last records is not mistaken for a torn
    /// tail. Does not sync. Call it when idle and on shutdown.
    ///
    /// # Errors
    /// Returns the journal's error, which is fatal as in [`LogWriter::handle`].
    pub fn note_durable(&mut self) -> Result<(), Error> {
        self.journal.note_durable()
    }

    /// Returns whether the log has entries that no commit hint covers.
    #[must_use]
    pub fn has_unhinted_entries(&self) -> bool {
        self.state.commit_hint < self.state.last.index
    }

    /// Raises the commit hint to `commit`, a value of [`Raft::durable_commit`](raft_core::Raft::durable_commit). Does not sync,
    /// so the hint survives a power loss only after the next [`LogWriter::handle`], which may pass no jobs.
    ///
    /// Returns whether a record was written. A full disk skips it.
    ///
    /// # Errors
    /// Returns the journal's error, which is fatal as in [`LogWriter::handle`].
    pub fn note_commit(&mut self, commit: LogIndex) -> Result<bool, Error> {
        let is_news = self.state.commit_hint < commit && commit <= self.state.last.index;
        if !is_news || self.lacks_room() || self.failed.is_some() {
            return Ok(false);
        }
        match self.append_empty(None, commit) {
            Err(Error::NoSpace { .. }) => Ok(false),
            appended => appended.and_then(|()| self.journal.write_out_if_room()).map(|()| true),
        }
    }

    /// Durably records that the whole log is durable. Call it on a graceful shutdown.
    ///
    /// # Errors
    /// See [`LogWriter::note_durable`].
    pub fn close(self) -> Result<(), Error> {
        self.journal.close()
    }

    /// Forces the first segment, with its head record, onto the disk.
    pub(super) fn format(&mut self) -> Result<(), Error> {
        self.adopt_ballot(None)
    }

    /// Writes and syncs a record with no entries and, optionally, a ballot later than the log's.
    pub(super) fn adopt_ballot(&mut self, ballot: Option<Ballot>) -> Result<(), Error> {
        self.append_empty(ballot, LogIndex(0))?;
        self.sync()
    }

    fn append_empty(&mut self, ballot: Option<Ballot>, commit_hint: LogIndex) -> Result<(), Error> {
        let write = WriteOp {
            seq: PersistSeq(0),
            ballot,
            truncate_from: None,
            append: Arc::from([]),
            commit_hint,
        };
        self.append(&write).map_err(|stopped| stopped.error)
    }

    fn write(&mut self) -> Result<(), Error> {
        // Earlier appends must reach the disk before more are made.
        if self.appended > self.persisted && !self.sync_appended()? {
            return Ok(());
        }
        while let Some(job) = self.waiting.pop_front() {
            if let Some(ballot) = job.ballot() {
                match self.ballots.write(ballot) {
                    Err(error) if error.is_full_disk() => {
                        self.waiting.push_front(job);
                        break;
                    }
                    written => written?,
                }
            }
            let seq = job.seq();
            match self.perform(job) {
                Ok(()) => self.appended = seq.unwrap_or(self.appended),
                Err(stopped) => match *stopped {
                    AppendError { rest, error: Error::NoSpace { .. } } => {
                        self.waiting.push_front(rest);
                        break;
                    }
                    AppendError { error, .. } => return Err(error),
                },
            }
        }
        self.sync_appended().map(drop)
    }

    /// Syncs the appended units. Returns `false` if the disk has no space for them.
    fn sync_appended(&mut self) -> Result<bool, Error> {
        match self.sync() {
            Err(Error::NoSpace { .. }) => Ok(false),
            synced => {
                synced?;
                self.persisted = self.appended;
                Ok(true)
            }
        }
    }

    /// Executes one job without syncing.
    fn perform(&mut self, job: LogJob) -> Result<(), Box<AppendError<LogJob>>> {
        match job {
            LogJob::Write(write) => self.append(&write).map_err(|stopped| {
                let AppendError { rest, error } = *stopped;
                Box::new(AppendError { rest: LogJob::Write(rest), error })
            }),
            LogJob::Compact { upto } => {
                self.cut(upto.index);
                Ok(())
            }
            LogJob::Roll => match self.roll() {
                // Waiting would hold back the deletes that free space.
                Ok(()) | Err(Error::NoSpace { .. }) => Ok(()),
                Err(error) => Err(AppendError::new(job, error)),
            },
            LogJob::Install { seq, ballot, ref meta } => {
                self.install(seq, ballot, meta).map_err(|error| AppendError::new(job, error))
            }
            LogJob::Quarantine { quarantine, .. } => {
                encode_quarantine_into(quarantine, &mut self.payload);
                let appended = self.append_payload(self.state.last.index, &[]);
                appended.map_err(|error| AppendError::new(job, error))?;
                self.state.quarantine = quarantine;
                Ok(())
            }
        }
    }

    fn roll(&mut self) -> Result<(), Error> {
        let (state, before) = (&self.state, self.journal.newest_segment());
        let rolled =
            self.journal.roll(state.last.index.0, &mut |head| encode_head_into(state, head));
        let segment = self.journal.newest_segment();
        if segment > before {
            self.heads.on_segment_start(segment, state.last);
            self.rolled = Some((segment, state.last.index));
        }
        rolled.and_then(|()| self.append_empty(None, LogIndex(0)))
    }

    /// Schedules the removal of the segments that only hold entries up to `upto`.
    fn cut(&mut self, upto: LogIndex) {
        let Some((known, _membership)) = self.state.memberships.first() else { return };
        let Some((segment, base)) = self.heads.cut(upto, *known) else { return };
        assert!(
            self.state.cut(base.index),
            "compacting to {upto}, but the log has no entry at {}, where segment {segment} begins",
            base.index
        );
        self.obsolete_below = Some(segment);
    }

    /// Empties the log and moves its base to a snapshot.
    fn install(
        &mut self,
        seq: PersistSeq,
        ballot: Option<Ballot>,
        meta: &SnapshotMeta,
    ) -> Result<(), Error> {
        encode_install_into(ballot, meta, &mut self.payload);
        let address = self.append_payload(meta.pos.index, &[])?;
        let fits = self.state.install(ballot, meta);
        assert!(fits.is_ok(), "unit {seq} does not fit the log: {fits:?}");
        self.heads.on_snapshot(address.segment, meta.pos);
        self.obsolete_below = Some(address.segment);
        let everything = Some(LogIndex(1));
        self.unsynced.push(AppendedRecord {
            address,
            truncate_from: everything,
            entries: None,
            bytes: 0,
        });
        Ok(())
    }

    /// Appends `payload` and `entries` as one record, preceded by a head record if it starts a segment.
    fn append_payload(&mut self, last: LogIndex, entries: &[u8]) -> Result<RecordAddress, Error> {
        let state = &self.state;
        let mut begins_segment = false;
        let address =
            self.journal.append(KIND_WRITES, last.0, &[&self.payload, entries], &mut |head| {
                begins_segment = true;
                encode_head_into(state, head);
            })?;
        if begins_segment {
            self.heads.on_segment_start(address.segment, state.last);
        }
        Ok(address)
    }

    /// Appends one unit. A very large unit is split into records that are each a valid unit: the first carries the
    /// ballot and the truncation, and no commit hint exceeds the entries written so far.
    fn append(&mut self, write: &WriteOp) -> Result<(), Box<AppendError<WriteOp>>> {
        let mut ballot = write.ballot;
        let mut truncate_from = write.truncate_from;
        let mut rest = &write.append[..];
        loop {
            let (part, later) = rest.split_at(part_len(rest));
            let hint = match (part.last(), later.is_empty()) {
                (Some(last), false) => write.commit_hint.min(last.pos.index),
                (Some(_) | None, _) => write.commit_hint,
            };
            encode_write_into(ballot, truncate_from, hint, &[], &mut self.payload);
            // Copying received entries to just behind this prefix would hit a slow path of glibc's `memcpy` on AMD processors.
            let entries = codec::encode_entries(part);
            let last = part.last().map_or(self.state.last.index, |entry| entry.pos.index);
            let address = self.append_payload(last, &entries).map_err(|error| {
                let append = Arc::from(rest);
                AppendError::new(WriteOp { ballot, truncate_from, append, ..write.clone() }, error)
            })?;
            rest = later;
            let fits = self.state.apply(ballot, truncate_from, part, hint);
            assert!(fits.is_ok(), "unit {} does not continue the log: {fits:?}", write.seq);
            assert!(
                hint <= self.state.last.index,
                "unit {} hints at commit {hint} in a log that ends at {}",
                write.seq,
                self.state.last.index
            );
            self.unsynced.push(AppendedRecord {
                address,
                truncate_from,
                entries: part.first().zip(part.last()).map(|(a, b)| (a.pos.index, b.pos.index)),
                bytes: record_bytes((self.payload.len() + entries.len()) as u64),
            });
            (ballot, truncate_from) = (None, None);
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.journal.sync_if_room()?;
        if let Some(summary) = &mut self.summary {
            summary.update(&self.state)?;
        }
        for AppendedRecord { address, truncate_from, entries, bytes } in self.unsynced.drain(..) {
            self.index.insert(address, truncate_from, entries, bytes);
        }
        if let Some(segment) = self.obsolete_below.take() {
            self.index.forget_below(segment);
            self.journal.remove_segments_below(segment)?;
            if let Some((_, last)) = self.rolled.take_if(|(rolled, _)| *rolled <= segment) {
                self.journal.wait_for_removals()?;
                self.purged = last;
            }
        }
        Ok(())
    }
}

/// Returns how many of `entries` fit in one record: at least one, unless there are none.
fn part_len(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let more = entries.iter().position(|entry| {
        bytes += codec::encoded_len(entry);
        bytes > RECORD_BYTES_MAX
    });
    more.map_or(entries.len(), |at| at.max(1))
}

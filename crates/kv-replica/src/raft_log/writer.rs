//! [`LogWriter`]: makes the core's units durable, many with one sync, and removes what is not needed.
//!
//! If the disk has no space for a unit, nothing of it is written, and it waits with everything after it. Any other
//! failure is final.

use std::{collections::VecDeque, sync::Arc};

use kv_state::{
    identity::IdentityFile,
    jobs::{LogDone, LogJob},
};
use lsm_store::{
    Error,
    journal::{Journal, RecordAddress, record::record_bytes},
    vfs::VfsLock,
};
use raft_core::{Ballot, Entry, LogIndex, PersistSeq, SnapshotMeta, WriteOp, codec};

use crate::raft_log::{
    KIND_WRITES, LogState,
    ballot_file::BallotFile,
    entry_index::EntryIndex,
    record::{
        RECORD_BYTES_MAX, encode_head_into, encode_install_into, encode_quarantine_into,
        encode_write_into,
    },
    segment_heads::SegmentHeads,
};

/// Appends to the log and syncs it. Owned by one thread.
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
    /// The last unit that came.
    received: PersistSeq,
    /// Not appended yet, in order.
    waiting: VecDeque<LogJob>,
    /// What the index learns once the records are durable.
    unsynced: Vec<Noted>,
    /// Segments below this number are to be removed as soon as what was appended is durable.
    needless_below: Option<u64>,
    /// The payload being encoded; kept for its capacity.
    payload: Vec<u8>,
    /// Its level says in which version the journal writes its files.
    identity: Option<IdentityFile>,
    /// Why a write failed. Units may be under way to this writer when it does: they fail with it.
    failed: Option<String>,
    /// The directory is this process's as long as its log may be written.
    _lock: Arc<dyn VfsLock>,
}

/// A record that was appended.
#[derive(Debug)]
struct Noted {
    address: RecordAddress,
    truncate_from: Option<LogIndex>,
    entries: Option<(LogIndex, LogIndex)>,
    bytes: u64,
}

/// An append that failed, and what was not appended.
#[derive(Debug)]
struct Stopped<T> {
    rest: T,
    error: Error,
}

impl<T> Stopped<T> {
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
            needless_below: None,
            payload: Vec::new(),
            identity: None,
            failed: None,
            _lock: lock,
        }
    }

    /// Makes `jobs` durable, in order: one append run, one sync. Blocks on the disk. Segments that may go are
    /// removed after it, by a thread of the journal if there is one.
    ///
    /// Units for which the disk has no space wait for a later call, which may come without jobs: see
    /// [`LogWriter::lacks_room`].
    ///
    /// After the first [`LogDone::Failed`] every later call fails too.
    ///
    /// # Panics
    /// If a unit does not continue the log: writing it would destroy the log.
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
        if let Some(identity) = &self.identity {
            self.journal.set_formats(identity.get().level.formats());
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

    /// From the next unit on, the log is written as the level in `identity` permits.
    pub(crate) fn follow(&mut self, identity: IdentityFile) {
        self.identity = Some(identity);
    }

    /// Whether jobs wait for disk space.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        !self.waiting.is_empty() || self.appended > self.persisted
    }

    /// Records on disk how far the log is durable, so that later damage to its last records can be told
    /// from a torn tail. For idle moments and an orderly stop; does not sync.
    ///
    /// # Errors
    /// What the journal says; final, as in [`LogWriter::handle`].
    pub fn note_durable(&mut self) -> Result<(), Error> {
        self.journal.note_durable()
    }

    /// Records, durably, that the whole log is durable: for an orderly stop.
    ///
    /// # Errors
    /// As [`LogWriter::note_durable`].
    pub fn close(self) -> Result<(), Error> {
        self.journal.close()
    }

    /// Forces the first segment, with its head record, onto the disk.
    pub(super) fn format(&mut self) -> Result<(), Error> {
        self.adopt_ballot(None)
    }

    /// Writes a record without entries, and the ballot if it is a later one than the log's.
    pub(super) fn adopt_ballot(&mut self, ballot: Option<Ballot>) -> Result<(), Error> {
        let write = WriteOp {
            seq: PersistSeq(0),
            ballot,
            truncate_from: None,
            append: Arc::from([]),
            commit_hint: LogIndex(0),
        };
        self.append(&write).map_err(|stopped| stopped.error)?;
        self.sync()
    }

    fn write(&mut self) -> Result<(), Error> {
        // What was appended has to find room before anything is appended to it.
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
                    Stopped { rest, error: Error::NoSpace { .. } } => {
                        self.waiting.push_front(rest);
                        break;
                    }
                    Stopped { error, .. } => return Err(error),
                },
            }
        }
        self.sync_appended().map(drop)
    }

    /// Makes durable what was appended; `false` if the disk has no room for it.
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

    /// Appends what is to be written.
    fn perform(&mut self, job: LogJob) -> Result<(), Box<Stopped<LogJob>>> {
        match job {
            LogJob::Write(write) => self.append(&write).map_err(|stopped| {
                let Stopped { rest, error } = *stopped;
                Box::new(Stopped { rest: LogJob::Write(rest), error })
            }),
            LogJob::Compact { upto } => {
                self.cut(upto.index);
                Ok(())
            }
            LogJob::Install { seq, ballot, ref meta } => {
                self.install(seq, ballot, meta).map_err(|error| Stopped::new(job, error))
            }
            LogJob::Quarantine { quarantine, .. } => {
                encode_quarantine_into(quarantine, &mut self.payload);
                let appended = self.append_payload(self.state.last.index);
                appended.map_err(|error| Stopped::new(job, error))?;
                self.state.quarantine = quarantine;
                Ok(())
            }
        }
    }

    /// The entries up to `upto` are no longer needed: removes the segments that hold nothing else.
    fn cut(&mut self, upto: LogIndex) {
        let Some((known, _membership)) = self.state.memberships.first() else { return };
        let Some((segment, base)) = self.heads.cut(upto, *known) else { return };
        assert!(
            self.state.cut(base.index),
            "entries up to {upto} may go, but the log has none at {}, where segment {segment} begins",
            base.index
        );
        self.needless_below = Some(segment);
    }

    /// Empties the log: it begins after a snapshot from now on.
    fn install(
        &mut self,
        seq: PersistSeq,
        ballot: Option<Ballot>,
        meta: &SnapshotMeta,
    ) -> Result<(), Error> {
        encode_install_into(ballot, meta, &mut self.payload);
        let address = self.append_payload(meta.pos.index)?;
        let fits = self.state.install(ballot, meta);
        assert!(fits.is_ok(), "unit {seq} does not fit the log: {fits:?}");
        self.heads.emptied(address.segment, meta.pos);
        self.needless_below = Some(address.segment);
        let everything = Some(LogIndex(1));
        self.unsynced.push(Noted { address, truncate_from: everything, entries: None, bytes: 0 });
        Ok(())
    }

    /// Appends the record in `payload`, behind a head record if it begins a segment.
    fn append_payload(&mut self, last: LogIndex) -> Result<RecordAddress, Error> {
        let state = &self.state;
        let mut begins_segment = false;
        let address = self.journal.append(KIND_WRITES, last.0, &[&self.payload], &mut |head| {
            begins_segment = true;
            encode_head_into(state, head);
        })?;
        if begins_segment {
            self.heads.begun(address.segment, state.last);
        }
        Ok(address)
    }

    /// Appends one unit; a very large one as several records, each a legal unit of its own: the ballot
    /// and the truncation with the first, the commit hint never beyond the entries so far.
    fn append(&mut self, write: &WriteOp) -> Result<(), Box<Stopped<WriteOp>>> {
        let mut ballot = write.ballot;
        let mut truncate_from = write.truncate_from;
        let mut rest = &write.append[..];
        loop {
            let (part, later) = rest.split_at(part_len(rest));
            let hint = match (part.last(), later.is_empty()) {
                (Some(last), false) => write.commit_hint.min(last.pos.index),
                (Some(_) | None, _) => write.commit_hint,
            };
            encode_write_into(ballot, truncate_from, hint, part, &mut self.payload);
            let last = part.last().map_or(self.state.last.index, |entry| entry.pos.index);
            let address = self.append_payload(last).map_err(|error| {
                let append = Arc::from(rest);
                Stopped::new(WriteOp { ballot, truncate_from, append, ..write.clone() }, error)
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
            self.unsynced.push(Noted {
                address,
                truncate_from,
                entries: part.first().zip(part.last()).map(|(a, b)| (a.pos.index, b.pos.index)),
                bytes: record_bytes(self.payload.len() as u64),
            });
            (ballot, truncate_from) = (None, None);
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.journal.sync_if_room()?;
        for Noted { address, truncate_from, entries, bytes } in self.unsynced.drain(..) {
            self.index.note(address, truncate_from, entries, bytes);
        }
        if let Some(segment) = self.needless_below.take() {
            self.index.forget_below(segment);
            self.journal.remove_segments_below(segment)?;
        }
        Ok(())
    }
}

/// How many of `entries` go into one record: at least one, if there is any.
fn part_len(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let more = entries.iter().position(|entry| {
        bytes += codec::encoded_len(entry);
        bytes > RECORD_BYTES_MAX
    });
    more.map_or(entries.len(), |at| at.max(1))
}

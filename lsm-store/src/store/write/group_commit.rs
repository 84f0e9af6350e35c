//! Group commit: the write path of a store with its own write-ahead log.
//!
//! ```text
//! write ─► queue ─► first writer leads: wait for memtable space ─► append ─► sync ─► apply ─► publish ─► return
//! ```
//!
//! * Log order, sequence number order and visibility order are the same.
//! * A batch becomes visible only once it is in the log, and synced if it or an earlier batch requested that. A
//!   buffered batch waits for a sync only if an earlier batch has one pending.
//! * The first log failure poisons the store before any writer is woken. A write rejected before the log was touched
//!   (memtables full, no space for a new segment) can be retried.
//! * A segment ends when the memtables are frozen, unless it is too small, and is removed once all its batches are
//!   flushed. Closing a fully flushed store leaves only an empty segment. All partitions are frozen together, so a cold
//!   partition pins no segment. A log larger than [`Options::wal_max_bytes`](crate::Options::wal_max_bytes) forces a
//!   freeze.
//!
//! Locking: `log` is taken by the leader, by the thread that starts a sync, and on close. It precedes the store's locks
//! in the lock order, see `store/inner.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lsm_table::coding::Unreadable;
use lsm_table::error::{Error, Result};
use lsm_table::format_version::Formats;
use parking_lot::Mutex;

use crate::events::Event;
use crate::histogram::Recorder;
use crate::journal::record::{kind, record_bytes};
use crate::journal::{Journal, JournalOptions};
use crate::manifest::edit::Item;
use crate::options::Executor;
use crate::store::Store;
use crate::store::write::replay::replay;
use crate::store::write::run::Freeze;
use crate::wal::pruner::WalPruner;
use crate::wal::queue::{Answers, CommitQueue, Items, Stages};
use crate::wal::{self, Durability, SequenceNumbers, WalMetrics, WriteBatch};

impl Store {
    /// Appends a batch to the store's write-ahead log and makes it visible. Many threads may write concurrently:
    /// batches that queue up during a sync are written and synced together as the next group.
    ///
    /// An empty batch with [`Durability::Sync`] syncs all earlier buffered batches. See [`WriteBatch`] for the only
    /// size limits and for the handling of multiple operations on one key.
    ///
    /// # Errors
    /// `InvalidArgument` for a store without its own log or for an unknown partition; `Stalled` if background work
    /// cannot keep up; `NoSpace` or `Io` if the next log segment cannot be created. In these cases nothing was written
    /// and the write can be retried. Any other `Io` error poisons the store, and only reopening it reveals whether the
    /// batch reached the log. `Poisoned`, `Closed`.
    pub fn write(&self, batch: WriteBatch, durability: Durability) -> Result<SequenceNumbers> {
        let Some(wal) = self.wal() else {
            let detail = "this store has no log of its own: write to it with runs";
            return Err(Error::InvalidArgument(detail.to_owned()));
        };
        for partition in batch.partitions() {
            self.check_partition(partition)?;
        }
        let stages = Commit { wal, store: self };
        wal.queue.commit(&stages, Work::Write { batch, durability })
    }
}

/// The write-ahead log of an open store.
#[derive(Debug)]
pub(crate) struct Wal {
    queue: CommitQueue<Work, Result<SequenceNumbers>>,
    log: Mutex<Log>,
    pruner: WalPruner,
    /// Whether the manifest shows that the store has a log.
    is_recorded: AtomicBool,
    sync_micros: Recorder,
    batches_synced: Recorder,
}

#[derive(Debug)]
enum Work {
    Write {
        batch: WriteBatch,
        durability: Durability,
    },
    /// Syncs and closes the log.
    Close,
}

impl Work {
    /// Returns the batch, unless there is nothing to log.
    fn batch(&self) -> Option<&WriteBatch> {
        match self {
            Self::Write { batch, .. } => Some(batch).filter(|batch| !batch.is_empty()),
            Self::Close => None,
        }
    }
}

#[derive(Debug)]
struct Log {
    /// None once the store is closed.
    journal: Option<Journal>,
    /// The number of the last batch in the log.
    last: u64,
    /// The last logged sequence number of each partition.
    sequences: Vec<u64>,
    /// A reusable buffer for encoding the payload prefix.
    prefix: Vec<u8>,
}

/// A group that has been logged but not yet applied to the memtables.
#[derive(Debug)]
struct Logged {
    own: SequenceNumbers,
    others: Vec<SequenceNumbers>,
    /// The number of the group's last batch, or of the preceding batch if the group has none.
    last: u64,
    batches: u64,
    /// The conditions for freezing the memtables before the group is applied.
    freeze: Freeze,
    /// The segment that was started for this group, if any.
    segment: Option<u64>,
    failure: Option<Error>,
}

impl Wal {
    /// Opens the WAL of `store` and replays the unflushed batches into it.
    pub(crate) fn open(store: &Store) -> Result<Self> {
        let inner = store.inner();
        let dir = wal::directory(&inner.dir);
        let options = JournalOptions {
            segment_bytes: inner.options.wal_segment_bytes,
            helper: inner.executor == Executor::Threads,
            ..JournalOptions::new(inner.options.store_id, inner.catalog.lock().epoch_seed())
        };
        let durable = store.durable_position().index;
        let (mut journal, mut recovery) = Journal::open(Arc::clone(&inner.vfs), &dir, options)?;
        journal.set_formats(inner.catalog.lock().formats());
        let had_log = durable > 0 || inner.catalog.lock().state().min_wal_segment > 0;
        if recovery.segments() == 0 && had_log && !inner.is_fresh_copy() {
            let detail =
                format!("the write-ahead log is missing: the tables hold batches up to {durable}");
            return Err(Error::corruption(&dir, 0, detail));
        }
        let replayed = replay(store, &dir, &mut recovery)?;
        let pruner = WalPruner::new(replayed.segments, journal.remover());
        inner.wal_pruner.get_or_init(|| pruner.clone());
        let partitions = 0..inner.options.partitions.len();
        let log = Log {
            journal: Some(journal),
            last: replayed.last,
            sequences: partitions.map(|partition| inner.visible.sequence(partition)).collect(),
            prefix: Vec::new(),
        };
        Ok(Self {
            queue: CommitQueue::default(),
            log: Mutex::new(log),
            pruner,
            is_recorded: AtomicBool::new(had_log),
            sync_micros: Recorder::default(),
            batches_synced: Recorder::default(),
        })
    }

    /// Sets the format version for subsequent log writes.
    pub(crate) fn set_formats(&self, formats: Formats) {
        if let Some(journal) = &mut self.log.lock().journal {
            journal.set_formats(formats);
        }
    }

    /// Returns the log's metrics since it was opened.
    pub(crate) fn metrics(&self) -> WalMetrics {
        let log = self.log.lock();
        let journal = log.journal.as_ref().map(Journal::metrics).unwrap_or_default();
        drop(log);
        WalMetrics {
            bytes: journal.bytes,
            segments: journal.segments,
            segments_late: journal.segments_late,
            reserved_late: journal.reserved_late,
            sync_micros: self.sync_micros.distribution(),
            batches_synced: self.batches_synced.distribution(),
        }
    }

    /// Syncs and closes the log.
    pub(crate) fn close(&self, store: &Store) -> Result<()> {
        let closed = self.queue.commit(&Commit { wal: self, store }, Work::Close);
        closed.map(|_no_numbers| ())
    }
}

/// The stages of a commit for one writer.
struct Commit<'a> {
    wal: &'a Wal,
    store: &'a Store,
}

type Batches<'a> = Items<'a, Work, Result<SequenceNumbers>>;
type Results = Answers<Result<SequenceNumbers>>;

impl Stages for Commit<'_> {
    type Item = Work;
    type Outcome = Result<SequenceNumbers>;
    type Logged = Logged;

    fn bytes(&self, item: &Work) -> usize {
        item.batch().map_or(0, WriteBatch::bytes)
    }

    fn wants_sync(&self, item: &Work) -> bool {
        match item {
            Work::Write { durability, .. } => *durability == Durability::Sync,
            Work::Close => true,
        }
    }

    fn log(&self, items: Batches<'_>) -> std::result::Result<Logged, Results> {
        let mut logged = Logged {
            own: SequenceNumbers::default(),
            others: Vec::new(),
            last: 0,
            batches: 0,
            freeze: Freeze::default(),
            segment: None,
            failure: None,
        };
        let mut own = true;
        let done = self.append(&items, &mut logged, |logged, numbers| {
            if std::mem::replace(&mut own, false) {
                logged.own = numbers;
            } else {
                logged.others.push(numbers);
            }
        });
        match done {
            Ok(()) => Ok(logged),
            Err(error) => Err(fail_group(error, &items)),
        }
    }

    fn log_more(
        &self,
        logged: &mut Logged,
        items: Batches<'_>,
    ) -> std::result::Result<(), Results> {
        let done = self.append(&items, logged, |logged, numbers| logged.others.push(numbers));
        done.map_err(|error| fail_group(error, &items))
    }

    fn sync(&self, logged: &mut Logged) {
        // Release the lock before the I/O.
        let mut log = self.wal.log.lock();
        let pending = log.journal.as_mut().ok_or(Error::Closed).and_then(Journal::start_sync);
        drop(log);
        let since = self.store.inner().stopwatch();
        let synced = pending.and_then(|pending| pending.map_or(Ok(()), |pending| pending.run()));
        self.wal.sync_micros.record_time(since.map(|since| since.elapsed()));
        self.wal.batches_synced.record(logged.batches);
        if let Err(error) = synced.and_then(|()| self.record_log(logged)) {
            self.fail(logged, error);
        }
    }

    fn apply(&self, mut logged: Logged, items: Batches<'_>) -> Results {
        if items.iter().any(|item| matches!(item, Work::Close)) {
            let mut log = self.wal.log.lock();
            let (last, journal) = (log.last, log.journal.take());
            drop(log);
            let closed = journal.map_or(Ok(()), |journal| self.close(journal, last));
            if let Err(error) = closed {
                self.fail(&mut logged, error);
            }
        }
        let applied = match logged.failure.take() {
            Some(failure) => Err(failure),
            None if logged.batches == 0 => Ok(()),
            None => self.apply_logged(&logged, &items),
        };
        if let Some(segment) = logged.segment.filter(|_| applied.is_ok()) {
            self.store.inner().options.events.emit(|| Event::LogRolled { segment });
        }
        match applied {
            Ok(()) => Answers {
                own: Some(Ok(logged.own)),
                others: logged.others.into_iter().map(Ok).collect(),
            },
            Err(error) => fail_group(error, &items),
        }
    }

    fn broken(&self) -> Result<SequenceNumbers> {
        let reason = "a writer panicked while leading a group commit".to_owned();
        let error = Error::Poisoned { reason };
        self.store.inner().poison(&error);
        Err(error)
    }
}

impl Commit<'_> {
    /// Appends batches to the log and writes it out to the operating system. On error, none of them may become visible;
    /// unless the error poisoned the store, none of them is in the log either.
    fn append(
        &self,
        items: &Batches<'_>,
        logged: &mut Logged,
        mut keep: impl FnMut(&mut Logged, SequenceNumbers),
    ) -> Result<()> {
        // Check disk and memtable space first: a logged batch can no longer be rejected.
        self.store.inner().check_space()?;
        let full = self.store.make_room()?;
        let mut log = self.wal.log.lock();
        let log = &mut *log;
        let Some(journal) = &mut log.journal else { return Err(Error::Closed) };
        let room =
            items.iter().filter_map(Work::batch).map(|b| record_bytes(b.payload_bytes_max())).sum();
        let before = log.last;
        if room > 0 {
            let newest = journal.newest_segment();
            if full {
                // End the segment here, so that the upcoming flush makes all of it obsolete.
                logged.freeze.full = true;
                journal.end_segment();
            }
            journal
                .reserve(room, before + 1, &mut |head| {
                    head.extend_from_slice(&before.to_le_bytes())
                })
                .inspect_err(|error| self.poison_with(journal, error))?;
            if journal.newest_segment() != newest {
                logged.segment = Some(journal.newest_segment());
                // Check only once per segment: a freeze shrinks the log only after its flush.
                logged.freeze.always = journal.bytes() > self.store.inner().options.wal_max_bytes;
                self.store.inner().prune_wal()?;
            }
        }
        let Some(journal) = &mut log.journal else { return Err(Error::Closed) };
        for item in items.iter() {
            let mut numbers = SequenceNumbers::default();
            if let Some(batch) = item.batch() {
                for partition in batch.partitions() {
                    if let Some(last) = log.sequences.get_mut(partition.slot()) {
                        *last += 1;
                        numbers.push(partition, *last);
                    }
                }
                batch.encode_prefix(&numbers, &mut log.prefix);
                log.last += 1;
                let parts = [&log.prefix[..], batch.encoded()];
                let appended = journal.append(kind::BATCH, log.last, &parts, &mut |_| {});
                if let Err(error) = appended {
                    self.store.inner().poison(&error);
                    return Err(error);
                }
                logged.batches += 1;
            }
            keep(logged, numbers);
        }
        if log.last > before {
            self.wal.pruner.appended(journal.newest_segment(), log.last);
        }
        journal.write_out().inspect_err(|error| self.store.inner().poison(error))?;
        logged.last = log.last;
        Ok(())
    }

    /// Closes the log, discarding its batches if all of them are flushed.
    fn close(&self, journal: Journal, last: u64) -> Result<()> {
        if self.store.durable_position().index < last {
            return journal.close();
        }
        journal.close_spent(last + 1, &mut |head| head.extend_from_slice(&last.to_le_bytes()))
    }

    /// Records in the manifest that the store has a log, after its first sync. Until a flush, nothing else would reveal its
    /// loss.
    fn record_log(&self, logged: &Logged) -> Result<()> {
        if logged.last == 0 || self.wal.is_recorded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let committed = self.store.inner().catalog.lock().commit(&[Item::MinWalSegment(1)]);
        self.wal.is_recorded.store(committed.is_ok(), Ordering::Relaxed);
        // The batches are safe on a full disk, and the next sync tries again.
        committed
            .or_else(|error| if let Error::NoSpace { .. } = error { Ok(()) } else { Err(error) })
    }

    fn poison_with(&self, journal: &Journal, error: &Error) {
        if journal.is_poisoned() {
            self.store.inner().poison(error);
        }
    }

    fn fail(&self, logged: &mut Logged, error: Error) {
        if !matches!(error, Error::Closed) {
            self.store.inner().poison(&error);
        }
        logged.failure.get_or_insert(error);
    }

    fn apply_logged(&self, logged: &Logged, items: &Batches<'_>) -> Result<()> {
        let mut run = self.store.begin_logged(logged.last, logged.freeze)?;
        let numbers = std::iter::once(&logged.own).chain(&logged.others);
        for (item, numbers) in items.iter().zip(numbers) {
            if let Some(batch) = item.batch() {
                let damaged = |e: Unreadable| {
                    let detail =
                        format!("a batch does not decode right after it was encoded: {}", e.error);
                    Error::InvalidArgument(detail)
                };
                batch.operations().for_each_chunk(
                    numbers,
                    damaged,
                    |partition, sequence, ops| run.apply_logged(partition, sequence, ops),
                )?;
            }
        }
        run.publish()
    }
}

/// Fails every writer in the group. The first gets `error` itself and the others an equivalent, as it is not `Clone`.
fn fail_group(error: Error, items: &Batches<'_>) -> Results {
    let mut again = duplicate_error(&error);
    let mut first = Some(error);
    items.answer(|| {
        Err(first.take().unwrap_or_else(|| {
            let next = duplicate_error(&again);
            std::mem::replace(&mut again, next)
        }))
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "whatever else went wrong ended the store")]
/// Duplicates an error for another writer in the group. Retryable errors stay retryable.
fn duplicate_error(error: &Error) -> Error {
    match error {
        Error::Closed => Error::Closed,
        Error::NoSpace { free, needed } => Error::NoSpace { free: *free, needed: *needed },
        Error::Stalled { waited_ms, frozen, l0_runs, last } => Error::Stalled {
            waited_ms: *waited_ms,
            frozen: *frozen,
            l0_runs: *l0_runs,
            last: last.clone(),
        },
        Error::Io { op, path, source } => {
            let source = std::io::Error::new(source.kind(), source.to_string());
            Error::io(op, path, source)
        }
        Error::Poisoned { reason } => Error::Poisoned { reason: reason.clone() },
        other => Error::Poisoned { reason: other.to_string() },
    }
}

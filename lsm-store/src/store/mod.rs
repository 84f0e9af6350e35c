//! The store: opening, writing runs, reading, flushing, closing. Start here.
//!
//! * A write: [`begin_run`](Store::begin_run) → [`Run::apply`] into the active memtable → [`Run::publish`].
//!   Full memtables are frozen when the next run begins and flushed to level 0 in the background.
//! * A read: a [`View`] pins sequence numbers. Each lookup loads the current superversion and searches the active
//!   memtable, the frozen ones, level 0 and the lower levels. Lookups share no lock with flushes and compactions.
//!
//! | module | contents |
//! |---|---|
//! | `inner` | shared state and lock order |
//! | `recovery` | opening a store |
//! | `read/` | views, iterators, visibility, retention of old versions |
//! | `write/` | runs, group commit, write stalls, the disk space reserve |
//! | `background/` | flushes, compactions, deletion of obsolete files; on background threads or inline |
//! | `copy/` | checkpoints and exports, and their transfer to another store |
//! | `repair/` | detecting damage, repairing tables from other copies, salvaging data |
//! | `metrics/` | counters and their report |

mod background;
mod copy;
mod inner;
pub(crate) mod lock;
mod metrics;
mod read;
pub(crate) mod recovery;
mod repair;
mod versions;
mod write;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Instant;

use lsm_table::error::{Error, Result};
use lsm_table::format_version::Formats;
use lsm_table::types::{Found, PartitionId, Position, SequenceNumber};
use lsm_table::vfs::Vfs;
use parking_lot::{Mutex, ReentrantMutex};

use crate::manifest::edit::Item;
use crate::options::{Executor, Keep, Mode, Options};
use crate::store::inner::{Inner, State};
use crate::store::write::run::{check_extra, unknown};
use crate::wal;

pub use background::reclaim::Size;
use background::threads;
pub use copy::adopt::{IncomingSnapshot, StagedSnapshot, Wanted};
pub use copy::checkpoint::Checkpoint;
pub(crate) use copy::description::Description;
pub use copy::description::SnapshotTable;
pub use copy::export::RangeDigest;
pub(crate) use copy::files::read_whole;
pub use metrics::{BlobMetrics, LevelMetrics, Metrics, PartitionMetrics, WaitMetrics, Work};
pub use read::iter::{Iter, IterOptions};
pub use read::lazy::{LazyIter, LazyValue};
pub use read::range::Range;
pub(crate) use read::range::end_of_prefix;
pub use read::versions::{VersionSize, VersionSizes, Versions, is_in_memory};
pub use read::view::View;
pub use repair::damage::Damage;
pub use repair::donate::{Entry, Page, Region, VersionId};
pub use repair::patch::Donor;
pub use repair::salvaged::Salvaged;
pub use repair::scrub::ScrubProgress;
pub use repair::verify::VerifyReport;
#[cfg(feature = "lsmctl")]
pub(crate) use repair::verify::check_references;
pub use versions::newest_in;
use write::group_commit::Wal;
pub use write::run::Run;
pub use write::stall::Pressure;

/// A handle to a storage engine in a directory. Clones share one store, which shuts down when the last handle is
/// dropped or on [`close`](Store::close).
#[derive(Clone, Debug)]
pub struct Store(Arc<Handle>);

/// Stops the background threads when the last handle is dropped.
#[derive(Debug)]
struct Handle {
    inner: Arc<Inner>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// The write-ahead log in [`Mode::Wal`], set after replay.
    wal: OnceLock<Wal>,
    /// Held during [`Store::reclaim`]. Reentrant, because an event listener on that thread may close the store.
    reclaiming: ReentrantMutex<()>,
}

impl Handle {
    /// Stops background work and releases the directory. Returns false if a background thread panicked.
    fn stop(&self) -> bool {
        let threads = std::mem::take(&mut *self.threads.lock());
        let on_background_thread = threads.iter().any(threads::is_current);
        let no_panic = threads::stop(&self.inner, threads);
        if on_background_thread {
            // Keep the directory locked until this background thread has exited.
            return no_panic;
        }
        // An aborted rewrite removes its outputs, whose names the next owner of the directory may reuse.
        drop(self.reclaiming.lock());
        self.inner.drop_paused();
        self.inner.delete_all_obsolete_files();
        let lock = self.inner.dir_lock.lock().take();
        drop(lock);
        no_panic
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _sound = self.stop();
    }
}

impl Store {
    /// Opens the store in `dir`, creating it if necessary. Writes after the
    /// [`durable_position`](Store::durable_position) are lost and must be replayed from the caller's log; with
    /// [`Mode::Wal`] the store replays its own log.
    ///
    /// # Errors
    /// `InvalidArgument` for options that are invalid or differ from those the store was created with; `Locked`;
    /// `WrongStore`; `UnknownVersion`; `Corruption`, with file and offset, if the manifest or a table is damaged; `Io`.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        options: Options,
        executor: Executor,
    ) -> Result<Self> {
        let (wakeups, receivers) = match executor {
            Executor::Inline => (None, None),
            Executor::Threads => {
                let (wakeups, receivers) = threads::wakeups();
                (Some(wakeups), Some(receivers))
            }
        };
        let mode = options.mode;
        if mode == Mode::External && wal::exists(&*vfs, dir)? {
            let detail =
                format!("the store in {} has its own log: open it with Mode::Wal", dir.display());
            return Err(Error::InvalidArgument(detail));
        }
        let inner = Arc::new(recovery::open(vfs, dir, options, executor, wakeups)?);
        let threads = match receivers {
            None => Vec::new(),
            Some(receivers) => threads::start(&inner, receivers)?,
        };
        // A compaction may have been due when the store was closed.
        inner.schedule_compaction();
        let store = Self(Arc::new(Handle {
            inner,
            threads: Mutex::new(threads),
            wal: OnceLock::new(),
            reclaiming: ReentrantMutex::new(()),
        }));
        if mode == Mode::Wal {
            let wal = Wal::open(&store)?;
            store.inner().mark_copy_opened()?;
            store.0.wal.get_or_init(|| wal);
        }
        Ok(store)
    }

    fn inner_arc(&self) -> &Arc<Inner> {
        &self.0.inner
    }

    pub(crate) fn inner(&self) -> &Inner {
        &self.0.inner
    }

    pub(crate) fn wal(&self) -> Option<&Wal> {
        self.0.wal.get()
    }

    fn check_external_mode(&self) -> Result<()> {
        if self.inner().options.mode == Mode::Wal {
            let detail = "this store has its own log: write to it with `write`, not with runs";
            return Err(Error::InvalidArgument(detail.to_owned()));
        }
        Ok(())
    }

    /// Begins a run that advances the store to `position`, whose index must be above the previous run's.
    ///
    /// Full memtables are frozen first. If too much background work is pending at that point, the call blocks for up to
    /// [`Options::stall_max`](crate::Options::stall_max). Well before that limit, runs are delayed in proportion to the
    /// bytes written, by at most 50 ms each; see [`pressure`](Store::pressure).
    ///
    /// # Errors
    /// `AlreadyApplied` if the index is not above the last; `NoSpace`; `Stalled`; `InvalidArgument` if a run is
    /// open, or with [`Mode::Wal`]; `TooLarge` for `extra`; `Poisoned`, `Closed`. Nothing was changed.
    pub fn begin_run(&self, position: Position) -> Result<Run> {
        self.check_external_mode()?;
        self.inner().check_space()?;
        self.begin(position)
    }

    /// Like [`begin_run`](Store::begin_run), but ignores the disk space reserve. Use it for writes that can no longer
    /// be rejected, such as committed entries of a replicated log. These writes accumulate in memory, so check
    /// [`waits_for_space`](Store::waits_for_space) first.
    ///
    /// # Errors
    /// As [`begin_run`](Store::begin_run); `NoSpace` only if [`waits_for_space`](Store::waits_for_space) would have
    /// been true.
    pub fn begin_promised_run(&self, position: Position) -> Result<Run> {
        self.check_external_mode()?;
        self.begin(position)
    }

    /// Returns whether a run would block on disk space: the memtables are full, the limit on pending flushes is
    /// reached, and there is no space to flush. Flushing resumes automatically once space is available.
    #[must_use]
    pub fn waits_for_space(&self) -> bool {
        let inner = self.inner();
        let state = inner.state.lock();
        let flushes = state.frozen.len();
        let full = flushes >= inner.options.frozen_max
            || state.l0_depth() + flushes >= inner.options.l0_stop;
        let waits = full && inner.freeze_is_due(&state.active);
        drop(state);
        if waits {
            inner.measure_space();
        }
        waits && inner.space.is_low()
    }

    /// Returns whether [`begin_promised_run`](Store::begin_promised_run) would neither wait nor do I/O, and a small run would
    /// not fill the memtables.
    #[must_use]
    pub fn has_headroom(&self) -> bool {
        self.inner().has_headroom()
    }

    /// Begins a run at the current position, for data that must be flushed together with that position. An example is
    /// state that the caller rebuilds from its log and persists only when a flush allows that log to be truncated. As
    /// in any run, sequence numbers must be above their partition's last.
    ///
    /// # Errors
    /// `InvalidArgument` if a run is open, or with [`Mode::Wal`]; `Poisoned`, `Closed`.
    pub fn begin_addendum(&self) -> Result<Run> {
        self.check_external_mode()?;
        let inner = self.inner();
        let mut state = inner.state.lock();
        check_no_run(&state)?;
        state.check_writable()?;
        let position = inner.visible.load().position;
        Ok(Run::begin(&self.0.inner, &mut state, position))
    }

    pub(crate) fn begin(&self, position: Position) -> Result<Run> {
        check_extra(&position.extra)?;
        let inner = self.inner();
        let mut state = inner.state.lock();
        inner.check_next(&state, position.index)?;
        if inner.freeze_is_due(&state.active) {
            state = inner.wait_until_freezable(state)?;
            // The lock may have been released while waiting.
            inner.check_next(&state, position.index)?;
            inner.freeze(&mut state);
            if inner.executor == Executor::Inline {
                drop(state);
                // A failed job is recorded and retried at the next freeze.
                let _recorded = inner.flush_inline().is_err();
                state = inner.state.lock();
                inner.check_next(&state, position.index)?;
            } else {
                inner.schedule_flush();
            }
        }
        if inner.executor == Executor::Inline {
            drop(state);
            inner.compact_for_writes();
            state = inner.state.lock();
            inner.check_next(&state, position.index)?;
        } else if let Some(delay) = inner.delay_due() {
            drop(state);
            inner.wait_for_delay(delay)?;
            state = inner.state.lock();
            inner.check_next(&state, position.index)?;
        }
        Ok(Run::begin(&self.0.inner, &mut state, position))
    }

    /// Flushes all published writes and waits for completion. Returns the new durable position, which advances even if
    /// the runs were empty.
    ///
    /// # Errors
    /// `InvalidArgument` while a run is open, since memtables are only frozen between runs; `Stalled` if the flush
    /// fails (it is retried automatically) or exceeds [`Options::stall_max`](crate::Options::stall_max), or the job's
    /// own error with [`Executor::Inline`]; `Poisoned`, `Closed`.
    pub fn flush(&self) -> Result<Position> {
        let inner = self.inner();
        let (target, failures) = self.freeze_for_flush()?;
        if inner.executor == Executor::Inline {
            inner.work_inline()?;
            return Ok(self.durable_position());
        }
        inner.schedule_flush();
        self.wait_for_tables(target, failures)
    }

    /// Waits until all writes up to `index` are flushed and returns the durable position. It does not trigger a flush:
    /// another thread must [start](Store::start_flush) one.
    ///
    /// # Errors
    /// `Stalled` if a flush fails or `index` is not reached within [`Options::stall_max`](crate::Options::stall_max)
    /// (immediately with [`Executor::Inline`]); `Poisoned`, `Closed`.
    pub fn wait_durable(&self, index: u64) -> Result<Position> {
        let state = self.inner().state.lock();
        if state.durable.index >= index {
            return Ok(state.durable.clone());
        }
        if self.inner().executor == Executor::Inline {
            return Err(state.stalled(None));
        }
        let failures = state.flush_failures;
        drop(state);
        self.wait_for_tables(index, failures)
    }

    fn wait_for_tables(&self, target: u64, failures: u64) -> Result<Position> {
        let inner = self.inner();
        let since = Instant::now();
        let deadline = since + inner.options.stall_max;
        let mut state = inner.state.lock();
        while state.durable.index < target {
            state.check_writable()?;
            if state.flush_failures > failures || Instant::now() >= deadline {
                return Err(state.stalled(Some(since)));
            }
            let _timed_out = inner.changed.wait_until(&mut state, deadline).timed_out();
        }
        Ok(state.durable.clone())
    }

    /// Starts flushing all published writes without waiting. With [`Executor::Inline`], the flush completes before this
    /// returns.
    ///
    /// # Errors
    /// As [`flush`](Store::flush), except for the wait.
    pub fn start_flush(&self) -> Result<()> {
        self.freeze_for_flush()?;
        if self.inner().executor == Executor::Inline {
            return self.inner().work_inline();
        }
        self.inner().schedule_flush();
        Ok(())
    }

    /// Freezes the memtables. Returns the index that the flush will reach and the number of flush failures so far.
    fn freeze_for_flush(&self) -> Result<(u64, u64)> {
        let inner = self.inner();
        let mut state = inner.state.lock();
        if inner.options.mode == Mode::Wal {
            // In this mode, runs are internal and short, so wait instead of failing.
            inner.wait_for_run(&mut state);
        }
        check_no_run(&state)?;
        state.check_writable()?;
        inner.freeze(&mut state);
        let target = inner.visible.index();
        Ok((target, state.flush_failures))
    }

    /// Returns how close the store is to stalling writers, by cause. Costs a few atomic loads.
    ///
    /// With [`Executor::Threads`], the store slows writers down progressively long before a stall. Ideally the source
    /// of the writes, such as the leader of a replicated log, backs off as the [`level`](Pressure::level) nears 0.5.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        self.inner().pressure()
    }

    /// Returns the position up to which all writes are flushed and survive a crash. Replay starts after it, and the
    /// caller's log may be truncated below it.
    #[must_use]
    pub fn durable_position(&self) -> Position {
        self.inner().state.lock().durable.clone()
    }

    /// Returns the position of the last published run.
    #[must_use]
    pub fn visible_position(&self) -> Position {
        self.inner().visible.load().position
    }

    /// Returns the newest published sequence number of a partition, or 0 if there is none.
    #[must_use]
    pub fn last_sequence(&self, partition: PartitionId) -> SequenceNumber {
        SequenceNumber(self.inner().visible.sequence(partition.slot()))
    }

    /// Returns the newest published version of a key.
    ///
    /// # Errors
    /// `Io` or `Corruption` of a table; `InvalidArgument` for an unknown partition.
    pub fn get(&self, partition: PartitionId, key: &[u8]) -> Result<Option<Found>> {
        let inner = self.inner();
        self.check_partition(partition)?;
        let load = || inner.superversion.load();
        let (superversion, sequence) =
            inner.visible.newest(partition.slot(), load, |a, b| Arc::ptr_eq(a, b));
        superversion.get(partition.slot(), key, sequence)
    }

    /// Returns a view of the currently visible data. Also works on a closed store: the view keeps its files open.
    #[must_use]
    pub fn view(&self) -> View {
        View::now(Arc::clone(&self.0.inner))
    }

    /// Returns a view that reads `partition` at `sequence` and the other partitions at their current numbers.
    ///
    /// # Errors
    /// `Compacted` below the retention floor (reading at it is allowed), `FutureSequence` above the
    /// newest published number; `InvalidArgument` for an unknown partition.
    pub fn view_at(&self, partition: PartitionId, sequence: SequenceNumber) -> Result<View> {
        View::at(Arc::clone(&self.0.inner), partition, sequence)
    }

    /// Raises the retention floor of a partition, below which history may be dropped. The new floor is durable before
    /// it takes effect. Does nothing if `sequence` is not above the current floor.
    ///
    /// # Errors
    /// `FutureSequence` above the newest published number; `InvalidArgument` for an unknown partition or
    /// one that keeps only the newest versions; `NoSpace`, `Io`, `Poisoned`, `Closed`.
    pub fn set_floor(&self, partition: PartitionId, sequence: SequenceNumber) -> Result<()> {
        self.raise_floor(partition, sequence, false)
    }

    /// Raises the floor like [`set_floor`](Store::set_floor), but keeps the deletes with exactly that sequence number,
    /// so that [`View::changes`] can start at the floor. The values that they deleted may still be dropped.
    ///
    /// # Errors
    /// As [`set_floor`](Store::set_floor).
    pub fn set_floor_keeping_deletes(
        &self,
        partition: PartitionId,
        sequence: SequenceNumber,
    ) -> Result<()> {
        self.raise_floor(partition, sequence, true)
    }

    fn raise_floor(
        &self,
        partition: PartitionId,
        sequence: SequenceNumber,
        keeps_deletes: bool,
    ) -> Result<()> {
        let inner = self.inner();
        self.check_partition(partition)?;
        inner.state.lock().check_writable()?;
        if inner
            .options
            .partitions
            .get(partition.slot())
            .is_some_and(|p| p.keep == Keep::NewestOnly)
        {
            return Err(Error::InvalidArgument(format!(
                "{partition} keeps only the newest versions and has no retention floor"
            )));
        }
        let visible = inner.visible.sequence(partition.slot());
        if sequence.0 > visible {
            return Err(Error::FutureSequence { asked: sequence.0, visible });
        }
        let mut catalog = inner.catalog.lock();
        if catalog.state().floors.get(partition.slot()).is_some_and(|floor| sequence.0 <= *floor) {
            return Ok(());
        }
        let mut items = vec![Item::Floor { partition: partition.0, sequence: sequence.0 }];
        if keeps_deletes {
            items.push(Item::KeptDeletes { partition: partition.0, sequence: sequence.0 });
        }
        let committed = catalog.commit(&items);
        if committed.is_ok() {
            let mut retention = inner.retention.lock();
            retention.raise(partition.slot(), sequence.0);
            if keeps_deletes {
                retention.keep_deletes(partition.slot());
            }
        }
        drop(catalog);
        if let Err(e) = committed {
            inner.on_edit_failure(&e);
            return Err(e);
        }
        inner.emit_manifest_rolled();
        inner.schedule_compaction();
        Ok(())
    }

    /// Raises the format version for all future writes, persistently; a lower version is ignored. Existing files keep
    /// their version until they are rewritten. From then on, builds that do not know the version refuse the store.
    ///
    /// # Errors
    /// `NoSpace`: nothing has changed; `Io`, `Poisoned`, `Closed`.
    pub fn set_formats(&self, formats: Formats) -> Result<()> {
        let inner = self.inner();
        let mut catalog = inner.catalog.lock();
        inner.state.lock().check_writable()?;
        let raised = catalog.raise(formats);
        drop(catalog);
        raised.inspect_err(|e| inner.on_edit_failure(e))?;
        inner.emit_manifest_rolled();
        if let Some(wal) = self.wal() {
            wal.set_formats(formats);
        }
        // Older tables may now be due for conversion.
        inner.schedule_compaction();
        Ok(())
    }

    /// Returns the current format version.
    #[must_use]
    pub fn formats(&self) -> Formats {
        self.inner().catalog.lock().formats()
    }

    /// Returns the oldest sequence number of a partition at which a view can be created.
    #[must_use]
    pub fn floor(&self, partition: PartitionId) -> SequenceNumber {
        let retention = self.inner().retention.lock();
        let visible = self.inner().visible.sequence(partition.slot());
        SequenceNumber(retention.floor(partition.slot(), visible))
    }

    /// Returns whether the memtables will be frozen when the next run begins.
    #[must_use]
    pub fn freeze_is_due(&self) -> bool {
        let active = Arc::clone(&self.inner().superversion.load().active);
        self.inner().freeze_is_due(&active)
    }

    /// Returns the current sizes and the counters since the store was opened.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics { log: self.wal().map(Wal::metrics), ..self.inner().metrics() }
    }

    /// Returns a histogram of an operation's durations since the store was opened. Each bucket counts the durations up
    /// to its bound and above the previous bound; a final bucket counts those above all bounds.
    #[must_use]
    pub fn durations(&self, of: Work, bounds_micros: &[u64]) -> Vec<u64> {
        self.inner().durations(of, bounds_micros)
    }

    /// Returns the key ranges known to be unreadable, as found by reads, compactions, scrubbing or verification, even
    /// before the store was opened. See also [`Event::Damaged`](crate::events::Event::Damaged).
    ///
    /// # Errors
    /// `Io` if newly found damage cannot be recorded, which poisons the store.
    pub fn damage(&self) -> Result<Vec<Damage>> {
        self.inner().damage()
    }

    /// Creates a checkpoint in `dir`, which must be empty or not exist.
    ///
    /// It holds all writes up to the [`durable_position`](Store::durable_position); with [`Mode::Wal`] the store is
    /// flushed first. Tables are hard-linked where the file system allows, so this is cheap. The checkpoint can be
    /// opened with this store's options or sent to another store, see [`Checkpoint`].
    ///
    /// # Errors
    /// `Corruption` if a table is known to be damaged; `InvalidArgument` if `dir` is not empty; the errors of
    /// [`flush`](Store::flush); `Io`, `Poisoned`, `Closed`. A partial checkpoint is removed.
    pub fn checkpoint(&self, dir: &Path) -> Result<Checkpoint> {
        if self.inner().options.mode == Mode::Wal {
            self.flush()?;
        }
        self.inner().checkpoint(dir)
    }

    /// Scrubs about `budget` more bytes of tables, bypassing caches. Findings appear in [`damage`](Store::damage).
    ///
    /// This is for callers that pace scrubbing themselves. With [`Executor::Threads`] it runs in the background at
    /// [`Options::scrub_bytes_per_second`](crate::Options::scrub_bytes_per_second).
    ///
    /// # Errors
    /// `Io`; the next call continues with the next table.
    pub fn scrub_step(&self, budget: u64) -> Result<ScrubProgress> {
        self.inner().scrub_step(budget)
    }

    /// Checks that every table in the manifest exists and has the expected length and footer. Reads far less than
    /// [`verify`](Store::verify).
    ///
    /// # Errors
    /// `Corruption` for the first problem found; `Io`.
    pub fn verify_quick(&self) -> Result<()> {
        self.inner().verify_quick()
    }

    /// Reads and verifies everything on disk: the manifest against the files, every block, key order, bounds, counts
    /// and digests, that filters contain every key, and that tables in a level do not overlap. Has no timeout and runs
    /// concurrently with reads and writes.
    ///
    /// # Errors
    /// `Corruption` for the first problem found; `Io`.
    pub fn verify(&self) -> Result<VerifyReport> {
        self.inner().verify()
    }

    /// Closes the store for all handles: closes the WAL, if any, stops background work and unlocks the directory.
    ///
    /// A running flush finishes; a running compaction is aborted and redone after the next open. Unflushed writes must
    /// be replayed from the caller's log; call [`flush`](Store::flush) first to avoid that. Views remain readable.
    ///
    /// # Errors
    /// `Io` if the final manifest record cannot be synced; `Poisoned` if the store was poisoned.
    pub fn close(self) -> Result<()> {
        let inner = self.inner();
        let already_closed = inner.state.lock().closing;
        if already_closed {
            return Ok(());
        }
        // Close the WAL first: another process may take over the directory as soon as the lock is released.
        let logged = self.wal().map_or(Ok(()), |wal| wal.close(&self));
        // Record pending damage reports. A failure poisons the store.
        let _poisoned = inner.settle_damage().is_err();
        let no_panic = self.0.stop();
        let poison = inner.state.lock().poison.clone();
        match poison {
            Some(reason) => Err(Error::Poisoned { reason }),
            None if logged.is_err() => logged,
            None if no_panic => inner.catalog.lock().sync(),
            None => Err(Error::Poisoned { reason: "a background thread panicked".to_owned() }),
        }
    }

    pub(crate) fn check_partition(&self, partition: PartitionId) -> Result<()> {
        let known = partition.slot() < self.inner().options.partitions.len();
        if known { Ok(()) } else { Err(unknown(partition)) }
    }
}

impl Inner {
    /// Checks that a run that advances the store to `index` may begin.
    fn check_next(&self, state: &State, index: u64) -> Result<()> {
        check_no_run(state)?;
        state.check_writable()?;
        let last = self.visible.index();
        if index <= last {
            return Err(Error::AlreadyApplied { what: "position", asked: index, last });
        }
        Ok(())
    }
}

fn check_no_run(state: &State) -> Result<()> {
    if state.run_open {
        return Err(Error::InvalidArgument("another run is open: publish it first".to_owned()));
    }
    Ok(())
}

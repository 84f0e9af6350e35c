//! The store: opening, writing runs, reading, flushing, closing. Start here.
//!
//! * A write: [`begin_run`](Store::begin_run) → [`Run::apply`] into the active memtable → [`Run::publish`].
//!   Full memtables are frozen when the next run begins and flushed into level 0 beside it.
//! * A read: a [`View`] pins sequence numbers; each lookup takes the present superversion and asks active
//!   memtable, frozen ones, level 0, lower levels. It shares no lock with flushes and compactions.
//!
//! | where | what |
//! |---|---|
//! | `inner` | the state that all of this shares, and the order of its locks |
//! | `recovery` | opening a store |
//! | `read/` | views, iterators, what is visible, which old versions are kept |
//! | `write/` | runs, and what slows writers down or refuses them |
//! | `background/` | flushes, compactions, deletion of obsolete files; in threads or on the caller's |
//! | `copy/` | checkpoints and exports, and how another store takes them |
//! | `repair/` | damage: finding it, living with it, saving what is left |
//! | `metrics/` | what is counted |

mod background;
mod copy;
mod inner;
mod metrics;
mod read;
pub(crate) mod recovery;
mod repair;
mod write;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::{Mutex, ReentrantMutex};

use crate::error::{Error, Result};
use crate::formats::Formats;
use crate::manifest::edit::Item;
use crate::options::{Executor, Keep, Mode, Options};
use crate::store::inner::{Inner, State};
use crate::store::write::run::{check_extra, unknown};
use crate::types::{Found, PartitionId, Position, SequenceNumber};
use crate::vfs::Vfs;
use crate::wal;

pub use background::reclaim::Size;
use background::threads;
pub use copy::adopt::{IncomingSnapshot, StagedSnapshot, Wanted};
pub use copy::checkpoint::Checkpoint;
pub(crate) use copy::description::Description;
pub use copy::description::SnapshotTable;
pub use copy::export::RangeDigest;
pub(crate) use copy::files::read_whole;
pub use copy::ingest::Replaced;
pub use metrics::{LevelMetrics, Metrics, PartitionMetrics, WaitMetrics, Work};
pub use read::iter::{Iter, IterOptions};
pub use read::versions::Versions;
pub use read::view::View;
pub use repair::damage::Damage;
pub use repair::salvage::Salvaged;
pub use repair::scrub::ScrubProgress;
pub use repair::verify::VerifyReport;
use write::group_commit::Wal;
pub use write::run::Run;
pub use write::stall::Pressure;

/// A storage engine in a directory. A handle: clones share one store, which ends with the last of them
/// or with [`close`](Store::close).
#[derive(Clone, Debug)]
pub struct Store(Arc<Handle>);

/// Ends the background work when the last handle goes.
#[derive(Debug)]
struct Handle {
    inner: Arc<Inner>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// The store's own log, in [`Mode::Wal`], once it is replayed.
    wal: OnceLock<Wal>,
    /// Held during [`Store::reclaim`]. Reentrant, because an event listener on that thread may close the store.
    reclaiming: ReentrantMutex<()>,
}

impl Handle {
    /// Returns whether no background thread had panicked.
    fn stop(&self) -> bool {
        let threads = std::mem::take(&mut *self.threads.lock());
        let is_within = threads.iter().any(threads::is_current);
        let sound = threads::stop(&self.inner, threads);
        if is_within {
            // The directory is this store's until that thread has ended.
            return sound;
        }
        // An aborted rewrite removes its outputs, whose names the next owner of the directory may reuse.
        drop(self.reclaiming.lock());
        self.inner.drop_paused();
        self.inner.delete_all_obsolete_files();
        let lock = self.inner.dir_lock.lock().take();
        drop(lock);
        sound
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _sound = self.stop();
    }
}

impl Store {
    /// Opens the store in `dir`, or creates it. What was above the
    /// [`durable_position`](Store::durable_position) is gone and has to be applied again from the
    /// caller's log; with [`Mode::Wal`] the store does that itself.
    ///
    /// # Errors
    /// `InvalidArgument` for options that make no sense or differ from those the store was created
    /// with; `Locked`; `WrongStore`; `UnknownVersion`; `Corruption` naming file and offset if the
    /// manifest or a table is not what it should be; `Io`.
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
        // A level may have been due when the store was closed.
        inner.schedule_compaction();
        let store = Self(Arc::new(Handle {
            inner,
            threads: Mutex::new(threads),
            wal: OnceLock::new(),
            reclaiming: ReentrantMutex::new(()),
        }));
        if mode == Mode::Wal {
            let wal = Wal::open(&store)?;
            store.inner().settle_copy()?;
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

    fn check_takes_runs(&self) -> Result<()> {
        if self.inner().options.mode == Mode::Wal {
            let detail = "this store has its own log: write to it with `write`, not with runs";
            return Err(Error::InvalidArgument(detail.to_owned()));
        }
        Ok(())
    }

    /// Begins a run that moves the store to `position`, whose index must be above the last run's. If the
    /// active memtables are full they are frozen first; if too much background work is pending then, the
    /// call waits, up to [`Options::stall_max`](crate::Options::stall_max). Long before, runs are delayed in
    /// proportion to what they write, each by 50 ms at most, see [`pressure`](Store::pressure).
    ///
    /// # Errors
    /// `AlreadyApplied` if the index is not above the last; `NoSpace`; `Stalled`; `InvalidArgument` if a run is
    /// open, or with [`Mode::Wal`]; `TooLarge` for `extra`; `Poisoned`, `Closed`. Nothing was changed.
    pub fn begin_run(&self, position: Position) -> Result<Run> {
        self.check_takes_runs()?;
        self.inner().check_space()?;
        self.begin(position)
    }

    /// Begins a run as [`begin_run`](Store::begin_run) does, but also while free disk space is below the reserve: for
    /// writes that cannot be refused any more, such as committed entries of a replicated log. They go into memory;
    /// check [`waits_for_space`](Store::waits_for_space) before.
    ///
    /// # Errors
    /// As [`begin_run`](Store::begin_run); `NoSpace` only if [`waits_for_space`](Store::waits_for_space) would have
    /// been true.
    pub fn begin_promised_run(&self, position: Position) -> Result<Run> {
        self.check_takes_runs()?;
        self.begin(position)
    }

    /// Whether a run would have to wait for space on the disk: the memtables are full, as many wait for their flush
    /// as may, and there is no room for it. Once there is, the flush goes on by itself.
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

    /// Begins a run at the store's present position, for what must be in tables together with it: for example state of
    /// the caller that it rebuilds from its log, and writes only when a flush would let that log be cut. The numbers it
    /// applies must be above their partition's last, as in any run.
    ///
    /// # Errors
    /// `InvalidArgument` if a run is open, or with [`Mode::Wal`]; `Poisoned`, `Closed`.
    pub fn begin_addendum(&self) -> Result<Run> {
        self.check_takes_runs()?;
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
            state = inner.wait_for_room(state)?;
            // The lock was given up meanwhile.
            inner.check_next(&state, position.index)?;
            inner.freeze(&mut state);
            if inner.executor == Executor::Inline {
                drop(state);
                // A failed job is recorded, and tried again at the next freeze.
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
            inner.wait_out(delay)?;
            state = inner.state.lock();
            inner.check_next(&state, position.index)?;
        }
        Ok(Run::begin(&self.0.inner, &mut state, position))
    }

    /// Freezes what was published and waits until it is in tables. Returns the position reached, which
    /// moves even if nothing was written.
    ///
    /// # Errors
    /// `InvalidArgument` while a run is open, since a flush cuts only between runs; `Stalled` if the
    /// flush failed (it is tried again by itself) or takes longer than
    /// [`Options::stall_max`](crate::Options::stall_max); with [`Executor::Inline`] the error of the job
    /// itself; `Poisoned`, `Closed`.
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

    /// Waits until everything up to `index` is in tables. For callers who know that another thread has
    /// [started](Store::start_flush) the flush, or will. Returns the position reached.
    ///
    /// # Errors
    /// `Stalled` if a flush failed or none came so far within [`Options::stall_max`](crate::Options::stall_max), with
    /// [`Executor::Inline`] at once; `Poisoned`, `Closed`.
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

    /// Freezes what was published and starts its flush, without waiting; with [`Executor::Inline`] it is flushed when
    /// this returns.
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

    /// Returns the index to be reached, and how many flushes had failed before.
    fn freeze_for_flush(&self) -> Result<(u64, u64)> {
        let inner = self.inner();
        let mut state = inner.state.lock();
        if inner.options.mode == Mode::Wal {
            // Runs are the store's own: they end by themselves, and soon.
            inner.wait_for_run(&mut state);
        }
        check_no_run(&state)?;
        state.check_writable()?;
        inner.freeze(&mut state);
        let target = inner.visible.index();
        Ok((target, state.flush_failures))
    }

    /// How near the store is to stopping writers, and why. Long before that it slows them down, in proportion (with
    /// [`Executor::Threads`]); better still, whoever produces the writes, such as the leader of a replicated log, asks
    /// for fewer when the [`level`](Pressure::level) nears 0.5. Costs a few atomic loads.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        self.inner().pressure()
    }

    /// The position up to which everything is in tables and survives a crash: replay begins after it, and
    /// the caller's log may be cut below it.
    #[must_use]
    pub fn durable_position(&self) -> Position {
        self.inner().state.lock().durable.clone()
    }

    /// The position of the last published run.
    #[must_use]
    pub fn visible_position(&self) -> Position {
        self.inner().visible.load().position
    }

    /// The newest published sequence number of a partition; 0 for none.
    #[must_use]
    pub fn last_sequence(&self, partition: PartitionId) -> SequenceNumber {
        SequenceNumber(self.inner().visible.sequence(partition.slot()))
    }

    /// The newest published version of a key.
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

    /// A view of what is visible now. Works on a closed store, too: its files stay open with the view.
    #[must_use]
    pub fn view(&self) -> View {
        View::now(Arc::clone(&self.0.inner))
    }

    /// A view whose number of `partition` is `sequence`; the other partitions as of now.
    ///
    /// # Errors
    /// `Compacted` below the retention floor (reading at it is allowed), `FutureSequence` above the
    /// newest published number; `InvalidArgument` for an unknown partition.
    pub fn view_at(&self, partition: PartitionId, sequence: SequenceNumber) -> Result<View> {
        View::at(Arc::clone(&self.0.inner), partition, sequence)
    }

    /// Raises the retention floor of a partition: history below it may be dropped. Durable before it has
    /// any effect; a number that is not above the present floor changes nothing.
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
            inner.edit_failed(&e);
            return Err(e);
        }
        inner.emit_manifest_rolled();
        inner.schedule_compaction();
        Ok(())
    }

    /// Writes everything in this version of the formats from now on, if it is above the one in force; later openings go
    /// on with it. Existing files keep their version until they are rewritten. Builds that do not know the version
    /// refuse the store from then on.
    ///
    /// # Errors
    /// `NoSpace`: nothing has changed; `Io`, `Poisoned`, `Closed`.
    #[doc(hidden)]
    pub fn set_formats(&self, formats: Formats) -> Result<()> {
        let inner = self.inner();
        let mut catalog = inner.catalog.lock();
        inner.state.lock().check_writable()?;
        let raised = catalog.raise(formats);
        drop(catalog);
        raised.inspect_err(|e| inner.edit_failed(e))?;
        inner.emit_manifest_rolled();
        if let Some(wal) = self.wal() {
            wal.set_formats(formats);
        }
        Ok(())
    }

    /// The version of the formats that is in force.
    #[doc(hidden)]
    #[must_use]
    pub fn formats(&self) -> Formats {
        self.inner().catalog.lock().formats()
    }

    /// The oldest sequence number of a partition that a new view may have.
    #[must_use]
    pub fn floor(&self, partition: PartitionId) -> SequenceNumber {
        let retention = self.inner().retention.lock();
        let visible = self.inner().visible.sequence(partition.slot());
        SequenceNumber(retention.floor(partition.slot(), visible))
    }

    /// Whether the memtables will be frozen when the next run begins.
    #[must_use]
    pub fn freeze_is_due(&self) -> bool {
        let active = Arc::clone(&self.inner().superversion.load().active);
        self.inner().freeze_is_due(&active)
    }

    /// Sizes now, and counts since the store was opened.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics { log: self.wal().map(Wal::metrics), ..self.inner().metrics() }
    }

    /// How often work has taken how long since the store was opened, for histograms: up to each of these bounds and longer
    /// than the one before it, then longer than all.
    #[must_use]
    pub fn durations(&self, of: Work, bounds_micros: &[u64]) -> Vec<u64> {
        self.inner().durations(of, bounds_micros)
    }

    /// The ranges of keys that cannot be read, as far as is known: what reads, compactions, scrubbing and
    /// verification met, now or before the store was opened. See also [`Event::Damaged`](crate::events::Event::Damaged).
    ///
    /// # Errors
    /// If what was found just now cannot be recorded: `Io`; the store is then poisoned.
    pub fn damage(&self) -> Result<Vec<Damage>> {
        self.inner().damage()
    }

    /// Makes a copy of the store in `dir`, which must not be there or be empty: of everything in tables, that
    /// is, up to [`durable_position`](Store::durable_position), which with [`Mode::Wal`] is flushed to first.
    /// Tables get a second name where the file system allows it, so it costs little. The copy opens as a
    /// store with this one's options, and can be sent to another store, see [`Checkpoint`].
    ///
    /// # Errors
    /// `Corruption` if a table is known to be damaged; `InvalidArgument` if `dir` is not empty; those of
    /// [`flush`](Store::flush); `Io`, `Poisoned`, `Closed`. What was made of the copy is removed.
    pub fn checkpoint(&self, dir: &Path) -> Result<Checkpoint> {
        if self.inner().options.mode == Mode::Wal {
            self.flush()?;
        }
        self.inner().checkpoint(dir)
    }

    /// Reads about `budget` bytes of tables further, from the medium, in search of damage, which is then
    /// among [`damage`](Store::damage). For callers that pace it themselves; with
    /// [`Executor::Threads`] it is done in the background, at
    /// [`Options::scrub_bytes_per_second`](crate::Options::scrub_bytes_per_second).
    ///
    /// # Errors
    /// `Io`; the next call goes on with the next table.
    pub fn scrub_step(&self, budget: u64) -> Result<ScrubProgress> {
        self.inner().scrub_step(budget)
    }

    /// Checks that manifest and files agree: that every table is there, has its length, and its footer says
    /// that it is the one. Reads little; see [`verify`](Store::verify).
    ///
    /// # Errors
    /// `Corruption` naming the first thing that is wrong; `Io`.
    pub fn verify_quick(&self) -> Result<()> {
        self.inner().verify_quick()
    }

    /// Reads everything on disk and checks it: manifest against files, every block, order, bounds,
    /// counts, sums, that filters contain every key, that levels do not overlap. Takes the time it takes;
    /// reads and writes go on beside it.
    ///
    /// # Errors
    /// `Corruption` naming the first thing that is wrong; `Io`.
    pub fn verify(&self) -> Result<VerifyReport> {
        self.inner().verify()
    }

    /// Ends the log of the store, if it has one, and background work, and releases the directory, for all
    /// handles. A flush under way is finished; a compaction is given up and repeated after the next opening. What is
    /// not flushed has to be replayed from the caller's log; call [`flush`](Store::flush) before to avoid that. Views
    /// stay readable.
    ///
    /// # Errors
    /// `Io` if the manifest's last note cannot be synced; `Poisoned` if the store was.
    pub fn close(self) -> Result<()> {
        let inner = self.inner();
        let already_closed = inner.state.lock().closing;
        if already_closed {
            return Ok(());
        }
        // The log first: the directory may belong to somebody else as soon as the lock is released.
        let logged = self.wal().map_or(Ok(()), |wal| wal.close(&self));
        // What was found and not recorded yet; a failure poisons the store.
        let _poisoned = inner.settle_damage().is_err();
        let sound = self.0.stop();
        let poison = inner.state.lock().poison.clone();
        match poison {
            Some(reason) => Err(Error::Poisoned { reason }),
            None if logged.is_err() => logged,
            None if sound => inner.catalog.lock().sync(),
            None => Err(Error::Poisoned { reason: "a background thread panicked".to_owned() }),
        }
    }

    pub(crate) fn check_partition(&self, partition: PartitionId) -> Result<()> {
        let known = partition.slot() < self.inner().options.partitions.len();
        if known { Ok(()) } else { Err(unknown(partition)) }
    }
}

impl Inner {
    /// Whether a run may begin that moves the store to `index`.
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

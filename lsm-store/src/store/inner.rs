//! The state shared by all handles of a store: freezing memtables, installing edits, poisoning.
//!
//! ```text
//! writer ─► active memtable ─freeze─► frozen memtables ─flush─► level 0 ─compaction─► lower levels
//!              │ publish                                │ install
//!              ▼                                        ▼
//!           visible                               superversion          ◄── readers load both, lock nothing
//! ```
//!
//! Locks, always taken in this order and released in reverse:
//! 1. `paused`, held by the thread that resumes the inline compaction. `claims`: held while a compaction is picked, not
//!    while it runs.
//! 2. `catalog`: serialises manifest changes; held across their I/O. Taken by jobs and by
//!    [`Store::set_floor`](super::Store::set_floor), never by readers, runs or freezing.
//! 3. `state`: memtables, version, flags. Held briefly, never across I/O; `changed` is its condition variable.
//! 4. `retention`, then `obsolete_files` and the damage reports: leaf locks.
//!
//! Only scrubbing locks the `scrub` cursor, and does so before any of these.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use lsm_table::cache::BlockCache;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::memtable::{FreezePoint, MemSet};
use lsm_table::perf::{self, Count};
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::damage::DamageReports;
use lsm_table::sstable::reader::{ObsoleteFiles, Table};
use lsm_table::types::{FileNumber, Position};
use lsm_table::vfs::{FilePool, Vfs, VfsLock};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::compaction::claims::Claims;
use crate::events::Event;
use crate::manifest::catalog::Catalog;
use crate::manifest::current::{table_dir, table_path};
use crate::manifest::edit::Item;
use crate::manifest::state::ManifestState;
use crate::manifest::version::Version;
use crate::options::{Executor, Options};
use crate::store::background::compaction::{l0_depth, total_debt};
use crate::store::background::compaction_rate::CompactionRate;
use crate::store::background::inline::InlineCompaction;
use crate::store::background::threads::Wakeups;
use crate::store::metrics::Counters;
use crate::store::read::deleted::DeletedRanges;
use crate::store::read::retention::Retention;
use crate::store::read::superversion::SuperVersion;
use crate::store::read::visible::VisibleCell;
use crate::store::repair::scrub::Cursor;
use crate::store::write::disk_space::Space;
use crate::store::write::stall::Backlog;
use crate::wal::pruner::WalPruner;

/// The fields protected by the `state` lock.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) active: Arc<MemSet>,
    /// Oldest first.
    pub(crate) frozen: Vec<Arc<MemSet>>,
    pub(crate) version: Arc<Version>,
    /// By partition.
    pub(crate) deleted: Arc<[Arc<DeletedRanges>]>,
    /// The position up to which all writes have been flushed.
    pub(crate) durable: Position,
    /// True while a run has begun and has been neither published nor dropped.
    pub(crate) run_open: bool,
    /// The number of threads waiting for the open run to end.
    pub(crate) run_waiters: usize,
    /// The last published sequence number of each partition. Moved into the run while one is open.
    pub(crate) sequences: Vec<u64>,
    pub(crate) flushing: bool,
    /// The number of compactions that are running or being picked.
    pub(crate) compactions: usize,
    /// Blocks new compactions while `excise_and_ingest` replaces tables.
    pub(crate) jobs_stopped: bool,
    pub(crate) closing: bool,
    /// The reason the store rejects writes, once it is poisoned.
    pub(crate) poison: Option<String>,
    /// The number of failed background jobs. `last_failure` holds the latest error.
    pub(crate) failures: u64,
    pub(crate) flush_failures: u64,
    pub(crate) last_failure: String,
}

impl State {
    /// Builds the successor of `before`. The `state` lock serialises the creation of superversions.
    pub(crate) fn superversion(&self, before: &SuperVersion) -> SuperVersion {
        SuperVersion {
            generation: before.generation + 1,
            active: Arc::clone(&self.active),
            frozen: self.frozen.clone(),
            version: Arc::clone(&self.version),
            deleted: Arc::clone(&self.deleted),
            cache: Arc::clone(&before.cache),
        }
    }

    /// Fails if the store is closed or poisoned.
    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.closing {
            return Err(Error::Closed);
        }
        match &self.poison {
            Some(reason) => Err(Error::Poisoned { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the largest level 0 depth of any partition.
    pub(crate) fn l0_depth(&self) -> usize {
        l0_depth(&self.version)
    }

    /// Builds the error for an abandoned wait on background work.
    pub(crate) fn stalled(&self, since: Option<Instant>) -> Error {
        let waited =
            since.map_or(0, |s| u64::try_from(s.elapsed().as_millis()).unwrap_or(u64::MAX));
        let last = if self.last_failure.is_empty() {
            String::new()
        } else {
            format!("; last failure: {}", self.last_failure)
        };
        Error::Stalled {
            waited_ms: waited,
            frozen: self.frozen.len(),
            l0_runs: self.l0_depth(),
            last,
        }
    }
}

/// The state shared by handles, views, runs and background threads.
pub(crate) struct Inner {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) dir: PathBuf,
    pub(crate) options: Options,
    pub(crate) executor: Executor,
    /// The pool of open table files.
    pub(crate) files: Arc<FilePool>,
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) obsolete_files: ObsoleteFiles,
    pub(crate) superversion: ArcSwap<SuperVersion>,
    /// The visible position and sequence numbers, which change atomically. Published with `state` locked.
    pub(crate) visible: VisibleCell,
    pub(crate) retention: Mutex<Retention>,
    /// The tables and key ranges claimed by running compactions.
    pub(crate) claims: Mutex<Claims>,
    /// The condition variable of `claims`, notified when a compaction ends or the store closes.
    pub(crate) job_ended: Condvar,
    /// The compaction that resumes with the next write; [`Executor::Inline`] only.
    pub(crate) paused: Mutex<InlineCompaction>,
    pub(crate) catalog: Mutex<Catalog>,
    pub(crate) state: Mutex<State>,
    /// Notified when memtables, version or flags of `state` change.
    pub(crate) changed: Condvar,
    /// `None` with [`Executor::Inline`].
    pub(crate) wakeups: Option<Wakeups>,
    pub(crate) counters: Counters,
    pub(crate) space: Space,
    pub(crate) backlog: Backlog,
    pub(crate) compaction_rate: CompactionRate,
    pub(crate) reports: Arc<DamageReports>,
    pub(crate) scrub: Mutex<Cursor>,
    /// Removes obsolete WAL segments. Set once the WAL is open.
    pub(crate) wal_pruner: OnceLock<WalPruner>,
    pub(crate) dir_lock: Mutex<Option<Box<dyn VfsLock>>>,
    /// A lock-free hint that writes are rejected; `state` holds the reason.
    pub(crate) refusing: AtomicBool,
    /// Set if the catalog records a separation. Its lock is held across I/O, which metrics must not wait for.
    pub(crate) separates: AtomicBool,
    /// The catalog's conversion limit, or `u64::MAX`; a copy for the same reason.
    pub(crate) conversion_limit: AtomicU64,
    /// See [`Size::relocated`](crate::Size::relocated).
    pub(crate) relocated: AtomicU64,
}

/// Omits the memtables, which hold user data.
impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner")
            .field("dir", &self.dir)
            .field("options", &self.options)
            .field("executor", &self.executor)
            .finish_non_exhaustive()
    }
}

impl Inner {
    /// Like [`State::check_writable`], but costs only an atomic load while the store is writable.
    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.refusing.load(Ordering::Acquire) {
            return self.state.lock().check_writable();
        }
        Ok(())
    }

    /// Marks the store as closing, which rejects all further writes.
    pub(crate) fn begin_closing(&self) {
        self.state.lock().closing = true;
        self.refusing.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// Rejects all further writes. Only the first reason is kept.
    pub(crate) fn poison(&self, reason: &Error) {
        let mut state = self.state.lock();
        let first = state.poison.is_none().then(|| {
            let inherited =
                if let Error::Poisoned { reason } = reason { Some(reason.clone()) } else { None };
            inherited.unwrap_or_else(|| reason.to_string())
        });
        if first.is_some() {
            state.poison.clone_from(&first);
            self.refusing.store(true, Ordering::Release);
        }
        drop(state);
        self.changed.notify_all();
        if let Some(reason) = first {
            self.options.events.emit(|| Event::Poisoned { reason });
        }
    }

    /// Poisons the store after a failed edit, except on `NoSpace`, which guarantees that nothing changed.
    pub(crate) fn on_edit_failure(&self, error: &Error) {
        if !matches!(error, Error::NoSpace { .. }) {
            self.poison(error);
        }
    }

    /// Returns whether the memtables should be frozen at the next run boundary.
    pub(crate) fn freeze_is_due(&self, active: &MemSet) -> bool {
        active.bytes() >= self.options.memtable_bytes
    }

    /// Freezes the active memtables at the visible position, unless they are empty and the position has not advanced.
    /// No run may be open.
    pub(crate) fn freeze(&self, state: &mut MutexGuard<'_, State>) {
        assert!(!state.run_open, "memtables frozen while a run is open");
        let visible = self.visible.load();
        let index = visible.position.index;
        let frozen_to =
            state.frozen.last().and_then(|s| s.freeze_point()).map(|p| p.position.index);
        let newest = frozen_to.unwrap_or(state.durable.index);
        if state.active.entries() == 0 && index <= newest {
            return;
        }
        state
            .active
            .freeze(FreezePoint { position: visible.position, sequences: visible.sequences });
        let fresh = Arc::new(MemSet::new(self.options.partitions.len()));
        let full = std::mem::replace(&mut state.active, fresh);
        state.frozen.push(full);
        let next = state.superversion(&self.superversion.load());
        self.superversion.store(Arc::new(next));
    }

    /// Waits until no run is open.
    pub(crate) fn wait_for_run(&self, state: &mut MutexGuard<'_, State>) {
        state.run_waiters += 1;
        while state.run_open {
            self.changed.wait(state);
        }
        state.run_waiters -= 1;
    }

    /// Wakes all waiting threads so that they recheck their conditions.
    pub(crate) fn wake_waiters(&self) {
        self.changed.notify_all();
        self.job_ended.notify_all();
    }

    /// Allocates a file number and a globally unique table uid.
    ///
    /// # Errors
    /// `NoSpace` if nothing changed. Any other error poisons the store.
    pub(crate) fn allocate(&self) -> Result<(FileNumber, u128)> {
        let allocated = self.catalog.lock().allocate();
        // The lock must be released by now: poisoning emits an event, and the listener may call into the store.
        allocated.inspect_err(|e| self.on_edit_failure(e))
    }

    /// Opens a new table, reading its footer and properties back from disk before anything refers to it.
    pub(crate) fn open_table(&self, meta: TableMeta) -> Result<Arc<Table>> {
        let path = table_path(&self.dir, meta.number);
        let (cache, obsolete_files) = (Arc::clone(&self.cache), Arc::clone(&self.obsolete_files));
        let file = self.files.open_read(&path).context("open", &path)?;
        let table = Table::open(file, &path, meta, cache, obsolete_files)?;
        Ok(Arc::new(table.reporting_to(Arc::clone(&self.reports))))
    }

    /// Syncs the table directory, which makes the names of new tables durable.
    ///
    /// # Errors
    /// `Io`, which poisons the store: retrying a failed sync would prove nothing.
    pub(crate) fn sync_table_dir(&self) -> Result<()> {
        let dir = table_dir(&self.dir);
        let synced = perf::time(Count::SyncNanos, || self.vfs.sync_dir(&dir)).context("sync", &dir);
        if let Err(e) = &synced {
            self.poison(e);
        }
        synced
    }

    /// Commits an edit to the manifest and installs the resulting version. `opened` holds the added tables that are not
    /// in the current version. The edit also removes the blob files that lose their last reference. Removed files are
    /// deleted once their last reader is gone.
    ///
    /// # Errors
    /// `NoSpace` if nothing changed. Any other error means that the edit could not be committed or contradicts the
    /// version, and poisons the store.
    pub(crate) fn install(
        &self,
        edit: impl FnOnce(&ManifestState) -> Vec<Item>,
        opened: &[Arc<Table>],
        update: impl FnOnce(&mut State),
    ) -> Result<()> {
        let mut catalog = self.catalog.lock();
        let state = self.state.lock();
        state.check_writable()?;
        // The version is only replaced here, under the catalog lock.
        let current = Arc::clone(&state.version);
        drop(state);
        let mut items = edit(catalog.state());
        items.extend(current.released_by(&items, catalog.state()));
        let installed = current
            .edited(&items, opened, catalog.state(), catalog.path())
            .and_then(|edited| catalog.commit(&items).map(|()| edited));
        let (version, removed) = match installed {
            Ok(edited) => edited,
            Err(e) => {
                drop(catalog);
                self.on_edit_failure(&e);
                return Err(e);
            }
        };
        self.measure_tables(&version);
        let mut state = self.state.lock();
        state.version = Arc::new(version);
        update(&mut state);
        let next = state.superversion(&self.superversion.load());
        let before = self.superversion.swap(Arc::new(next));
        drop(state);
        drop(catalog);
        removed.iter().for_each(|table| table.retire());
        drop((removed, current, before));
        self.changed.notify_all();
        self.emit_manifest_rolled();
        Ok(())
    }

    /// Emits `ManifestRolled` if the manifest has rolled since the last call. The caller must hold no store lock.
    pub(crate) fn emit_manifest_rolled(&self) {
        let rolled = self.catalog.lock().take_unreported();
        if let Some(file) = rolled {
            self.options.events.emit(|| Event::ManifestRolled { file: file.0 });
        }
    }

    /// Updates the backlog with the level 0 depth and compaction debt of `version`, and counts its relocated bytes.
    pub(crate) fn measure_tables(&self, version: &Version) {
        let debt = total_debt(version, &self.pick_options());
        self.backlog.set_tables(l0_depth(version), debt);
        let relocated = version.partitions.iter().map(|levels| levels.blobs.relocated_bytes());
        self.relocated.store(relocated.sum(), Ordering::Release);
    }

    /// Removes the WAL segments whose batches have all been flushed. Does nothing without a WAL.
    ///
    /// # Errors
    /// `Io`; the store is then poisoned.
    pub(crate) fn prune_wal(&self) -> Result<()> {
        let Some(pruner) = self.wal_pruner.get() else { return Ok(()) };
        let durable = self.state.lock().durable.index;
        pruner.prune(durable).inspect_err(|error| self.poison(error))
    }

    /// Removes the outputs of a failed job, best effort.
    pub(crate) fn remove_outputs(&self, paths: &[PathBuf]) {
        for path in paths {
            if self.vfs.unlink(path).is_err() {
                self.counters.files_left.add(1);
            }
        }
    }

    /// Returns a start time for events and metrics, or `None` with [`Executor::Inline`], which has no clock.
    pub(crate) fn stopwatch(&self) -> Option<Instant> {
        (self.executor == Executor::Threads).then(Instant::now)
    }

    /// Records the failure of a background job. `Closed` does not count as a failure.
    pub(crate) fn record_failure(&self, failure: &Error, is_flush: bool) {
        if matches!(failure, Error::Closed) {
            return self.wake_waiters();
        }
        let mut state = self.state.lock();
        state.failures += 1;
        state.flush_failures += u64::from(is_flush);
        state.last_failure = failure.to_string();
        drop(state);
        self.wake_waiters();
        let job = if is_flush { "flush" } else { "compaction" };
        self.options.events.emit(|| Event::JobFailed { job, error: failure.to_string() });
    }
}

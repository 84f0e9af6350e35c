//! Background work that keeps appends from waiting: preparing the next segment, syncing a finished segment,
//! preallocating space and removing segments.
//!
//! ```text
//! writer ─order─► tasks ─► helper thread
//!        ◄─claim─ prepared
//! ```
//!
//! * If a task is unfinished when the writer needs its result, the writer performs it or waits for it. The metrics
//!   count this.
//! * Without a helper thread, the writer performs all tasks, at deterministic points.
//! * A failure to prepare a file is harmless: the writer retries when it needs the file and gets the error then. The
//!   same holds for preallocation. Any other failure poisons the journal.
//!
//! The `tasks` lock is held only briefly, never across I/O.

use std::collections::VecDeque;
use std::mem::DropGuard;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::format_version::Formats;
use lsm_table::vfs::Vfs;
use parking_lot::{Condvar, Mutex};

use super::draft::{self, Draft};
use super::recovery;
use super::segment::{SEGMENT_HEADER_BYTES, Seal, SegmentHeader};
use super::syncer::{Syncer, check_alive};

/// The task queue shared by the writer and the helper thread.
#[derive(Debug)]
pub(super) struct Maintenance {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    poison: Arc<OnceLock<String>>,
    /// Set if there is a helper thread.
    has_helper: bool,
    tasks: Mutex<Tasks>,
    changed: Condvar,
}

/// Pending tasks in priority order, and the results of finished ones.
#[derive(Debug, Default)]
struct Tasks {
    /// The syncer of the newest segment, whose handover is pending.
    handover: Option<Arc<Syncer>>,
    grow: Option<Growth>,
    prepare: Option<Plan>,
    remove: VecDeque<Removal>,
    /// A segment is being prepared.
    preparing: bool,
    /// A file is being removed.
    removing: bool,
    prepared: Option<Prepared>,
    /// The file and length of the last completed preallocation.
    grown: Option<(PathBuf, u64)>,
    stopped: bool,
}

/// A segment to be prepared.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) formats: Formats,
    pub(super) number: u64,
    /// Both copies of its header.
    pub(super) header: Vec<u8>,
    pub(super) epoch: u64,
    /// The length to preallocate, if any.
    pub(super) len: Option<u64>,
    /// The space required, for error messages.
    pub(super) needed: u64,
}

impl Plan {
    /// Plans the successor of segment `number`, which has not ended yet.
    pub(super) fn after(
        number: u64,
        formats: Formats,
        epoch: u64,
        store_id: u128,
        len: Option<u64>,
    ) -> Self {
        let published_len = len.unwrap_or(SEGMENT_HEADER_BYTES);
        let header = SegmentHeader {
            store_id,
            number: number + 1,
            epoch,
            predecessor: Seal { segment: number, ..Seal::default() },
            first_sequence: 0,
            published_end: SEGMENT_HEADER_BYTES,
            published_len,
            copies: false,
            prepared: true,
        };
        let header = header.encode_in(formats);
        Self { formats, number: number + 1, header, epoch, len, needed: published_len }
    }
}

/// A segment file that is durable under its temporary name.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) plan: Plan,
    pub(super) draft: Draft,
}

#[derive(Debug)]
struct Growth {
    syncer: Arc<Syncer>,
    len: u64,
}

/// A segment's file to be removed.
#[derive(Debug)]
pub(super) struct Removal {
    pub(super) path: PathBuf,
    /// The segment that becomes the oldest, and the offset to which it must be synced first.
    pub(super) after: Option<(Arc<Syncer>, u64)>,
}

#[derive(Debug)]
enum Task {
    Handover(Arc<Syncer>),
    Grow(Growth),
    Prepare(Plan),
    Remove(Removal),
}

impl Maintenance {
    pub(super) fn new(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        poison: Arc<OnceLock<String>>,
        has_helper: bool,
    ) -> Arc<Self> {
        let (tasks, changed) = (Mutex::default(), Condvar::new());
        Arc::new(Self { vfs, dir: dir.to_path_buf(), poison, has_helper, tasks, changed })
    }

    /// Returns whether there is a helper thread.
    pub(super) fn has_helper(&self) -> bool {
        self.has_helper
    }

    /// Starts the helper thread.
    pub(super) fn start_helper(self: &Arc<Self>) -> Result<JoinHandle<()>> {
        let maintenance = Arc::clone(self);
        let thread = std::thread::Builder::new().name("lsm-log".to_owned());
        let thread = thread.spawn(move || {
            // A panic means a broken invariant: stop all writes, and wake the threads that wait for this one.
            let guard = DropGuard::new(&maintenance, |it| {
                let reason =
                    || "the log's helper thread panicked: an invariant is broken".to_owned();
                it.poison.get_or_init(reason);
                it.end();
            });
            maintenance.run();
            DropGuard::dismiss(guard);
        });
        thread.map_err(|source| Error::io("start a thread for", &self.dir, source))
    }

    fn run(&self) {
        let mut tasks = self.tasks.lock();
        while !tasks.stopped {
            let Some(task) = tasks.take() else {
                self.changed.wait(&mut tasks);
                continue;
            };
            tasks.preparing = matches!(task, Task::Prepare(_));
            tasks.removing = matches!(task, Task::Remove(_));
            drop(tasks);
            // A failure has either poisoned the journal or will recur when the writer retries the task.
            let _failed = self.perform(task).is_err();
            tasks = self.tasks.lock();
            (tasks.preparing, tasks.removing) = (false, false);
            self.changed.notify_all();
        }
    }

    /// Stops the helper after its current task.
    pub(super) fn end(&self) {
        self.tasks.lock().stopped = true;
        self.changed.notify_all();
    }

    /// Schedules the handover of a segment that has not been synced yet.
    pub(super) fn schedule_handover(&self, syncer: &Arc<Syncer>) {
        self.tasks.lock().handover = Some(Arc::clone(syncer));
        self.changed.notify_all();
    }

    /// Schedules the preparation of a segment.
    pub(super) fn schedule_prepare(&self, plan: Plan) {
        self.tasks.lock().prepare = Some(plan);
        self.changed.notify_all();
    }

    /// Schedules preallocation of a segment up to `len`.
    pub(super) fn schedule_growth(&self, syncer: &Arc<Syncer>, len: u64) {
        self.tasks.lock().grow = Some(Growth { syncer: Arc::clone(syncer), len });
        self.changed.notify_all();
    }

    /// Returns the length reached by the last completed preallocation, if that was for `path`.
    pub(super) fn grown(&self, path: &Path) -> Option<u64> {
        let tasks = self.tasks.lock();
        tasks.grown.as_ref().filter(|(grown, _)| grown == path).map(|(_, len)| *len)
    }

    /// Schedules the removal of a file. Without a helper, removes it immediately.
    pub(super) fn remove(&self, removal: Removal) -> Result<()> {
        if !self.has_helper {
            return self.perform(Task::Remove(removal));
        }
        self.tasks.lock().remove.push_back(removal);
        self.changed.notify_all();
        Ok(())
    }

    /// Waits until the scheduled removals have ended.
    pub(super) fn wait_for_removals(&self) {
        let mut tasks = self.tasks.lock();
        while (tasks.removing || !tasks.remove.is_empty()) && !tasks.stopped {
            self.changed.wait(&mut tasks);
        }
    }

    /// Runs the pending tasks on this thread. Call only if there is no helper or it has stopped.
    pub(super) fn run_pending(&self) -> Result<()> {
        loop {
            let Some(task) = self.tasks.lock().take() else { return Ok(()) };
            self.perform(task)?;
        }
    }

    /// Takes the prepared segment, waiting if it is being created. Returns `None` if its preparation failed or has not
    /// started.
    pub(super) fn claim(&self) -> Option<Prepared> {
        let mut tasks = self.tasks.lock();
        tasks.prepare = None;
        while tasks.preparing && tasks.prepared.is_none() && !tasks.stopped {
            self.changed.wait(&mut tasks);
        }
        tasks.prepared.take()
    }

    /// Returns whether a prepared segment is ready to be claimed.
    pub(super) fn is_ready(&self) -> bool {
        self.tasks.lock().prepared.is_some()
    }

    /// Creates and syncs a segment file under its temporary name.
    pub(super) fn prepare(&self, plan: Plan) -> Result<Prepared> {
        let draft = Draft::create(&self.vfs, &self.dir, plan.number)
            .map_err(|error| draft::no_space(error, &*self.vfs, &self.dir, plan.needed))?;
        match draft.fill(&plan.header, plan.len) {
            Ok(()) => Ok(Prepared { plan, draft }),
            Err(error) => Err(draft.discard(error, plan.needed)),
        }
    }

    fn perform(&self, task: Task) -> Result<()> {
        match task {
            Task::Handover(syncer) => syncer.finish_handover(),
            Task::Grow(Growth { syncer, len }) => {
                syncer.file.allocate(len).context("reserve space in", &syncer.path)?;
                self.tasks.lock().grown = Some((syncer.path.clone(), len));
                Ok(())
            }
            Task::Prepare(plan) => {
                let prepared = self.prepare(plan)?;
                self.tasks.lock().prepared = Some(prepared);
                Ok(())
            }
            Task::Remove(removal) => {
                check_alive(&self.poison)?;
                if let Some((syncer, upto)) = &removal.after {
                    syncer.sync(*upto)?;
                }
                recovery::remove_durably(&*self.vfs, &self.dir, &removal.path).inspect_err(
                    |error| {
                        self.poison.get_or_init(|| error.to_string());
                    },
                )
            }
        }
    }
}

impl Tasks {
    fn take(&mut self) -> Option<Task> {
        if let Some(syncer) = self.handover.take() {
            return Some(Task::Handover(syncer));
        }
        if let Some(growth) = self.grow.take() {
            return Some(Task::Grow(growth));
        }
        if let Some(plan) = self.prepare.take() {
            return Some(Task::Prepare(plan));
        }
        self.remove.pop_front().map(Task::Remove)
    }
}

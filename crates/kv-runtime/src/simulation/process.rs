//! [`Process`]: the tasks and threads that share a wall clock, and pause and exit together.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt,
    sync::Arc,
    task::Waker,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crossbeam_channel::{Receiver, TryRecvError};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::scheduler::Scheduler;

/// The Unix time at which every simulation begins.
const BEGINNING: Duration = Duration::from_secs(1_800_000_000);

thread_local! {
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// Calls `read` with the caller's process, if it runs in a simulation.
pub(crate) fn with_current<T>(read: impl FnOnce(&Process) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.borrow().as_ref().map(read)).ok()?
}

/// A handle to a simulated process.
#[derive(Clone)]
pub struct Process(Arc<Shared>);

struct Shared {
    scheduler: Arc<Scheduler>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tasks: BTreeMap<u64, Waker>,
    /// The scope of each [`Pause`].
    pauses: Vec<Option<&'static str>>,
    has_exited: bool,
    clock_ahead: Duration,
    /// Each looks for the message that a thread waits for, and returns whether to look again.
    receivers: Vec<Box<dyn FnMut() -> bool + Send>>,
}

pub(super) enum Status {
    Running,
    Paused,
    Exited,
}

/// Keeps a process, or some of its threads, from running until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Pause {
    process: Process,
    threads: Option<&'static str>,
}

impl Process {
    pub(super) fn on(scheduler: Arc<Scheduler>) -> Self {
        Self(Arc::new(Shared { scheduler, state: Mutex::default() }))
    }

    pub(super) fn current() -> Self {
        with_current(Self::clone).expect("the caller runs in a simulation")
    }

    /// Adds a process without tasks to the caller's simulation.
    #[must_use]
    pub fn create() -> Self {
        Self::on(Arc::clone(&Self::current().0.scheduler))
    }

    /// Returns whether the caller is a part of this process.
    #[must_use]
    pub fn is_current(&self) -> bool {
        with_current(|current| Arc::ptr_eq(&current.0, &self.0)) == Some(true)
    }

    /// Runs `code` as a part of this process.
    pub fn enter<T>(&self, code: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(self.clone()));
        let output = code();
        // A channel of crossbeam cannot wake a task, so the waiting ones are checked whenever their process has run.
        let mut receivers = std::mem::take(&mut self.0.state.lock().receivers);
        receivers.retain_mut(|is_waiting| is_waiting());
        self.0.state.lock().receivers = receivers;
        CURRENT.set(outer);
        output
    }

    /// Suspends the threads with this name, or else the whole process.
    pub fn pause(&self, threads: Option<&'static str>) -> Pause {
        self.0.state.lock().pauses.push(threads);
        Pause { process: self.clone(), threads }
    }

    /// Drops all tasks. Threads cannot be interrupted, and have to end by themselves.
    pub fn exit(&self) {
        self.update(|state| state.has_exited = true);
    }

    /// Sets the wall clock ahead of the true time. A smaller lead than before sets it back.
    pub fn set_clock_ahead(&self, lead: Duration) {
        self.0.state.lock().clock_ahead = lead;
    }

    /// Returns the number of unfinished tasks and threads.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.0.state.lock().tasks.len()
    }

    pub(crate) fn virtual_time(&self) -> Duration {
        self.0.scheduler.elapsed()
    }

    pub(crate) fn wall_clock(&self) -> SystemTime {
        UNIX_EPOCH + BEGINNING + self.virtual_time() + self.0.state.lock().clock_ahead
    }

    pub(crate) fn entropy(&self) -> u64 {
        self.0.scheduler.entropy()
    }

    /// Returns the next message of a channel whose senders belong to this process.
    pub(crate) fn receive<T: Send + 'static>(&self, channel: Receiver<T>) -> oneshot::Receiver<T> {
        let (sender, message) = oneshot::channel();
        let mut waiting = Some(sender);
        self.0.state.lock().receivers.push(Box::new(move || {
            let Some(sender) = waiting.take().filter(|it| !it.is_closed()) else { return false };
            match channel.try_recv() {
                Ok(message) => drop(sender.send(message)),
                Err(TryRecvError::Empty) => waiting = Some(sender),
                Err(TryRecvError::Disconnected) => {}
            }
            waiting.is_some()
        }));
        message
    }

    pub(super) fn scheduler(&self) -> &Scheduler {
        &self.0.scheduler
    }

    pub(super) fn add_task(&self, id: u64, waker: Waker) {
        self.0.state.lock().tasks.insert(id, waker);
    }

    pub(super) fn remove_task(&self, id: u64) {
        self.0.state.lock().tasks.remove(&id);
    }

    /// Returns the status of the tasks, or of the threads with this name.
    pub(super) fn status(&self, thread: Option<&str>) -> Status {
        let state = self.0.state.lock();
        if state.has_exited && thread.is_none() {
            Status::Exited
        } else if state.pauses.iter().any(|paused| paused.is_none() || *paused == thread) {
            Status::Paused
        } else {
            Status::Running
        }
    }

    /// Makes a change that every task has to notice.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.state.lock();
        change(&mut state);
        state.tasks.values().for_each(Waker::wake_by_ref);
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.process
            .update(|state| _ = state.pauses.extract_if(.., |it| *it == self.threads).next());
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("tasks", &self.tasks()).finish_non_exhaustive()
    }
}

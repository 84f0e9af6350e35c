//! [`InlineTask`]: a task that a thread outside the runtime may poll itself, instead of waking a worker to do so.
//!
//! Waking a worker costs a system call and a context switch, which is more than it takes to write a small message to a socket.
//!
//! # Invariants
//! 1. No wake-up is lost: one that arrives during a claim leads to a poll by the claimant, or is passed on to the runtime.
//! 2. The future is dropped with its task, after any inline poll has ended. It is thus never polled once its runtime has
//!    shut down.

use std::{
    fmt,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::{FutureExt as _, future::BoxFuture, task::AtomicWaker};
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The future needs a poll.
const WOKEN: u8 = 1;
/// A thread outside the runtime is responsible for that poll.
const CLAIMED: u8 = 2;

/// A handle to a spawned task. Dropping it does not cancel the task.
#[derive(Clone)]
pub struct InlineTask(Arc<Shared>);

struct Shared {
    /// `None` once it has completed, or its task has been dropped.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    signal: Arc<Signal>,
    runtime: Handle,
}

/// The future's waker, for both inline polls and those of the runtime.
struct Signal {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if self.state.fetch_or(WOKEN, SeqCst) == 0 {
            self.task.wake();
        }
    }
}

impl Signal {
    fn poll(self: &Arc<Self>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        self.state.fetch_and(!WOKEN, SeqCst);
        let waker = Waker::from(Arc::clone(self));
        slot.take_if(|future| future.poll_unpin(&mut Context::from_waker(&waker)).is_ready());
        if slot.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }
}

/// The runtime's share of the task.
struct Spawned(Arc<Shared>);

impl Drop for Spawned {
    fn drop(&mut self) {
        *self.0.future.lock() = None;
    }
}

impl InlineTask {
    /// Returns a handle to `future`, and the task that the caller must spawn on `runtime`.
    pub fn new<F: Future<Output = ()> + Send + 'static>(
        runtime: Handle,
        future: F,
    ) -> (Self, impl Future<Output = ()> + Send + use<F>) {
        let signal = Arc::new(Signal { state: AtomicU8::new(WOKEN), task: AtomicWaker::new() });
        let shared = Arc::new(Shared { future: Mutex::new(Some(future.boxed())), signal, runtime });
        let spawned = Spawned(Arc::clone(&shared));
        let task = poll_fn(move |context| {
            let Spawned(shared) = &spawned;
            shared.signal.task.register(context.waker());
            shared.signal.poll(&mut shared.future.lock())
        });
        (Self(shared), task)
    }

    /// Calls `feed`, and polls the task on this thread if that has woken it. This never blocks.
    ///
    /// A task that is running or was already woken is left to the runtime, since it may have other work of any size. So is one
    /// that a thread of the runtime feeds: that costs no wake-up, and lets more work gather.
    pub fn poll_after<T>(&self, feed: impl FnOnce() -> T) -> T {
        let Shared { future, signal, runtime } = &*self.0;
        if Handle::try_current().is_ok() {
            return feed();
        }
        let is_claimed = |_: &_| signal.state.compare_exchange(0, CLAIMED, SeqCst, SeqCst).is_ok();
        let Some(mut future) = future.try_lock().filter(is_claimed) else { return feed() };
        let fed = feed();
        let has_ended = signal.state.load(SeqCst) & WOKEN != 0 && {
            let _context = runtime.enter();
            signal.poll(&mut future).is_ready()
        };
        let is_woken = signal.state.fetch_and(!CLAIMED, SeqCst) & WOKEN != 0;
        drop(future);
        if is_woken || has_ended {
            signal.task.wake();
        }
        fed
    }
}

impl fmt::Debug for InlineTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InlineTask").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::HashSet,
        sync::mpsc::{Receiver, sync_channel},
        thread::{self, ThreadId},
        time::Duration,
    };

    use tokio::{
        runtime::{Builder, Runtime},
        sync::mpsc::{Sender, channel},
        task::{JoinHandle, yield_now},
        time::{sleep, timeout},
    };

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A job for the task, which then reports its thread id.
    #[derive(Debug)]
    enum Job {
        Nothing,
        Yield,
        Sleep,
    }

    struct Fixture {
        task: InlineTask,
        jobs: Sender<Job>,
        done: Receiver<ThreadId>,
        ended: JoinHandle<()>,
    }

    impl Fixture {
        fn spawn(runtime: &Runtime) -> Self {
            let ((jobs, mut queue), (report, done)) = (channel(2), sync_channel(2));
            let (task, spawned) = InlineTask::new(runtime.handle().clone(), async move {
                while let Some(job) = queue.recv().await {
                    match job {
                        Job::Nothing => {}
                        Job::Yield => yield_now().await,
                        Job::Sleep => sleep(Duration::from_secs(1)).await,
                    }
                    report.send(thread::current().id()).unwrap();
                }
            });
            Self { task, jobs, done, ended: runtime.spawn(spawned) }
        }

        fn feed(&self, job: Job) -> usize {
            self.task.poll_after(|| self.jobs.try_send(job)).unwrap();
            self.done.try_iter().count()
        }

        /// Runs the runtime for a long time on its paused clock.
        fn run(&self, runtime: &Runtime) -> usize {
            runtime.block_on(async { sleep(TIMEOUT).await });
            self.done.try_iter().count()
        }
    }

    fn paused() -> Runtime {
        Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
    }

    #[test]
    fn only_an_idle_task_is_polled_inline_and_only_outside_the_runtime() {
        let runtime = paused();
        let fixture = Fixture::spawn(&runtime);
        assert_eq!((fixture.feed(Job::Nothing), fixture.run(&runtime)), (0, 1), "not yet started");
        assert_eq!(fixture.feed(Job::Nothing), 1);
        fixture.jobs.try_send(Job::Nothing).unwrap();
        assert_eq!((fixture.feed(Job::Nothing), fixture.run(&runtime)), (0, 2), "already woken");
        assert_eq!(runtime.block_on(async { fixture.feed(Job::Nothing) }), 0);
        assert_eq!(fixture.run(&runtime), 1);
    }

    #[test]
    fn the_runtime_finishes_what_an_inline_poll_has_begun() {
        let runtime = paused();
        let fixture = Fixture::spawn(&runtime);
        fixture.run(&runtime);
        for job in [Job::Yield, Job::Sleep] {
            assert_eq!((fixture.feed(job), fixture.run(&runtime)), (0, 1));
        }
        fixture.task.poll_after(|| drop(fixture.jobs));
        runtime.block_on(async { timeout(TIMEOUT, fixture.ended).await }).unwrap().unwrap();
    }

    #[test]
    fn a_handle_does_not_keep_the_future_beyond_its_runtime() {
        for has_started in [false, true] {
            let runtime = paused();
            let fixture = Fixture::spawn(&runtime);
            if has_started {
                fixture.run(&runtime);
            }
            drop(runtime);
            assert!(fixture.task.poll_after(|| fixture.jobs.try_send(Job::Sleep)).is_err());
        }
    }

    #[test]
    fn racing_threads_lose_no_wake_up() {
        let runtime = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let Fixture { task, jobs, done, .. } = Fixture::spawn(&runtime);
        let mut threads = HashSet::new();
        for _ in 0..2_000 {
            thread::scope(|scope| {
                scope.spawn(|| jobs.try_send(Job::Nothing).unwrap());
                task.poll_after(|| jobs.try_send(Job::Nothing)).unwrap();
            });
            threads.extend([(); 2].map(|()| done.recv_timeout(TIMEOUT).unwrap()));
        }
        assert!(threads.len() <= 2, "only this thread and the worker poll");
    }
}

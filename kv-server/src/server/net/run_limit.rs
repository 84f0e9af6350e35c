//! [`RunLimit`]: bounds the connections that wait in the runtime's run queue.
//!
//! tokio runs tasks in order of arrival, and peers share the network threads with clients. Behind thousands of busy clients, a
//! heartbeat would wait for longer than the election timeout. The excess clients therefore wait here, in the same order. Unlike
//! a thread for peers, this adds no wake-up to a write, and changes nothing while few connections are busy.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Wake, Waker},
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, task::yield_now};

/// A limit on the futures that have been woken but not polled yet. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct RunLimit(Arc<Mutex<Queue>>);

#[derive(Debug)]
struct Queue {
    permits: usize,
    waiting: VecDeque<Arc<Member>>,
}

/// The waker of a limited future. Its lock is taken after that of the queue.
struct Member {
    limit: RunLimit,
    state: Mutex<(State, Waker)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Waiting,
    /// It holds a permit, and its task has been woken.
    Scheduled,
    Dropped,
}

/// Returns the permit of a future that is dropped while it is scheduled.
struct Membership(Arc<Member>);

impl RunLimit {
    /// Creates a limit for the current runtime.
    pub(crate) fn per_thread(permits: usize) -> Self {
        let permits = permits.saturating_mul(Handle::current().metrics().num_workers());
        Self(Arc::new(Mutex::new(Queue { permits, waiting: VecDeque::new() })))
    }

    /// Drives `future` within the limit. The caller must poll or drop the result whenever its task is woken.
    pub(crate) async fn run<F: Future>(&self, future: Pin<&mut F>) -> F::Output {
        // The order of the wake-ups decides which futures get a permit, so a simulation has to choose it.
        let mut future = pin!(kv_runtime::scheduled(future));
        let state = Mutex::new((State::Idle, Waker::noop().clone()));
        let membership = Membership(Arc::new(Member { limit: self.clone(), state }));
        let waker = Waker::from(Arc::clone(&membership.0));
        poll_fn(|context| {
            membership.0.enter(State::Idle, context.waker());
            future.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Passes a permit to the first future that waits.
    fn release(&self) {
        let mut queue = self.0.lock();
        while let Some(next) = queue.waiting.pop_front() {
            if let Some(task) = next.change(State::Waiting, State::Scheduled) {
                drop(queue);
                // Unlike `wake`, this lets the runtime look for ready sockets first.
                let _pending = pin!(yield_now()).poll(&mut Context::from_waker(&task));
                return;
            }
        }
        queue.permits += 1;
    }
}

impl Member {
    /// Returns the waker of the task if the state was `from`.
    fn change(&self, from: State, to: State) -> Option<Waker> {
        let (state, task) = &mut *self.state.lock();
        (*state == from).then(|| {
            *state = to;
            task.clone()
        })
    }

    /// Records a poll or the drop, either of which ends the use of a permit.
    fn enter(&self, next: State, waker: &Waker) {
        let mut guard = self.state.lock();
        let (state, task) = &mut *guard;
        let had_permit = *state == State::Scheduled;
        // After a spurious poll, it keeps its one place in the queue.
        if (*state, next) != (State::Waiting, State::Idle) {
            *state = next;
        }
        task.clone_from(waker);
        drop(guard);
        if had_permit {
            self.limit.release();
        }
    }
}

impl Wake for Member {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut queue = self.limit.0.lock();
        if queue.permits == 0 {
            if self.change(State::Idle, State::Waiting).is_some() {
                queue.waiting.push_back(Arc::clone(self));
            }
        } else if let Some(task) = self.change(State::Idle, State::Scheduled) {
            queue.permits -= 1;
            drop(queue);
            task.wake();
        }
    }
}

/// Omits the limit, whose queue contains this member.
impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").finish_non_exhaustive()
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.0.enter(State::Dropped, Waker::noop());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{sync::oneshot, task::JoinSet, time::sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn other_tasks_overtake_a_crowd_and_no_permit_is_lost() {
        let (limit, served) = (RunLimit::per_thread(4), Arc::new(Mutex::new(Vec::new())));
        let mut tasks = JoinSet::new();
        let crowd = Vec::from_iter((0..1_000).map(|number| {
            let (limit, served) = (limit.clone(), Arc::clone(&served));
            let (sender, request) = oneshot::channel();
            let task = kv_runtime::spawn_in(&mut tasks, async move {
                limit.run(pin!(request)).await.unwrap();
                served.lock().push(number);
            });
            (sender, task)
        }));
        // The paused clock advances once all tasks are idle.
        sleep(Duration::from_secs(1)).await;
        for (number, (sender, task)) in crowd.into_iter().enumerate() {
            sender.send(()).unwrap();
            // One holds a permit, and the other waits for one.
            if [1, 500].contains(&number) {
                task.abort();
            }
        }
        let seen = Arc::clone(&served);
        assert_eq!(kv_runtime::spawn(async move { seen.lock().clone() }).await.unwrap(), [0, 2, 3]);
        sleep(Duration::from_secs(1)).await;
        assert_eq!((served.lock().len(), limit.0.lock().permits), (998, 4));
    }
}

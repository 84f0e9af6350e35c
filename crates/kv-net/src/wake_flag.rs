//! [`WakeFlag`]: polls only those parts of a task that have been woken.
//!
//! A task normally polls all its futures whenever one is woken, and runs once more if one wakes another. With thousands of
//! connections, their state has left the CPU's caches each time, so these polls cost as much as the work.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;

/// The waker of one part of a task. It is initially set.
#[derive(Debug)]
pub struct WakeFlag {
    shared: Arc<Shared>,
    waker: Waker,
}

#[derive(Debug)]
struct Shared {
    is_set: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl Default for WakeFlag {
    fn default() -> Self {
        let shared = Arc::new(Shared { is_set: AtomicBool::new(true), task: AtomicWaker::new() });
        Self { waker: Arc::clone(&shared).into(), shared }
    }
}

impl WakeFlag {
    /// Wakes the part.
    pub fn set(&self) {
        self.waker.wake_by_ref();
    }

    /// Keeps the part from waking the task, which is about to poll it anyway.
    pub fn disarm(&self) {
        drop(self.shared.task.take());
    }

    /// Polls the part if it has been woken. Call [`arm`](Self::arm) before the task sleeps.
    pub fn poll<T>(&self, part: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let is_set = &self.shared.is_set;
        match is_set.load(Ordering::Relaxed) && is_set.swap(false, Ordering::AcqRel) {
            true => part(&mut Context::from_waker(&self.waker)),
            false => Poll::Pending,
        }
    }

    /// Polls the part unless it was pending and has not been woken since, and arms the flag.
    pub fn poll_and_arm<T>(
        &self,
        context: &Context<'_>,
        part: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let polled = self.poll(part);
        match polled {
            Poll::Ready(_) => self.shared.is_set.store(true, Ordering::Release),
            Poll::Pending => self.arm(context),
        }
        polled
    }

    /// Lets the part wake the task, at once if it has been woken since its last poll.
    pub fn arm(&self, context: &Context<'_>) {
        self.shared.task.register(context.waker());
        if self.shared.is_set.load(Ordering::Acquire) {
            context.waker().wake_by_ref();
        }
    }
}

/// Wraps a future that is rarely woken, so that the other work of its task does not touch it.
pub fn when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let (mut future, woken) = (Box::pin(future), WakeFlag::default());
    poll_fn(move |context| woken.poll_and_arm(context, |context| future.as_mut().poll(context)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(flag: &WakeFlag) -> bool {
        flag.poll(|_| Poll::Ready(())).is_ready()
    }

    #[test]
    fn task_is_woken_exactly_for_what_it_has_not_polled() {
        let (task, part) = (WakeFlag::default(), WakeFlag::default());
        let context = Context::from_waker(&task.waker);
        assert!(take(&task) && take(&part) && !take(&part));
        part.arm(&context);
        part.set();
        assert!(take(&task) && take(&part));

        for is_polled in [true, false] {
            part.arm(&context);
            part.disarm();
            part.set();
            assert!(!is_polled || take(&part));
            part.arm(&context);
            assert_eq!(take(&task), !is_polled);
        }
    }
}

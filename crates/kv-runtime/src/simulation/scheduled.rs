//! [`Scheduled`]: a future that runs as a part of a [`Process`], and is woken through the scheduler.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;
use tokio::task::JoinHandle;

use super::{
    coroutine::Coroutine,
    process::{Process, Status},
};

pub(crate) struct Scheduled<F> {
    /// `None` once the process has exited.
    future: Option<Pin<Box<F>>>,
    task: Arc<Task>,
    waker: Waker,
}

struct Task {
    id: u64,
    process: Process,
    /// The name of the thread, if this is one.
    thread: Option<&'static str>,
    outer: AtomicWaker,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if let Some(outer) = self.outer.take() {
            self.process.scheduler().schedule(self.id, outer);
        }
    }
}

impl Task {
    /// Runs some of the task's code. It is not generic, so that it is compiled only once.
    fn run(&self, code: &mut dyn FnMut()) {
        if let Err(panic) = self.process.enter(|| catch_unwind(AssertUnwindSafe(code))) {
            self.process.scheduler().fail(panic);
        }
    }
}

impl<F> Scheduled<F> {
    pub(crate) fn new(process: Process, thread: Option<&'static str>, future: F) -> Self {
        let id = process.scheduler().next_id();
        let task = Arc::new(Task { id, process, thread, outer: AtomicWaker::new() });
        let waker = Waker::from(Arc::clone(&task));
        task.process.add_task(id, waker.clone());
        Self { future: Some(Box::pin(future)), task, waker }
    }
}

impl<F: Future> Future for Scheduled<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let (Self { future, task, waker }, mut polled) = (self.get_mut(), Poll::Pending);
        task.outer.register(context.waker());
        match task.process.status(task.thread) {
            Status::Paused => {}
            Status::Exited => task.run(&mut || *future = None),
            Status::Running => task.run(&mut || {
                // It is not put back after a panic.
                let Some(mut running) = future.take() else { return };
                polled = running.as_mut().poll(&mut Context::from_waker(waker));
                *future = Some(running);
            }),
        }
        polled
    }
}

impl<F> Drop for Scheduled<F> {
    fn drop(&mut self) {
        drop(self.task.outer.take());
        self.task.run(&mut || self.future = None);
        self.task.process.remove_task(self.task.id);
    }
}

impl Process {
    /// Spawns a thread of this process.
    pub fn spawn_thread<T: Send + 'static>(
        &self,
        name: &'static str,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        tokio::spawn(Scheduled::new(self.clone(), Some(name), Coroutine::run(name, Box::new(body))))
    }
}

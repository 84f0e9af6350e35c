//! [`Streams`]: runs the requests of an HTTP/2 connection in bounded batches.
//!
//! With one task per request, hundreds of tasks would queue ahead of those that replicate entries to the followers. Instead,
//! while the writes of one batch are replicated, the next batch is read.
//!
//! With several network threads, each batch is a task, so that one connection can keep them all busy. With one thread, the
//! connection's own task runs the requests, which saves the wake-ups.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use hyper::rt::Executor;
use kv_net::WakeFlag;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::{JoinSet, unconstrained},
};

/// The maximum number of requests started in one batch: about a millisecond of work.
const BATCH_MAX: usize = 128;
/// The number of queued requests above which the connection is no longer polled.
const BACKLOG_MAX: usize = 8 * BATCH_MAX;

type Request = BoxFuture<'static, ()>;

/// The unfinished requests of a connection. Dropping it cancels them.
pub(super) struct Streams {
    queued: StreamQueue,
    threads: usize,
    inline: FuturesUnordered<Request>,
    inline_woken: WakeFlag,
    tasks: JoinSet<()>,
    /// One receiver for each task that has not run yet.
    starting: FuturesUnordered<oneshot::Receiver<()>>,
}

/// An executor that queues requests until they are started.
#[derive(Clone, Default)]
pub(super) struct StreamQueue(Arc<Mutex<VecDeque<Request>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamQueue {
    fn execute(&self, stream: F) {
        self.0.lock().push_back(kv_runtime::scheduled(stream).boxed());
    }
}

impl Streams {
    pub(super) fn new() -> Self {
        Self {
            queued: StreamQueue::default(),
            threads: Handle::current().metrics().num_workers(),
            inline: FuturesUnordered::new(),
            inline_woken: WakeFlag::default(),
            tasks: JoinSet::new(),
            starting: FuturesUnordered::new(),
        }
    }

    pub(super) fn executor(&self) -> StreamQueue {
        self.queued.clone()
    }

    /// Polls the inline requests that are ready, and forgets finished tasks. Call [`Self::finish_turn`] before the task sleeps.
    pub(super) fn advance(&mut self) {
        self.inline_woken.disarm();
        // The set wakes itself whenever it has polled all its requests, which is every time if it has only one.
        for _ in 0..2 {
            let _idle = self.inline_woken.poll(|context| poll_all(&mut self.inline, context));
        }
        while !self.tasks.is_empty() && self.tasks.try_join_next().is_some() {}
    }

    /// Passes on what the connection has read, to new requests and to open ones.
    pub(super) fn finish_turn(&mut self, context: &mut Context<'_>) {
        self.start_batch(context);
        self.advance();
        self.inline_woken.arm(context);
    }

    /// Returns whether reading must pause. A client can send and cancel requests faster than they are started.
    pub(super) fn has_backlog(&self) -> bool {
        self.queued.0.lock().len() > BACKLOG_MAX
    }

    /// Starts the next batch. The task is woken again if requests remain.
    fn start_batch(&mut self, context: &mut Context<'_>) {
        let mut queued = self.queued.0.lock();
        if queued.is_empty()
            || poll_all(&mut self.starting, context).is_pending()
                && self.starting.len() >= self.threads
        {
            return;
        }
        // Split evenly: a small final batch would still cost every node a full fsync.
        let count = queued.len().div_ceil(queued.len().div_ceil(BATCH_MAX));
        if count < queued.len() {
            context.waker().wake_by_ref();
        }
        if self.threads == 1 {
            self.inline.extend(queued.drain(..count));
            return self.inline_woken.set();
        }
        let (mut batch, (started, starting)) =
            (queued.drain(..count).collect(), oneshot::channel());
        self.starting.push(starting);
        kv_runtime::spawn_in(&mut self.tasks, async move {
            drop(started);
            poll_fn(|context| poll_all(&mut batch, context)).await;
        });
    }
}

/// Polls the futures that are ready, and completes once none is left.
fn poll_all<F: Future>(futures: &mut FuturesUnordered<F>, context: &mut Context<'_>) -> Poll<()> {
    // Requests would exhaust the task's cooperative budget and leave none for sending their responses. Flow control bounds
    // their work until the connection is polled again.
    while std::task::ready!(unconstrained(futures.next()).poll_unpin(context)).is_some() {}
    Poll::Ready(())
}

#[cfg(test)]
mod tests {
    use std::{task::Waker, time::Duration};

    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn requests_start_in_order_in_even_batches() {
        const COUNT: usize = 2 * BATCH_MAX + 1;
        let (mut streams, started) = (Streams::new(), Arc::new(Mutex::new(Vec::new())));
        for number in 0..COUNT {
            let started = Arc::clone(&started);
            streams.queued.execute(async move { started.lock().push(number) });
        }
        let mut counts = Vec::new();
        let all = poll_fn(|context| {
            streams.advance();
            streams.finish_turn(context);
            counts.push(started.lock().len());
            if counts.last() == Some(&COUNT) { Poll::Ready(()) } else { Poll::Pending }
        });
        timeout(TIMEOUT, all).await.expect("each batch schedules the next");
        assert_eq!(counts, [86, 172, COUNT]);
        assert!(started.lock().is_sorted());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn requests_run_in_parallel_and_end_with_their_connection() {
        let mut streams = Streams::new();
        let (meet, met) = std::sync::mpsc::sync_channel(0);
        let (done, has_met) = oneshot::channel();
        let (alive, ended) = oneshot::channel::<()>();
        // Both block their thread until the other one runs.
        streams.queued.execute(async move { meet.send(()).unwrap() });
        streams.start_batch(&mut Context::from_waker(Waker::noop()));
        streams.queued.execute(async move {
            done.send(met.recv_timeout(TIMEOUT).is_ok()).unwrap();
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        streams.start_batch(&mut Context::from_waker(Waker::noop()));
        assert_eq!(has_met.await, Ok(true));
        drop(streams);
        assert!(timeout(TIMEOUT, ended).await.expect("the request is cancelled").is_err());
    }
}

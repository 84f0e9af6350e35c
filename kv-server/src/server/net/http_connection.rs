//! Serves an HTTP/1 or HTTP/2 connection and all its requests in a single task.
//!
//! With one task per request, hundreds of tasks would queue ahead of those that replicate entries to the followers.
//! Instead, requests start in bounded batches: while the writes of one batch are replicated, the next batch is read.

use std::{
    collections::VecDeque,
    convert::Infallible,
    error::Error,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use hyper::{
    Request, Response,
    body::{Body, Incoming},
    rt::Executor,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use raft_rpc::{Io, Turns, gather};
use tokio::{task::unconstrained, time::timeout};

use crate::server::{http::HTTP2, net::prefixed_io::replay};

/// The maximum number of requests started in one batch: about a millisecond of work.
const TURN_MAX: usize = 128;
/// The number of queued requests above which the connection is no longer polled.
const BACKLOG_MAX: usize = 8 * TURN_MAX;
const HEAD_BYTES_MAX: u16 = 16 << 10;
/// The maximum number of concurrent HTTP/2 streams. etcd's clients may open one for each watch.
const STREAMS_MAX: u32 = 100_000;
/// The maximum number of streams reset before they are accepted. etcd's clients cancel calls frequently.
const RESETS_MAX: usize = 1_024;
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// The interval of the pings that detect dead HTTP/2 clients.
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_PATIENCE: Duration = Duration::from_secs(20);
/// The time that a closing connection gets to finish its requests in flight.
const CLOSE_TIME: Duration = Duration::from_secs(8);

/// Serves a connection with `handler`. Over HTTP/1, the head of each request must arrive within `header_timeout`.
pub(crate) async fn serve<F, B>(
    first: [u8; 4],
    io: Io,
    patience: Option<Duration>,
    stop: impl Future<Output = ()>,
    answer: impl Fn(Request<Incoming>) -> F,
) -> hyper::Result<()>
where
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (io, turns) = gather(replay(first, io));
    let (io, streams) = (TokioIo::new(io), Streams::default());
    let service = service_fn(|request| answer(request).map(Ok::<_, Infallible>));
    if first == HTTP2 {
        let connection = http2::Builder::new(streams.arrived.clone())
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(HEAD_BYTES_MAX.into())
            .keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_PATIENCE)
            .serve_connection(io, service);
        return until_stopped(connection, turns, streams, stop, |it| it.graceful_shutdown()).await;
    }
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(patience)
        .max_buf_size(HEAD_BYTES_MAX.into())
        .serve_connection(io, service);
    until_stopped(connection, turns, streams, stop, |it| it.graceful_shutdown()).await
}

/// Drives a connection until the client closes it, or until `stop` completes and the requests have drained.
async fn until_stopped<C: Future<Output = hyper::Result<()>>>(
    connection: C,
    mut turns: Turns<Io>,
    mut streams: Streams,
    stop: impl Future<Output = ()>,
    wind_down: impl FnOnce(Pin<&mut C>),
) -> hyper::Result<()> {
    let mut connection = pin!(connection);
    let mut take_turn = |connection: Pin<&mut C>, context: &mut Context<'_>| {
        streams.advance(context);
        let served = match streams.has_backlog() {
            true => Poll::Pending,
            false => turns.poll(connection, false, context),
        };
        streams.begin_some(context);
        served
    };
    tokio::select! {
        served = poll_fn(|context| take_turn(connection.as_mut(), context)) => served,
        () = stop => {
            wind_down(connection.as_mut());
            let rest = poll_fn(|context| take_turn(connection.as_mut(), context));
            timeout(CLOSE_TIME, rest).await.unwrap_or(Ok(()))
        }
    }
}

/// The unfinished requests of an HTTP/2 connection.
#[derive(Default)]
struct Streams {
    arrived: Arrived,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// An executor that queues requests until they are started.
#[derive(Clone, Default)]
struct Arrived(Arc<Mutex<VecDeque<BoxFuture<'static, ()>>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Arrived {
    fn execute(&self, stream: F) {
        self.0.lock().push_back(stream.boxed());
    }
}

impl Streams {
    /// Polls all running requests that are ready.
    fn advance(&mut self, context: &mut Context<'_>) {
        // The requests would exhaust the task's cooperative budget and leave none for sending their responses. Flow
        // control bounds their work until the connection is polled again.
        while unconstrained(self.running.next()).poll_unpin(context) == Poll::Ready(Some(())) {}
    }

    /// Returns whether reading must pause. A client can send and cancel requests faster than they are started.
    fn has_backlog(&self) -> bool {
        self.arrived.0.lock().len() > BACKLOG_MAX
    }

    /// Starts the next batch, and wakes the task again if requests remain.
    fn begin_some(&mut self, context: &mut Context<'_>) {
        let mut arrived = self.arrived.0.lock();
        // Split evenly: a small final batch would still cost every node a full fsync.
        let turns = arrived.len().div_ceil(TURN_MAX).max(1);
        let count = arrived.len().div_ceil(turns);
        self.running.extend(arrived.drain(..count));
        if !arrived.is_empty() {
            context.waker().wake_by_ref();
        }
        drop(arrived);
        if count > 0 {
            self.advance(context);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_begin_in_equal_turns_in_their_order_and_none_is_forgotten() {
        const COUNT: usize = 2 * TURN_MAX + 1;
        let (mut streams, begun) = (Streams::default(), Arc::new(Mutex::new(Vec::new())));
        for number in 0..COUNT {
            let begun = Arc::clone(&begun);
            streams.arrived.execute(async move { begun.lock().push(number) });
        }
        let mut counts = Vec::new();
        let all = poll_fn(|context| {
            streams.begin_some(context);
            counts.push(begun.lock().len());
            if counts.last() == Some(&COUNT) { Poll::Ready(()) } else { Poll::Pending }
        });
        timeout(CLOSE_TIME, all).await.expect("each turn asks for the next");
        assert_eq!(counts, [86, 172, COUNT]);
        assert!(begun.lock().is_sorted());
    }
}

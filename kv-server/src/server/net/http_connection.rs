//! Serves an HTTP/1 or HTTP/2 connection.

use std::{
    error::Error,
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use http_body_util::BodyExt as _;
use hyper::{
    Request, Response, Uri,
    body::{Body, Incoming},
    header::{CONNECTION, HeaderValue},
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use kv_config::{operations::OperationsConfig, settings::HEADER_TARGET};
use kv_net::{IncomingBody, Io, Turns, WakeFlag, gather, when_woken};
use kv_service::MemoryBudget;
use tokio::time::sleep;

use crate::server::net::{
    authority, bdp_pings,
    coarse_timer::CoarseTimer,
    drain::{DRAIN_TIMEOUT, Drain},
    http2_streams::Streams,
    prefixed_io::replay,
};

/// The first bytes of the HTTP/2 connection preface.
pub(crate) const HTTP2: [u8; 4] = *b"PRI ";

const HEAD_BYTES_MAX: u16 = 16 << 10;
/// The maximum number of streams reset before they are accepted. etcd's clients cancel calls frequently.
const RESETS_MAX: usize = 1_024;
/// h2 charges 256 bytes for each small frame that is buffered, and closes the connection when that exceeds half of this
/// window. A client that renews all its leases at once fills a stream's window with 15-byte frames, so the ratio of the
/// windows must allow for that, and for its watches at the same time.
///
/// The window also grows by what the uploads that wait for memory can leave unread. If they could exhaust it, neither the uploads
/// that they wait for nor any other request on their connection could arrive.
const CONNECTION_WINDOW: usize = 16 << 20;
/// The largest window that HTTP/2 allows.
const WINDOW_MAX: u32 = i32::MAX.cast_unsigned();
/// The time within which a probe must send its request head, which also bounds the idle time of its connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpOptions {
    /// The time within which the head of each HTTP/1 request must arrive.
    header_timeout: Option<Duration>,
    ping_interval: Duration,
    ping_timeout: Duration,
    streams: u32,
    stream_window: u32,
    connection_window: u32,
}

impl HttpOptions {
    /// There is no header timeout, since etcd's clients may be idle between requests.
    pub(crate) fn for_clients(operations: &OperationsConfig) -> Self {
        let (stream_window, waiting) = MemoryBudget::flow_control(operations.client_memory_bytes);
        let window = |bytes| u32::try_from(bytes).unwrap_or(WINDOW_MAX).min(WINDOW_MAX);
        let config = &operations.listen;
        Self {
            header_timeout: None,
            ping_interval: config.ping_interval,
            ping_timeout: config.ping_timeout,
            streams: config.streams.try_into().unwrap_or(u32::MAX),
            stream_window: window(stream_window),
            connection_window: window(CONNECTION_WINDOW + waiting),
        }
    }

    pub(crate) fn for_probes() -> Self {
        let mut operations = OperationsConfig::default();
        // A probe uploads nothing.
        operations.client_memory_bytes = 0;
        Self { header_timeout: Some(HEADER_TIMEOUT), ..Self::for_clients(&operations) }
    }
}

/// Serves a connection with `handler`, until the client closes it or it has drained after `stop`.
pub(crate) async fn serve<F, B>(
    first: [u8; 4],
    io: Io,
    options: HttpOptions,
    stop: impl Future<Output = ()>,
    handler: impl Fn(Request<IncomingBody>) -> F,
) -> hyper::Result<()>
where
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let io = replay(first, io);
    let io = if first == HTTP2 { bdp_pings::throttle(authority::tolerate(io)) } else { io };
    let (io, turns) = gather(io);
    let drain = Drain::default();
    let (io, streams) = (TokioIo::new(drain.observe(io)), Streams::new());
    let service = service_fn(|request: Request<Incoming>| {
        if first == HTTP2 {
            log_target(request.uri());
        }
        let (request, unread) = IncomingBody::wrap(request);
        let (response, drain) = (handler(request), drain.clone());
        async move {
            let mut response = response.await;
            if let Some(unread) = unread {
                // Boxed to keep the futures of gRPC calls small.
                Box::pin(unread.discard()).await;
            }
            if drain.has_begun() && first != HTTP2 {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            // Unlike the other combinators, this one preserves the length of the body.
            let hold = move |error| {
                let _drain = &drain;
                error
            };
            Ok::<_, !>(response.map(|body| body.map_err(hold)))
        }
    });
    if first == HTTP2 {
        let connection = http2::Builder::new(streams.executor())
            .timer(CoarseTimer::default())
            .auto_date_header(false)
            .max_concurrent_streams(options.streams)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .initial_stream_window_size(options.stream_window)
            .initial_connection_window_size(options.connection_window)
            .max_header_list_size(HEAD_BYTES_MAX.into())
            .keep_alive_interval(Some(options.ping_interval).filter(|interval| !interval.is_zero()))
            .keep_alive_timeout(options.ping_timeout)
            .serve_connection(io, service);
        return until_stopped(connection, turns, streams, &drain, stop, |it| {
            it.graceful_shutdown()
        })
        .await;
    }
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_timeout)
        // Otherwise hyper copies a body, and drops it, along with its memory reservation, before it is sent.
        .writev(true)
        .max_buf_size(HEAD_BYTES_MAX.into())
        .serve_connection(io, service);
    // HTTP/1 can announce a close only in a response. hyper would close an idle connection at once, although a request may be on its way.
    until_stopped(connection, turns, streams, &drain, stop, |_connection| ()).await
}

/// Logs the target of a request, in the words of Go's `GODEBUG=http2debug=2`. Other headers may hold credentials.
fn log_target(uri: &Uri) {
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    for (name, value) in [(":authority", authority), (":path", uri.path())] {
        tracing::trace!(target: HEADER_TARGET, "http2: decoded hpack field header field {name:?} = {value:?}");
    }
}

/// Drives a connection until the client closes it, or until `stop` completes and the requests have drained.
async fn until_stopped<C: Future<Output = hyper::Result<()>>>(
    connection: C,
    mut turns: Turns<Io>,
    mut streams: Streams,
    drain: &Drain,
    stop: impl Future<Output = ()>,
    announce: impl FnOnce(Pin<&mut C>),
) -> hyper::Result<()> {
    let (mut connection, woken) = (pin!(connection), WakeFlag::default());
    let mut poll_once = |connection: Pin<&mut C>, context: &mut Context<'_>| {
        woken.disarm();
        streams.advance();
        let mut served = Poll::Pending;
        if !streams.has_backlog() {
            served = woken.poll(|context| turns.poll(connection, false, context));
            woken.arm(context);
        }
        streams.finish_turn(context);
        served
    };
    kv_runtime::select! {
        served = poll_fn(|context| poll_once(connection.as_mut(), context)) => served,
        () = when_woken(stop) => {
            drain.begin();
            announce(connection.as_mut());
            woken.set();
            let rest = poll_fn(|context| poll_once(connection.as_mut(), context));
            kv_runtime::select! {
                biased;
                served = rest => served,
                () = drain.quiet() => Ok(()),
                () = sleep(DRAIN_TIMEOUT) => Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{SinkExt as _, channel::mpsc, future::pending};
    use http_body_util::{Empty, StreamBody};
    use hyper::{body::Frame, client::conn::http2::handshake};
    use hyper_util::rt::TokioExecutor;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
        time::Instant,
    };

    use super::*;
    use crate::server::net::drain::QUIET_PERIOD;

    const UPLOAD: Duration = Duration::from_millis(100);

    /// Sends a request to a handler that ignores the body, which ends after `upload`. Returns the time to the response.
    async fn response_time(header: (&str, &str), upload: Duration) -> Duration {
        let (client, mut server) = duplex(1 << 16);
        drop(kv_runtime::spawn(async move {
            let mut first = [0; 4];
            server.read_exact(&mut first).await.unwrap();
            let options = HttpOptions::for_probes();
            let ignore = |_request| async { Response::new(Empty::<Bytes>::new()) };
            serve(first, Box::new(server), options, pending(), ignore).await
        }));
        let (mut sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
        drop(kv_runtime::spawn(connection));
        let (mut frames, body) = mpsc::channel::<Result<_, !>>(1);
        drop(kv_runtime::spawn(async move {
            sleep(upload).await;
            frames.send(Ok(Frame::data(Bytes::from_static(b"{}")))).await
        }));
        let request = Request::post("http://node/").header(header.0, header.1);
        let start = Instant::now();
        sender.send_request(request.body(StreamBody::new(body)).unwrap()).await.unwrap();
        start.elapsed()
    }

    /// Stops a connection at once. Its client completes a request after `delay`, which takes `work`, and never closes.
    /// Returns the response, and the time that the drain took.
    async fn drain(delay: Duration, work: Duration) -> (String, Duration) {
        let ((mut client, server), start) = (duplex(1 << 16), Instant::now());
        let handler = |_request| async move {
            sleep(work).await;
            Response::new(Empty::<Bytes>::new())
        };
        let served = async {
            serve(*b"GET ", Box::new(server), HttpOptions::for_probes(), async {}, handler)
                .await
                .unwrap();
            start.elapsed()
        };
        let asked = async {
            let mut response = String::new();
            sleep(delay).await;
            if client.write_all(b"/ HTTP/1.1\r\n\r\n").await.is_ok() {
                client.read_to_string(&mut response).await.unwrap();
            }
            response
        };
        tokio::join!(asked, served)
    }

    #[tokio::test(start_paused = true)]
    async fn drain_waits_for_late_and_slow_requests_within_limits() {
        let (response, time) = drain(QUIET_PERIOD / 2, 5 * QUIET_PERIOD).await;
        assert!(
            response.contains("200 OK") && response.contains("connection: close"),
            "{response}"
        );
        assert_eq!(time, 7 * QUIET_PERIOD, "the client gets time to close first");
        assert_eq!(drain(2 * QUIET_PERIOD, Duration::ZERO).await, (String::new(), QUIET_PERIOD));
        assert_eq!(drain(Duration::ZERO, 2 * DRAIN_TIMEOUT).await, (String::new(), DRAIN_TIMEOUT));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_waits_for_the_end_of_a_short_body() {
        assert_eq!(response_time(("content-length", "2"), UPLOAD).await, UPLOAD);
        assert_eq!(response_time(("accept", "*/*"), UPLOAD).await, UPLOAD);
        assert_eq!(response_time(("accept", "*/*"), 100 * UPLOAD).await, Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_of_other_requests_is_immediate() {
        for header in [
            ("content-length", "1000000"),
            ("content-type", "application/grpc"),
            ("expect", "100-continue"),
        ] {
            assert_eq!(response_time(header, UPLOAD).await, Duration::ZERO, "{header:?}");
        }
    }
}

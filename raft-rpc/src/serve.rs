//! The server side: the request loop of one connection.
//!
//! Differs from tarpc's own loop to meet the needs of `deliver` and of a store:
//!
//! 1. Handlers run on the connection's task, never spawned: dispatching costs no wake-up, and the first,
//!    synchronous part of the handlers runs in the order of the requests.
//! 2. No deadline aborts a handler: a handler that waits enforces its own. A cancellation drops the
//!    handler, and the request gets no response.
//! 3. Requests in flight are bounded. An excess request gets the response from `overloaded`, or fails if
//!    that returns none.
//! 4. While the client does not read its responses, no more requests are read.
//! 5. A response that does not fit a frame fails that request,
//!    not the connection.
//! 6. Responses that are not urgent may be delayed, so that several share a packet:
//!    the response to `deliver` only means "queued". Those to probes are not, so that
//!    the client can reopen its window and measure the round-trip time.
//! 7. A partly received request has a timeout that depends on its length, so that a stalled client
//!    cannot hold memory.
//! 8. A write buffer that large responses have grown is freed once they are sent.
//! 9. Requests that mostly wait can be [`Parked`]. They have no handler, and do not count as in flight.
//!
//! When the connection closes, pending handlers are dropped.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use futures::{
    Sink as _, Stream as _, StreamExt as _,
    future::{AbortHandle, abortable},
    stream::FuturesUnordered,
};
use serde::{Serialize, de::DeserializeOwned};
use tarpc::{ClientMessage, RequestName, Response as RpcResponse, ServerError, server::Serve};

use crate::{FrameError, ServerTransport};

/// Requests that wait without a handler. The implementation bounds their number.
pub(crate) trait Parked<Req, Resp> {
    /// Takes a request, or returns it if it needs a handler.
    fn park(&mut self, id: u64, request: Req) -> Option<Req>;

    /// Returns the next response, with the id of its request.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<(u64, Resp)>;

    fn is_empty(&self) -> bool;
}

/// Gives every request a handler.
pub(crate) struct NoParking;

impl<Req, Resp> Parked<Req, Resp> for NoParking {
    fn park(&mut self, _id: u64, request: Req) -> Option<Req> {
        Some(request)
    }

    fn poll_response(&mut self, _cx: &mut Context<'_>) -> Poll<(u64, Resp)> {
        Poll::Pending
    }

    fn is_empty(&self) -> bool {
        true
    }
}

/// Serves one connection until the client closes it, or until `stop` completes and every request
/// in flight has its response.
///
/// At most `in_flight_max` requests are in flight. An excess request gets the response from
/// `overloaded`, which must match the request's kind, or fails.
///
/// # Errors
/// Returns the error that broke the connection.
pub async fn serve<Req, Resp, S>(
    transport: ServerTransport<Req, Resp>,
    handler: S,
    in_flight_max: usize,
    overloaded: impl Fn(&Req) -> Option<Resp>,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError>
where
    Req: DeserializeOwned + RequestName,
    Resp: Serialize,
    S: Serve<Req = Req, Resp = Resp> + Clone,
{
    serve_probed(transport, (handler, NoParking), in_flight_max, overloaded, None, |_| false, stop)
        .await
}

/// Like [`serve`], but buffers responses for up to `delay`, or until that to a request which `is_probe`.
pub(crate) async fn serve_probed<Req, Resp, S>(
    transport: ServerTransport<Req, Resp>,
    (handler, mut parked): (S, impl Parked<Req, Resp>),
    in_flight_max: usize,
    overloaded: impl Fn(&Req) -> Option<Resp>,
    delay: Option<Duration>,
    is_probe: impl Fn(&Req) -> bool,
    stop: impl Future<Output = ()>,
) -> Result<(), FrameError>
where
    Req: DeserializeOwned + RequestName,
    Resp: Serialize,
    S: Serve<Req = Req, Resp = Resp> + Clone,
{
    let mut transport = pin!(transport);
    let mut stop = pin!(stop);
    let mut stopping = false;
    let mut unflushed = Unflushed::new(delay);
    let mut unfinished = Unfinished::default();
    let mut has_grown = false;
    let (mut running, mut cancellers) =
        (FuturesUnordered::new(), BTreeMap::<u64, AbortHandle>::new());
    poll_fn(|cx| {
        stopping = stopping || stop.as_mut().poll(cx).is_ready();
        loop {
            let mut progressed = false;
            let mut writable = false;
            while let Poll::Ready(ready) = transport.as_mut().poll_ready(cx) {
                ready?;
                writable = true;
                let next = match running.poll_next_unpin(cx) {
                    Poll::Ready(Some((id, was_probe, answer))) => {
                        cancellers.remove(&id);
                        let Ok(answer) = answer else { continue };
                        Poll::Ready((id, was_probe, answer))
                    }
                    Poll::Ready(None) | Poll::Pending => {
                        parked.poll_response(cx).map(|(id, response)| (id, false, Ok(response)))
                    }
                };
                let Poll::Ready((request_id, was_probe, message)) = next else { break };
                send(transport.as_mut(), RpcResponse { request_id, message })?;
                has_grown |= transport.write_buffer().len() > KEPT_WRITE_BYTES;
                unflushed.count += 1;
                unflushed.has_probe |= was_probe;
                (progressed, writable) = (true, false);
            }
            if writable && !stopping {
                match transport.as_mut().poll_next(cx) {
                    Poll::Ready(Some(Ok(ClientMessage::Request(request)))) => {
                        (progressed, unfinished) = (true, Unfinished::default());
                        let room = transport.codec().take_grant();
                        let Some(message) = parked.park(request.id, request.message) else { continue };
                        if running.len() >= in_flight_max {
                            let message = overloaded(&message).ok_or_else(|| {
                                let detail = format!("{in_flight_max} requests are under way on this connection, the limit");
                                ServerError::new(io::ErrorKind::WouldBlock, detail)
                            });
                            let response = RpcResponse { request_id: request.id, message };
                            send(transport.as_mut(), response)?;
                            unflushed.count += 1;
                        } else {
                            let was_probe = is_probe(&message);
                            let (answer, canceller) = abortable(handler.clone().serve(request.context, message));
                            cancellers.insert(request.id, canceller);
                            running.push(kv_runtime::scheduled(async move {
                                let answer = answer.await;
                                drop(room);
                                (request.id, was_probe, answer)
                            }));
                        }
                    }
                    Poll::Ready(Some(Ok(ClientMessage::Cancel { request_id, .. }))) => {
                        if let Some(handler) = cancellers.get(&request_id) { handler.abort(); }
                        progressed = true;
                    }
                    Poll::Ready(Some(Ok(_))) => progressed = true,
                    Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(error)),
                    Poll::Ready(None) => return Poll::Ready(Ok(())),
                    Poll::Pending if transport.codec().waits_for_room() => {
                        unfinished = Unfinished::default();
                    }
                    Poll::Pending => {
                        if unfinished.is_over(transport.read_buffer(), cx) {
                            let error = "a request was begun and not finished in time";
                            let error = io::Error::new(io::ErrorKind::TimedOut, error);
                            return Poll::Ready(Err(error.into()));
                        }
                    }
                }
            } else {
                // Nothing is read meanwhile.
                unfinished = Unfinished::default();
            }
            if progressed {
                continue;
            }
            if unflushed.is_due(stopping, cx)
                && let Poll::Ready(flushed) = transport.as_mut().poll_flush(cx)
            {
                flushed?;
                unflushed.clear();
                if std::mem::take(&mut has_grown) {
                    *transport.write_buffer_mut() = BytesMut::new();
                }
            }
            if stopping && running.is_empty() && parked.is_empty() && unflushed.count == 0 {
                return Poll::Ready(Ok(()));
            }
            return Poll::Pending;
        }
    })
    .await
}

/// The size of the write buffer that an idle connection may keep.
const KEPT_WRITE_BYTES: usize = 128 << 10;

/// The timeout for receiving a request from its first byte, and the extra time per MiB.
const ARRIVAL: Duration = Duration::from_secs(30);
const ARRIVAL_OF_MIB: Duration = Duration::from_secs(4);

/// A partly received request.
#[derive(Default)]
struct Unfinished {
    /// Started when the first byte arrives.
    timer: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl Unfinished {
    /// Returns whether the request has timed out; `read` holds the bytes received so far.
    fn is_over(&mut self, read: &[u8], cx: &mut Context<'_>) -> bool {
        if read.is_empty() {
            self.timer = None;
            return false;
        }
        let timer = self.timer.get_or_insert_with(|| {
            let length = read.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
            Box::pin(tokio::time::sleep(ARRIVAL + ARRIVAL_OF_MIB * (length >> 20)))
        });
        timer.as_mut().poll(cx).is_ready()
    }
}

/// Responses that are encoded but not yet flushed.
struct Unflushed {
    count: usize,
    has_probe: bool,
    delay: Option<Duration>,
    /// Started by the first buffered response.
    timer: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl Unflushed {
    const fn new(delay: Option<Duration>) -> Self {
        Self { count: 0, has_probe: false, delay, timer: None }
    }

    /// Returns whether a flush is due; if not, wakes the task when it is.
    fn is_due(&mut self, stopping: bool, cx: &mut Context<'_>) -> bool {
        match self.delay {
            _ if self.count == 0 => false,
            Some(delay) if !stopping && !self.has_probe => {
                let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(delay)));
                timer.as_mut().poll(cx).is_ready()
            }
            Some(_) | None => true,
        }
    }

    fn clear(&mut self) {
        *self = Self::new(self.delay);
    }
}

/// Encodes a response, or an error in its place if encoding fails.
fn send<Req, Resp>(
    mut transport: Pin<&mut ServerTransport<Req, Resp>>,
    response: RpcResponse<Resp>,
) -> Result<(), FrameError>
where
    Req: DeserializeOwned,
    Resp: Serialize,
{
    let request_id = response.request_id;
    match transport.as_mut().start_send(response) {
        Err(error @ (FrameError::DoesNotFit { .. } | FrameError::Malformed { .. })) => {
            tracing::warn!(request_id, %error, "an answer could not be encoded");
            let error = ServerError::new(io::ErrorKind::InvalidData, error.to_string());
            transport.as_mut().start_send(RpcResponse { request_id, message: Err(error) })
        }
        result @ (Ok(())
        | Err(
            FrameError::Io(_) | FrameError::TooLong { .. } | FrameError::TooNew { .. },
        )) => result,
    }
}

//! gRPC framing for unary and streaming calls.
//!
//! tonic's server would buffer messages outside the memory budget, and allocates 16 KiB for every call. Only its
//! `Status` is used.

use std::{
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use etcd_wire::{PREFIX_BYTES, Prefix, append_frame};
use futures::{Stream, StreamExt as _, TryStreamExt as _, future::poll_immediate, stream};
use http_body_util::StreamBody;
use hyper::{
    HeaderMap, Response,
    body::Frame,
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};
use kv_net::{IncomingBody, WakeFlag};
use kv_service::{BodyMemory, MemoryBudget, Operation};
use kv_types::Threshold;
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Status, body::Body};

use crate::{
    caller::Caller,
    errors::{GrpcResult, internal, rejected},
    transport::{
        gzip,
        memory::{CallPermit, Cover, meter},
        reply::{Encoded, Reply},
        request_body::{RequestBody, cover, deadline, message_bytes_max},
        txn_items::{count_fields, count_txn_items},
    },
};

/// The target size of a frame that coalesces the ready responses of a stream.
const FRAME_BYTES: Threshold = Threshold::new("gRPC frame", 32 << 10).at_least(16);

pub(crate) static OK: LazyLock<HeaderMap> = LazyLock::new(|| {
    HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))])
});

/// Reads the only message of a request. The caller must hold the reservation until the call ends.
pub(crate) async fn read_one<Q: Message + Default>(
    caller: &Caller,
    body: IncomingBody,
    permit: &Arc<CallPermit>,
) -> GrpcResult<(Q, BodyMemory)> {
    let mut body = RequestBody::new(caller, body, permit);
    let message = read(caller, &mut body, deadline()).await?;
    // Dropping an unfinished body would reset the stream.
    let rest = body.fill(caller, 1, Some(deadline())).await?;
    match (message, rest) {
        (Some(message), []) => Ok(message),
        _ => Err(rejected(Status::internal("expected exactly one message"))),
    }
}

/// Returns the messages of a request as they arrive.
pub(crate) fn read_all<Q: Message + Default + 'static>(
    caller: Caller,
    body: IncomingBody,
    permit: &Arc<CallPermit>,
) -> impl Stream<Item = GrpcResult<Q>> + Send + Unpin + use<Q> {
    let body = RequestBody::new(&caller, body, permit);
    let messages = stream::try_unfold((caller, body), |(caller, mut body)| async {
        // A stream may be idle between messages.
        body.fill(&caller, 1, None).await?;
        let message = read(&caller, &mut body, deadline()).await?;
        Ok(message.map(|(message, _memory)| (message, (caller, body))))
    });
    // Its task is woken for every response as well.
    let (mut messages, woken) = (messages.boxed(), WakeFlag::default());
    stream::poll_fn(move |context| woken.poll_and_arm(context, |it| messages.poll_next_unpin(it)))
}

async fn read<Q: Message + Default>(
    caller: &Caller,
    body: &mut RequestBody,
    deadline: Instant,
) -> GrpcResult<Option<(Q, BodyMemory)>> {
    let truncated = || rejected(Status::internal("the request ends within a message"));
    let prefix = body.fill(caller, PREFIX_BYTES, Some(deadline)).await?;
    if prefix.is_empty() {
        return Ok(None);
    }
    let Prefix { is_compressed, length } = Prefix::decode(prefix).ok_or_else(truncated)?;
    if is_compressed && !caller.uses_gzip {
        return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
    }
    check_length(caller, length)?;
    if body.fill(caller, PREFIX_BYTES + length, Some(deadline)).await?.len() < PREFIX_BYTES + length
    {
        return Err(truncated());
    }
    let (frame, mut memory) = body.take(caller, PREFIX_BYTES + length);
    let mut message = frame.slice(PREFIX_BYTES..);
    if is_compressed {
        message = Box::pin(decompress(caller, &message, &mut memory)).await?;
    }
    let items = if caller.operation == Operation::Transaction {
        count_txn_items(&message)
    } else {
        count_fields(&message)
    };
    cover(caller, &mut memory, message.len().max(frame.len()), items).await?;
    Ok(Some((Q::decode(message).map_err(|error| rejected(internal(error)))?, memory)))
}

/// Decompresses a message once there is memory for the size that it announces, or for the largest if that is wrong.
async fn decompress(caller: &Caller, message: &[u8], memory: &mut BodyMemory) -> GrpcResult<Bytes> {
    let limit = message_bytes_max(caller);
    let mut size = gzip::announced_size(message).min(limit);
    loop {
        // While it waits, it takes only its compressed size.
        let plain = if size > MemoryBudget::SMALL { 2 * size } else { 0 };
        let covered = memory.cover(caller.service().memory(), message.len(), plain).await;
        covered.map_err(|error| caller.reject(&error))?;
        match gzip::decompress(message, size)? {
            Some(plain) => return Ok(plain),
            None if size < limit => size = limit,
            None => return Err(too_long(caller, limit + 1)),
        }
    }
}

fn check_length(caller: &Caller, length: usize) -> GrpcResult<()> {
    if length <= message_bytes_max(caller) { Ok(()) } else { Err(too_long(caller, length)) }
}

fn too_long(caller: &Caller, length: usize) -> Status {
    let limit = message_bytes_max(caller);
    drop(caller.reject_size(length, limit, "etcd.max-request-bytes"));
    Status::resource_exhausted(format!("grpc: received message larger than max ({limit} bytes)"))
}

/// Returns the response to a unary call.
pub(crate) fn respond(caller: &Caller, reply: impl Reply) -> GrpcResult<Response<Body>> {
    Ok(match reply.into_grpc(caller.account(), caller.uses_gzip)? {
        Encoded::Whole(data) => response(
            Body::new(Unary { data: Some(data), trailers: Some(OK.clone()) }),
            caller.uses_gzip,
        ),
        Encoded::Chunks(chunks) => {
            let frames =
                chunks.map(|chunk| chunk.map(Frame::data)).chain([Ok(Frame::trailers(OK.clone()))]);
            response(Body::new(StreamBody::new(stream::iter(frames))), caller.uses_gzip)
        }
    })
}

/// An item of a response stream: one or more messages.
pub(crate) trait Messages: Send + Sync {
    /// Returns the memory that the encoding takes.
    fn bytes(&self) -> usize;

    /// Appends each message to `data` as a gRPC frame.
    fn append_to(self, data: &mut Vec<u8>, uses_gzip: bool);
}

impl<A: Message> Messages for A {
    fn bytes(&self) -> usize {
        self.encoded_len()
    }

    fn append_to(self, data: &mut Vec<u8>, uses_gzip: bool) {
        let start = data.len();
        append_frame(data, &self);
        if uses_gzip {
            gzip::compress_frame(data, start);
        }
    }
}

/// Returns the response to a streaming call.
pub(crate) fn respond_all<A: Messages + 'static>(
    caller: Caller,
    permit: Arc<CallPermit>,
    responses: impl Stream<Item = GrpcResult<A>> + Send + 'static,
) -> Response<Body> {
    let (uses_gzip, account) = (caller.uses_gzip, Arc::clone(caller.account()));
    let sized = responses.map_ok(|response| (response.bytes(), response));
    let responses = Box::pin(meter(caller, permit, sized).peekable());
    let frames = stream::unfold(Some((responses, account)), move |open| async move {
        let (mut responses, account) = open?;
        let mut next = match responses.next().await {
            Some(Ok(first)) => Some(first),
            Some(Err(status)) => return Some((Frame::trailers(trailers(&status)), None)),
            None => return Some((Frame::trailers(OK.clone()), None)),
        };
        let (mut data, mut memory) = (Vec::new(), Cover::default());
        while let Some((message, reserved)) = next.take() {
            message.append_to(&mut data, uses_gzip);
            if memory.extend(reserved) && data.len() < FRAME_BYTES.get() {
                let ready = poll_immediate(responses.as_mut().next_if(Result::is_ok)).await;
                next = ready.flatten().and_then(Result::ok);
            }
        }
        Some((Frame::data(account.attach(data, memory)), Some((responses, account))))
    });
    response(Body::new(StreamBody::new(frames.map(Ok::<_, !>))), uses_gzip)
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // This only fails for invalid metadata, and these statuses have no metadata.
    drop(status.add_header(&mut trailers));
    trailers
}

pub(crate) fn response(body: Body, uses_gzip: bool) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if uses_gzip {
        response.headers_mut().insert(gzip::ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

pub(crate) fn error_response(status: Status) -> Response<Body> {
    let is_unimplemented = status.code() == Code::Unimplemented;
    let mut response = status.into_http();
    if is_unimplemented {
        // The cause may be an unknown encoding.
        response
            .headers_mut()
            .insert("grpc-accept-encoding", HeaderValue::from_static("gzip,identity"));
    }
    response
}

/// The body of a successful unary call.
struct Unary {
    data: Option<Bytes>,
    trailers: Option<HeaderMap>,
}

impl hyper::body::Body for Unary {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let data = self.data.take().map(Frame::data);
        let frame = data.or_else(|| self.trailers.take().map(Frame::trailers));
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.trailers.is_none()
    }
}

/// Parses the `grpc-timeout` header: a number followed by a unit.
pub(crate) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u32 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(60 * 60) * number,
        "M" => Duration::from_secs(60) * number,
        "S" => Duration::from_secs(1) * number,
        "m" => Duration::from_millis(1) * number,
        "u" => Duration::from_micros(1) * number,
        "n" => Duration::from_nanos(1) * number,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timeout_header() {
        let read = |text: &'static str| {
            let headers = HeaderMap::from_iter([(
                HeaderName::from_static("grpc-timeout"),
                HeaderValue::from_static(text),
            )]);
            timeout(&headers)
        };
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        assert_eq!(read("2S"), Some(Duration::from_secs(2)));
        for invalid in ["", "S", "2", "2x", "-1S", "99999999999S"] {
            assert_eq!(read(invalid), None, "{invalid:?}");
        }
    }
}

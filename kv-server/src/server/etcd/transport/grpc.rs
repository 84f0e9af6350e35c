//! From HTTP to messages and back: one shape for calls with one answer, and one for streams.

use std::{
    convert::Infallible,
    marker::PhantomData,
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use futures::Stream;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Request,
    body::{Frame, Incoming},
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};
use prost::Message;
use raft_rpc::etcd::{PREFIX_BYTES, framed};
use tonic::{
    Response, Status, Streaming,
    body::Body,
    server::{Grpc, ServerStreamingService, StreamingService},
};
use tonic_prost::ProstCodec;

use crate::server::etcd::{Outcome, errors::internal};

/// The largest message in a stream. None of them has a value.
const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// Answers one message with another: most calls, so nothing is done here that a stream would need.
pub(crate) async fn unary<Q, A, F>(
    request: Request<Incoming>,
    bytes_max: usize,
    method: impl FnOnce(Q) -> F,
) -> hyper::Response<Body>
where
    Q: Message + Default,
    A: Message,
    F: Future<Output = Outcome<A>>,
{
    let message = read(request.into_body(), bytes_max).await;
    let message = message.and_then(|message| Q::decode(message).map_err(internal));
    let answer = match message {
        Ok(message) => method(message).await,
        Err(refused) => Err(refused),
    };
    match answer {
        Ok(answer) => reply(&answer),
        Err(status) => status.into_http(),
    }
}

/// The one message of a request, as it was encoded.
async fn read(mut body: Incoming, bytes_max: usize) -> Outcome<Bytes> {
    // Mostly, the first frame has everything, and nothing is copied.
    let (mut first, mut rest) = (Bytes::new(), Vec::new());
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::cancelled(error.to_string()))?;
        let Ok(data) = frame.into_data() else { continue };
        if first.is_empty() {
            first = data;
        } else {
            rest.extend_from_slice(&data);
        }
        if first.len() + rest.len() > bytes_max + PREFIX_BYTES {
            let limit = format!("grpc: received message larger than max ({bytes_max} bytes)");
            return Err(Status::resource_exhausted(limit));
        }
    }
    let mut bytes = if rest.is_empty() { first } else { [&*first, &rest].concat().into() };
    let Some([compressed, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
        return Err(Status::internal("a request without a message"));
    };
    if *compressed != 0 {
        return Err(Status::unimplemented("compressed messages"));
    }
    if bytes.len() != PREFIX_BYTES + u32::from_be_bytes(*length) as usize {
        return Err(Status::internal("a message of another length than it says"));
    }
    bytes.advance(PREFIX_BYTES);
    Ok(bytes)
}

fn reply(answer: &impl Message) -> hyper::Response<Body> {
    static DONE: LazyLock<HeaderMap> = LazyLock::new(|| {
        HeaderMap::from_iter([(
            HeaderName::from_static("grpc-status"),
            HeaderValue::from_static("0"),
        )])
    });
    let body = Reply { data: Some(framed(answer)), trailers: Some(DONE.clone()) };
    let mut response = hyper::Response::new(Body::new(body));
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

/// A message, and the news that it went well.
struct Reply {
    data: Option<Bytes>,
    trailers: Option<HeaderMap>,
}

impl hyper::body::Body for Reply {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let data = self.data.take().map(Frame::data);
        let frame = data.or_else(|| self.trailers.take().map(Frame::trailers));
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.trailers.is_none()
    }
}

/// Answers one message with a stream.
pub(crate) async fn answers<Q, A, S>(
    request: Request<Incoming>,
    method: impl Fn(Q) -> S + Send + Sync,
) -> hyper::Response<Body>
where
    Q: Message + Default + Send + 'static,
    A: Message + 'static,
    S: Stream<Item = Outcome<A>> + Send + 'static,
{
    let codec = ProstCodec::<A, Q>::default();
    let mut grpc = Grpc::new(codec).max_decoding_message_size(MESSAGE_BYTES_MAX);
    grpc.server_streaming(Answers(method, PhantomData), request).await
}

/// The same of a message and a stream.
struct Answers<H, Q>(H, PhantomData<fn(Q)>);

impl<H, Q, A, S> ServerStreamingService<Q> for Answers<H, Q>
where
    H: FnMut(Q) -> S,
    S: Stream<Item = Outcome<A>>,
{
    type Response = A;
    type ResponseStream = S;
    type Future = std::future::Ready<Outcome<Response<S>>>;

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        std::future::ready(Ok(Response::new((self.0)(request.into_inner()))))
    }
}

/// The same of two streams.
struct Streams<H, Q>(H, PhantomData<fn(Q)>);

impl<H, Q, A, S> StreamingService<Q> for Streams<H, Q>
where
    H: FnMut(Streaming<Q>) -> S,
    S: Stream<Item = Outcome<A>>,
{
    type Response = A;
    type ResponseStream = S;
    type Future = std::future::Ready<Outcome<Response<S>>>;

    fn call(&mut self, request: tonic::Request<Streaming<Q>>) -> Self::Future {
        std::future::ready(Ok(Response::new((self.0)(request.into_inner()))))
    }
}

/// Answers a stream of messages with another.
pub(crate) async fn streaming<Q, A, S>(
    request: Request<Incoming>,
    method: impl Fn(Streaming<Q>) -> S + Send + Sync,
) -> hyper::Response<Body>
where
    Q: Message + Default + Send + 'static,
    A: Message + 'static,
    S: Stream<Item = Outcome<A>> + Send + 'static,
{
    let codec = ProstCodec::<A, Q>::default();
    let mut grpc = Grpc::new(codec).max_decoding_message_size(MESSAGE_BYTES_MAX);
    grpc.streaming(Streams(method, PhantomData), request).await
}

/// How long a caller waits, as the header `grpc-timeout` says: a number and a unit.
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
    fn a_timeout_is_a_number_and_a_unit() {
        let read = |text: &'static str| {
            let headers = HeaderMap::from_iter([(
                HeaderName::from_static("grpc-timeout"),
                HeaderValue::from_static(text),
            )]);
            timeout(&headers)
        };
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        assert_eq!(read("2S"), Some(Duration::from_secs(2)));
        for odd in ["", "S", "2", "2x", "-1S", "99999999999S"] {
            assert_eq!(read(odd), None, "{odd:?}");
        }
    }
}

//! [`IncomingBody`]: the body of an HTTP request, whose unread rest is discarded before the response.
//!
//! If a server responds while the client is still sending, it resets the HTTP/2 stream or closes the HTTP/1 connection.
//! Both are allowed, but curl then reports a protocol error, and the user never sees why the request was refused.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    Request,
    body::{Body, Frame, Incoming, SizeHint},
    header::{CONTENT_TYPE, EXPECT},
};
use tokio::{sync::oneshot, time::timeout};

/// A longer rest is not worth reading, and its sender should stop early.
const DISCARDED_BYTES_MAX: u64 = 256 << 10;
/// The longest delay of a response. The client of a streaming call may never end its body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of a request.
#[derive(Debug)]
pub struct IncomingBody {
    /// `None` once it has ended.
    body: Option<Incoming>,
    on_drop: Option<oneshot::Sender<Incoming>>,
}

/// Receives the rest of an [`IncomingBody`] that is dropped before its end.
#[derive(Debug)]
pub struct UnreadBody(oneshot::Receiver<Incoming>);

/// Returns whether a request is a gRPC call.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

impl IncomingBody {
    /// Wraps the body of a request. Also returns the receiver of its unread rest, unless there is no body, or the client is
    /// prepared for an early response.
    pub fn wrap(request: Request<Incoming>) -> (Request<Self>, Option<UnreadBody>) {
        let may_drop = is_grpc(&request)
            || request.body().is_end_stream()
            || request.headers().contains_key(EXPECT);
        let (on_drop, receiver) = (!may_drop).then(oneshot::channel).unzip();
        (request.map(|body| Self { body: Some(body), on_drop }), receiver.map(UnreadBody))
    }
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(context);
        if matches!(polled, Poll::Ready(None)) {
            self.body = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for IncomingBody {
    fn drop(&mut self) {
        if let Some((sender, body)) = self.on_drop.take().zip(self.body.take()) {
            // This fails for a streaming call, whose response has begun.
            drop(sender.send(body));
        }
    }
}

impl UnreadBody {
    /// Reads the rest of the body, if it has been dropped, is short and arrives soon.
    pub async fn discard(mut self) {
        let Ok(mut body) = self.0.try_recv() else { return };
        let read = async {
            let mut bytes = 0;
            while body.size_hint().lower().saturating_add(bytes) <= DISCARDED_BYTES_MAX
                && let Some(Ok(frame)) = poll_fn(|it| Pin::new(&mut body).poll_frame(it)).await
            {
                bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
            }
        };
        timeout(DISCARD_TIMEOUT, read).await.unwrap_or(());
    }
}

//! A minimal gRPC client for etcd that exposes the raw messages.

use std::{
    fmt,
    future::poll_fn,
    io,
    marker::PhantomData,
    pin::{Pin, pin},
    sync::{Arc, Weak},
};

use bytes::{Buf as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use h2::{
    RecvStream, SendStream,
    client::{self, ResponseFuture, SendRequest},
};
use http::{
    HeaderMap, Method, Request, Uri,
    header::{CONTENT_TYPE, HeaderValue, TE},
};
use kv_net::{Connector as _, TcpConnector, gather};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
};

use crate::frame::{PREFIX_BYTES, framed};

/// The size limit for incoming messages, large enough for all changes of one revision.
const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The HTTP/2 stream window, sized for snapshots and watches.
const STREAM_WINDOW: u32 = 4 << 20;

/// A connection to an etcd server. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Channel {
    sender: SendRequest<Bytes>,
    /// The headers sent with every call.
    metadata: HeaderMap,
    /// Upgraded by each call for its duration, which counts the calls in flight.
    in_flight: Weak<()>,
}

/// The error of a failed call.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// The gRPC status code, or `None` for a transport error.
    pub code: Option<i32>,
    /// The error message.
    pub message: String,
}

impl CallError {
    fn broken(error: impl fmt::Display) -> Self {
        Self { code: None, message: error.to_string() }
    }

    /// Converts the gRPC status in `trailers` to a result.
    fn from_trailers(trailers: &HeaderMap) -> Result<(), Self> {
        let field = |name| trailers.get(name).and_then(|it: &HeaderValue| it.to_str().ok());
        match field("grpc-status").map(str::parse::<i32>) {
            Some(Ok(0)) => Ok(()),
            Some(Ok(code)) => {
                let message = decode_message(field("grpc-message").unwrap_or_default());
                Err(Self { code: Some(code), message })
            }
            Some(Err(_)) | None => Err(Self::broken("the answer ended without a status")),
        }
    }
}

/// Decodes the text of a status. gRPC demands that a malformed one is kept.
fn decode_message(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Channel {
    /// Connects without TLS to `host:port` or `unix:path`.
    ///
    /// # Errors
    /// Fails if the connection or the HTTP/2 handshake fails.
    pub async fn connect(address: &str) -> io::Result<Self> {
        Self::over(TcpConnector.connect(address).await?).await
    }

    /// Creates a channel over an established connection.
    ///
    /// # Errors
    /// Fails if the HTTP/2 handshake fails.
    pub async fn over(
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> io::Result<Self> {
        let (io, mut turns) = gather(io);
        let handshake = client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(4 * STREAM_WINDOW)
            .handshake(io);
        let (sender, mut connection) = handshake.await.map_err(io::Error::other)?;
        let calls = Arc::new(());
        let in_flight = Arc::downgrade(&calls);
        drop(kv_runtime::spawn(async move {
            let ended = poll_fn(|context| {
                let are_many = Arc::strong_count(&calls) > 2;
                turns.poll(Pin::new(&mut connection), are_many, context)
            });
            // Callers only see that the connection has closed, so log the cause here.
            if let Err(error) = ended.await {
                tracing::debug!(target: "etcd_wire::client", %error, "connection to etcd closed");
            }
        }));
        let metadata = HeaderMap::from_iter([
            (CONTENT_TYPE, HeaderValue::from_static("application/grpc")),
            (TE, HeaderValue::from_static("trailers")),
        ]);
        Ok(Self { sender, metadata, in_flight })
    }

    /// Sends `token`, as returned by `Authenticate`, with every call.
    ///
    /// # Errors
    /// Fails if `token` is not a valid header value.
    pub fn with_token(mut self, token: &str) -> Result<Self, CallError> {
        let mut token = HeaderValue::from_str(token).map_err(CallError::broken)?;
        // Hides it from `Debug`.
        token.set_sensitive(true);
        self.metadata.insert("token", token);
        Ok(self)
    }

    /// Makes calls fail while the server has no leader. Otherwise a watch would go silent but appear healthy.
    #[must_use]
    pub fn needing_leader(mut self) -> Self {
        self.metadata.insert("hasleader", HeaderValue::from_static("true"));
        self
    }

    async fn open(&self, method: &str) -> Result<(ResponseFuture, SendStream<Bytes>), CallError> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() =
            Uri::from_maybe_shared(format!("http://etcd/{method}")).map_err(CallError::broken)?;
        request.headers_mut().clone_from(&self.metadata);
        let mut sender = self.sender.clone().ready().await.map_err(CallError::broken)?;
        sender.send_request(request, false).map_err(CallError::broken)
    }

    /// Calls a unary method, such as `etcdserverpb.KV/Range`.
    ///
    /// # Errors
    /// Returns the server's error status, or a transport error.
    pub async fn ask<A: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> Result<A, CallError> {
        let mut responses = self.begin(method, message).await?;
        let response = responses.next().await?;
        let response = response.ok_or_else(|| CallError::broken("the answer is empty"))?;
        // Read to the end: dropping the stream early would cancel the call, which is more expensive for both sides.
        match responses.next().await? {
            None => Ok(response),
            Some(_) => Err(CallError::broken("more than one answer")),
        }
    }

    /// Calls a server-streaming method.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn begin<A: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> Result<Answers<A>, CallError> {
        let (response, mut request_body) = self.open(method).await?;
        request_body.send_data(framed(message), true).map_err(CallError::broken)?;
        Ok(Answers::of(response, None, self.in_flight.upgrade()))
    }

    /// Calls a bidirectional streaming method.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn stream<A: Message + Default>(
        &self,
        method: &str,
        messages: impl Stream<Item: Message> + Send + 'static,
    ) -> Result<Answers<A>, CallError> {
        let (response, requests) = self.open(method).await?;
        let mut send_task = JoinSet::new();
        kv_runtime::spawn_in(&mut send_task, send_all(messages, requests));
        Ok(Answers::of(response, Some(send_task), self.in_flight.upgrade()))
    }
}

/// Sends `messages`, respecting flow control. Errors surface on the response stream.
async fn send_all(messages: impl Stream<Item: Message>, mut requests: SendStream<Bytes>) {
    let mut messages = pin!(messages);
    while let Some(message) = messages.next().await {
        let frame = framed(&message);
        requests.reserve_capacity(frame.len());
        while requests.capacity() == 0 {
            let Some(Ok(_)) = poll_fn(|context| requests.poll_capacity(context)).await else {
                return;
            };
        }
        if requests.send_data(frame, false).is_err() {
            return;
        }
    }
    // An error here also surfaces on the response stream.
    drop(requests.send_data(Bytes::new(), true));
}

/// The response stream of a call.
#[derive(Debug)]
pub struct Answers<A> {
    /// The task that sends the request stream, which is aborted when this is dropped.
    _send_task: Option<JoinSet<()>>,
    _in_flight: Option<Arc<()>>,
    response: ResponseState,
    read: BytesMut,
    kind: PhantomData<fn() -> A>,
}

#[derive(Debug)]
enum ResponseState {
    /// The headers are outstanding. etcd may withhold them until it has a message to send.
    Pending(ResponseFuture),
    Streaming(HeaderMap, RecvStream),
}

impl<A: Message + Default> Answers<A> {
    fn of(
        response: ResponseFuture,
        send_task: Option<JoinSet<()>>,
        in_flight: Option<Arc<()>>,
    ) -> Self {
        let (response, read) = (ResponseState::Pending(response), BytesMut::new());
        Self { _send_task: send_task, _in_flight: in_flight, response, read, kind: PhantomData }
    }

    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Returns the server's error status, or a transport error.
    pub async fn next(&mut self) -> Result<Option<A>, CallError> {
        loop {
            if let Some(message) = self.take()? {
                return A::decode(message).map(Some).map_err(CallError::broken);
            }
            let (head, body) = match &mut self.response {
                ResponseState::Pending(response) => {
                    let (head, body) = response.await.map_err(CallError::broken)?.into_parts();
                    self.response = ResponseState::Streaming(head.headers, body);
                    continue;
                }
                ResponseState::Streaming(head, body) => (head, body),
            };
            let Some(data) = body.data().await else {
                let trailers = body.trailers().await.map_err(CallError::broken)?;
                // A trailers-only response carries its status in the headers.
                return CallError::from_trailers(trailers.as_ref().unwrap_or(head)).map(|()| None);
            };
            let data = data.map_err(CallError::broken)?;
            self.read.extend_from_slice(&data);
            let taken = body.flow_control().release_capacity(data.len());
            taken.map_err(CallError::broken)?;
        }
    }

    /// Removes a complete message from the read buffer, if there is one.
    fn take(&mut self) -> Result<Option<Bytes>, CallError> {
        let Some(crate::Prefix { is_compressed, length }) = crate::Prefix::decode(&self.read)
        else {
            return Ok(None);
        };
        if is_compressed || length > MESSAGE_BYTES_MAX {
            return Err(CallError::broken("a message that cannot be read"));
        }
        if self.read.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.read.advance(PREFIX_BYTES);
        Ok(Some(self.read.split_to(length).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc;
    use tokio::io::duplex;

    use super::*;
    use crate::messages::LeaseRequest;

    /// etcd behaves this way for lease keep-alive streams.
    #[tokio::test]
    async fn server_may_delay_headers_until_first_request() {
        let (ours, theirs) = duplex(1 << 16);
        let server = async {
            let mut connection = h2::server::handshake(theirs).await.unwrap();
            let (request, mut reply) = connection.accept().await.unwrap().unwrap();
            let echo = async {
                let received = request.into_body().data().await.unwrap().unwrap();
                let mut responses = reply.send_response(http::Response::new(()), false).unwrap();
                responses.send_data(received, true).unwrap();
            };
            tokio::join!(echo, connection.accept())
        };
        let client = async {
            let channel = Channel::over(ours).await.unwrap();
            let (mut sender, requests) = mpsc::channel(1);
            let mut responses = channel.stream("Lease/KeepAlive", requests).await.unwrap();
            sender.try_send(LeaseRequest { id: 7 }).unwrap();
            let response: Option<LeaseRequest> = responses.next().await.unwrap();
            assert_eq!(response.unwrap().id, 7);
        };
        kv_runtime::select! {
            biased;
            () = client => {}
            _ended = server => panic!("the client got no response"),
        }
    }

    #[test]
    fn error_messages_are_percent_decoded() {
        assert_eq!(
            decode_message("etcdserver: key is not provided"),
            "etcdserver: key is not provided"
        );
        assert_eq!(decode_message("100%25 %E2%80%9Call%E2%80%9D %zz %"), "100% “all” %zz %");
    }
}

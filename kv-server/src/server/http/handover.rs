//! Hands an HTTP connection over to the node, along with the requests that arrived on it before the node served clients.
//!
//! The node gets the socket back as if it were new, so the same limits, accounts and checks apply to both kinds.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use hyper::{Request, Response};
use kv_net::{IncomingBody, Io};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{SetOnce, oneshot},
};

use super::Body;
use crate::server::net::http_connection::{self, HttpOptions};

type Responding = BoxFuture<'static, Response<Body>>;
type Handler = Box<dyn Fn(Request<IncomingBody>) -> Responding + Send + Sync>;

/// A connection for the node to serve.
pub(crate) struct HttpConnection {
    /// The bytes that protocol detection has read.
    pub(crate) first: [u8; 4],
    pub(crate) io: Io,
    early: Option<EarlyConnection>,
}

impl HttpConnection {
    pub(crate) fn new(first: [u8; 4], io: Io) -> Self {
        Self { first, io, early: None }
    }

    /// Serves the connection with `handler`, until the client closes it or it has drained after `stop`.
    pub(super) async fn serve(
        self,
        options: HttpOptions,
        stop: impl Future<Output = ()>,
        handler: impl Fn(Request<IncomingBody>) -> Responding + Send + Sync + 'static,
    ) -> hyper::Result<()> {
        let Some(mut early) = self.early else {
            return http_connection::serve(self.first, self.io, options, stop, handler).await;
        };
        *early.io.0.lock() = self.io;
        // This cannot fail, since a connection is handed over once.
        drop(early.handler.0.set(Box::new(handler)));
        kv_runtime::select! {
            served = &mut early.served => served,
            () = stop => early.drain().await,
        }
    }
}

/// The node's handler for a connection, which exists only after the handover.
#[derive(Clone)]
pub(crate) struct LateHandler(Arc<SetOnce<Handler>>);

impl LateHandler {
    /// Waits for the handover, and then handles the request.
    pub(crate) async fn call(self, request: Request<IncomingBody>) -> Response<Body> {
        self.0.wait().await(request).await
    }
}

/// A connection that is being served before the handover.
pub(crate) struct EarlyConnection {
    first: [u8; 4],
    io: SharedIo,
    handler: LateHandler,
    /// Dropping it makes the connection drain.
    keep_open: oneshot::Sender<()>,
    served: BoxFuture<'static, hyper::Result<()>>,
}

impl EarlyConnection {
    /// Creates a connection whose requests go to `respond` until the handover.
    pub(crate) fn new(
        first: [u8; 4],
        io: Io,
        options: HttpOptions,
        respond: impl Fn(Request<IncomingBody>, LateHandler) -> Responding + Send + Sync + 'static,
    ) -> Self {
        let (io, handler) =
            (SharedIo(Arc::new(Mutex::new(io))), LateHandler(Arc::new(SetOnce::new())));
        let (late, (keep_open, closing)) = (handler.clone(), oneshot::channel());
        let route = move |request| match late.0.get() {
            Some(handler) => handler(request),
            None => respond(request, late.clone()),
        };
        let served =
            http_connection::serve(first, Box::new(io.clone()), options, closing.map(drop), route);
        Self { first, io, handler, keep_open, served: served.boxed() }
    }

    /// Serves the connection until the node has `opened`. Returns `None` if it ends first, or has drained after `stop`.
    pub(crate) async fn serve_until(
        mut self,
        opened: impl Future<Output = ()>,
        stop: impl Future<Output = ()>,
    ) -> Option<HttpConnection> {
        kv_runtime::select! {
            biased;
            () = opened => {}
            // A client that has disconnected needs no response.
            _served = &mut self.served => return None,
            () = stop => {
                drop(self.drain().await);
                return None;
            }
        }
        // Nothing polls the connection until the socket is back.
        let io = std::mem::replace(&mut *self.io.0.lock(), Box::new(tokio::io::empty()));
        Some(HttpConnection { first: self.first, io, early: Some(self) })
    }

    async fn drain(self) -> hyper::Result<()> {
        drop(self.keep_open);
        self.served.await
    }
}

/// A stream that can be replaced while hyper owns it.
#[derive(Clone)]
struct SharedIo(Arc<Mutex<Io>>);

impl AsyncRead for SharedIo {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buf)
    }
}

impl AsyncWrite for SharedIo {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}

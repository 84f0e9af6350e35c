//! [`Traffic`]: byte counters for connections.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use kv_net::{Connector, Io};
use raft_core::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::metrics::Counter;

/// The bytes received and sent since startup.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Bytes received.
    pub received: Counter,
    /// Bytes sent.
    pub sent: Counter,
}

impl Traffic {
    /// Wraps `io` so that its traffic is counted.
    pub fn measure(self: &Arc<Self>, io: Io) -> Io {
        Box::new(MeteredIo { io, traffic: Arc::clone(self) })
    }
}

struct MeteredIo {
    io: Io,
    traffic: Arc<Traffic>,
}

impl MeteredIo {
    fn sent(&self, done: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &done {
            self.traffic.sent.add(*bytes as u64);
        }
        done
    }
}

impl AsyncRead for MeteredIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let done = Pin::new(&mut self.io).poll_read(cx, buf);
        self.traffic.received.add((buf.filled().len() - before) as u64);
        done
    }
}

impl AsyncWrite for MeteredIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.io).poll_write(cx, buf);
        self.sent(done)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.sent(done)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// A connector that counts the traffic of outgoing connections.
#[derive(Clone, Debug)]
pub struct MeteredConnector {
    /// The connector that dials.
    pub connector: Arc<dyn Connector>,
    /// The counters of its connections.
    pub traffic: Arc<Traffic>,
}

impl Connector for MeteredConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.connect_to(address, None)
    }

    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let traffic = Arc::clone(&self.traffic);
        let connected = self.connector.connect_to(address, expected);
        connected.map(move |io| Ok(traffic.measure(io?))).boxed()
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let (this, resolved) = (self.clone(), self.connector.per_address(address));
        let wrap = move |connector| Arc::new(Self { connector, ..this.clone() }) as _;
        Box::pin(async move { Ok(resolved.await?.into_iter().map(wrap).collect()) })
    }
}

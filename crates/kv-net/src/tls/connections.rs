//! [`Connections`]: open connections, which end when their certificates are no longer accepted.

use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll},
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Certificate, roots::Side};
use crate::Io;

/// A set of open connections, each with the certificate of its other end.
#[derive(Debug, Default)]
pub(super) struct Connections(Mutex<Vec<Weak<Connection>>>);

impl Connections {
    /// Adds a connection, and wraps it so that it fails once it has been ended.
    pub(super) fn guard(&self, io: Io, certificate: Arc<Certificate>, side: Side) -> Io {
        let connection = Arc::new(Connection {
            certificate,
            side,
            reason: OnceLock::new(),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let mut connections = self.0.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|it| it.strong_count() > 0);
            let open = connections.len();
            // Leaves enough room to amortize the next scan.
            connections.reserve(open);
        }
        connections.push(Arc::downgrade(&connection));
        Box::new(Guarded { io, connection })
    }

    /// Ends the connections whose certificates are refused, and returns their number.
    pub(super) fn end(
        &self,
        reason: &'static str,
        is_refused: impl Fn(&Certificate, Side) -> bool,
    ) -> usize {
        let open: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let refused = open.iter().filter(|it| is_refused(&it.certificate, it.side));
        refused.map(|connection| connection.end(reason)).count()
    }
}

#[derive(Debug)]
struct Connection {
    certificate: Arc<Certificate>,
    side: Side,
    /// Why it has been ended.
    reason: OnceLock<&'static str>,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Connection {
    fn end(&self, reason: &'static str) {
        self.reason.get_or_init(|| reason);
        self.reader.wake();
        self.writer.wake();
    }

    fn check(&self, waker: &AtomicWaker, cx: &Context<'_>) -> io::Result<()> {
        waker.register(cx.waker());
        match self.reason.get() {
            Some(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, *reason)),
            None => Ok(()),
        }
    }
}

struct Guarded {
    io: Io,
    connection: Arc<Connection>,
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.connection.check(&self.connection.reader, cx)?;
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.connection.check(&self.connection.writer, cx)?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.check(&self.connection.writer, cx)?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.check(&self.connection.writer, cx)?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

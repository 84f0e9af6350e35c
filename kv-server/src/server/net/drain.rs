//! [`Drain`]: keeps a closing HTTP connection open for as long as closing it could fail a request.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};

/// The time that a closing connection gets to finish its requests. A call of etcd's API times out after 7 s by default.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);
/// A closing connection is dropped once it has had no request and sent nothing for between one and two of these periods.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// The references to the flags of a connection without requests: its own, and that of its stream.
const IDLE_REFERENCES: usize = 2;

/// The state of a connection. Each request holds a clone until the body of its response ends.
#[derive(Clone, Default)]
pub(super) struct Drain(Arc<Flags>);

#[derive(Default)]
struct Flags {
    has_begun: AtomicBool,
    is_active: AtomicBool,
    /// Whether a write waits for the client.
    is_blocked: AtomicBool,
}

impl Drain {
    /// Wraps the stream of the connection.
    pub(super) fn observe<T>(&self, io: T) -> DrainedIo<T> {
        DrainedIo { io, flags: Arc::clone(&self.0), is_shut_down: false }
    }

    pub(super) fn begin(&self) {
        self.0.has_begun.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_begun(&self) -> bool {
        self.0.has_begun.load(Ordering::Relaxed)
    }

    /// Completes after a [`QUIET_PERIOD`] without a request or a write.
    pub(super) async fn quiet(&self) {
        let has_requests = || {
            Arc::strong_count(&self.0) > IDLE_REFERENCES
                || self.0.is_blocked.load(Ordering::Relaxed)
        };
        loop {
            // A request that ends just before the check has not been written yet.
            self.0.is_active.store(has_requests(), Ordering::Relaxed);
            sleep(QUIET_PERIOD).await;
            if !has_requests() && !self.0.is_active.load(Ordering::Relaxed) {
                return;
            }
        }
    }
}

/// A stream that reports to a [`Drain`].
pub(super) struct DrainedIo<T> {
    io: T,
    flags: Arc<Flags>,
    is_shut_down: bool,
}

impl<T: AsyncRead + Unpin> AsyncRead for DrainedIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for DrainedIo<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.flags.is_blocked.store(written.is_pending(), Ordering::Relaxed);
        self.flags.is_active.store(true, Ordering::Relaxed);
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// During a drain, waits for the client to close as well. Data for a closed socket, such as a window update, causes a reset,
    /// which discards the responses that are still on their way.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(Pin::new(&mut self.io).poll_shutdown(cx))?;
            self.is_shut_down = true;
        }
        while self.flags.has_begun.load(Ordering::Relaxed) {
            let mut discarded = [0; 1_024];
            let mut discarded = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut self.io).poll_read(cx, &mut discarded));
            if read.is_err() || discarded.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

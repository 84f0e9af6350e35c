//! [`Fallback`]: a plaintext connection to a peer, which ends once TLS is required.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use kv_net::Io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection that fails at its first write after `is_forbidden` has become true.
pub(super) struct Fallback<F> {
    pub(super) io: Io,
    pub(super) is_forbidden: F,
}

impl<F: Unpin> AsyncRead for Fallback<F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<F: Fn() -> bool + Unpin> AsyncWrite for Fallback<F> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if (self.is_forbidden)() {
            return Poll::Ready(Err(io::Error::other("TLS is required, but the peer has none")));
        }
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

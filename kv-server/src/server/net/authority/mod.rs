//! [`tolerate`]: serves HTTP/2 clients whose `:authority` is not a valid URI authority.
//!
//! Some gRPC clients send a socket path, a URL or their list of endpoints. etcd ignores the header, whereas `h2` resets the
//! stream and has no option to accept it. The value is therefore replaced before `h2` reads it.

mod frames;
mod hpack;
#[cfg(test)]
mod tests;

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use kv_net::Io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::frames::Filter;

/// Wraps an HTTP/2 connection, from the start of its preface.
pub(super) fn tolerate(io: Io) -> Io {
    Box::new(FilteredIo { io, filter: Filter::new(), unread: Bytes::new() })
}

struct FilteredIo {
    io: Io,
    filter: Filter,
    /// The rest of the filter's last output.
    unread: Bytes,
}

impl AsyncRead for FilteredIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let start = buf.filled().len();
            ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
            if self.filter.is_off() || buf.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            self.unread = self.filter.feed(&buf.filled()[start..]).into();
            buf.set_filled(start);
        }
        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FilteredIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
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

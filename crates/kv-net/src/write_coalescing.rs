//! [`gather`]: coalesces everything that a connection writes during one poll into a single write.
//!
//! HTTP/2 libraries write each message of a few hundred bytes separately. Every write costs a system call, a TCP
//! segment and a wakeup at the receiver, which together take as long as the rest of a small call.
//!
//! It also bounds what a connection writes during one poll. A fast client of large responses would otherwise keep the thread from
//! its other connections, including those of peers, for milliseconds.

use std::{
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::yield_now,
};

use crate::buffers::rewind;

/// The buffer is written early at this size, so that the reader can start and the buffer stays small. Linux passes at most
/// 64 KiB to a device at once, including the headers of TCP and TLS, so a full 64 KiB would leave a second, tiny packet.
const BUFFER_BYTES_MAX: usize = 63 << 10;
/// A connection's write budget per poll.
const TURN_BYTES_MAX: usize = 2 * BUFFER_BYTES_MAX;

/// Wraps `io` in a buffering stream for a connection, and returns it with the driver that flushes it.
pub fn gather<T>(io: T) -> (Gathered<T>, Turns<T>) {
    let outbox = Outbox {
        io,
        written: BytesMut::new(),
        turn_bytes: None,
        is_write_pending: false,
        reader: None,
        is_sent: true,
        failed: None,
    };
    let outbox = Arc::new(Mutex::new(outbox));
    (Gathered(Arc::clone(&outbox)), Turns { outbox, has_yielded: false })
}

/// A stream that buffers writes until the end of [`Turns::poll`].
#[derive(Debug)]
pub struct Gathered<T>(Arc<Mutex<Outbox<T>>>);

/// The driver that polls a connection over a [`Gathered`] stream and then flushes it.
#[derive(Debug)]
pub struct Turns<T> {
    outbox: Arc<Mutex<Outbox<T>>>,
    has_yielded: bool,
}

#[derive(Debug)]
struct Outbox<T> {
    io: T,
    written: BytesMut,
    /// The bytes accepted during the current [`Turns::poll`], if there is one.
    turn_bytes: Option<usize>,
    is_write_pending: bool,
    /// The reader from which the end of the stream is withheld until the pending write proceeds.
    reader: Option<Waker>,
    /// Whether `io` has been flushed too. TLS holds data back when the remote end reads slowly.
    is_sent: bool,
    /// A write error, returned to the connection on its next write or flush.
    failed: Option<io::Error>,
}

impl<T: AsyncWrite + Unpin> Outbox<T> {
    fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(error) = self.failed.take() {
            return Poll::Ready(Err(error));
        }
        if self.turn_bytes >= Some(TURN_BYTES_MAX) {
            // Unlike waking itself, this lets the runtime look for ready sockets before it polls the task again.
            ready!(pin!(yield_now()).poll(context));
        }
        if self.written.len() >= BUFFER_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        let (bytes, _later) =
            bytes.split_at(bytes.len().min(BUFFER_BYTES_MAX - self.written.len()));
        rewind(&mut self.written);
        self.written.extend_from_slice(bytes);
        self.turn_bytes = self.turn_bytes.map(|before| before + bytes.len());
        self.is_sent = false;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.written.is_empty() {
            let sent = ready!(Pin::new(&mut self.io).poll_write(context, &self.written))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written.advance(sent);
        }
        ready!(Pin::new(&mut self.io).poll_flush(context))?;
        self.is_sent = true;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> Turns<T> {
    /// Polls the connection and sends its output. If it has several users (`are_many`), yields first so that more of
    /// their writes are coalesced.
    pub fn poll<C: Future>(
        &mut self,
        connection: Pin<&mut C>,
        are_many: bool,
        context: &mut Context<'_>,
    ) -> Poll<C::Output> {
        self.has_yielded = are_many && !self.has_yielded;
        if self.has_yielded {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.outbox.lock().turn_bytes = Some(0);
        let done = connection.poll(context);
        let mut outbox = self.outbox.lock();
        outbox.turn_bytes = None;
        if !outbox.is_sent
            && let Poll::Ready(Err(error)) = outbox.poll_send(context)
        {
            outbox.written.clear();
            outbox.is_sent = true;
            outbox.failed = Some(error);
            context.waker().wake_by_ref();
        }
        done
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gathered<T> {
    /// Withholds the end of the stream while a write is pending. hyper would abandon its response, although a client that has
    /// only closed its sending side still reads. If the client is gone, the write fails.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (outbox, room) = (&mut *self.0.lock(), buffer.remaining());
        let read = ready!(Pin::new(&mut outbox.io).poll_read(context, buffer));
        let has_ended = match &read {
            Ok(()) => room > 0 && buffer.remaining() == room,
            // TLS without a `close_notify`.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        };
        if has_ended && outbox.is_write_pending {
            outbox.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(read)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gathered<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outbox = &mut *self.0.lock();
        let written = outbox.poll_write(context, bytes);
        outbox.is_write_pending = written.is_pending();
        if let Some(reader) = outbox.reader.take_if(|_| written.is_ready()) {
            reader.wake();
        }
        written
    }

    /// Only reports an earlier error: [`Turns::poll`] does the flushing.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.lock().failed.take().map_or(Ok(()), Err))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outbox = &mut *self.0.lock();
        ready!(outbox.poll_send(context))?;
        Pin::new(&mut outbox.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// A writer that records every write.
    #[derive(Default)]
    struct Writes {
        done: Vec<Vec<u8>>,
        is_broken: bool,
        /// Whether flushing blocks.
        is_full: bool,
    }

    impl AsyncWrite for Writes {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            if self.is_broken {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            self.done.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            if self.is_full { Poll::Pending } else { Poll::Ready(Ok(())) }
        }

        fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Writes and flushes each part, then stays pending.
    async fn write(mut io: Gathered<Writes>, parts: Vec<Vec<u8>>) -> io::Result<()> {
        for part in parts {
            io.write_all(&part).await?;
            io.flush().await?;
        }
        pending().await
    }

    #[test]
    fn writes_are_coalesced_per_poll() {
        let mut context = Context::from_waker(Waker::noop());
        let half = vec![7; BUFFER_BYTES_MAX / 2];
        for (parts, writes) in [
            (vec![b"head".to_vec(), b"data".to_vec(), b"end".to_vec()], vec![11]),
            (vec![half; 3], vec![BUFFER_BYTES_MAX, BUFFER_BYTES_MAX / 2]),
        ] {
            let (io, mut turns) = gather(Writes::default());
            let mut connection = pin!(write(io, parts.clone()));
            assert!(turns.poll(connection.as_mut(), true, &mut context).is_pending());
            assert!(turns.outbox.lock().io.done.is_empty(), "others go first");
            assert!(turns.poll(connection.as_mut(), true, &mut context).is_pending());
            let done = std::mem::take(&mut turns.outbox.lock().io.done);
            assert_eq!(done.iter().map(Vec::len).collect::<Vec<_>>(), writes);
            assert_eq!(done.concat(), parts.concat());
        }
    }

    #[tokio::test]
    async fn a_large_response_takes_several_polls() {
        let response = vec![7; 2 * TURN_BYTES_MAX + 1];
        let (mut io, mut turns) = gather(Writes::default());
        let (mut connection, mut sent) = (pin!(io.write_all(&response)), Vec::new());
        let served = poll_fn(|context| {
            let polled = turns.poll(connection.as_mut(), false, context);
            sent.push(std::mem::take(&mut turns.outbox.lock().io.done).concat().len());
            polled
        });
        served.await.unwrap();
        assert_eq!(sent, [TURN_BYTES_MAX, TURN_BYTES_MAX, 1]);
    }

    /// The connection acts like hyper's for HTTP/1, which gives up its response when the stream ends.
    #[tokio::test]
    async fn a_half_closed_client_gets_the_whole_response() {
        let response = vec![7; 3 * TURN_BYTES_MAX];
        for socket_bytes in [1 << 10, response.len()] {
            let (mut client, server) = duplex(socket_bytes);
            let (io, mut turns) = gather(server);
            let (mut reader, mut writer) = tokio::io::split(io);
            let mut connection = pin!(async {
                kv_runtime::select! {
                    biased;
                    read = reader.read_u8() => panic!("the response is abandoned: {read:?}"),
                    written = writer.write_all(&response) => written.unwrap(),
                }
                assert_eq!(reader.read(&mut [0]).await.unwrap(), 0);
                writer.shutdown().await.unwrap();
            });
            let served = poll_fn(|context| turns.poll(connection.as_mut(), false, context));
            let received = async {
                let mut received = vec![client.read_u8().await.unwrap()];
                client.shutdown().await.unwrap();
                client.read_to_end(&mut received).await.unwrap();
                received
            };
            assert!(tokio::join!(served, received).1 == response);
        }
    }

    #[test]
    fn blocked_flush_is_retried() {
        let mut context = Context::from_waker(Waker::noop());
        let (io, mut turns) = gather(Writes { is_full: true, ..Writes::default() });
        let mut connection = pin!(write(io, vec![b"data".to_vec()]));
        for is_full in [true, true, false] {
            turns.outbox.lock().io.is_full = is_full;
            assert!(turns.poll(connection.as_mut(), false, &mut context).is_pending());
            assert_eq!(turns.outbox.lock().is_sent, !is_full);
        }
    }

    #[test]
    fn write_error_reaches_the_connection() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut io, mut turns) = gather(Writes { is_broken: true, ..Writes::default() });
        let mut connection = pin!(async {
            io.write_all(b"lost").await?;
            yield_now().await;
            io.flush().await
        });
        assert!(turns.poll(connection.as_mut(), false, &mut context).is_pending());
        let Poll::Ready(result) = turns.poll(connection.as_mut(), false, &mut context) else {
            panic!("the connection is still pending")
        };
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}

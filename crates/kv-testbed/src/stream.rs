//! [`Stream`]: one end of a connection that behaves like TCP. It delays bytes, but never loses or reorders them.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep_until},
};

/// The most bytes that arrive at once.
const SEGMENT_BYTES: usize = 16 << 10;

/// The path from one host to another.
pub(crate) trait Route: Send + Sync {
    /// Sends `bytes`, and returns the time of their arrival.
    fn transmit(&self, bytes: usize) -> Instant;

    fn is_cut(&self) -> bool;
}

/// One direction of a connection.
pub(crate) struct Pipe {
    route: Box<dyn Route>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each segment with its arrival. An empty one ends the stream.
    segments: VecDeque<(Instant, Bytes)>,
    /// The bytes that can be written before more is read.
    window: usize,
    is_finished: bool,
    /// The reader is gone.
    is_abandoned: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    pub(crate) fn new(route: impl Route + 'static, window: usize) -> Arc<Self> {
        Arc::new(Self {
            route: Box::new(route),
            state: Mutex::new(State { window, ..State::default() }),
        })
    }

    /// Makes both ends look at the pipe again.
    pub(crate) fn wake(&self) {
        let state = &mut *self.state.lock();
        state.reader.take().into_iter().chain(state.writer.take()).for_each(Waker::wake);
    }

    fn finish(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_finished, true) {
            state.segments.push_back((self.route.transmit(0), Bytes::new()));
        }
        drop(state);
        self.wake();
    }
}

/// The kernel's side of a stream, which closes when its process dies.
pub(crate) struct Socket {
    pub(crate) incoming: Arc<Pipe>,
    pub(crate) outgoing: Arc<Pipe>,
}

impl Socket {
    pub(crate) fn close(&self) {
        self.outgoing.finish();
        self.incoming.state.lock().is_abandoned = true;
        self.incoming.wake();
    }
}

pub(crate) struct Stream {
    socket: Arc<Socket>,
    arrival: Pin<Box<Sleep>>,
}

impl Stream {
    pub(crate) fn new(socket: Arc<Socket>) -> Self {
        Self { socket, arrival: Box::pin(sleep_until(Instant::now())) }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.socket.close();
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, arrival } = self.get_mut();
        let state = &mut *socket.incoming.state.lock();
        if state.is_abandoned {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        state.reader = Some(context.waker().clone());
        let Some((due, _)) = state.segments.front().filter(|_| !socket.incoming.route.is_cut())
        else {
            return Poll::Pending;
        };
        let now = Instant::now();
        if *due > now {
            arrival.as_mut().reset(*due);
            ready!(arrival.as_mut().poll(context));
        }
        while let Some((_, bytes)) = state.segments.front_mut().filter(|(due, _)| *due <= now)
            && let count @ 1.. = bytes.len().min(buffer.remaining())
        {
            buffer.put_slice(&bytes.split_to(count));
            state.window += count;
            state.segments.pop_front_if(|(_, bytes)| bytes.is_empty());
        }
        state.reader = None;
        state.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Socket { incoming, outgoing } = &*self.socket;
        let state = &mut *outgoing.state.lock();
        // As with TCP, the first writes to a closed connection succeed.
        let is_reset = state.is_abandoned && state.window == 0 && !incoming.route.is_cut();
        if state.is_finished || is_reset {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if state.window == 0 {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        if state.segments.is_empty() {
            state.reader.take().into_iter().for_each(Waker::wake);
        }
        let count = bytes.len().min(state.window);
        state.window -= count;
        for segment in bytes[..count].chunks(SEGMENT_BYTES) {
            state.segments.push_back((
                outgoing.route.transmit(segment.len()),
                Bytes::copy_from_slice(segment),
            ));
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.outgoing.finish();
        Poll::Ready(Ok(()))
    }
}

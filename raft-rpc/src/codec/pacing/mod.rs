//! [`Paced`]: a stream between nodes on which bulk data delays nothing else for long, however slow the link is.
//!
//! It sits below the codec. Large frames are cut into fragments, which are sent only as fast as the remote end
//! acknowledges them ([`window`]). Small frames pass between the fragments. The queues of the kernel and the network thus
//! stay short, for this connection and for all others on the same path.
//!
//! ```text
//! fragment  length u32 | kind 5 | bytes still to follow u64 | a piece of a frame; if empty, discards the others
//! ping      length u32 | kind 6 | 0 u64
//! ack       length u32 | kind 7 | bytes of frames received u64
//! ```
//!
//! Invariants:
//! 1. Bulk frames arrive in order, and so do urgent ones.
//! 2. A listener sends none of these frames until it has received a ping.
//! 3. No memory is allocated based on a length prefix, and all queues are bounded.
//! 4. Bulk frames are dropped once the remote end has closed its side, since it can acknowledge none of them.
//!
//! Every operation drives both directions, so one task must own the whole stream.

mod backlog;
mod incoming;
mod outgoing;
mod window;

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use kv_net::Io;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep_until},
};

pub use self::backlog::SendBacklog;
use self::{
    incoming::{Arrival, Incoming},
    outgoing::Outgoing,
};
use crate::codec::{HEADER_BYTES, LENGTH_BYTES};

const KIND_FRAGMENT: u8 = 5;
const KIND_PING: u8 = 6;
const KIND_ACK: u8 = 7;

/// The largest written frame that counts as urgent.
const URGENT_BYTES_MAX: usize = 1 << 10;
const READ_BYTES: usize = 64 << 10;
/// Without a ping, a partly received frame is acknowledged after this time and amount, so that the sender sees progress even
/// if its window is far too large.
const ACK_INTERVAL: Duration = Duration::from_millis(50);
const ACK_BYTES_MIN: u64 = 1 << 10;
/// Congestion is reported while frames are delayed by this much, at most once per [`ACK_INTERVAL`].
const CONGESTED_DELAY: Duration = Duration::from_millis(100);
/// The time after which a connection is closed if its remote end is silent in the middle of a frame.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A paced stream of frames.
pub(crate) struct Paced {
    io: Io,
    outgoing: Outgoing,
    incoming: Incoming,
    /// The start of a frame that is being written.
    unframed: BytesMut,
    is_flushed: bool,
    /// How reading has ended. It is reported after the bytes before it.
    read_end: Option<io::Result<()>>,
    /// The time of the last byte received, and of the last complete frame.
    read_at: Instant,
    frame_at: Instant,
    /// Whether the remote end may pause between frames, so that a frame's delay counts from its first byte.
    has_pauses: bool,
    /// The last acknowledgement sent, and its time.
    acked: (u64, Instant),
    stall: Option<Pin<Box<Sleep>>>,
    on_congestion: Box<dyn Fn() + Send>,
    reported_at: Instant,
    backlog: Option<SendBacklog>,
}

impl Paced {
    /// Wraps the listener's side of a connection.
    pub(crate) fn listener(io: Io, max_frame_bytes: usize) -> Self {
        let now = Instant::now();
        Self {
            io,
            outgoing: Outgoing::default(),
            incoming: Incoming::new(max_frame_bytes),
            unframed: BytesMut::new(),
            is_flushed: true,
            read_end: None,
            read_at: now,
            frame_at: now,
            has_pauses: false,
            acked: (0, now),
            stall: None,
            on_congestion: Box::new(|| {}),
            reported_at: now,
            backlog: None,
        }
    }

    /// Wraps the dialler's side of a connection.
    pub(crate) fn dialler(io: Io, max_frame_bytes: usize) -> Self {
        let mut this = Self::listener(io, max_frame_bytes);
        this.outgoing.start_pacing(this.read_at);
        this
    }

    /// Calls `report` periodically while data moves, but urgent frames are late all the same. That happens when a link
    /// slows down with a large window in flight.
    pub(crate) fn on_congestion(self, report: impl Fn() + Send + 'static) -> Self {
        Self { on_congestion: Box::new(report), ..self }
    }

    /// Keeps `backlog` up to date.
    pub(crate) fn report_to(self, backlog: Option<SendBacklog>) -> Self {
        Self { backlog, ..self }
    }

    /// Declares that the remote end sends no heartbeats, so that a pause between frames is no sign of congestion.
    pub(crate) fn with_pauses(self) -> Self {
        Self { has_pauses: true, ..self }
    }

    /// Returns whether the remote end acknowledges the parts of a frame.
    const fn is_paced(&self) -> bool {
        self.outgoing.is_paced()
    }

    /// Returns the time of the last byte received.
    pub(crate) const fn read_at(&self) -> Instant {
        self.read_at
    }

    /// Returns whether a bulk frame is waiting for the window or the socket.
    pub(crate) fn has_bulk(&self) -> bool {
        self.outgoing.has_bulk()
    }

    /// Queues a frame ahead of the waiting bulk data. The caller bounds their number.
    pub(crate) fn push_urgent(&mut self, frame: &[u8]) {
        self.outgoing.push_urgent(frame);
    }

    /// Queues a frame behind all others. The caller bounds their number.
    pub(crate) fn push_bulk(&mut self, frame: Bytes) {
        self.outgoing.push_bulk(frame);
        self.commit();
    }

    /// Drops the bulk frames that are still waiting, in whole or in part.
    pub(crate) fn discard_bulk(&mut self) {
        self.outgoing.discard_bulk();
    }

    fn commit(&mut self) {
        if self.read_end.is_some() && self.is_paced() {
            // The remote end has left. Sent at once, its data would delay the heartbeats to the other peers.
            self.outgoing.discard_bulk();
        }
        // Acknowledgements may be stuck behind data that the codec does not read until it can write.
        self.outgoing.commit(!self.incoming.is_full());
        if let Some(backlog) = &self.backlog {
            backlog.set(self.outgoing.waiting_since());
        }
    }

    /// Reads all that is available.
    fn receive(&mut self, cx: &mut Context<'_>) {
        let (mut has_read, mut is_pinged) = (false, false);
        while self.read_end.is_none() && !self.incoming.is_full() {
            let unparsed = &mut self.incoming.unparsed;
            if unparsed.capacity() - unparsed.len() < READ_BYTES / 2 {
                unparsed.reserve(READ_BYTES);
            }
            let polled = pin!(self.io.read_buf(unparsed)).poll(cx);
            let parsed = match polled {
                Poll::Pending => {
                    self.read_end = self.poll_stall(cx).map(Err);
                    break;
                }
                Poll::Ready(Ok(0)) => Err(Ok(())),
                Poll::Ready(Ok(_)) => self.parse().map_err(Err),
                Poll::Ready(Err(error)) => Err(Err(error)),
            };
            match parsed {
                Ok(has_ping) => (has_read, is_pinged) = (true, is_pinged || has_ping),
                Err(end) => self.read_end = Some(end),
            }
        }
        if !has_read {
            return;
        }
        let (now, received) = (self.read_at, self.incoming.received);
        let (acked, acked_at) = self.acked;
        let is_due = self.incoming.is_within_frame()
            && received - acked >= ACK_BYTES_MIN
            && now - acked_at >= ACK_INTERVAL;
        if self.is_paced() && (is_pinged || is_due) {
            self.outgoing.acknowledge(received);
            self.acked = (received, now);
        }
        if self.incoming.is_within_frame() {
            self.report_delay(now - self.frame_at);
        }
    }

    /// Handles the bytes that were just read. Returns whether a ping was among them.
    fn parse(&mut self) -> io::Result<bool> {
        let now = Instant::now();
        self.read_at = now;
        if self.has_pauses && !self.incoming.is_within_frame() {
            self.frame_at = now;
        }
        let mut is_pinged = false;
        while let Some(arrival) = self.incoming.parse()? {
            match arrival {
                Arrival::Frame => self.frame_at = now,
                Arrival::Ping => {
                    self.outgoing.start_pacing(now);
                    is_pinged = true;
                }
                Arrival::Ack(offset) => {
                    let delay = self.outgoing.on_ack(now, offset);
                    self.report_delay(delay.unwrap_or_default());
                }
            }
        }
        Ok(is_pinged)
    }

    fn report_delay(&mut self, delay: Duration) {
        if delay >= CONGESTED_DELAY && self.read_at - self.reported_at >= ACK_INTERVAL {
            self.reported_at = self.read_at;
            (self.on_congestion)();
        }
    }

    /// Returns an error if the remote end has fallen silent in the middle of a frame, in either direction.
    fn poll_stall(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
        let receiving_since = self.incoming.is_reassembling().then_some(self.read_at);
        let since = receiving_since.or_else(|| self.outgoing.blocked_since())?;
        let due = since.max(self.read_at) + STALL_TIMEOUT;
        let timer = self.stall.get_or_insert_with(|| Box::pin(sleep_until(due)));
        while timer.as_mut().poll(cx).is_ready() {
            if timer.deadline() >= due {
                let text = "a fragmented frame was begun and not continued";
                return Some(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            timer.as_mut().reset(due);
        }
        None
    }

    /// Writes and flushes all that the window admits.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.commit();
            if self.outgoing.committed.is_empty() {
                break;
            }
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.outgoing.committed))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.outgoing.committed.advance(written);
            self.is_flushed = false;
        }
        if !self.is_flushed {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends on behalf of the writer, reading acknowledgements if bulk data has to wait for them.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_bulk() {
            let before = (self.incoming.ready_bytes(), self.read_end.is_some());
            self.receive(cx);
            if before != (self.incoming.ready_bytes(), self.read_end.is_some()) {
                // The reader may be waiting for the socket, which is empty now.
                cx.waker().wake_by_ref();
            }
        }
        ready!(self.poll_send(cx))?;
        if self.has_bulk() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl AsyncRead for Paced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.incoming.ready_bytes() == 0 {
            self.receive(cx);
            // A failed write must not lose what has arrived before it.
            if let Poll::Ready(Err(error)) = self.poll_send(cx) {
                self.read_end.get_or_insert(Err(error));
            }
        }
        if self.incoming.ready_bytes() > 0 {
            self.incoming.read(buffer);
            return Poll::Ready(Ok(()));
        }
        match &mut self.read_end {
            Some(end) => Poll::Ready(std::mem::replace(end, Ok(()))),
            None => Poll::Pending,
        }
    }
}

impl AsyncWrite for Paced {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.outgoing.is_full() && self.poll_drain(cx)?.is_pending() && self.outgoing.is_full() {
            return Poll::Pending;
        }
        self.unframed.extend_from_slice(bytes);
        while let Some(length) = self.unframed.first_chunk()
            && let len = LENGTH_BYTES + u32::from_le_bytes(*length) as usize
            && len <= self.unframed.len()
        {
            let frame = self.unframed.split_to(len);
            if len <= URGENT_BYTES_MAX {
                self.push_urgent(&frame);
            } else {
                self.push_bulk(frame.freeze());
            }
        }
        if self.unframed.is_empty() && bytes.len() > READ_BYTES {
            // One large frame must not pin its memory for the lifetime of the connection.
            self.unframed = BytesMut::new();
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_drain(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bulk_data_is_not_sent_to_a_closed_connection() -> io::Result<()> {
        let (ours, mut theirs) = duplex(1 << 20);
        let mut paced = Paced::dialler(Box::new(ours), 1 << 20);
        paced.push_bulk(vec![0; 256 << 10].into());
        theirs.shutdown().await?;
        assert_eq!(paced.read(&mut [0]).await?, 0);
        paced.shutdown().await?;
        let sent = theirs.read_to_end(&mut Vec::new()).await?;
        assert_eq!(sent, LENGTH_BYTES + HEADER_BYTES, "only the first ping");
        Ok(())
    }
}

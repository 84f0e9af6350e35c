//! [`Outgoing`]: decides which bytes are written next.

use std::{collections::VecDeque, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kv_net::buffers::rewind;
use tokio::time::Instant;

use super::{HEADER_BYTES, KIND_ACK, KIND_FRAGMENT, KIND_PING, window::Window};

/// The largest fragment.
const FRAGMENT_BYTES_MAX: u64 = 64 << 10;
/// Bulk data is committed to the socket in portions of this size, since urgent frames cannot overtake it from then on.
const COMMITTED_BYTES: usize = 128 << 10;
/// The limit on bulk data behind the frame that is being sent.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The frames that have not been written yet.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// The bytes whose order is final.
    pub(super) committed: BytesMut,
    /// The frames that wait for the window, each with the time at which it was queued.
    bulk: VecDeque<(Bytes, Instant)>,
    bulk_bytes: usize,
    /// Whether a part of the first frame in `bulk` has been committed.
    is_fragmented: bool,
    /// Whether the remote end understands fragments and pings.
    is_paced: bool,
    window: Window,
    ack: Option<u64>,
}

impl Outgoing {
    /// Starts pacing. The first ping announces that, and measures the round trip on an empty link.
    pub(super) fn start_pacing(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.is_paced, true) {
            self.ping(now);
        }
    }

    pub(super) const fn is_paced(&self) -> bool {
        self.is_paced
    }

    pub(super) fn has_bulk(&self) -> bool {
        !self.bulk.is_empty()
    }

    /// Returns when the oldest bulk frame was queued.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.bulk.front().map(|(_, queued_at)| *queued_at)
    }

    /// Returns since when bulk data has been waiting for an acknowledgement.
    pub(super) fn blocked_since(&self) -> Option<Instant> {
        self.window.unanswered_since().filter(|_| self.has_bulk())
    }

    /// Returns whether the writer has to wait.
    pub(super) fn is_full(&self) -> bool {
        let waiting = self.bulk_bytes - self.bulk.front().map_or(0, |(frame, _)| frame.len());
        waiting >= WAITING_BYTES_MAX || self.committed.len() >= 4 * COMMITTED_BYTES
    }

    /// Commits a frame ahead of all waiting bulk data.
    pub(super) fn push_urgent(&mut self, frame: &[u8]) {
        rewind(&mut self.committed);
        self.committed.put_slice(frame);
        self.window.on_sent(frame.len());
        // These frames use up the window too.
        let now = Instant::now();
        if self.is_paced
            && self.window.unpinged() >= self.window.slack(now)
            && self.window.unanswered_since().is_none()
        {
            self.ping(now);
        }
    }

    pub(super) fn push_bulk(&mut self, frame: Bytes) {
        let now = Instant::now();
        if !self.has_bulk() {
            self.window.on_backlog(now);
        }
        self.bulk_bytes += frame.len();
        self.bulk.push_back((frame, now));
    }

    /// Drops the bulk frames that have not been committed in full.
    pub(super) fn discard_bulk(&mut self) {
        if std::mem::take(&mut self.is_fragmented) {
            self.header(KIND_FRAGMENT, 0, 0);
        }
        self.bulk.clear();
        self.bulk_bytes = 0;
    }

    /// Schedules an acknowledgement, which replaces one that still waits for the socket.
    pub(super) const fn acknowledge(&mut self, offset: u64) {
        self.ack = Some(offset);
    }

    /// See [`Window::on_ack`].
    pub(super) fn on_ack(&mut self, now: Instant, offset: u64) -> Option<Duration> {
        self.window.on_ack(now, offset)
    }

    /// Commits the acknowledgement, and as much bulk data as the window admits. Without `expects_acks`, only the socket
    /// limits it.
    pub(super) fn commit(&mut self, expects_acks: bool) {
        if let Some(offset) = self.ack.take_if(|_| self.committed.len() < COMMITTED_BYTES) {
            self.header(KIND_ACK, offset, 0);
        }
        if self.committed.is_empty() && self.committed.capacity() > WAITING_BYTES_MAX {
            // An unfragmented frame must not pin its memory for the lifetime of the connection.
            self.committed = BytesMut::new();
        }
        if self.bulk.is_empty() {
            return;
        }
        let now = Instant::now();
        let size = self.window.size(now);
        let step = Window::step(size);
        let fragment_bytes = usize::try_from(step.min(FRAGMENT_BYTES_MAX)).unwrap_or(usize::MAX);
        while self.committed.len() < COMMITTED_BYTES && self.has_bulk() {
            let is_blocked = self.is_paced && expects_acks && self.window.in_flight() >= size;
            if is_blocked {
                // The window may have shrunk since the last ping.
                if self.window.unpinged() > 0 && self.window.unanswered_since().is_none() {
                    self.ping(now);
                }
                return;
            }
            self.commit_next(if self.is_paced { fragment_bytes } else { usize::MAX });
            let step = if self.has_bulk() { step } else { step.max(self.window.slack(now)) };
            if self.is_paced && self.window.unpinged() >= step {
                self.ping(now);
            }
        }
    }

    /// Commits the next bulk frame, or a fragment of it with at most `bytes_max` bytes.
    fn commit_next(&mut self, bytes_max: usize) {
        let Some((mut frame, queued_at)) = self.bulk.pop_front() else { return };
        let len = frame.len().min(bytes_max);
        let piece = frame.split_to(len);
        if self.is_fragmented || frame.has_remaining() {
            self.header(KIND_FRAGMENT, frame.len() as u64, len);
        }
        rewind(&mut self.committed);
        self.committed.put_slice(&piece);
        self.window.on_sent(len);
        self.bulk_bytes -= len;
        self.is_fragmented = frame.has_remaining();
        if self.is_fragmented {
            self.bulk.push_front((frame, queued_at));
        }
    }

    fn ping(&mut self, now: Instant) {
        self.header(KIND_PING, 0, 0);
        self.window.on_ping(now);
    }

    fn header(&mut self, kind: u8, number: u64, payload_bytes: usize) {
        let length = u32::try_from(HEADER_BYTES + payload_bytes).expect("fragments are small");
        rewind(&mut self.committed);
        self.committed.put_u32_le(length);
        self.committed.put_u8(kind);
        self.committed.put_u64_le(number);
    }
}

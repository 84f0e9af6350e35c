//! [`Window`]: how many bytes a connection may have in flight without building a long queue.
//!
//! TCP fills every buffer on its path, which at 2 Mbit/s takes seconds to drain. The window is what the receiver has
//! acknowledged within the last *horizon*: one and a half round trips, plus [`QUEUE_TIME`]. On a saturated link, that
//! holds the delay near the horizon, whatever the bandwidth. On any other, the window grows with every round trip.
//!
//! Two corrections keep fast links fast:
//! * The window is remembered across short pauses, so that slow start takes a negligible share of the time.
//! * If late acknowledgements arrive in a burst, the delay comes from a busy process or a longer route, not from the
//!   bandwidth. A smaller window would not shorten it.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// The queueing delay to aim for, well below the election timeout.
const QUEUE_TIME: Duration = Duration::from_millis(40);
/// The smallest window, and the smallest on a link that was recently congested.
const BYTES_MIN: u64 = 16 << 10;
const CONGESTED_BYTES_MIN: u64 = 4 << 10;
/// The time for which a link counts as congested after a late acknowledgement.
const CONGESTION_MEMORY: Duration = Duration::from_secs(60);
/// The number of round trips for which an unused window is remembered.
const IDLE_ROUND_TRIPS: u32 = 200;
/// The acknowledgements within this time form a burst.
const BURST_TIME: Duration = Duration::from_millis(5);
/// The window after a late burst, as a multiple of it.
const BURST_GAIN: u64 = 3;
/// The number of acknowledgements to request per window. More than [`BURST_GAIN`], so that one alone is no burst.
const ACKS_PER_WINDOW: u64 = 8;
const STEP_BYTES_MIN: u64 = 1 << 10;

/// The sender's congestion window. Offsets count the bytes of the codec's frames, however they are fragmented.
#[derive(Debug, Default)]
pub(super) struct Window {
    sent: u64,
    acked: u64,
    /// The offset of the last ping.
    pinged: u64,
    /// The offset and send time of each unanswered ping.
    pings: VecDeque<(u64, Instant)>,
    round_trip_min: Option<Duration>,
    /// The time and size of the acknowledgements within the horizon.
    acks: VecDeque<(Instant, u64)>,
    /// An earlier window, and when it is forgotten.
    remembered: Option<(u64, Instant)>,
    congested_at: Option<Instant>,
}

impl Window {
    /// Returns the size of the window in bytes.
    pub(super) fn size(&self, now: Instant) -> u64 {
        let is_congested = self.congested_at.is_some_and(|at| now - at < CONGESTION_MEMORY);
        let least = if is_congested { CONGESTED_BYTES_MIN } else { BYTES_MIN };
        least + self.acked_within(now, self.horizon()).max(self.remembered(now))
    }

    /// Returns the distance between pings in a window of `size`.
    pub(super) fn step(size: u64) -> u64 {
        (size / ACKS_PER_WINDOW).max(STEP_BYTES_MIN)
    }

    pub(super) const fn in_flight(&self) -> u64 {
        self.sent - self.acked
    }

    /// Returns the bytes sent since the last ping or the last acknowledged byte.
    pub(super) fn unpinged(&self) -> u64 {
        self.sent - self.pinged.max(self.acked)
    }

    pub(super) fn awaits_ack(&self) -> bool {
        !self.pings.is_empty()
    }

    pub(super) const fn on_sent(&mut self, bytes: usize) {
        self.sent += bytes as u64;
    }

    pub(super) fn on_ping(&mut self, now: Instant) {
        self.pinged = self.sent;
        self.pings.push_back((self.sent, now));
    }

    /// Records that the receiver has everything up to `offset`. Returns how long the oldest data in flight has been
    /// queued, if known.
    pub(super) fn on_ack(&mut self, now: Instant, offset: u64) -> Option<Duration> {
        let offset = offset.clamp(self.acked, self.sent);
        let waited = self.pings.front().map(|(_, sent_at)| now - *sent_at);
        while let Some((_, sent_at)) = self.pings.pop_front_if(|(at, _)| *at <= offset) {
            let round_trip = now - sent_at;
            self.round_trip_min = self.round_trip_min.into_iter().chain([round_trip]).min();
        }
        let (horizon, round_trip) = (self.horizon(), self.round_trip_min.unwrap_or_default());
        while self.acks.pop_front_if(|(at, _)| now - *at > horizon).is_some() {}
        let bytes = offset - std::mem::replace(&mut self.acked, offset);
        match self.acks.back_mut() {
            // Merging bounds the length of the queue.
            Some((at, merged)) if now - *at < horizon / 32 => *merged += bytes,
            Some(_) | None => self.acks.push_back((now, bytes)),
        }
        if let Some(waited) = waited.filter(|waited| *waited > horizon) {
            self.congested_at = Some(now);
            let burst = self.acked_within(now, BURST_TIME).max(bytes);
            // If most data is still in flight, it is queued on the link after all.
            self.remembered =
                (burst >= self.in_flight()).then(|| (burst * BURST_GAIN, now + waited));
        } else {
            let (recent, remembered) = (self.acked_within(now, horizon), self.remembered(now));
            // A trickle does not show that the link is still fast.
            if recent >= remembered / 2 {
                let until = now + round_trip * IDLE_ROUND_TRIPS;
                self.remembered = Some((recent.max(remembered), until));
            }
        }
        waited.map(|waited| waited.saturating_sub(round_trip))
    }

    fn horizon(&self) -> Duration {
        self.round_trip_min.unwrap_or_default() * 3 / 2 + QUEUE_TIME
    }

    fn acked_within(&self, now: Instant, span: Duration) -> u64 {
        let recent = self.acks.iter().rev().take_while(|(at, _)| now - *at <= span);
        recent.map(|(_, bytes)| bytes).sum()
    }

    fn remembered(&self, now: Instant) -> u64 {
        self.remembered.filter(|(_, until)| now <= *until).map_or(0, |(bytes, _)| bytes)
    }
}

//! [`Window`]: how many bytes a connection may have in flight without building a long queue.
//!
//! TCP fills every buffer on its path, which at 2 Mbit/s takes seconds to drain. The window is what the receiver has
//! acknowledged within the last *horizon*: one and a half round trips, plus [`QUEUE_TIME`]. On a saturated link, that
//! holds the delay near the horizon, whatever the bandwidth. On any other, the window grows with every round trip.
//!
//! Late acknowledgements count for proportionally less, because they arrive all at once if they share a queue with data.
//!
//! Two corrections keep fast links fast:
//! * On a long link, the window outlasts short pauses, so that slow start takes a negligible share of the time.
//! * If late acknowledgements arrive in a burst, the cause may be a busy process, and a smaller window would not help.
//!   Then a somewhat longer delay is accepted.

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
/// On a shorter round trip, slow start costs less than the risk that the link has slowed down during the pause.
const REMEMBERED_ROUND_TRIP_MIN: Duration = Duration::from_millis(5);
/// The acknowledgements within this time form a burst.
const BURST_TIME: Duration = Duration::from_millis(5);
/// The delay beyond the horizon that is accepted while acknowledgements arrive in bursts.
const BURST_DELAY: Duration = Duration::from_millis(80);
/// The number of acknowledgements to request per window.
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
    /// The part of the slack that was in use when data last began to wait. It extends the window until the next acknowledgement.
    used_slack: u64,
}

impl Window {
    /// Returns the size of the window in bytes.
    pub(super) fn size(&self, now: Instant) -> u64 {
        if self.round_trip_min.is_none() {
            // Data would delay the first acknowledgement, which measures the empty link.
            return 0;
        }
        self.size_min(now)
            + self.used_slack
            + self.acked_within(now, self.horizon()).max(self.remembered(now))
    }

    fn size_min(&self, now: Instant) -> u64 {
        let is_congested = self.congested_at.is_some_and(|at| now - at < CONGESTION_MEMORY);
        if is_congested { CONGESTED_BYTES_MIN } else { BYTES_MIN }
    }

    /// Returns the least distance between pings while no data waits. Each acknowledgement costs a packet and a wake-up.
    pub(super) fn slack(&self, now: Instant) -> u64 {
        self.size_min(now) / 2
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

    /// Returns the send time of the oldest unanswered ping.
    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        self.pings.front().map(|(_, sent_at)| *sent_at)
    }

    pub(super) const fn on_sent(&mut self, bytes: usize) {
        self.sent += bytes as u64;
    }

    /// Records that data begins to wait, which the acknowledgements saved before it must not delay.
    pub(super) fn on_backlog(&mut self, now: Instant) {
        self.used_slack = self.unpinged().min(self.slack(now));
    }

    pub(super) fn on_ping(&mut self, now: Instant) {
        self.pinged = self.sent;
        self.pings.push_back((self.sent, now));
    }

    /// Records that the receiver has everything up to `offset`. Returns how long the oldest data in flight has been
    /// queued, if known.
    pub(super) fn on_ack(&mut self, now: Instant, offset: u64) -> Option<Duration> {
        let offset = offset.clamp(self.acked, self.sent);
        self.used_slack = 0;
        let waited = self.unanswered_since().map(|sent_at| now - sent_at);
        while let Some((_, sent_at)) = self.pings.pop_front_if(|(at, _)| *at <= offset) {
            let round_trip = now - sent_at;
            self.round_trip_min = self.round_trip_min.into_iter().chain([round_trip]).min();
        }
        let (horizon, round_trip) = (self.horizon(), self.round_trip_min.unwrap_or_default());
        while self.acks.pop_front_if(|(at, _)| now - *at > horizon).is_some() {}
        let bytes = offset - std::mem::replace(&mut self.acked, offset);
        let late = waited.filter(|waited| *waited > horizon);
        let bytes = late.map_or(bytes, |waited| scale(bytes, horizon, waited));
        match self.acks.back_mut() {
            // Merging bounds the length of the queue.
            Some((at, merged)) if now - *at < horizon / 32 => *merged += bytes,
            Some(_) | None => self.acks.push_back((now, bytes)),
        }
        if let Some(waited) = late {
            self.congested_at = Some(now);
            let burst = self.acked_within(now, BURST_TIME).max(bytes);
            let window = scale(burst, horizon + BURST_DELAY, horizon);
            // If most data is still in flight, it is queued on the link after all.
            self.remembered = (burst >= self.in_flight()).then_some((window, now + waited));
        } else {
            let (recent, remembered) = (self.acked_within(now, horizon), self.remembered(now));
            // A trickle does not show that the link is still fast.
            if recent >= remembered / 2 && round_trip >= REMEMBERED_ROUND_TRIP_MIN {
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

/// Returns `bytes * times / per`.
fn scale(bytes: u64, times: Duration, per: Duration) -> u64 {
    let scaled = u128::from(bytes) * times.as_micros() / per.as_micros().max(1);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

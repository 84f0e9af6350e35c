//! [`LinkQueue`]: the forwarded writes that wait for a slow link.
//!
//! A connection cannot withdraw a queued frame, so under a lasting overload its queue would grow until every write arrives
//! too late. The writes wait here instead, and the link gets those that can still succeed.

use std::time::Duration;

use tokio::time::Instant;

/// A link is slow once a frame has waited this long. A write is rejected this long before its deadline.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// The interval at which [`LinkQueue::release`] is due.
pub(super) const POLL: Duration = Duration::from_millis(10);
/// Smaller writes overtake the others on the link, so they are not held.
const SMALL_BYTES: usize = 512;
const PORTION_BYTES_MIN: usize = 32 << 10;
const BYTES_MAX: usize = 64 << 20;

/// A write, with its size and deadline.
pub(super) trait Queued {
    fn bytes(&self) -> usize;
    fn deadline(&self) -> Instant;
}

#[derive(Debug)]
pub(super) struct LinkQueue<T> {
    writes: Vec<T>,
    bytes: usize,
    /// The bytes to release at once. It doubles while the link keeps up.
    portion: usize,
    /// The time that the last call has taken.
    latency: Duration,
}

impl<T: Queued> LinkQueue<T> {
    pub(super) const fn new() -> Self {
        Self { writes: Vec::new(), bytes: 0, portion: PORTION_BYTES_MIN, latency: Duration::ZERO }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Takes those of the new `writes` that must wait for a link whose oldest frame has waited for `delay`.
    pub(super) fn hold(&mut self, writes: &mut Vec<T>, delay: Duration) {
        if delay >= DELAY_MAX || !self.is_empty() {
            for write in writes.extract_if(.., |it| it.bytes() > SMALL_BYTES) {
                self.bytes += write.bytes();
                self.writes.push(write);
            }
        }
    }

    /// Records a call with writes of `bytes`.
    pub(super) const fn on_response(&mut self, bytes: usize, latency: Duration) {
        if bytes > SMALL_BYTES {
            self.latency = latency;
        }
    }

    /// Moves the next writes to `send` if the link `has_room`. Returns those whose time is up.
    pub(super) fn release(&mut self, now: Instant, has_room: bool, send: &mut Vec<T>) -> Vec<T> {
        let writes = &mut self.writes;
        let expired = writes.extract_if(.., |it| it.deadline() <= now + DELAY_MAX).collect();
        if has_room {
            // If none seems to have enough time, the most patient one finds out whether that still holds.
            let latest = writes.iter().map(T::deadline).max().unwrap_or(now);
            let (earliest, mut bytes) = (latest.min(now + self.latency + self.latency / 4), 0);
            send.extend(writes.extract_if(.., |it| {
                let is_next = bytes < self.portion && it.deadline() >= earliest;
                bytes += if is_next { it.bytes() } else { 0 };
                is_next
            }));
            self.portion = (2 * bytes).max(PORTION_BYTES_MIN);
        } else {
            self.portion = (self.portion / 2).max(PORTION_BYTES_MIN);
        }
        self.bytes = writes.iter().map(T::bytes).sum();
        expired
    }

    pub(super) fn into_writes(self) -> Vec<T> {
        self.writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LARGE: usize = 1 << 20;

    impl Queued for (usize, Instant) {
        fn bytes(&self) -> usize {
            self.0
        }

        fn deadline(&self) -> Instant {
            self.1
        }
    }

    #[test]
    fn only_a_slow_link_holds_writes_and_it_regains_its_speed() {
        let (now, mut queue) = (Instant::now(), LinkQueue::new());
        let mut writes =
            [vec![(LARGE, now + SECOND); 64], vec![(SMALL_BYTES, now + SECOND)]].concat();
        queue.hold(&mut writes, DELAY_MAX / 2);
        assert!(queue.is_empty());
        queue.hold(&mut writes, DELAY_MAX);
        assert!(queue.is_full() && writes.len() == 1);
        for (delay, total) in [(1, 1), (0, 2), (0, 4), (0, 8), (0, 16), (0, 32), (0, 64), (0, 65)] {
            assert_eq!(queue.release(now, delay == 0, &mut writes), []);
            assert_eq!(writes.len(), total);
        }
    }

    #[test]
    fn link_gets_the_writes_that_can_succeed_and_none_is_rejected_early() {
        let (now, mut queue, mut sent) = (Instant::now(), LinkQueue::new(), Vec::new());
        let write = |seconds: u32| (LARGE, now + seconds * SECOND);
        queue.hold(&mut [1, 2, 4, 5].map(write).to_vec(), SECOND);
        queue.on_response(LARGE, 2 * SECOND);
        for _ in 0..3 {
            assert_eq!(queue.release(now, true, &mut sent), []);
        }
        assert_eq!(sent, [4, 5, 2].map(write));
        assert_eq!(queue.release(now + SECOND - DELAY_MAX, false, &mut sent), [write(1)]);
    }
}

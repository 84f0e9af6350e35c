//! Cluster time: milliseconds that pass only while there is a leader.
//!
//! The leader stamps each command with the highest stamp in its log at election plus its own monotonic time since;
//! apply takes the maximum. The clocks of two machines are never compared. Time that was not logged does not count, so
//! neither the loss of a leader nor a stalled log ends a session or a lease early.

use std::time::Duration;

use raft_core::Micros;

/// While sessions are open, a tick is logged this often, so that their time passes without writes.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(10);

/// The shortest interval between checkpoints.
const CHECKPOINT_MIN: Duration = Duration::from_millis(200);

/// A leader that crashes loses at most one part in this many of the time for which it has led.
const CHECKPOINT_PARTS: u32 = 8;

/// The local time and the cluster time at which this node became leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leadership {
    pub(crate) began_at: Micros,
    pub(crate) began_ms: u64,
}

impl Leadership {
    /// Returns the cluster time at `now`.
    fn time_ms(self, now: Micros) -> u64 {
        let passed_ms = u64::try_from(now.since(self.began_at).as_millis()).unwrap_or(u64::MAX);
        self.began_ms.saturating_add(passed_ms)
    }

    /// Converts a cluster time to local time.
    pub(crate) fn when(self, cluster_ms: u64) -> Micros {
        self.began_at.after(Duration::from_millis(cluster_ms.saturating_sub(self.began_ms)))
    }
}

/// This node's view of cluster time.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    /// Set while this node is the leader.
    leading: Option<Leadership>,
    /// The time of the leader's next tick.
    tick_at: Micros,
    /// The time at which the leader last stamped a command.
    stamped_at: Micros,
}

impl ClusterClock {
    pub(crate) const fn new() -> Self {
        Self { leading: None, tick_at: Micros(0), stamped_at: Micros(0) }
    }

    pub(crate) const fn leadership(&self) -> Option<Leadership> {
        self.leading
    }

    /// Moves a leader's time forward to an applied stamp, if it is behind.
    pub(crate) fn observe(&mut self, now: Micros, stamp_ms: u64) {
        if let Some(leadership) = &mut self.leading {
            leadership.began_ms += stamp_ms.saturating_sub(leadership.time_ms(now));
        }
    }

    /// Starts the clock at `logged_ms`, the highest stamp in the log.
    pub(crate) fn start_leading(&mut self, now: Micros, logged_ms: u64) -> Leadership {
        self.stamped_at = now;
        self.tick_at = now.after(TICK_INTERVAL);
        *self.leading.insert(Leadership { began_at: now, began_ms: logged_ms })
    }

    pub(crate) const fn stop_leading(&mut self) {
        self.leading = None;
    }

    /// Returns the stamp of a command proposed now, if this node leads.
    pub(crate) fn stamp(&mut self, now: Micros) -> Option<u64> {
        self.stamped_at = now;
        self.leading.map(|leadership| leadership.time_ms(now))
    }

    /// Returns when the next tick is due, if this node leads.
    pub(crate) fn tick_at(&self) -> Option<Micros> {
        self.leading.map(|_| self.tick_at)
    }

    /// Returns when an idle leader should log its time so that a restart loses little of it.
    ///
    /// The interval grows with the leader's age: short-lived leaders make progress, and a stable one rarely syncs.
    pub(crate) fn checkpoint_at(&self) -> Option<Micros> {
        let age = self.stamped_at.since(self.leading?.began_at);
        Some(self.stamped_at.after((age / CHECKPOINT_PARTS).clamp(CHECKPOINT_MIN, TICK_INTERVAL)))
    }

    /// Records that a tick is being proposed.
    pub(crate) fn ticked(&mut self, now: Micros) {
        self.tick_at = now.after(TICK_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn cluster_time_resumes_from_the_log() {
        let mut clock = ClusterClock::new();
        assert_eq!(clock.stamp(Micros(900 * SECOND)), None);
        clock.start_leading(Micros(1_000 * SECOND), 5_000);
        clock.observe(Micros(1_002 * SECOND), 6_500);
        assert_eq!(clock.stamp(Micros(1_002 * SECOND)), Some(7_000));
        clock.observe(Micros(1_002 * SECOND), 9_000);
        assert_eq!(clock.stamp(Micros(1_003 * SECOND)), Some(10_000));
    }

    #[test]
    fn checkpoints_become_rarer_as_the_leader_ages() {
        let mut clock = ClusterClock::new();
        clock.start_leading(Micros(0), 0);
        for (age, interval_ms) in [(0, 200), (8, 1_000), (3_600, 10_000)] {
            clock.stamp(Micros(age * SECOND));
            assert_eq!(clock.checkpoint_at(), Some(Micros(age * SECOND + interval_ms * 1_000)));
        }
    }
}

//! Cluster time: milliseconds that pass only while there is a leader.
//!
//! The leader stamps each command with the cluster time of its last log entry at election plus its own
//! monotonic time since; apply takes the maximum. A follower lets time pass as long as it hears from the leader, so that it
//! would continue from the leader's time even if nothing was logged. The clocks of two machines are never compared, and time
//! without a leader does not count, so the loss of a leader never ends a session early.

use std::time::Duration;

use raft_core::Micros;

/// While sessions are open, a tick is logged this often, so that their time passes without writes.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(10);

/// The shortest interval between checkpoints.
const CHECKPOINT_MIN: Duration = Duration::from_millis(200);

/// A leader that crashes loses at most one part in this many of the time for which it has led.
const CHECKPOINT_PARTS: u32 = 8;

/// A follower that hears nothing for longer than this has no leader in the meantime.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// When this node began to lead, and the cluster time then, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reign {
    pub(crate) began_at: Micros,
    pub(crate) began_ms: u64,
}

impl Reign {
    /// When this node's clock shows that cluster time.
    pub(crate) fn when(self, cluster_ms: u64) -> Micros {
        self.began_at.after(Duration::from_millis(cluster_ms.saturating_sub(self.began_ms)))
    }
}

/// The cluster's time as this node knows it.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    /// The last stamp seen in the log or given, and what has passed since.
    latest_ms: u64,
    /// While this node leads.
    leading: Option<Reign>,
    /// While this node leads: when the next tick is due.
    tick_at: Micros,
    /// While this node leads: when it last stamped a command.
    stamped_at: Micros,
    /// While this node follows: up to when the leader's time has passed here.
    heard_at: Option<Micros>,
}

impl ClusterClock {
    pub(crate) const fn new(latest_ms: u64) -> Self {
        Self { latest_ms, leading: None, tick_at: Micros(0), stamped_at: Micros(0), heard_at: None }
    }

    /// An entry with this stamp was appended to the log. A follower continues from there, even if its own time was ahead:
    /// the leader's promises count by the leader's time.
    pub(crate) fn append(&mut self, now: Micros, stamp_ms: u64) {
        if self.leading.is_none() {
            self.latest_ms = stamp_ms;
            self.heard_at = self.heard_at.map(|_earlier| now);
        } else {
            self.observe(stamp_ms);
        }
    }

    /// An entry with this stamp is committed.
    pub(crate) fn observe(&mut self, stamp_ms: u64) {
        self.latest_ms = self.latest_ms.max(stamp_ms);
    }

    /// A message of the leader has arrived.
    pub(crate) fn hear(&mut self, now: Micros) {
        let heard_at = self.heard_at.filter(|heard_at| now.since(*heard_at) <= SILENCE_MAX);
        let heard_at = heard_at.unwrap_or(now);
        let passed_ms = u64::try_from(now.since(heard_at).as_millis()).unwrap_or(u64::MAX);
        self.latest_ms = self.latest_ms.saturating_add(passed_ms);
        self.heard_at = Some(heard_at.after(Duration::from_millis(passed_ms)));
    }

    /// This node has become the leader.
    pub(crate) fn start_leading(&mut self, now: Micros) -> Reign {
        let reign = Reign { began_at: now, began_ms: self.latest_ms };
        self.leading = Some(reign);
        self.stamped_at = now;
        self.heard_at = None;
        self.tick_at = now.after(TICK_INTERVAL);
        reign
    }

    /// This node has become a follower.
    pub(crate) const fn stop_leading(&mut self) {
        self.leading = None;
        self.heard_at = None;
    }

    /// The stamp of a command proposed now.
    pub(crate) fn stamp(&mut self, now: Micros) -> u64 {
        if let Some(Reign { began_at, began_ms }) = self.leading {
            self.stamped_at = now;
            let passed_ms = now.since(began_at).as_millis();
            let passed_ms = u64::try_from(passed_ms).unwrap_or(u64::MAX);
            self.observe(began_ms.saturating_add(passed_ms));
        }
        self.latest_ms
    }

    /// When a tick is due, if this node leads.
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

    /// A tick is being proposed.
    pub(crate) fn ticked(&mut self, now: Micros) {
        self.tick_at = now.after(TICK_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn cluster_time_goes_on_from_the_log_at_election_and_stands_still_without_a_leader() {
        let mut clock = ClusterClock::new(5_000);
        assert_eq!(clock.stamp(Micros(900 * SECOND)), 5_000, "no leader, no time");
        clock.start_leading(Micros(1_000 * SECOND));
        assert_eq!(clock.stamp(Micros(1_002 * SECOND)), 7_000, "two seconds of leading");
        clock.stop_leading();
        clock.observe(6_500);
        assert_eq!(clock.stamp(Micros(2_000 * SECOND)), 7_000, "never falls, stands still");
        clock.observe(9_000);
        clock.start_leading(Micros(3_000 * SECOND));
        assert_eq!(clock.stamp(Micros(3_001 * SECOND)), 10_000, "from the newest entry on");
    }

    #[test]
    fn a_follower_takes_over_the_time_of_its_leader_though_that_is_behind() {
        let mut clock = ClusterClock::new(5_000);
        clock.hear(Micros(0));
        clock.hear(Micros(2 * SECOND));
        clock.append(Micros(2 * SECOND), 6_000);
        clock.hear(Micros(3 * SECOND));
        clock.start_leading(Micros(9 * SECOND));
        assert_eq!(clock.stamp(Micros(10 * SECOND)), 8_000);
    }

    #[test]
    fn the_time_of_a_leader_that_logs_nothing_passes_for_who_hears_it() {
        let mut clock = ClusterClock::new(5_000);
        for heard_at in (100_000..=3_100_000).step_by(100) {
            clock.hear(Micros(heard_at));
        }
        clock.stop_leading();
        clock.hear(Micros(60 * SECOND));
        clock.hear(Micros(61 * SECOND));
        clock.start_leading(Micros(70 * SECOND));
        assert_eq!(
            clock.stamp(Micros(71 * SECOND)),
            10_000,
            "3 s of one leader, 1 s of the next, 1 s of leading"
        );
    }
}

//! [`HistoryPolicy`]: decides when old history is compacted.
//!
//! The leader applies its own settings and logs a compaction, as a client would, so all nodes reject the same reads
//! regardless of their settings. Every node samples the revision over cluster time, so that a new leader knows the
//! age of a revision. A node has no samples from before it started, and compacts that history once its start is old
//! enough.

use std::collections::VecDeque;

use kv_state::jobs::Applied;

use crate::config::HistoryConfig;

/// The number of samples per retention period. History may be kept for one sampling interval longer.
const SAMPLES: u32 = 60;

/// History is compacted in steps of the retained revisions divided by this number, because each step costs a log
/// entry and a durable edit in the engine.
const STEPS: u64 = 10;

/// The compaction schedule. Performs no I/O: the caller supplies progress.
#[derive(Debug)]
pub(crate) struct HistoryPolicy {
    revisions: u64,
    time_ms: u64,
    now_ms: u64,
    revision: u64,
    /// Pairs of cluster time and revision, oldest first.
    samples: VecDeque<(u64, u64)>,
    /// The compaction revision, including a compaction that is only proposed.
    oldest: u64,
}

impl HistoryPolicy {
    pub(crate) fn new(config: HistoryConfig, applied: &Applied) -> Self {
        let time_ms = u64::try_from(config.time.as_millis()).unwrap_or(u64::MAX);
        let (revisions, samples) = (config.revisions as u64, VecDeque::new());
        let mut policy = Self { revisions, time_ms, now_ms: 0, revision: 0, samples, oldest: 0 };
        policy.observe(applied);
        policy
    }

    /// Records the progress of the state machine.
    pub(crate) fn observe(&mut self, applied: &Applied) {
        self.now_ms = applied.cluster_time_ms;
        self.revision = applied.revision;
        self.oldest = self.oldest.max(applied.oldest_revision);
        let is_due = |(at_ms, _revision): &(u64, u64)| {
            self.now_ms.saturating_sub(*at_ms) >= self.time_ms / u64::from(SAMPLES)
        };
        if self.samples.back().is_none_or(is_due) {
            self.samples.push_back((self.now_ms, self.revision));
        }
        // Only the newest of the expired samples matters.
        while self.samples.get(1).is_some_and(|(at_ms, _revision)| self.is_old(*at_ms)) {
            self.samples.pop_front();
        }
    }

    const fn is_old(&self, at_ms: u64) -> bool {
        self.now_ms.saturating_sub(at_ms) >= self.time_ms
    }

    /// Returns the compaction revision that the revision limit allows, if that advances by at least one step.
    fn by_count(&self) -> Option<u64> {
        let oldest = self.revision.saturating_sub(self.revisions);
        (oldest >= self.oldest + (self.revisions / STEPS).max(1)).then_some(oldest)
    }

    /// Returns whether a compaction is only waiting for time to pass.
    pub(crate) fn is_pending(&self) -> bool {
        self.by_count().is_some()
    }

    /// Returns the revision to compact to, at most once. If disk space is low (`is_short`), the time limit is ignored.
    pub(crate) fn take_due(&mut self, is_short: bool) -> Option<u64> {
        let by_count = self.by_count()?;
        let by_time = self.samples.front().filter(|(at_ms, _revision)| self.is_old(*at_ms));
        let oldest = match by_time {
            _ if is_short => by_count,
            Some((_at_ms, revision)) => by_count.min(*revision),
            None => return None,
        };
        if oldest < self.oldest + (self.revisions / STEPS).max(1) {
            return None;
        }
        self.oldest = oldest;
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR_MS: u64 = 60 * 60 * 1000;

    fn policy(revisions: usize, time: Duration) -> HistoryPolicy {
        HistoryPolicy::new(HistoryConfig { revisions, time }, &Applied::default())
    }

    fn at(cluster_time_ms: u64, revision: u64) -> Applied {
        Applied { cluster_time_ms, revision, ..Applied::default() }
    }

    #[test]
    fn revision_limit_compacts_in_steps() {
        let mut policy = policy(1_000, Duration::ZERO);
        policy.observe(&at(1, 1_099));
        assert_eq!((policy.is_pending(), policy.take_due(false)), (false, None));
        policy.observe(&at(1, 1_100));
        assert_eq!((policy.is_pending(), policy.take_due(false)), (true, Some(100)));
        assert_eq!(
            (policy.is_pending(), policy.take_due(false)),
            (false, None),
            "proposed only once"
        );
        policy.observe(&Applied { oldest_revision: 1_500, ..at(1, 2_550) });
        assert_eq!(policy.take_due(false), None, "a client has compacted further");
        policy.observe(&at(1, 2_600));
        assert_eq!(policy.take_due(false), Some(1_600));
    }

    #[test]
    fn compaction_respects_both_limits() {
        let mut policy = policy(1_000, Duration::from_secs(3_600));
        // A thousand revisions a minute, for two hours.
        for minute in 0..=120 {
            policy.observe(&at(minute * 60_000, minute * 1_000));
            let Some(oldest) = policy.take_due(false) else { continue };
            let age_ms = minute * 60_000 - oldest * 60;
            assert!(age_ms >= HOUR_MS, "{oldest} was compacted after {age_ms} ms");
            assert!(
                age_ms <= HOUR_MS + 2 * HOUR_MS / u64::from(SAMPLES),
                "{oldest} stayed {age_ms} ms"
            );
        }
        assert!(policy.oldest >= 58_000, "{} at the end", policy.oldest);
        assert!(policy.samples.len() <= SAMPLES as usize + 2, "{} samples", policy.samples.len());
        // Writes almost stop. Age alone does not allow a compaction.
        policy.observe(&at(4 * HOUR_MS, 120_100));
        assert_eq!(policy.take_due(false), Some(119_100), "the last 1,000 revisions are kept");
        policy.observe(&at(9 * HOUR_MS, 120_150));
        assert_eq!((policy.is_pending(), policy.take_due(false)), (false, None));
    }

    #[test]
    fn restart_delays_compaction_unless_space_is_low() {
        let started = at(5 * HOUR_MS, 50_000);
        let config = HistoryConfig { revisions: 1_000, time: Duration::from_secs(3_600) };
        let mut policy = HistoryPolicy::new(config, &started);
        policy.observe(&at(6 * HOUR_MS - 1, 90_000));
        assert_eq!(
            (policy.is_pending(), policy.take_due(false)),
            (true, None),
            "it may be a minute old"
        );
        let mut short = HistoryPolicy::new(config, &started);
        short.observe(&at(5 * HOUR_MS, 90_000));
        assert_eq!(short.take_due(true), Some(89_000));
        policy.observe(&at(6 * HOUR_MS, 90_000));
        assert_eq!(policy.take_due(false), Some(50_000), "the revision at startup");
    }
}

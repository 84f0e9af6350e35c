//! [`HistoryPolicy`]: decides when old history is compacted.
//!
//! The leader applies its own settings and logs a compaction, as a client would, so all nodes reject the same reads
//! regardless of their settings. Every node samples the revision over cluster time, which no wrong clock can advance,
//! so that a new leader knows the age of a revision. For the history from before its start or its last snapshot, it has only
//! the stored times.
//!
//! A lack of space never compacts anything here. It only yields a [`Relief`], which the node measures before it proposes it.

use std::collections::VecDeque;

use kv_state::{StoredAges, jobs::Applied};
use kv_types::Revision;

use crate::config::{ChosenHistory, HistoryConfig};

/// The number of samples per retention period. History may be kept for one sampling interval longer.
const SAMPLES: u32 = 60;

/// History is compacted in steps of the retained revisions divided by this number, because each step costs a log
/// entry and a durable edit in the engine.
const STEPS: u64 = 10;

/// A lack of space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    /// The disk is low, so a default `history.time` may yield.
    pub(crate) on_disk: bool,
    /// The quota is nearly full, so a default `history.revisions` may yield.
    pub(crate) on_quota: bool,
}

/// How far a lack of space allows the history to be compacted ahead of the schedule. What the user has set is still kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Relief {
    /// The compaction revision for a short disk.
    pub for_disk: Option<Revision>,
    /// The compaction revision for a nearly full quota.
    pub for_quota: Option<Revision>,
}

/// The compaction schedule. Performs no I/O: the caller supplies progress.
#[derive(Debug)]
pub(crate) struct HistoryPolicy {
    revisions: u64,
    time_ms: u64,
    now_ms: u64,
    revision: Revision,
    /// Pairs of cluster time and revision, oldest first.
    samples: VecDeque<(u64, Revision)>,
    /// The compaction revision, including a compaction that is only proposed.
    oldest: Revision,
    chosen: ChosenHistory,
}

impl HistoryPolicy {
    pub(crate) fn new(config: HistoryConfig, applied: &Applied) -> Self {
        let time_ms = u64::try_from(config.time.as_millis()).unwrap_or(u64::MAX);
        let (revisions, samples) = (config.revisions as u64, VecDeque::new());
        let default = HistoryConfig::default();
        let chosen = ChosenHistory {
            revisions: Some(config.revisions).filter(|it| *it != default.revisions),
            has_time: config.time != default.time,
        };
        let (now_ms, revision, oldest) = (0, Revision::ZERO, Revision::ZERO);
        let mut policy = Self { revisions, time_ms, now_ms, revision, samples, oldest, chosen };
        policy.observe(applied);
        policy
    }

    /// Records which limits the user has set.
    pub(crate) fn choose(&mut self, chosen: ChosenHistory) {
        self.chosen.revisions = chosen.revisions.or(self.chosen.revisions);
        self.chosen.has_time |= chosen.has_time;
    }

    /// Records the progress of the state machine.
    pub(crate) fn observe(&mut self, applied: &Applied) {
        self.now_ms = applied.cluster_time_ms;
        self.revision = applied.revision;
        self.oldest = self.oldest.max(applied.oldest_revision);
        let is_due = |(at_ms, _revision): &(u64, Revision)| {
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

    /// Returns `oldest` if compacting to it advances by at least one step.
    fn whole_step(&self, oldest: Revision) -> Option<Revision> {
        (oldest >= self.oldest + (self.revisions / STEPS).max(1)).then_some(oldest)
    }

    /// Returns the compaction revision that the revision limit allows.
    fn by_count(&self) -> Option<Revision> {
        self.whole_step(self.revision - self.revisions)
    }

    /// Returns the compaction revision that the time limit allows. A stored time counts as old only if both the clock of the leader
    /// that logged the state and `unix_ms`, this node's own, say so.
    fn by_time(&self, stored: &StoredAges, unix_ms: Option<u64>) -> Revision {
        let sampled = self.samples.front().filter(|(at_ms, _revision)| self.is_old(*at_ms));
        let elapsed_ms = self.now_ms.saturating_sub(stored.cluster_time_ms);
        let now_ms = stored.unix_ms.saturating_add(elapsed_ms).min(unix_ms.unwrap_or(0));
        let is_old = |(_, at_ms): &&(Revision, u64)| now_ms.saturating_sub(*at_ms) >= self.time_ms;
        let stored = stored.revisions.iter().rfind(is_old);
        sampled
            .map_or(Revision::ZERO, |it| it.1)
            .max(stored.map_or(Revision::ZERO, |it| it.0))
            .min(self.revision)
    }

    /// Returns the compaction revision to which the number of revisions may yield.
    fn by_chosen_count(&self) -> Option<Revision> {
        // Without a time, the default number is all that keeps any history.
        let kept = self.chosen.revisions.map(|it| it as u64).or((self.time_ms > 0).then_some(0))?;
        let oldest = self.revision - kept;
        (kept < self.revisions && oldest > self.oldest).then_some(oldest)
    }

    /// Returns whether a compaction or a relief may be waiting only for time to pass.
    pub(crate) fn is_pending(&self, pressure: Pressure) -> bool {
        self.by_count().is_some() || pressure.on_quota && self.by_chosen_count().is_some()
    }

    /// Returns the revision to compact to, at most once.
    pub(crate) fn take_due(
        &mut self,
        stored: &StoredAges,
        unix_ms: Option<u64>,
    ) -> Option<Revision> {
        self.oldest = self.whole_step(self.by_count()?.min(self.by_time(stored, unix_ms)))?;
        Some(self.oldest)
    }

    /// Returns how far `pressure` allows the history to be compacted.
    pub(crate) fn relief(
        &self,
        pressure: Pressure,
        stored: &StoredAges,
        unix_ms: Option<u64>,
    ) -> Relief {
        let for_quota = self.by_chosen_count().filter(|_| pressure.on_quota);
        let for_quota = for_quota.map(|it| match self.time_ms {
            0 => it,
            _ => it.min(self.by_time(stored, unix_ms)),
        });
        Relief {
            for_disk: self.by_count().filter(|_| pressure.on_disk && !self.chosen.has_time),
            for_quota: for_quota.filter(|it| *it > self.oldest),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR_MS: u64 = 60 * 60 * 1000;

    const NONE: Pressure = Pressure { on_disk: false, on_quota: false };
    const DISK: Pressure = Pressure { on_disk: true, ..NONE };
    const QUOTA: Pressure = Pressure { on_quota: true, ..NONE };

    impl HistoryPolicy {
        fn due(&mut self) -> Option<u64> {
            self.take_due(&StoredAges::default(), None).map(|it| it.0)
        }

        fn relieve(&self, pressure: Pressure) -> Option<u64> {
            let relief = self.relief(pressure, &StoredAges::default(), None);
            relief.for_disk.max(relief.for_quota).map(|it| it.0)
        }
    }

    fn policy(revisions: usize, time: Duration) -> HistoryPolicy {
        HistoryPolicy::new(HistoryConfig { revisions, time }, &Applied::default())
    }

    fn at(cluster_time_ms: u64, revision: Revision) -> Applied {
        Applied { cluster_time_ms, revision, ..Applied::default() }
    }

    #[test]
    fn revision_limit_compacts_in_steps() {
        let mut policy = policy(1_000, Duration::ZERO);
        policy.observe(&at(1, Revision(1_099)));
        assert_eq!((policy.is_pending(NONE), policy.due()), (false, None));
        policy.observe(&at(1, Revision(1_100)));
        assert_eq!((policy.is_pending(NONE), policy.due()), (true, Some(100)));
        assert_eq!((policy.is_pending(NONE), policy.due()), (false, None), "proposed only once");
        policy.observe(&Applied { oldest_revision: Revision(1_500), ..at(1, Revision(2_550)) });
        assert_eq!(policy.due(), None, "a client has compacted further");
        policy.observe(&at(1, Revision(2_600)));
        assert_eq!(policy.due(), Some(1_600));
    }

    #[test]
    fn compaction_respects_both_limits() {
        let mut policy = policy(1_000, Duration::from_secs(3_600));
        // A thousand revisions a minute, for two hours.
        for minute in 0..=120 {
            policy.observe(&at(minute * 60_000, Revision(minute * 1_000)));
            let Some(oldest) = policy.due() else { continue };
            let age_ms = minute * 60_000 - oldest * 60;
            assert!(age_ms >= HOUR_MS, "{oldest} was compacted after {age_ms} ms");
            assert!(
                age_ms <= HOUR_MS + 2 * HOUR_MS / u64::from(SAMPLES),
                "{oldest} stayed {age_ms} ms"
            );
        }
        assert!(policy.oldest >= Revision(58_000), "{} at the end", policy.oldest);
        assert!(policy.samples.len() <= SAMPLES as usize + 2, "{} samples", policy.samples.len());
        // Writes almost stop. Age alone does not allow a compaction.
        policy.observe(&at(4 * HOUR_MS, Revision(120_100)));
        assert_eq!(policy.due(), Some(119_100), "the last 1,000 revisions are kept");
        policy.observe(&at(9 * HOUR_MS, Revision(120_150)));
        assert_eq!((policy.is_pending(NONE), policy.due()), (false, None));
    }

    #[test]
    fn restart_without_stored_times_delays_compaction_unless_space_is_low() {
        let started = at(5 * HOUR_MS, Revision(50_000));
        let config = HistoryConfig { revisions: 1_000, time: Duration::from_secs(3_600) };
        let mut policy = HistoryPolicy::new(config, &started);
        policy.observe(&at(6 * HOUR_MS - 1, Revision(90_000)));
        assert_eq!((policy.is_pending(NONE), policy.due()), (true, None), "it may be a minute old");
        let mut short = HistoryPolicy::new(config, &started);
        short.observe(&at(5 * HOUR_MS, Revision(90_000)));
        assert_eq!((short.due(), short.relieve(DISK)), (None, Some(89_000)));
        policy.observe(&at(6 * HOUR_MS, Revision(90_000)));
        assert_eq!(policy.due(), Some(50_000), "the revision at startup");
    }

    #[test]
    fn stored_time_counts_only_if_both_clocks_agree() {
        let config = HistoryConfig { revisions: 1_000, time: Duration::from_secs(3_600) };
        let due = |logged_hour: u64, own_hour: u64| {
            let revisions =
                Vec::from_iter((1..=5).map(|hour| (Revision(hour * 10_000), hour * HOUR_MS)));
            let stored =
                StoredAges { cluster_time_ms: 7, unix_ms: logged_hour * HOUR_MS, revisions };
            let mut policy = HistoryPolicy::new(config, &at(7, Revision(90_000)));
            policy.take_due(&stored, Some(own_hour * HOUR_MS))
        };
        assert_eq!([due(5, 5), due(5, 9_000), due(9_000, 5)], [Some(Revision(40_000)); 3]);
        assert_eq!(due(5, 0), None);
    }

    #[test]
    fn full_quota_may_override_the_default_number_of_revisions_but_not_the_time() {
        let mut policy = policy(100_000, Duration::from_secs(3_600));
        policy.observe(&at(HOUR_MS, Revision(200)));
        policy.observe(&at(2 * HOUR_MS - 1, Revision(300)));
        assert_eq!((policy.is_pending(QUOTA), policy.relieve(QUOTA)), (true, None));
        policy.observe(&at(2 * HOUR_MS, Revision(400)));
        assert_eq!([NONE, DISK, QUOTA].map(|it| policy.relieve(it)), [None, None, Some(200)]);
        assert_eq!(policy.due(), None, "it has yet to be measured");
    }

    #[test]
    fn no_pressure_overrides_what_the_user_has_set() {
        const HOUR: Duration = Duration::from_secs(3_600);
        // The first 150,000 of 200,000 revisions are an hour old, or none of them is.
        let relief = |(revisions, time), (chosen, has_time), age_ms| {
            let mut policy = policy(revisions, time);
            policy.choose(ChosenHistory { revisions: chosen, has_time });
            policy.observe(&at(HOUR_MS / 2, Revision(150_000)));
            policy.observe(&at(HOUR_MS / 2 + age_ms, Revision(200_000)));
            [QUOTA, DISK].map(|it| policy.relieve(it))
        };
        let (default, zero) = ((100_000, HOUR), Duration::ZERO);
        for (config, chosen, expected) in [
            (default, (None, false), [Some(150_000), Some(100_000)]),
            (default, (Some(100_000), false), [None, Some(100_000)]),
            (default, (None, true), [Some(150_000), None]),
            (default, (Some(100_000), true), [None, None]),
            // A program has changed the values.
            ((99_000, HOUR / 2), (None, false), [None, None]),
            ((100_000, zero), (None, true), [None, None]),
            // etcd's flags: by revisions, by time, and no compaction.
            ((1_000, zero), (Some(1_000), true), [None, None]),
            ((1_000, zero), (Some(10), true), [Some(199_990), None]),
            ((1_000, HOUR), (Some(0), true), [Some(150_000), None]),
            ((usize::MAX, zero), (Some(usize::MAX), true), [None, None]),
        ] {
            assert_eq!(relief(config, chosen, HOUR_MS), expected, "{config:?}, {chosen:?}");
        }
        assert_eq!(relief((1_000, HOUR), (Some(0), true), 1), [None, None]);
    }
}

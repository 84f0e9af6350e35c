//! [`Freshness`]: an upper bound on the age of a node's data.
//!
//! A message from the leader proves nothing about that age. It may have been under way for long, its sender may be deposed,
//! and the node may be unable to store or apply it. So the node regularly requests a read index, as a *probe*. Once that
//! index is applied, the state includes every write that was acknowledged before the probe began. Only the node's own clock
//! is involved.
//!
//! The probes also show whether a read is worth holding. Only time in which the node has run counts against it, so one that was
//! paused gets its chance to catch up.

use std::{collections::VecDeque, time::Duration};

use raft_core::{LogIndex, Micros};

use crate::Consensus;

/// The interval between probes, in heartbeats.
const INTERVAL_HEARTBEATS: u32 = 4;
/// The limit on confirmed probes whose index is not applied yet.
const CONFIRMED_MAX: usize = 64;
/// A large write stalls the apply on all nodes, so it counts as lag only after this many stall thresholds.
const APPLY_STALLS: u32 = 3;
/// A follower that is behind is stuck after this many stall thresholds without progress.
const STUCK_STALLS: u32 = 5;

/// The ability of a node to serve current data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lag {
    /// It is a follower that has long lacked committed entries, so another node would serve a read sooner.
    pub is_behind: bool,
    /// It also makes no progress.
    pub is_stuck: bool,
    /// The time since a quorum last confirmed a probe, or zero before the first.
    pub unconfirmed_for: Duration,
}

/// A probe with its read index.
#[derive(Clone, Copy, Debug)]
struct Confirmed {
    began_at: Micros,
    confirmed_at: Micros,
    index: LogIndex,
}

/// The probes of one node.
#[derive(Debug)]
pub struct Freshness {
    interval: Duration,
    stall: Duration,
    /// The start of the last probe.
    probed_at: Option<Micros>,
    is_probing: bool,
    confirmed: VecDeque<Confirmed>,
    current_at: Option<Micros>,
    observed_at: Micros,
    unconfirmed_for: Option<Duration>,
    /// The applied index and the number of snapshot chunks, and for how long they have stood still behind a probe.
    progress: (LogIndex, u64),
    still_for: Duration,
}

impl Freshness {
    /// Creates the state of a node whose data is of unknown age. `stall` is `raft.disk-stall`.
    #[must_use]
    pub fn new(heartbeat: Duration, stall: Duration) -> Self {
        Self {
            interval: heartbeat * INTERVAL_HEARTBEATS,
            stall,
            probed_at: None,
            is_probing: false,
            confirmed: VecDeque::new(),
            current_at: None,
            observed_at: Micros(0),
            unconfirmed_for: None,
            progress: (LogIndex(0), 0),
            still_for: Duration::ZERO,
        }
    }

    /// Begins a probe if one is due. The caller must then request a read index, and call [`Self::finish_probe`].
    pub fn begin_probe(&mut self, now: Micros) -> bool {
        let is_due =
            !self.is_probing && self.probed_at.is_none_or(|at| at.after(self.interval) <= now);
        if is_due {
            (self.probed_at, self.is_probing) = (Some(now), true);
        }
        is_due
    }

    /// Records the read index of the probe, or that it has failed.
    pub fn finish_probe(&mut self, now: Micros, index: Option<LogIndex>) {
        self.is_probing = false;
        if let Some((began_at, index)) = self.probed_at.zip(index) {
            self.unconfirmed_for = Some(Duration::ZERO);
            self.confirmed.truncate(CONFIRMED_MAX - 1);
            self.confirmed.push_back(Confirmed { began_at, confirmed_at: now, index });
        }
    }

    /// Returns the last time at which a state with the entries up to `applied` is known to have been current.
    pub fn current_at(&mut self, applied: LogIndex) -> Option<Micros> {
        while let Some(probe) = self.confirmed.pop_front_if(|probe| probe.index <= applied) {
            self.current_at = Some(probe.began_at);
        }
        self.current_at
    }

    /// Returns the lag of a node whose `progress` is its applied index and the number of snapshot chunks that it has received.
    pub fn lag<W>(
        &mut self,
        now: Micros,
        progress: (LogIndex, u64),
        consensus: &Consensus<W>,
    ) -> Lag {
        self.observe(now, progress, self.is_behind(now, consensus))
    }

    fn observe(&mut self, now: Micros, progress: (LogIndex, u64), is_behind: bool) -> Lag {
        let ran = now.since(std::mem::replace(&mut self.observed_at, now)).min(self.stall / 2);
        let is_still = std::mem::replace(&mut self.progress, progress) == progress
            && !self.confirmed.is_empty();
        self.still_for = if is_still { self.still_for + ran } else { Duration::ZERO };
        self.unconfirmed_for = self.unconfirmed_for.map(|it| it + ran);
        Lag {
            is_behind,
            is_stuck: is_behind && self.still_for >= self.stall * STUCK_STALLS,
            unconfirmed_for: self.unconfirmed_for.unwrap_or_default(),
        }
    }

    fn is_behind<W>(&self, now: Micros, consensus: &Consensus<W>) -> bool {
        let overdue = |limit| {
            self.confirmed.iter().take_while(move |it| it.confirmed_at.after(limit) <= now).last()
        };
        let Some(probe) = overdue(self.stall) else { return false };
        let status = consensus.core().status();
        status.leader != Some(status.id)
            && (status.durable < probe.index
                || consensus.core().is_apply_stalled()
                    && overdue(self.stall * APPLY_STALLS).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Micros {
        Micros(millis * 1_000)
    }

    fn freshness() -> Freshness {
        Freshness::new(Duration::from_millis(50), Duration::from_secs(1))
    }

    #[test]
    fn data_is_as_old_as_the_start_of_the_last_applied_probe() {
        let mut freshness = freshness();
        assert_eq!(freshness.current_at(LogIndex(9)), None, "the node has just started");
        assert!(freshness.begin_probe(ms(100)));
        assert!(!freshness.begin_probe(ms(5_000)), "the response is late");
        freshness.finish_probe(ms(5_000), Some(LogIndex(10)));
        assert_eq!(freshness.current_at(LogIndex(9)), None);
        assert_eq!(freshness.current_at(LogIndex(10)), Some(ms(100)));
        assert!(freshness.begin_probe(ms(5_000)));
        freshness.finish_probe(ms(5_100), None);
        assert!(!freshness.begin_probe(ms(5_100)), "it is too early");
        assert_eq!(freshness.current_at(LogIndex(99)), Some(ms(100)));
    }

    #[test]
    fn node_that_applies_nothing_keeps_few_probes_including_the_latest() {
        let mut freshness = freshness();
        for second in 1..=1_000 {
            assert!(freshness.begin_probe(ms(second * 1_000)));
            freshness.finish_probe(ms(second * 1_000), Some(LogIndex(second)));
        }
        assert_eq!(freshness.confirmed.len(), CONFIRMED_MAX);
        assert_eq!(freshness.current_at(LogIndex(1_000)), Some(ms(1_000_000)));
    }

    #[test]
    fn follower_is_stuck_only_after_running_without_progress() {
        let mut freshness = freshness();
        freshness.begin_probe(ms(0));
        freshness.finish_probe(ms(0), Some(LogIndex(1_000)));
        let paused = freshness.observe(ms(60_000), (LogIndex(0), 0), true);
        assert!(!paused.is_stuck && paused.unconfirmed_for < Duration::from_secs(1), "{paused:?}");
        let mut ticks = (601..).map(|tick| ms(tick * 100));
        let mut gets_stuck = |seconds: usize, applied, chunks| {
            let mut ticks = ticks.by_ref().take(10 * seconds);
            ticks.any(|now| freshness.observe(now, (LogIndex(applied), chunks), true).is_stuck)
        };
        assert!(!(1..10).any(|chunks| gets_stuck(4, 0, chunks)), "it receives a snapshot");
        assert!(!(1..10).any(|applied| gets_stuck(4, applied, 9)), "it applies the log");
        assert!(gets_stuck(2, 9, 9));
        assert!(!gets_stuck(1, 10, 9));
    }
}

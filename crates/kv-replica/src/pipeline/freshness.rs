//! [`Freshness`]: an upper bound on the age of a node's data.
//!
//! A message from the leader proves nothing about that age. It may have been under way for long, its sender may be deposed,
//! and the node may be unable to store or apply it. So the node regularly requests a read index, as a *probe*. Once that
//! index is applied, the state includes every write that was acknowledged before the probe began. Only the node's own clock
//! is involved.
//!
//! The probes also show how long a linearizable read would wait here: as long as a confirmed index takes to be applied.

use std::{collections::VecDeque, time::Duration};

use raft_core::{LogIndex, Micros};

use crate::Consensus;

/// The interval between probes, in heartbeats.
const INTERVAL_HEARTBEATS: u32 = 4;
/// A follower forwards reads once a confirmed index has waited this many heartbeats to be applied.
const FORWARD_HEARTBEATS: u32 = 2;
/// The limit on confirmed probes whose index is not applied yet.
const CONFIRMED_MAX: usize = 64;
/// A large write stalls the apply on all nodes, so it counts as lag only after this many stall thresholds.
const APPLY_STALLS: u32 = 3;

/// The ability of a node to serve current data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lag {
    /// It is a follower whose reads would wait, so the leader serves them sooner.
    pub delays_reads: bool,
    /// It is a follower that has long lacked committed entries.
    pub is_behind: bool,
    /// The time that the node has run since a quorum last confirmed a probe, or zero before the first.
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
    heartbeat: Duration,
    stall: Duration,
    /// The start of the last probe.
    probed_at: Option<Micros>,
    is_probing: bool,
    confirmed: VecDeque<Confirmed>,
    current_at: Option<Micros>,
    observed_at: Micros,
    unconfirmed_for: Option<Duration>,
}

impl Freshness {
    /// Creates the state of a node whose data is of unknown age. `stall` is `raft.disk-stall`.
    #[must_use]
    pub const fn new(heartbeat: Duration, stall: Duration) -> Self {
        Self {
            heartbeat,
            stall,
            probed_at: None,
            is_probing: false,
            confirmed: VecDeque::new(),
            current_at: None,
            observed_at: Micros(0),
            unconfirmed_for: None,
        }
    }

    /// Begins a probe if one is due. The caller must then request a read index, and call [`Self::finish_probe`].
    ///
    /// A probe that `joins_reads` shares their round and costs nothing, so it is due sooner.
    pub fn begin_probe(&mut self, now: Micros, joins_reads: bool) -> bool {
        let interval = self.heartbeat * if joins_reads { 1 } else { INTERVAL_HEARTBEATS };
        let is_due = !self.is_probing && self.probed_at.is_none_or(|at| at.after(interval) <= now);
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

    /// Returns the lag, as of the last call of [`Self::current_at`].
    pub fn lag<W>(&mut self, now: Micros, consensus: &Consensus<W>) -> Lag {
        let unconfirmed_for = self.observe(now);
        if !self.is_overdue(now) {
            return Lag { delays_reads: false, is_behind: false, unconfirmed_for };
        }
        let overdue = |limit| {
            self.confirmed.iter().take_while(move |it| it.confirmed_at.after(limit) <= now).last()
        };
        let status = consensus.core().status();
        let is_follower = status.leader != Some(status.id);
        let is_behind = overdue(self.stall).is_some_and(|probe| {
            status.durable < probe.index
                || consensus.core().is_apply_stalled()
                    && overdue(self.stall * APPLY_STALLS).is_some()
        });
        Lag { delays_reads: is_follower, is_behind: is_follower && is_behind, unconfirmed_for }
    }

    /// Returns whether a confirmed index has waited too long to be applied.
    fn is_overdue(&self, now: Micros) -> bool {
        let limit = self.heartbeat * FORWARD_HEARTBEATS;
        self.confirmed.front().is_some_and(|it| it.confirmed_at.after(limit) <= now)
    }

    /// Returns the time without a confirmation. A pause of the process counts little, so that the node gets its chance.
    fn observe(&mut self, now: Micros) -> Duration {
        let ran = now.since(std::mem::replace(&mut self.observed_at, now)).min(self.stall / 2);
        self.unconfirmed_for = self.unconfirmed_for.map(|it| it + ran);
        self.unconfirmed_for.unwrap_or_default()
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
        assert!(freshness.begin_probe(ms(100), false));
        assert!(!freshness.begin_probe(ms(5_000), false), "the response is late");
        freshness.finish_probe(ms(5_000), Some(LogIndex(10)));
        assert_eq!(freshness.current_at(LogIndex(9)), None);
        assert_eq!(freshness.current_at(LogIndex(10)), Some(ms(100)));
        assert!(freshness.begin_probe(ms(5_000), false));
        freshness.finish_probe(ms(5_100), None);
        assert!(!freshness.begin_probe(ms(5_100), false), "it is too early");
        assert_eq!(freshness.current_at(LogIndex(99)), Some(ms(100)));
    }

    #[test]
    fn node_that_applies_nothing_keeps_few_probes_including_the_latest() {
        let mut freshness = freshness();
        for second in 1..=1_000 {
            assert!(freshness.begin_probe(ms(second * 1_000), false));
            freshness.finish_probe(ms(second * 1_000), Some(LogIndex(second)));
        }
        assert_eq!(freshness.confirmed.len(), CONFIRMED_MAX);
        assert_eq!(freshness.current_at(LogIndex(1_000)), Some(ms(1_000_000)));
    }

    #[test]
    fn reads_are_overdue_after_two_heartbeats_and_until_their_index_is_applied() {
        let mut freshness = freshness();
        assert!(freshness.begin_probe(ms(0), true));
        freshness.finish_probe(ms(80), Some(LogIndex(10)));
        assert!(!freshness.is_overdue(ms(179)), "the round trip does not count");
        assert!(freshness.is_overdue(ms(180)));
        assert!(!freshness.begin_probe(ms(180), false));
        assert!(freshness.begin_probe(ms(180), true));
        freshness.current_at(LogIndex(10));
        assert!(!freshness.is_overdue(ms(180)));
    }

    #[test]
    fn pause_does_not_count_as_time_without_a_quorum() {
        let mut freshness = freshness();
        freshness.begin_probe(ms(0), false);
        freshness.finish_probe(ms(0), Some(LogIndex(1_000)));
        assert!(freshness.observe(ms(60_000)) < Duration::from_secs(1));
    }
}

//! [`Freshness`]: an upper bound on the age of a node's data.
//!
//! A message from the leader proves nothing about that age. It may have been under way for long, its sender may be deposed,
//! and the node may be unable to store or apply it. So the node regularly requests a read index, as a *probe*. Once that
//! index is applied, the state includes every write that was acknowledged before the probe began. Only the node's own clock
//! is involved.

use std::{collections::VecDeque, time::Duration};

use raft_core::{LogIndex, Micros};

use crate::Consensus;

/// The interval between probes, in heartbeats.
const INTERVAL_HEARTBEATS: u32 = 4;
/// The limit on confirmed probes whose index is not applied yet.
const CONFIRMED_MAX: usize = 64;
/// A large write stalls the apply on all nodes, so a follower gives up only after this many stall thresholds.
const APPLY_STALLS: u32 = 3;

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

    /// Returns whether this node is a follower that has long lacked committed entries, so that another node would serve a
    /// read sooner.
    #[must_use]
    pub fn is_behind<W>(&self, now: Micros, consensus: &Consensus<W>) -> bool {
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
}

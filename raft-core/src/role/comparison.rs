//! [`Comparisons`]: a slow leader's knowledge of whether another voter would do better.
//!
//! From inside, a saturated leader looks like a faulty one. Only a measurement of the machines tells them apart, which the driver
//! makes on request. It takes some of their capacity, so the requests back off while the load lasts.

use alloc::vec::Vec;
use core::time::Duration;

use super::Role;
use crate::{Config, Micros, NodeId, raft::Raft};

/// The first and the longest interval between requests, in stall thresholds. A result is valid for the first.
const INTERVAL_STALLS_MIN: u32 = 4;
const INTERVAL_STALLS_MAX: u32 = 32;

/// The result of a comparison.
#[derive(Debug)]
pub(super) struct Comparison {
    at: Micros,
    /// The voters that are clearly faster, and ready to lead.
    pub(super) faster: Vec<NodeId>,
    /// Whether the leader uses most of its processor.
    pub(super) is_busy: bool,
}

#[derive(Debug, Default)]
pub(super) struct Comparisons {
    latest: Option<Comparison>,
    is_requested: bool,
    needed_at: Micros,
    requested_at: Micros,
    interval: Duration,
}

impl Comparisons {
    /// Records that the leader is slow, and requests a comparison if one is due.
    pub(super) fn need(&mut self, now: Micros, config: &Config) {
        let shortest = config.persist_stall * INTERVAL_STALLS_MIN;
        self.latest.take_if(|it| now.since(it.at) >= shortest);
        if now.since(core::mem::replace(&mut self.needed_at, now)) >= shortest {
            self.interval = Duration::ZERO;
        }
        if now.since(self.requested_at) >= self.interval {
            self.interval =
                (self.interval * 2).clamp(shortest, config.persist_stall * INTERVAL_STALLS_MAX);
            (self.is_requested, self.requested_at) = (true, now);
        }
    }

    pub(super) const fn latest(&self) -> Option<&Comparison> {
        self.latest.as_ref()
    }
}

impl Raft {
    /// Like [`resign_when_slow`](Self::resign_when_slow), but only for a successor that the driver has found to be faster.
    pub const fn resign_when_outpaced(&mut self) {
        self.resign_when_slow();
        self.common.trials.needs_comparison = true;
    }

    /// Returns whether the driver should compare this leader with the other voters, and [report](Self::report_comparison) back.
    pub fn take_comparison_request(&mut self) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        core::mem::take(&mut leader.slowness.comparisons.is_requested)
    }

    /// Reports the voters that are clearly `faster` than this leader, and whether its processor `is_busy`.
    pub fn report_comparison(&mut self, now: Micros, faster: Vec<NodeId>, is_busy: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.slowness.comparisons.latest = Some(Comparison { at: now, faster, is_busy });
        }
    }
}

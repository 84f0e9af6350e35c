//! [`HeldWrites`]: writes that wait briefly at the leader until it is known whether there is space for them.
//!
//! Without this, a put that directly follows a compaction would be rejected because the space is a few milliseconds from being
//! free, and concurrent writers near the quota would be rejected on an estimate.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use kv_replica::{Admission, Consensus, Proposal};
use kv_state::adds_data;

use crate::node::handle::{pending::Waiter, shared::Shared};

/// A call waits for half of its remaining time, and at most this long.
const HOLD_MAX: Duration = Duration::from_secs(3);
const RECHECK: Duration = Duration::from_millis(10);
/// Beyond these limits, calls get their response at once.
const CALLS_MAX: usize = 1_024;
const BYTES_MAX: usize = 64 << 20;

/// The waiting calls, in order of arrival.
#[derive(Default)]
pub(crate) struct HeldWrites {
    calls: VecDeque<Call>,
    bytes: usize,
}

struct Call {
    proposals: Vec<Proposal<Waiter>>,
    bytes: usize,
    until: Instant,
}

impl HeldWrites {
    /// Passes the writes of one call to consensus, or holds them from the first one that has to wait.
    pub(crate) fn propose(
        &mut self,
        shared: &Shared,
        consensus: &mut Consensus<Waiter>,
        proposals: Vec<Proposal<Waiter>>,
        deadline: Instant,
    ) {
        let now = Instant::now();
        let until = now + HOLD_MAX.min(deadline.saturating_duration_since(now) / 2);
        self.submit(shared, consensus, proposals, until);
    }

    /// Passes on the calls that need not or cannot wait any longer.
    pub(crate) fn release(&mut self, shared: &Shared, consensus: &mut Consensus<Waiter>) {
        if self.calls.is_empty() {
            return;
        }
        let (now, must_wait) = (Instant::now(), is_undecided(shared, consensus));
        for call in std::mem::take(&mut self.calls) {
            if must_wait && now < call.until {
                self.calls.push_back(call);
            } else {
                self.bytes -= call.bytes;
                self.submit(shared, consensus, call.proposals, call.until);
            }
        }
    }

    /// Returns when [`release`](Self::release) is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.calls.is_empty()).then(|| Instant::now() + RECHECK)
    }

    fn submit(
        &mut self,
        shared: &Shared,
        consensus: &mut Consensus<Waiter>,
        proposals: Vec<Proposal<Waiter>>,
        until: Instant,
    ) {
        let has_capacity = self.calls.len() < CALLS_MAX && self.bytes < BYTES_MAX;
        let mut rest = proposals.into_iter();
        while let Some(next) = rest.next() {
            if has_capacity
                && is_undecided(shared, consensus)
                && Instant::now() < until
                && adds_data(&next.command)
            {
                let proposals: Vec<_> = std::iter::once(next).chain(rest).collect();
                let bytes = proposals.iter().map(|proposal| proposal.command.len()).sum();
                self.bytes += bytes;
                self.calls.push_back(Call { proposals, bytes, until });
                return;
            }
            consensus.queue(next);
        }
    }
}

fn is_undecided(shared: &Shared, consensus: &Consensus<Waiter>) -> bool {
    match consensus.admission() {
        Admission::Open => false,
        Admission::BookedUp => true,
        Admission::Full(_) => shared.capacity.is_reclaiming(shared.gate.applied().oldest_revision),
    }
}

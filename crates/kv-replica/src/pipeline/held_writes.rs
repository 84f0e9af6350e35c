//! [`HeldWrites`]: writes that wait briefly at the leader until it is known whether there is space for them, or until
//! its slow links have caught up.
//!
//! Without this, a put that directly follows a compaction would be rejected because the space is a few milliseconds from being
//! free, and concurrent writers near the quota would be rejected on an estimate.

use std::{collections::VecDeque, time::Duration};

use kv_state::adds_data;
use raft_core::Micros;

use crate::{
    consensus::{Admission, Consensus},
    io::Proposal,
};

/// A batch waits for half of its remaining time, and at most this long.
const HOLD_MAX: Duration = Duration::from_secs(3);
const RECHECK: Duration = Duration::from_millis(10);
/// Beyond these limits, batches get their response at once.
const BATCHES_MAX: usize = 1_024;
const BYTES_MAX: usize = 64 << 20;

/// The waiting batches, in order of arrival.
///
/// The methods take `is_reclaiming`, which returns whether a compaction may still free space.
#[derive(Debug)]
pub struct HeldWrites<W> {
    batches: VecDeque<Batch<W>>,
    bytes: usize,
}

#[derive(Debug)]
struct Batch<W> {
    proposals: Vec<Proposal<W>>,
    until: Micros,
    /// The end of its wait for the links, which leaves it time to commit over them.
    shed_at: Micros,
}

impl<W> Batch<W> {
    fn may_wait(&self, now: Micros, consensus: &Consensus<W>) -> bool {
        // The next leader may have faster links.
        let is_transferring = || consensus.core().status().transferring_to.is_some();
        now < self.until && (now < self.shed_at || !consensus.is_congested() || is_transferring())
    }

    fn bytes(&self) -> usize {
        self.proposals.iter().map(|proposal| proposal.command.len()).sum()
    }
}

impl<W> Default for HeldWrites<W> {
    fn default() -> Self {
        Self { batches: VecDeque::new(), bytes: 0 }
    }
}

impl<W> HeldWrites<W> {
    /// Queues a batch of writes in consensus, or holds them from the first one that has to wait.
    pub fn propose(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        proposals: Vec<Proposal<W>>,
        timeout: Duration,
        is_reclaiming: &impl Fn() -> bool,
    ) {
        let (until, shed_at) = (now.after(HOLD_MAX.min(timeout / 2)), now.after(timeout / 4));
        self.submit(now, consensus, Batch { proposals, until, shed_at }, is_reclaiming);
    }

    /// Queues the batches that need not or cannot wait any longer.
    pub fn release(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        is_reclaiming: &impl Fn() -> bool,
    ) {
        if self.batches.is_empty() {
            return;
        }
        let must_wait = is_undecided(consensus, is_reclaiming);
        for batch in std::mem::take(&mut self.batches) {
            if must_wait && batch.may_wait(now, consensus) {
                self.batches.push_back(batch);
            } else {
                self.bytes -= batch.bytes();
                self.submit(now, consensus, batch, is_reclaiming);
            }
        }
    }

    /// Returns when [`release`](Self::release) is due.
    #[must_use]
    pub fn deadline(&self, now: Micros) -> Option<Micros> {
        (!self.batches.is_empty()).then(|| now.after(RECHECK))
    }

    fn submit(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        batch: Batch<W>,
        is_reclaiming: &impl Fn() -> bool,
    ) {
        let may_wait = batch.may_wait(now, consensus);
        let Batch { proposals, until, shed_at } = batch;
        let may_hold = may_wait && self.batches.len() < BATCHES_MAX && self.bytes < BYTES_MAX;
        let mut rest = proposals.into_iter();
        while let Some(next) = rest.next() {
            if may_hold && is_undecided(consensus, is_reclaiming) && adds_data(&next.command) {
                let held = Batch {
                    proposals: std::iter::once(next).chain(rest).collect(),
                    until,
                    shed_at,
                };
                self.bytes += held.bytes();
                self.batches.push_back(held);
                return;
            }
            consensus.queue(next);
        }
    }
}

fn is_undecided<W>(consensus: &Consensus<W>, is_reclaiming: &impl Fn() -> bool) -> bool {
    match consensus.admission() {
        Admission::Open => false,
        Admission::BookedUp => true,
        Admission::Full(_) => is_reclaiming(),
    }
}

//! [`HeldWrites`]: writes that wait at the leader until it is known whether there is space for them, or until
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

/// A batch waits for space for half of its remaining time, and at most this long.
const HOLD_MAX: Duration = Duration::from_secs(3);
const RECHECK: Duration = Duration::from_millis(10);
/// Beyond these limits, batches get their response at once.
const BATCHES_MAX: usize = 16_384;
const BYTES_MAX: usize = 64 << 20;

/// The waiting batches, in order of arrival, except that those without the time to commit go last.
///
/// The methods take `is_reclaiming`, which returns whether a compaction may still free space.
#[derive(Debug)]
pub struct HeldWrites<W> {
    /// Returns whether a write is dropped instead of queued, because its caller has gone.
    is_abandoned: fn(&W) -> bool,
    batches: Vec<Batch<W>>,
    bytes: usize,
    /// The last time that the batches were checked for their deadlines.
    checked_at: Micros,
}

#[derive(Debug)]
struct Batch<W> {
    proposals: VecDeque<Proposal<W>>,
    /// The end of its wait for space.
    until: Micros,
    deadline: Micros,
}

/// The cause of a wait.
#[derive(Clone, Copy)]
enum Wait {
    Space,
    Links,
    /// The links are full, but the next leader's are faster.
    Successor,
}

impl<W> Batch<W> {
    fn may_wait(&self, now: Micros, wait: Wait, consensus: &Consensus<W>) -> bool {
        match wait {
            Wait::Space => now < self.until,
            Wait::Successor => now < self.deadline,
            Wait::Links => self.can_commit_in_time(now, consensus),
        }
    }

    fn can_commit_in_time(&self, now: Micros, consensus: &Consensus<W>) -> bool {
        let bytes = self.proposals.front().map_or(0, |it| it.command.len());
        let needed = consensus.core().congested_commit_time(bytes).unwrap_or_default();
        now.after(needed + needed / 4) < self.deadline
    }

    fn bytes(&self) -> usize {
        self.proposals.iter().map(|proposal| proposal.command.len()).sum()
    }
}

impl<W> Default for HeldWrites<W> {
    fn default() -> Self {
        Self::new(|_waiter| false)
    }
}

impl<W> HeldWrites<W> {
    /// Creates an empty queue that drops the writes whose waiter `is_abandoned`.
    #[must_use]
    pub const fn new(is_abandoned: fn(&W) -> bool) -> Self {
        Self { is_abandoned, batches: Vec::new(), bytes: 0, checked_at: Micros(0) }
    }

    /// Queues a batch of writes in consensus, or holds them from the first one that has to wait.
    pub fn propose(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        proposals: Vec<Proposal<W>>,
        timeout: Duration,
        is_reclaiming: &impl Fn() -> bool,
    ) {
        let (until, deadline) = (now.after(HOLD_MAX.min(timeout / 2)), now.after(timeout));
        self.submit(
            now,
            consensus,
            Batch { proposals: proposals.into(), until, deadline },
            is_reclaiming,
        );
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
        let mut wait = wait_of(consensus, is_reclaiming);
        if wait.is_some() && now < self.checked_at.after(RECHECK) {
            return;
        }
        self.checked_at = now;
        // A write that commits too late takes the bandwidth from one that could succeed, so it gets only what those leave.
        let (timely, late): (Vec<_>, Vec<_>) =
            self.batches.drain(..).partition(|batch| batch.can_commit_in_time(now, consensus));
        for batch in timely.into_iter().chain(late) {
            if wait.is_some_and(|wait| batch.may_wait(now, wait, consensus)) {
                self.batches.push(batch);
            } else {
                self.bytes -= batch.bytes();
                self.submit(now, consensus, batch, is_reclaiming);
                wait = wait_of(consensus, is_reclaiming);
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
        mut batch: Batch<W>,
        is_reclaiming: &impl Fn() -> bool,
    ) {
        let has_room = self.batches.len() < BATCHES_MAX && self.bytes < BYTES_MAX;
        batch.proposals.retain(|it| !(self.is_abandoned)(&it.waiter));
        while let Some(next) = batch.proposals.front() {
            let wait =
                wait_of(consensus, is_reclaiming).filter(|_| has_room && adds_data(&next.command));
            if wait.is_some_and(|wait| batch.may_wait(now, wait, consensus)) {
                self.bytes += batch.bytes();
                return self.batches.push(batch);
            }
            batch.proposals.drain(..1).for_each(|next| consensus.queue(next));
        }
    }
}

/// Returns what a write that adds data has to wait for.
fn wait_of<W>(consensus: &Consensus<W>, is_reclaiming: &impl Fn() -> bool) -> Option<Wait> {
    match consensus.admission() {
        Admission::Open => None,
        Admission::BookedUp if !consensus.is_congested() => Some(Wait::Space),
        Admission::BookedUp if consensus.core().status().transferring_to.is_some() => {
            Some(Wait::Successor)
        }
        Admission::BookedUp => Some(Wait::Links),
        Admission::Full(_) => is_reclaiming().then_some(Wait::Space),
    }
}

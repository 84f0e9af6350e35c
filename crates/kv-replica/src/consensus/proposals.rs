//! [`Proposals`]: the writes that wait for consensus, and their batches.

use std::{collections::VecDeque, time::Duration};

use bytes::{Bytes, BytesMut};
use kv_state::{adds_data, command};
use raft_core::{Input, Micros, RoleKind, Status, Ticket};

use super::{
    Consensus,
    linger::{Linger, Load},
    pending::Pending,
};
use crate::io::Proposal;

/// The approximate size of a proposal batch. The core accepts or rejects a batch as a whole.
const BATCH_BYTES: usize = 256 << 10;

/// The writes from their arrival until they are handed to the applier, by stage.
#[derive(Debug)]
pub(super) struct Proposals<W> {
    /// Not yet passed to the core.
    pub(super) queued: Vec<Proposal<W>>,
    /// Batches passed to the core, whose outcome arrives with the next flush. The flag is `return_previous`.
    submitted: VecDeque<(Ticket, Vec<(bool, W)>)>,
    /// In the log.
    pub(super) pending: Pending<W>,
    pub(super) linger: Linger,
    len_max: usize,
    /// The last time that a write was rejected because the links were full.
    pub(super) shed_at: Option<Micros>,
}

impl<W> Proposals<W> {
    pub(super) fn new(len_max: usize, linger_max: Duration) -> Self {
        let (queued, submitted, pending) = (Vec::new(), VecDeque::new(), Pending::new());
        Self { queued, submitted, pending, linger: Linger::new(linger_max), len_max, shed_at: None }
    }

    pub(super) fn len(&self) -> usize {
        let submitted: usize = self.submitted.iter().map(|(_ticket, waiters)| waiters.len()).sum();
        self.queued.len() + submitted + self.pending.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= self.len_max
    }

    pub(super) fn take_submitted(&mut self, ticket: Ticket) -> Option<Vec<(bool, W)>> {
        let at = self.submitted.iter().position(|(submitted, _waiters)| *submitted == ticket)?;
        self.submitted.remove(at).map(|(_ticket, waiters)| waiters)
    }

    pub(super) fn take_all(&mut self) -> Vec<W> {
        let mut waiters = self.pending.take_all();
        waiters.extend(self.queued.drain(..).map(|proposal| proposal.waiter));
        let submitted = self.submitted.drain(..).flat_map(|(_ticket, waiters)| waiters);
        waiters.extend(submitted.map(|(_previous, waiter)| waiter));
        waiters
    }
}

impl<W> Consensus<W> {
    /// Returns whether a further write would wait too long for the links to the followers.
    pub(crate) fn is_congested(&self) -> bool {
        let queued = || self.proposals.queued.iter().map(|it| it.command.len()).sum::<usize>();
        self.raft.proposal_capacity().is_some_and(|capacity| queued() >= capacity)
    }

    /// Stamps the queued proposals and passes them to the core in batches.
    pub(super) fn propose_queued(&mut self, now: Micros) {
        if !self.log_baseline(now) {
            return;
        }
        let internal = self.take_internal_commands(now);
        if internal.is_empty() && self.lingers(now) {
            return;
        }
        self.proposals.linger.release(now);
        if internal.is_empty() && self.proposals.queued.is_empty() {
            return;
        }
        self.reject_queued_if_full();
        let stamp_ms = self.stamp_ms(now);
        for (command, waiter) in self.take_clock_command(now, stamp_ms).into_iter().chain(internal)
        {
            self.propose_internal(now, stamp_ms, [command], waiter);
        }
        let mut queued = std::mem::take(&mut self.proposals.queued);
        let mut rest = queued.drain(..);
        while !rest.as_slice().is_empty() {
            // The log's cache keeps the block and counts only its length, so it must have no spare capacity.
            let (mut count, mut bytes) = (0, 0);
            while let Some(proposal) = rest.as_slice().get(count).filter(|_| bytes < BATCH_BYTES) {
                (count, bytes) = (count + 1, bytes + command::STAMP_BYTES + proposal.command.len());
            }
            let (mut sizes, mut waiters) = (Vec::with_capacity(count), Vec::with_capacity(count));
            let mut block = BytesMut::with_capacity(bytes);
            for proposal in rest.by_ref().take(count) {
                let before = block.len();
                command::stamp_into(stamp_ms, &proposal.command, &mut block);
                sizes.push(block.len() - before);
                waiters.push((proposal.return_previous, proposal.waiter));
            }
            let mut block = block.freeze();
            let commands = sizes.into_iter().map(|size| block.split_to(size)).collect();
            let ticket = self.ticket();
            self.proposals.submitted.push_back((ticket, waiters));
            self.raft.step(now, Input::Propose { ticket, commands });
        }
        drop(rest);
        self.proposals.queued = queued;
    }

    /// Returns the cluster time for new commands.
    pub(super) fn stamp_ms(&mut self, now: Micros) -> u64 {
        self.clock.stamp(now).unwrap_or_else(|| self.logged_time_ms())
    }

    /// Passes commands of this node's own to the core, as one batch. The waiter belongs to the first.
    pub(super) fn propose_internal(
        &mut self,
        now: Micros,
        stamp_ms: u64,
        commands: impl IntoIterator<Item = Bytes>,
        waiter: Option<W>,
    ) {
        let stamp = |command: Bytes| command::stamped(stamp_ms, &command);
        let (ticket, commands) = (self.ticket(), commands.into_iter().map(stamp).collect());
        let waiters = waiter.map(|waiter| (false, waiter)).into_iter().collect();
        self.proposals.submitted.push_back((ticket, waiters));
        self.raft.step(now, Input::Propose { ticket, commands });
    }

    /// Rejects the queued proposals that add data, if the store is full.
    ///
    /// A node that does not lead, or is transferring leadership, queues them regardless, for the core to redirect. It may
    /// have become the leader since, or given up the transfer.
    fn reject_queued_if_full(&mut self) {
        if let Some(error) = self.full_error() {
            let rejected =
                self.proposals.queued.extract_if(.., |proposal| adds_data(&proposal.command));
            self.rejected.extend(rejected.map(|proposal| (proposal.waiter, error.clone())));
        }
    }

    /// Returns whether the queued proposals wait for a larger batch.
    fn lingers(&mut self, now: Micros) -> bool {
        let queued = &self.proposals.queued;
        if queued.is_empty() {
            return false;
        }
        let bytes: usize = queued.iter().map(|proposal| proposal.command.len()).sum();
        let Status { role, commit, durable, last, .. } = self.raft.status();
        let load = Load {
            queued: queued.len(),
            uncommitted: last.index.0 - commit.0,
            is_syncing: durable.max(commit) < last.index,
        };
        role == RoleKind::Leader && bytes < BATCH_BYTES && self.proposals.linger.holds(now, load)
    }
}

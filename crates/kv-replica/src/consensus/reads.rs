//! [`Reads`]: the linearizable reads that wait for a read index.

use std::collections::BTreeMap;

use raft_core::{Input, Micros, Ticket};

use super::Consensus;

/// The reads from their arrival until a quorum has confirmed their index.
#[derive(Debug)]
pub(super) struct Reads<W> {
    /// Not yet passed to the core.
    pub(super) queued: Vec<W>,
    submitted: BTreeMap<Ticket, Vec<W>>,
    /// The number of reads in `submitted`.
    submitted_len: usize,
    pub(super) len_max: usize,
}

impl<W> Reads<W> {
    pub(super) const fn new(len_max: usize) -> Self {
        Self { queued: Vec::new(), submitted: BTreeMap::new(), submitted_len: 0, len_max }
    }

    pub(super) const fn len(&self) -> usize {
        self.queued.len() + self.submitted_len
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len() >= self.len_max
    }

    fn submit(&mut self, ticket: Ticket) {
        self.submitted_len += self.queued.len();
        self.submitted.insert(ticket, std::mem::take(&mut self.queued));
    }

    pub(super) fn take_submitted(&mut self, ticket: Ticket) -> Vec<W> {
        let waiters = self.submitted.remove(&ticket).unwrap_or_default();
        self.submitted_len -= waiters.len();
        waiters
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = W> {
        self.submitted_len = 0;
        self.queued.drain(..).chain(std::mem::take(&mut self.submitted).into_values().flatten())
    }

    pub(super) fn check_count(&self) {
        let (actual, counted) =
            (self.submitted.values().map(Vec::len).sum::<usize>(), self.submitted_len);
        assert!(actual == counted, "{actual} reads are waiting, but {counted} are counted");
    }
}

impl<W> Consensus<W> {
    /// Requests one read index for all queued reads, and one confirmation for all lease requests. They share a round.
    pub(super) fn read_queued(&mut self, now: Micros) {
        if !self.lease_requests.queued.is_empty() {
            let ticket = self.ticket();
            self.lease_requests.submit(ticket);
            self.raft.confirm_leadership(now, ticket);
        }
        if self.reads.queued.is_empty() {
            return;
        }
        let ticket = self.ticket();
        self.reads.submit(ticket);
        self.raft.step(now, Input::Read { ticket });
    }
}

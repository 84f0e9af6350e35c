//! Error responses for waiting callers.

use kv_state::jobs::ApplyJob;
use kv_types::{Fault, Overload};
use raft_core::{NodeId, Reject, RoleKind, Term};

use super::{Consensus, RETRY_AFTER_MS};
use crate::io::Outputs;

impl<W> Consensus<W> {
    pub(super) fn overloaded(&self, cause: Overload) -> Fault {
        Fault::Saturated { node: self.node_id, cause, retry_after_ms: RETRY_AFTER_MS }
    }

    pub(super) fn outcome_unknown(&self) -> Fault {
        Fault::OutcomeUnknown {
            node: self.node_id,
            reason: "leadership was lost before the entry was known to be committed".to_owned(),
        }
    }

    pub(super) fn not_leader(&self, hint: Option<NodeId>) -> Fault {
        let node = self.node_id;
        let Some(hint) = hint.filter(|hint| *hint != self.node_id) else {
            return Fault::NoLeader { node };
        };
        let hint_addr = self.membership.nodes().get(&hint).map(|info| info.client_addr.clone());
        let hint_addr = hint_addr.filter(|address| !address.is_empty());
        Fault::NotLeader { node, hint: Some(hint), hint_addr }
    }

    /// Translates the rejection of a request, for which the core has the given `queue`.
    pub(super) fn rejection(&self, reject: Reject, queue: Overload) -> Fault {
        let node = self.node_id;
        match reject {
            Reject::NotLeader { hint } => self.not_leader(hint),
            Reject::Overloaded => self.overloaded(queue),
            // The next leader is not known yet.
            Reject::NoQuorum | Reject::Transferring { .. } => Fault::NoLeader { node },
            Reject::Empty => Fault::BadInput { reason: "an empty batch".to_owned() },
            Reject::Halted => Fault::Storage { node, reason: "the node has stopped".to_owned() },
            // Only changes and transfers are rejected this way; see `changes::refusal`.
            Reject::Change(error) => Fault::BadInput { reason: error.to_string() },
            Reject::Transfer(error) => Fault::BadInput { reason: error.to_string() },
        }
    }

    /// After a loss of leadership, fails the callers whose entries are not known to be committed.
    pub(super) fn fail_lost_proposals(&mut self, out: &mut Outputs<W>) {
        if self.proposals.pending.len() == 0
            || self.role.role == RoleKind::Leader && out.events.is_empty()
        {
            return;
        }
        let status = self.raft.status();
        let current = match status.role {
            RoleKind::Leader => status.ballot.term,
            RoleKind::Follower
            | RoleKind::PreCandidate
            | RoleKind::Candidate
            | RoleKind::Halted => Term(u64::MAX),
        };
        let error = self.outcome_unknown();
        for waiter in self.proposals.pending.take_lost(current, status.commit) {
            self.rejected.push((waiter, error.clone()));
        }
    }

    /// Fails all waiting callers with the fatal error, and discards every other output.
    pub(super) fn stop(&mut self, out: &mut Outputs<W>) {
        let Some(failure) = self.failure.clone() else { return };
        out.send.clear();
        out.log.clear();
        out.fetch.clear();
        out.snapshot.clear();
        out.reads_ready.drain(..).for_each(|ready| self.reads.queued.extend(ready.waiters));
        for job in out.apply.drain(..) {
            if let ApplyJob::Entries { waiters, .. } = job {
                let unknown = self.outcome_unknown();
                self.rejected.extend(waiters.into_iter().map(|w| (w.waiter, unknown.clone())));
            }
        }
        let unknown = Fault::Storage { node: self.node_id, reason: failure.to_string() };
        let mut waiting = self.proposals.take_all();
        waiting.extend(self.levels.raises.drain(..).map(|raise| raise.waiter));
        waiting.extend(self.reads.take_all());
        waiting.extend(self.changes.take_all());
        waiting.extend(self.lease_requests.take_all());
        self.rejected.extend(waiting.into_iter().map(|waiter| (waiter, unknown.clone())));
        if !self.failure_reported {
            self.failure_reported = true;
            out.fatal = Some(failure);
        }
    }
}

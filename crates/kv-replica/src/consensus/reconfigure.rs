//! Membership changes.

use raft_core::Micros;

use super::Consensus;
use crate::membership::named::Plan;

impl<W> Consensus<W> {
    /// Like [`ConsensusInput::ChangeMembership`](crate::ConsensusInput::ChangeMembership), with names and URLs.
    pub fn change_membership(&mut self, now: Micros, plan: Plan, waiter: W) {
        self.now = self.now.max(now);
        let ticket = self.ticket();
        self.changes.push(ticket, Some(plan.change.clone()), waiter);
        if self.failure.is_none() {
            self.raft.change_membership(now, ticket, &plan.change, plan.attributes);
        }
    }
}

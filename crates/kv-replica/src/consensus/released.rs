//! The released methods of [`Consensus`], as adapters of [`ReplicaInput`] and [`Outbox`].

use kv_types::legacy;
use raft_core::Micros;

use super::Consensus;
use crate::{
    io::{ConsensusInput, Outbox, Outputs, ReplicaInput},
    membership::named::Plan,
    repair::RepairReport,
};

impl<W> Consensus<W> {
    /// Processes one input. Never blocks, and produces no output until the next flush.
    ///
    /// `now` must be monotonic. Pass in all queued inputs first, since a heartbeat may be among them, then
    /// [`ConsensusInput::Timer`] if [`Consensus::deadline`] has passed. Then call [`Consensus::flush`].
    pub fn handle(&mut self, now: Micros, input: ConsensusInput<W>) {
        self.input(now, input.into());
    }

    /// Lists one lease. Call it like [`handle`](Self::handle).
    pub fn look_up_lease(&mut self, now: Micros, lease: u64, waiter: W) {
        self.input(now, ReplicaInput::LookUpLease { lease, waiter });
    }

    /// Like [`ConsensusInput::ChangeMembership`], with names and URLs.
    pub fn change_membership(&mut self, now: Micros, plan: Plan, waiter: W) {
        self.input(now, ReplicaInput::ChangeMembership { plan, waiter });
    }

    /// Processes the result of [`Repairer::round`](crate::Repairer::round), like an input.
    pub fn on_repair(&mut self, now: Micros, report: RepairReport) {
        self.input(now, ReplicaInput::Repair(report));
    }

    /// Batches the pending work and appends the resulting outputs to `out`.
    pub fn flush(&mut self, now: Micros, out: &mut Outputs<W>) {
        let mut outbox = Outbox::default();
        self.flush_into(now, out, &mut outbox);
        out.send.extend(outbox.packets.into_iter().map(Into::into));
        let outcomes = outbox.outcomes.into_iter();
        out.answers.extend(outcomes.map(|(waiter, outcome)| (waiter, legacy::answer(outcome))));
    }
}

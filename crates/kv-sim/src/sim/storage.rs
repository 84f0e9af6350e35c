//! Degraded storage: stalled apply, uniformly slow disks and an exceeded quota.
//!
//! In half of the runs these faults are mixed with all others, and the safety invariants have to hold:
//! * I35: a leader over its quota logs no write that adds data, and no other write is refused for lack of space.
//!
//! Every write passes through the server's `HeldWrites`, which may delay it near the quota.
//!
//! Progress can be required only if nothing else is wrong, so some runs end with a [`Drill`] of one fault:
//! * L11: if all disks are slow, writes succeed and the leader stays.
//! * L12: a leader that cannot apply transfers leadership.
//! * L13: over the quota, writes that free space succeed, and writes resume when the quota is lifted.

use std::time::Duration;

use kv_replica::{Proposal, ReplicaInput, Usage};
use kv_types::{
    Condition, Fault, OrderedOperation, OrderedTransaction, Outcome, Request, Response,
    WriteOperation, WriteRequest, only,
};
use raft_core::Voters;

use super::decisions::{Feature, Withheld};
use super::event::Event;
use super::node::{Node, Token};
use super::plan::{FaultKind, Plan, PlannedFault};
use super::random::Random;
use super::world::World;
use super::{Sabotage, put};
use crate::history::{ClientId, may_put};

/// In microseconds.
const SECOND: u64 = 1_000_000;

/// The time that a drill waits for a response or a new leader.
const TIMEOUT: u64 = 15 * SECOND;

/// A fault that is injected into a cluster that has recovered from all others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drill {
    /// L11.
    SlowDisks,
    /// L12.
    StalledApply,
    /// L13.
    Quota,
}

impl Plan {
    pub(super) fn add_storage_faults(&mut self, seed: u64, withheld: &Withheld) {
        let mut random = Random::new(seed ^ 0x5354_4f52_4147_4521);
        if random.chance(500) || withheld.feature(Feature::StorageFaults) {
            return;
        }
        self.drill = Some(*random.pick(&[Drill::SlowDisks, Drill::StalledApply, Drill::Quota]));
        for _ in 0..random.between(2, 5) {
            let kind = *random.pick(&[
                FaultKind::ApplyStalls,
                FaultKind::LeaderApplyStalls,
                FaultKind::LeaderApplyStalls,
                FaultKind::AllAppliesStall,
                FaultKind::AllDisksSlow,
                FaultKind::Quota,
            ]);
            let (at, seed) = (random.below(self.fault_time * 3 / 4), random.any());
            self.faults.push(PlannedFault { at, kind, seed });
        }
    }
}

/// Returns whether a write may add data. Written independently of the server's classification.
fn adds_data(operation: &WriteOperation) -> bool {
    may_put(operation)
        || matches!(
            operation,
            WriteOperation::GrantLease { .. }
                | WriteOperation::GrantLeaseAs { .. }
                | WriteOperation::Import(_)
        )
}

impl World {
    /// Stops the appliers of `nodes` for up to several lease TTLs. Their logs are still written.
    pub(super) fn stall_apply(&mut self, nodes: &[usize], random: &mut Random) {
        let until = self.now + random.between(SECOND / 4, 3 * SECOND);
        for &node in nodes {
            self.counts.apply_stalls += 1;
            let stalled = &mut self.nodes[node].apply_stalled_until;
            *stalled = until.max(*stalled);
        }
    }

    /// Slows down every log sync on every node for a few syncs.
    pub(super) fn slow_all_disks(&mut self, random: &mut Random) {
        self.counts.all_disks_slow += 1;
        let delay = random.between(SECOND / 10, 3 * SECOND / 2);
        for node in 0..self.nodes.len() {
            self.nodes[node].sync_delay = delay;
            self.schedule(3 * delay, Event::HealDisk { node });
        }
    }

    /// Gives every node a quota that it has exceeded, or is about to.
    pub(super) fn impose_quota(&mut self, length: u64, random: &mut Random) {
        let room = *random.pick(&[0, 500, 5_000]);
        for node in 0..self.nodes.len() {
            self.nodes[node].quota = (self.nodes[node].disk.used() + room).saturating_sub(1);
            self.schedule(length, Event::HealDisk { node });
        }
    }

    /// Reports the usage to consensus, as the server does on each turn. Returns whether the quota is exceeded.
    ///
    /// The bytes on the disk stand in for the size of the engine.
    pub(super) fn measure_usage(&mut self, node: usize) -> bool {
        let node = &mut self.nodes[node];
        let used = if node.quota > 0 { node.disk.used() } else { 0 };
        if let Some(machine) = &mut node.machine
            && self.sabotage != Sabotage::QuotaIgnored
        {
            machine.consensus.set_usage(Usage::new(used, node.quota));
        }
        used > node.quota
    }

    /// Passes a batch of writes to consensus through the held writes.
    pub(super) fn propose(&mut self, node: usize, proposals: Vec<Proposal<Token>>) {
        let (local, timeout) =
            (self.local(node), Duration::from_micros(self.plan.attempt_timeout.max));
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let is_reclaiming = self.now < machine.reclaims_until;
        let was_empty = machine.held.deadline(local).is_none();
        machine.held.propose(local, &mut machine.consensus, proposals, timeout, &|| is_reclaiming);
        self.counts.holds += u64::from(was_empty && machine.held.deadline(local).is_some());
    }

    /// Releases the held writes that are due, as the server does on each turn.
    pub(super) fn release_writes(&mut self, node: usize, boot: u64, is_over_quota: bool) {
        let local = self.local(node);
        let Some(machine) = &mut self.nodes[node].machine else { return };
        if machine.held.deadline(local).is_none() || self.sabotage == Sabotage::HeldWritesForgotten
        {
            return;
        }
        if !is_over_quota {
            // A write that arrived over the quota and was held may be admitted now.
            self.over_quota
                .retain(|token| self.waiting.get(token).is_some_and(|it| it.node != node));
        }
        let is_reclaiming = self.now < machine.reclaims_until;
        let before = machine.consensus.status().waiting_proposals;
        machine.held.release(local, &mut machine.consensus, &|| is_reclaiming);
        let is_admitted = machine.consensus.status().waiting_proposals > before;
        self.counts.holds_admitted += u64::from(is_admitted);
        self.counts.holds_rejected +=
            u64::from(!is_admitted && machine.held.deadline(local).is_none());
        // A leader that is transferring leaves the rejection to the core. Flush before a timer can end the transfer.
        self.flush(node, boot);
    }

    /// Marks the writes in `input` that a node over its quota must not log. Returns whether there are any.
    pub(super) fn expect_refusals(&mut self, node: usize, input: &ReplicaInput<Token>) -> bool {
        let ReplicaInput::Propose(proposals) = input else { return false };
        let before = self.over_quota.len();
        for proposal in proposals.iter().filter(|_| self.checkers.leads(node)) {
            if let Some(waiting) = self.waiting.get(&proposal.waiter)
                && let Request::Write(write) = &waiting.call.request
                && adds_data(&write.operation)
            {
                self.over_quota.insert(proposal.waiter);
            }
        }
        self.over_quota.len() > before
    }

    /// Checks I35 for a response that a node is about to send.
    pub(super) fn check_admission(
        &mut self,
        node: usize,
        token: Token,
        answer: &Outcome<Response>,
    ) {
        let must_be_refused = self.over_quota.remove(&token);
        let Some(waiting) = self.waiting.get(&token) else { return };
        let Request::Write(WriteRequest { operation, .. }) = &waiting.call.request else { return };
        let is_refused =
            matches!(answer, Err(Fault::DiskFull { .. } | Fault::QuotaExceeded { .. }));
        self.counts.refused_over_quota += u64::from(must_be_refused && is_refused);
        if must_be_refused && waiting.applying.is_some() {
            self.fail(format!("I35: node {node} is over its quota and logs {operation:?}"));
        } else if is_refused && !adds_data(operation) {
            self.fail(format!("I35: node {node} has no space for {operation:?}"));
        }
    }

    /// Runs the plan's drill, if it has one.
    pub(super) fn run_drill(&mut self) {
        let (Some(drill), Some(leader)) = (self.plan.drill, self.leader()) else { return };
        self.trace.line(self.now, || format!("drill: {drill:?}"));
        let result = match drill {
            Drill::SlowDisks => self.drill_slow_disks(leader),
            Drill::StalledApply => self.drill_stalled_apply(leader),
            Drill::Quota => self.drill_quota(leader),
        };
        self.check(result);
        self.nodes.iter_mut().for_each(Node::heal_storage);
    }

    fn drill_slow_disks(&mut self, leader: usize) -> Result<(), String> {
        self.counts.slow_disk_drills += 1;
        // For ten stall thresholds after its links were slow, a leader limits its backlog, whatever delays it.
        let calm = (11 * self.plan.raft.persist_stall).as_micros();
        self.run_for(calm.try_into().unwrap_or(u64::MAX));
        let terms = self.checkers.terms_led();
        // Longer than the time after which a leader's log counts as stalled.
        let delay = self.random.between(6 * SECOND / 5, 2 * SECOND);
        self.nodes.iter_mut().for_each(|node| node.sync_delay = delay);
        for round in 0..2 {
            let answer = self.drill_write(leader, put("drill", &format!("slow-{round}")));
            if !matches!(answer, Some(Ok(_))) || self.checkers.terms_led() != terms {
                let elected = self.checkers.terms_led() - terms;
                return Err(format!(
                    "L11: with slow disks a write ends with {answer:?}, after {elected} elections"
                ));
            }
        }
        Ok(())
    }

    fn drill_stalled_apply(&mut self, leader: usize) -> Result<(), String> {
        if !matches!(self.checkers.membership().1.voters(), Voters::Uniform(all) if all.len() > 1) {
            return Ok(());
        }
        self.counts.stalled_apply_drills += 1;
        self.nodes[leader].apply_stalled_until = u64::MAX;
        let blocked = put("drill", "stalled");
        self.history.invoke(ClientId(u32::MAX), blocked.clone());
        self.post(leader, &blocked);
        let successor = |world: &Self| world.leader().filter(|next| *next != leader);
        self.run_until(TIMEOUT, |world| successor(world).is_some());
        let Some(next) = successor(self) else {
            return Err(format!("L12: node {leader} cannot apply and has no successor"));
        };
        match self.drill_write(next, put("drill", "resumed")) {
            Some(Ok(_)) => Ok(()),
            answer => Err(format!("L12: a write at the successor ends with {answer:?}")),
        }
    }

    fn drill_quota(&mut self, leader: usize) -> Result<(), String> {
        self.counts.quota_drills += 1;
        let write = |operation| Request::Write(WriteRequest { tag: None, operation });
        let stored = [put("drill", "full"), put("drill-2", "also full")];
        for request in stored {
            self.expect_success(leader, request)?;
        }
        self.nodes.iter_mut().for_each(|node| node.quota = 1);
        let answer = self.drill_write(leader, put("drill", "too much"));
        if !matches!(answer, Some(Err(Fault::DiskFull { .. } | Fault::QuotaExceeded { .. }))) {
            return Err(format!("L13: over the quota a put ends with {answer:?}"));
        }
        let (key, condition) = ("drill".into(), Condition::Value("full".into()));
        let then = vec![OrderedOperation::Delete(only(&"drill-2".into()))];
        let freeing = [
            WriteOperation::RegisterSession,
            WriteOperation::Delete { key, condition, return_previous: false },
            WriteOperation::Compact { revision: self.checkers.model.revision() },
            WriteOperation::Ordered(OrderedTransaction { then, ..Default::default() }),
        ];
        for operation in freeing {
            self.expect_success(leader, write(operation))?;
        }
        self.nodes.iter_mut().for_each(|node| node.quota = 0);
        self.expect_success(leader, put("drill", "recovered"))
    }

    fn expect_success(&mut self, node: usize, request: Request) -> Result<(), String> {
        match self.drill_write(node, request.clone()) {
            Some(Ok(response)) if !matches!(response, Response::Refused { .. }) => Ok(()),
            answer => Err(format!("L13: {request:?} ends with {answer:?}")),
        }
    }

    /// Sends a write once, and records it in the history.
    fn drill_write(&mut self, node: usize, request: Request) -> Option<Outcome<Response>> {
        let id = self.history.invoke(ClientId(u32::MAX), request.clone());
        let answer = self.ask(node, &request, TIMEOUT);
        match &answer {
            Some(Ok(response)) => self.history.answer(id, response.clone()),
            Some(Err(Fault::DiskFull { .. } | Fault::QuotaExceeded { .. })) => {
                self.history.no_effect(id)
            }
            Some(Err(_)) | None => {}
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::calls::{Call, Caller, Waiting};
    use crate::sim::node::node_id;
    use crate::sim::{Options, get};

    /// A leader leaves the writes that arrive during a transfer to the core, but they linger, and may outlast the transfer.
    #[test]
    fn a_failed_transfer_admits_no_write_over_the_quota() {
        let mut plan = Plan::calm(3);
        plan.raft.commit_delay = Duration::from_millis(2);
        let mut world = World::new(plan, Random::new(1), &Options::default());
        world.start_all();
        world.run_for(2 * SECOND);
        let leader = world.leader().unwrap();
        // Nothing commits, so proposals linger, and no follower can catch up for the transfer.
        let followers = [1, 2].map(|offset| (leader + offset) % 3);
        followers.iter().for_each(|node| world.nodes[*node].sync_delay = 2 * SECOND);
        world.history.invoke(ClientId(u32::MAX), put("key", "in flight"));
        world.post(leader, &put("key", "in flight"));
        world.run_for(SECOND / 50);
        world.nodes[leader].quota = 1;
        let logged = world.status(leader).unwrap().last_index;
        let (to, waiter) = (Some(node_id(followers[0])), Token(u64::MAX));
        let call = Call::new(Caller::Probe, u64::MAX, get("transfer"), 0);
        world.waiting.insert(waiter, Waiting { node: leader, call, via: None, applying: None });
        let inbox = &mut world.nodes[leader].machine.as_mut().unwrap().inbox;
        inbox.push_back(ReplicaInput::TransferLeader { to, waiter });
        for _ in 0..800 {
            world.post(leader, &put("key", "too much"));
            world.run_for(SECOND / 1_000);
        }
        assert_eq!(world.leader(), Some(leader));
        assert!(world.counts.refused_over_quota > 0, "the transfer has ended");
        assert_eq!((world.status(leader).unwrap().last_index, world.failure), (logged, None));
    }
}

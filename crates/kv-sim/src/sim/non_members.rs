//! Situations that ordinary faults rarely produce, in a quarter of the runs: responses that reach a deposed leader, and
//! messages from non-members.
//!
//! A read is linearizable only if leadership is confirmed by responses to messages sent after the read began. To test
//! that older responses confirm nothing, they must arrive late, but before the old leader steps down. So they are
//! delayed while the followers lose their connections to the leader and elect another.

use std::sync::Arc;

use kv_replica::ReplicaInput;
use raft_core::{Envelope, LogIndex, LogPos, Message, Micros, ProbeId, ReadSeq, Term, VoteKind};

use super::event::Event;
use super::node::node_id;
use super::plan::{FaultKind, Plan, PlannedFault};
use super::random::Random;
use super::world::World;

/// The position of a node that does not exist.
pub(super) const NON_MEMBER: usize = 998;

/// The maximum delay in microseconds, just below the 300 ms of silence after which a leader steps down.
const HELD_MAX: u64 = 290_000;

impl Plan {
    /// Adds these faults. Uses its own generator, so that other runs are unaffected.
    pub(super) fn add_non_members(&mut self, seed: u64) {
        if seed % 4 != 2 {
            return;
        }
        let mut random = Random::new(seed ^ 0x5354_5241_4e47_4552);
        for _ in 0..random.between(4, 12) {
            let kind = *random.pick(&[FaultKind::AnswersHeld, FaultKind::NonMember]);
            let (at, seed) = (random.below(self.fault_time), random.any());
            self.faults.push(PlannedFault { at, kind, seed });
        }
    }
}

impl World {
    /// Delays the responses to the leader, and cuts its outgoing links shortly afterwards.
    pub(super) fn hold_answers(&mut self, random: &mut Random) {
        let Some(leader) = self.leader() else { return };
        self.counts.answers_held += 1;
        let until = self.now + random.between(HELD_MAX / 2, HELD_MAX);
        for other in (0..self.nodes.len()).filter(|&other| other != leader) {
            self.network.clog(other, leader, until);
        }
        let parted = PlannedFault { at: 0, kind: FaultKind::LeaderUnheard, seed: random.any() };
        self.schedule(random.between(1_000, HELD_MAX / 4), Event::Fault { planned: parted });
    }

    /// Drops the leader's messages, and closes its peers' connections to it.
    pub(super) fn disconnect_leader(&mut self, length: u64) {
        let Some(leader) = self.leader() else { return };
        for other in (0..self.nodes.len()).filter(|&other| other != leader) {
            self.network.set_cut(leader, other, true);
            let boot = self.nodes[other].boot;
            let input = Box::new(ReplicaInput::PeerDisconnected(node_id(leader)));
            self.schedule(1, Event::Input { node: other, boot, input });
        }
        self.schedule(length.max(HELD_MAX), Event::HealNetwork);
    }

    /// Sends a node a message from an unknown id that would block elections, or halt the node, if it were accepted.
    pub(super) fn send_from_non_member(&mut self, node: usize, random: &mut Random) {
        let Some(status) = self.status(node) else { return };
        if status.membership.nodes().is_empty() {
            // A joining node knows no members yet.
            return;
        }
        self.counts.non_members += 1;
        let beyond = u64::MAX - random.below(3);
        let next = status.term.0 + 1 + random.below(2);
        let last = LogPos { term: status.term, index: LogIndex(status.last_index.0 + 1) };
        let kind = *random.pick(&[VoteKind::Pre, VoteKind::Real, VoteKind::Transfer]);
        let (term, msg) = match random.below(4) {
            0 => (beyond, Message::Vote { kind, last }),
            1 => (next, Message::Vote { kind, last }),
            2 => (next, Message::Removed { at: LogIndex(1) }),
            _ => {
                let heartbeat = Message::Append {
                    prev: LogPos::default(),
                    entries: Arc::new([]),
                    commit: LogIndex(beyond),
                    probe: ProbeId(beyond),
                    sent_at: Micros(beyond),
                    read: ReadSeq(beyond),
                };
                (beyond, heartbeat)
            }
        };
        let envelope =
            Envelope { from: node_id(NON_MEMBER), to: node_id(node), term: Term(term), msg };
        self.trace
            .line(self.now, || format!("node {node} receives from a non-member: {envelope:?}"));
        let (boot, input) = (self.nodes[node].boot, Box::new(ReplicaInput::Message(envelope)));
        self.schedule(1, Event::Input { node, boot, input });
    }
}

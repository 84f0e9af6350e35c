//! Carries Raft's messages from one node to another.

use kv_replica::ReplicaInput;
use raft_core::{Envelope, Message};

use super::event::Event;
use super::node::position;
use super::non_members::NON_MEMBER;
use super::trace::brief;
use super::world::World;

impl World {
    pub(super) fn send(&mut self, from: usize, envelope: Envelope) {
        let checked = self.checkers.send(from, &envelope);
        self.check(checked);
        let to = position(envelope.to);
        if to == NON_MEMBER {
            return;
        }
        if to >= self.nodes.len() {
            self.fail(format!("node {from} sends to an unknown node: {envelope:?}"));
            return;
        }
        let delays = self.carry(from, to);
        self.trace.line(self.now, || {
            let delivery = if delays.is_empty() { ", lost" } else { "" };
            format!("{from} → {to} term {} {}{delivery}", envelope.term, brief(&envelope))
        });
        let is_cut = delays.is_empty() && self.network.is_cut(from, to);
        if (is_cut || self.nodes[to].machine.is_none()) && self.random.chance(100) {
            let boot = self.nodes[from].boot;
            let input = Box::new(ReplicaInput::PeerUnreachable(envelope.to));
            self.schedule(1, Event::Input { node: from, boot, input });
        }
        if is_cut && self.random.chance(20) {
            self.break_connection(from, to);
        }
        let (bytes, is_bulk) = (raft_rpc::wire_bytes(&envelope), envelope.msg.is_ordered());
        for delay in delays {
            let delay = delay + self.network.transmit(self.now, from, to, bytes, is_bulk);
            self.schedule(delay, Event::Message { node: to, envelope: envelope.clone() });
        }
    }

    pub(super) fn receive(&mut self, node: usize, envelope: Envelope) {
        // The server drops the entries that are queued for a slow link when their leader steps down.
        let from = position(envelope.from);
        if matches!(envelope.msg, Message::Append { .. })
            && from < self.nodes.len()
            && self.network.bandwidth(from, node).is_some()
            && !self.checkers.leads(from)
        {
            return;
        }
        if let Some(machine) = &mut self.nodes[node].machine {
            machine.inbox.push_back(ReplicaInput::Message(envelope));
            self.wake_soon(node);
        }
    }
}

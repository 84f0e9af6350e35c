//! [`Elections`]: infers the cause of each election from the messages of consensus, for the metrics and the timeline.

use kv_replica::ReplicaStatus;
use kv_telemetry::Telemetry;
use raft_core::{Envelope, Message, NodeId, RoleChange, Term, VoteKind};

use crate::base::{events::EventKind, local::LocalNode};

/// What this node has seen of the latest elections.
#[derive(Debug, Default)]
pub(super) struct Elections {
    /// The last terms with a request for votes, without and with a transfer of leadership.
    unplanned: Term,
    transferred: Term,
    /// The last term whose leader is known, that leader, and whether its connection has closed.
    led: Term,
    leader: Option<NodeId>,
    is_disconnected: bool,
    /// The last terms in which this node was asked to transfer its leadership, and has done so.
    asked: Term,
    handed_over: Term,
}

impl Elections {
    /// Observes a message in either direction.
    pub(super) fn on_message(&mut self, message: &Envelope, telemetry: &Telemetry) {
        let Message::Vote { kind, .. } = message.msg else { return };
        match kind {
            VoteKind::Real if message.term > self.unplanned => {
                self.unplanned = message.term;
                telemetry.metrics.unplanned_elections.add(1);
            }
            VoteKind::Transfer => self.transferred = self.transferred.max(message.term),
            VoteKind::Real | VoteKind::Pre => {}
        }
    }

    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.is_disconnected |= self.leader == Some(peer);
    }

    pub(super) const fn on_transfer_request(&mut self, term: Term) {
        self.asked = term;
    }

    /// Returns whether `message` is the first by which this node transfers its leadership.
    pub(super) fn begins_handover(&mut self, message: &Envelope) -> bool {
        matches!(message.msg, Message::TimeoutNow { .. })
            && std::mem::replace(&mut self.handed_over, message.term) < message.term
    }

    /// Records why this node, which is in `status`, hands over to `to`. Only it can know.
    pub(super) fn record_handover(&self, local: &LocalNode, status: &ReplicaStatus, to: NodeId) {
        let (reason, is_planned) = match status {
            _ if local.lifecycle.is_stopping() => ("because it is stopping", true),
            _ if self.asked == status.term => ("on request", true),
            _ if !status.membership.is_voter(local.id) => ("because it is no longer a voter", true),
            ReplicaStatus { space: Some(_), .. } => ("because its disk is full", false),
            ReplicaStatus { damage: Some(_), .. } => ("because its data is damaged", false),
            ReplicaStatus { is_stalled: true, .. } => ("because its disk has stalled", false),
            _ => ("because it commits or applies slowly", false),
        };
        let text = format!("node {} hands over to node {to} {reason}", local.id);
        match is_planned {
            true => local.events.add(EventKind::Election, &text),
            false => local.events.add_incident(EventKind::Election, &text),
        }
    }

    /// Records a new leader, unless this node has missed its election.
    pub(super) fn on_role(
        &mut self,
        local: &LocalNode,
        RoleChange { term, leader, .. }: RoleChange,
    ) {
        let Some(leader) = leader.filter(|_| term > self.led) else { return };
        let (former, was_disconnected) =
            (self.leader.replace(leader), std::mem::take(&mut self.is_disconnected));
        self.led = term;
        let elected = format!("node {leader} leads in term {}", term.0);
        match former {
            _ if term == self.transferred => {
                local.events.add(EventKind::Election, &format!("{elected}, after a handover"));
            }
            _ if term != self.unplanned && leader != local.id => {}
            None => local.events.add(EventKind::Election, &format!("{elected}, after a start")),
            Some(former) => {
                let cause = match was_disconnected {
                    true => format!("the connection to node {former} closed"),
                    false => format!("node {former} lost contact with a quorum"),
                };
                local
                    .events
                    .add_incident(EventKind::Election, &format!("{elected}, because {cause}"));
            }
        }
    }
}

//! The public items that release 0.4.0 added to `raft_core`.

mod root {
    use raft_core::Attributes;

    use raft_core::{Membership, MembershipChange, Micros, NodeId, Raft, Ticket};
    use std::collections::BTreeMap;

    calls! {
        Membership::with_attributes(it: Membership, given: impl IntoIterator<Item = (NodeId, Attributes)>) ->
            Membership;
        Membership::attributes(it: &Membership) -> &BTreeMap<NodeId, Attributes>;
        Raft::change_membership(it: &mut Raft, now: Micros, ticket: Ticket, change: &MembershipChange, attributes:
            Vec<(NodeId, Attributes)>);
        Raft::transfer_when_apply_stalls(it: &mut Raft);
        Raft::is_apply_stalled(it: &Raft) -> bool;
    }

    structs! {
        Attributes { name: String, peer_urls: Vec<String>, client_urls: Vec<String>, promote_when_ready: bool }
    }

    traits! {
        Clone, PartialEq, Eq, std::fmt::Debug, Default, Send => Attributes;
    }
}

//! Plans the membership changes that involve names and URLs.

use std::collections::BTreeMap;

use kv_types::{ChangeRefusal, MemberUpdate, NewMember};
use raft_core::{
    Attributes, ChangeError, Membership, MembershipChange, NodeChange, NodeId, NodeInfo,
};

use crate::membership::{
    address::MEMBERS_MAX,
    urls::{check_name, main_address, peer_addresses, url_address},
};

/// A membership change, and the attributes that are replaced with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The change. It is empty if there is nothing to do.
    pub change: MembershipChange,
    /// The new attributes of members that the change names.
    pub attributes: Vec<(NodeId, Attributes)>,
}

impl From<MembershipChange> for Plan {
    fn from(change: MembershipChange) -> Self {
        Self { change, attributes: Vec::new() }
    }
}

impl Plan {
    /// Returns the id for the next node that is added.
    pub(crate) fn next_id(&self, membership: &Membership) -> Result<NodeId, String> {
        let is_addition = |it: &&NodeChange| matches!(it, NodeChange::AddLearner { .. });
        let added = self.change.0.iter().filter(is_addition).count();
        if self.remaining(membership).count() + added >= MEMBERS_MAX {
            return Err(format!("a cluster has at most {MEMBERS_MAX} members"));
        }
        let id = membership.highest_id().get().checked_add(added as u64 + 1);
        id.and_then(NodeId::new).ok_or_else(|| "no node id is left".to_owned())
    }

    /// Returns the members that the plan does not remove.
    fn remaining<'a>(&'a self, membership: &'a Membership) -> impl Iterator<Item = NodeId> + 'a {
        let ids = membership.nodes().keys().copied();
        ids.filter(|id| !self.change.0.contains(&NodeChange::Remove(*id)))
    }

    pub(crate) fn add(
        &mut self,
        membership: &Membership,
        new: &NewMember,
    ) -> Result<(), ChangeRefusal> {
        let peer_addr = main_address(&new.peer_urls)?;
        if !new.name.is_empty() {
            check_name(&new.name)?;
        }
        let info = NodeInfo { peer_addr, client_addr: String::new(), storage_id: new.storage_id };
        let attributes = Attributes {
            name: new.name.clone(),
            peer_urls: new.peer_urls.clone(),
            client_urls: Vec::new(),
            promote_when_ready: new.promote_when_ready,
        };
        let is_same_node = |id: NodeId| {
            membership.nodes().get(&id) == Some(&info)
                && membership.attributes().get(&id) == Some(&attributes)
        };
        // An earlier attempt added this node, and it has not started yet.
        if self.remaining(membership).any(is_same_node) {
            return Ok(());
        }
        let id = self.next_id(membership)?;
        self.check_unused(membership, id, &new.peer_urls, &[])?;
        let is_manual =
            |id: &&NodeId| !membership.attributes().get(id).is_some_and(|it| it.promote_when_ready);
        let learners = membership.learners().iter().filter(is_manual).count() as u64;
        if let Some(max) =
            new.learners_max.filter(|max| !new.promote_when_ready && learners >= *max)
        {
            return Err(ChangeRefusal::TooManyLearners { limit: max });
        }
        self.change.0.push(NodeChange::AddLearner { id, info });
        self.attributes.push((id, attributes));
        Ok(())
    }

    pub(crate) fn update(
        &mut self,
        membership: &Membership,
        id: NodeId,
        update: &MemberUpdate,
        leaving: &[NodeId],
    ) -> Result<(), ChangeRefusal> {
        let known = membership.nodes().get(&id);
        let known = known.ok_or_else(|| ChangeError::NotMember(id).to_string())?;
        let before = membership.attributes().get(&id).cloned().unwrap_or_default();
        let (mut info, mut attributes) = (known.clone(), before.clone());
        if !update.name.is_empty() {
            check_name(&update.name)?;
            attributes.name.clone_from(&update.name);
        }
        if !update.peer_urls.is_empty() {
            info.peer_addr = main_address(&update.peer_urls)?;
            self.check_unused(membership, id, &update.peer_urls, leaving)?;
            attributes.peer_urls.clone_from(&update.peer_urls);
        }
        // Members may share a client URL, such as that of a load balancer.
        if !update.client_urls.is_empty() {
            info.client_addr = main_address(&update.client_urls)?;
            attributes.client_urls.clone_from(&update.client_urls);
        }
        if info != *known || attributes != before {
            self.change.0.push(NodeChange::SetInfo { id, info });
            self.attributes.push((id, attributes));
        }
        Ok(())
    }

    /// Keeps a learner that was to be promoted automatically without a vote.
    pub(crate) fn cancel_promotion(&mut self, membership: &Membership, id: NodeId) {
        if let Some(attributes) =
            membership.attributes().get(&id).filter(|it| it.promote_when_ready)
            && let Some(info) = membership.nodes().get(&id).cloned()
        {
            self.change.0.push(NodeChange::SetInfo { id, info });
            self.attributes
                .push((id, Attributes { promote_when_ready: false, ..attributes.clone() }));
        }
    }

    /// Checks that the members in `moved` end up at different peer addresses.
    pub(crate) fn check_distinct(
        &self,
        membership: &Membership,
        moved: &[NodeId],
    ) -> Result<(), ChangeRefusal> {
        let planned = |id: NodeId| {
            self.change.0.iter().rev().find_map(|change| {
                let NodeChange::SetInfo { id: changed, info } = change else { return None };
                (*changed == id).then_some(info)
            })
        };
        let mut taken = BTreeMap::new();
        for &id in moved {
            let Some(info) = planned(id).or(membership.nodes().get(&id)) else { continue };
            if let Some(other) = taken.insert(&info.peer_addr, id).filter(|other| *other != id) {
                return Err(ChangeRefusal::PeerUrlInUse {
                    url: info.peer_addr.clone(),
                    owner: other,
                });
            }
        }
        Ok(())
    }

    /// Checks that no member other than `id` and those that are `leaving` has the address of one of `urls`.
    fn check_unused(
        &self,
        membership: &Membership,
        id: NodeId,
        urls: &[String],
        leaving: &[NodeId],
    ) -> Result<(), ChangeRefusal> {
        for url in urls {
            let address = url_address(url)?;
            let has_it = |other: &NodeId| {
                *other != id
                    && !leaving.contains(other)
                    && peer_addresses(membership, *other).contains(&address)
            };
            let is_it = |url: &String| url_address(url).is_ok_and(|it| it == address);
            let planned = self.attributes.iter().find(|(_, it)| it.peer_urls.iter().any(is_it));
            if let Some(other) = self.remaining(membership).find(has_it).or(planned.map(|it| it.0))
            {
                return Err(ChangeRefusal::PeerUrlInUse { url: url.clone(), owner: other });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{Growing, MemberChange};
    use raft_core::codec;

    use super::*;
    use crate::plan_with_attributes;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn alone() -> Membership {
        let info =
            NodeInfo { peer_addr: "a:1".into(), client_addr: "a:2".into(), storage_id: Some(1) };
        Membership::of_voters(BTreeMap::from([(id(1), info)])).unwrap()
    }

    fn add(url: &str, promote_when_ready: bool) -> MemberChange {
        let (peer_urls, learners_max) = (vec![url.to_owned()], Some(1));
        MemberChange::AddByUrls(Growing(NewMember {
            peer_urls,
            promote_when_ready,
            learners_max,
            ..NewMember::default()
        }))
    }

    /// Applies `changes`, and passes the result through the codec.
    fn apply(before: &Membership, changes: &[MemberChange]) -> Result<Membership, ChangeRefusal> {
        let Plan { change, attributes } = plan_with_attributes(before, changes)?;
        if change.0.is_empty() {
            return Ok(before.clone());
        }
        let first = before.changed_by(&change).unwrap().with_attributes(attributes);
        let after = first.leave_joint().unwrap_or(first);
        let mut bytes = Vec::new();
        codec::encode_membership_into(&after, &mut bytes);
        assert_eq!(codec::decode_membership(bytes.into()).unwrap(), after);
        Ok(after)
    }

    #[test]
    fn additions_are_idempotent_and_checked() {
        let two = apply(&alone(), &[add("https://b:1", false)]).unwrap();
        assert_eq!(two.nodes()[&id(2)].client_addr, "");
        assert_eq!(apply(&two, &[add("https://b:1", false)]).unwrap(), two);
        let in_use = |url: &str, owner| Err(ChangeRefusal::PeerUrlInUse { url: url.into(), owner });
        assert_eq!(
            apply(&two, &[add("http://a:1", true)]),
            in_use("http://a:1", NodeId::new(1).unwrap())
        );
        let too_many = Err(ChangeRefusal::TooManyLearners { limit: 1 });
        assert_eq!(apply(&two, &[add("http://c:1", false)]), too_many);
        let twice = [add("http://c:1", true), add("https://c:1", true)];
        assert_eq!(apply(&two, &twice), in_use("https://c:1", NodeId::new(3).unwrap()));
        let replaced =
            apply(&two, &[MemberChange::Remove { id: 2 }, add("https://b:1", true)]).unwrap();
        assert_eq!(replaced.attributes().keys().collect::<Vec<_>>(), [&id(3)]);
    }

    #[test]
    fn members_may_swap_addresses_but_not_share_them() {
        let two = apply(&alone(), &[add("http://b:1", false)]).unwrap();
        let update = |id, host: &str| {
            let (name, peer_urls) = (String::new(), vec![format!("http://{host}:1")]);
            MemberChange::Update(Growing(MemberUpdate {
                id,
                name,
                peer_urls,
                client_urls: Vec::new(),
            }))
        };
        let moving = |id, host: &str| MemberChange::Move {
            id,
            peer_addr: format!("{host}:1"),
            client_addr: format!("{host}:2"),
        };
        for to in [update, moving] {
            let swapped = apply(&two, &[to(1, "b"), to(2, "a")]).unwrap();
            assert_eq!([1, 2].map(|it| &swapped.nodes()[&id(it)].peer_addr), ["b:1", "a:1"]);
            for shared in [&[to(1, "b")][..], &[to(1, "b"), to(2, "b")], &[to(1, "c"), to(2, "c")]]
            {
                assert!(
                    apply(&two, shared).unwrap_err().to_string().contains("is an address of node")
                );
            }
        }
    }

    #[test]
    fn demotion_cancels_a_pending_promotion() {
        let joining = apply(&alone(), &[add("http://b:1", true)]).unwrap();
        let demoted = apply(&joining, &[MemberChange::Demote { id: 2 }]).unwrap();
        assert_eq!(demoted, apply(&alone(), &[add("http://b:1", false)]).unwrap());
    }

    #[test]
    fn attributes_follow_promotions_and_moves() {
        let (name, client_urls) = ("b".to_owned(), vec!["https://b:2".to_owned()]);
        let publish = MemberChange::Update(Growing(MemberUpdate {
            id: 2,
            name,
            client_urls,
            peer_urls: Vec::new(),
        }));
        let added = apply(&alone(), &[add("https://b:1", true)]).unwrap();
        let started = apply(&added, &[publish]).unwrap();
        assert!(started.attributes()[&id(2)].promote_when_ready);
        assert_eq!(started.nodes()[&id(2)].client_addr, "b:2");
        let promoted = apply(&started, &[MemberChange::Promote { id: 2 }]).unwrap();
        let moving =
            MemberChange::Move { id: 2, peer_addr: "c:1".into(), client_addr: "b:2".into() };
        let expected = Attributes {
            name: "b".into(),
            client_urls: vec!["https://b:2".into()],
            ..Attributes::default()
        };
        assert_eq!(apply(&promoted, &[moving]).unwrap().attributes()[&id(2)], expected);
    }
}

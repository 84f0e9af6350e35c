//! [`Survey`]: bounds what a node has lost in a rollback, from the present state of its peers.
//!
//! All other voters must report. A majority would reveal every term that was won with the lost vote, but not a candidate that
//! holds that vote and has yet to win (`raft-core/model/image.pml`). The most up-to-date of their logs has every committed
//! entry that still exists.
//!
//! That log contains all others only if the history has not forked. A node that has entered a term since it was restored
//! therefore also needs a majority of intact voters. Without one, the operator has to choose a history.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{LogPos, NodeId, Quarantine, Status, Term};
use serde::{Deserialize, Serialize};

use crate::membership::voter_sets;

/// The present state of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Standing {
    pub(super) term: Term,
    pub(super) last: LogPos,
    /// The voters of its latest membership: two sets if that is joint, and none if it has no membership.
    voters: Vec<BTreeSet<NodeId>>,
    pub(super) is_rolled_back: bool,
}

impl Standing {
    pub(super) fn of(status: &Status<'_>) -> Self {
        let voters = voter_sets(status.membership);
        let is_rolled_back = status.quarantine == Some(Quarantine::ROLLED_BACK);
        Self { term: status.ballot.term, last: status.last, voters, is_rolled_back }
    }
}

/// The latest report of each peer.
#[derive(Debug, Default)]
pub(super) struct Survey(BTreeMap<NodeId, Standing>);

impl Survey {
    pub(super) fn record(&mut self, peer: NodeId, standing: Standing) {
        self.0.insert(peer, standing);
    }

    /// Returns the arguments of [`Raft::bound_rollback`](raft_core::Raft::bound_rollback) for the node `id`, once
    /// all voters have reported. `has_moved_on` states that the node may have entered a term since it was restored.
    pub(super) fn bounds(
        &self,
        id: NodeId,
        own: &Standing,
        has_moved_on: bool,
    ) -> Option<(Term, LogPos)> {
        let all = || self.0.values().chain([own]);
        // The node's own membership may be as outdated as its log.
        let sets = &all().filter(|it| !it.voters.is_empty()).max_by_key(|it| it.last)?.voters;
        let is_rolled_back = |voter: &NodeId| self.0.get(voter).is_some_and(|it| it.is_rolled_back);
        let is_intact = |voter: &&NodeId| self.0.contains_key(voter) && !is_rolled_back(voter);
        let is_covered = |set: &BTreeSet<NodeId>| {
            let has_intact_majority = 2 * set.iter().filter(is_intact).count() > set.len();
            set.iter().all(|voter| *voter == id || self.0.contains_key(voter))
                && (has_intact_majority || !has_moved_on || !set.iter().any(is_rolled_back))
        };
        if !sets.iter().all(is_covered) {
            return None;
        }
        let last_of = |voter: &NodeId| match *voter == id {
            true => Some(own.last),
            false => Some(self.0.get(voter)?.last),
        };
        Some((all().map(|it| it.term).max()?, sets.iter().flatten().filter_map(last_of).max()?))
    }
}

#[cfg(test)]
mod tests {
    use raft_core::LogIndex;

    use super::*;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    /// Returns a node whose term and last index are `at`, and which knows the voters 1 to `voters`.
    fn standing(at: u64, voters: u64) -> Standing {
        let (term, voters) = (Term(at), vec![(1..=voters).map(node).collect()]);
        Standing { term, last: LogPos { term, index: LogIndex(at) }, voters, is_rolled_back: false }
    }

    /// Returns the bounds of node 1, an image from a cluster of three, given the reports of the nodes from 2 on.
    fn bounds(reports: &[Standing]) -> Option<(u64, u64)> {
        let survey = Survey((2..).map(node).zip(reports.iter().cloned()).collect());
        let (term, last) = survey.bounds(node(1), &standing(1, 3), false)?;
        Some((term.0, last.index.0))
    }

    #[test]
    fn bounds_need_all_voters() {
        let of = standing;
        assert_eq!(bounds(&[of(4, 3)]), None);
        assert_eq!(bounds(&[of(4, 3), of(6, 3)]), Some((6, 6)));
        assert_eq!(bounds(&[of(4, 3), of(6, 5)]), None, "the cluster has grown");
        assert_eq!(bounds(&[of(4, 3), of(6, 5), of(5, 5)]), None, "the fifth may be a candidate");
        let image = Standing { is_rolled_back: true, ..standing(2, 5) };
        assert_eq!(bounds(&[image.clone(), of(6, 5), of(5, 5)]), None, "another image");
        assert_eq!(bounds(&[image, of(6, 5), of(5, 5), of(7, 5)]), Some((7, 7)));
    }

    #[test]
    fn image_that_has_moved_on_needs_an_intact_majority() {
        for (is_rolled_back, expected) in [(false, true), (true, false)] {
            let other = Standing { is_rolled_back, ..standing(2, 3) };
            let survey = Survey([(node(2), other), (node(3), standing(2, 3))].into());
            assert_eq!(survey.bounds(node(1), &standing(2, 3), true).is_some(), expected);
        }
    }
}

//! [`Survey`]: bounds what a node has lost in a rollback, from the present state of its peers.
//!
//! Every quorum that the node was part of shares a member with any majority of the voters that excludes it, so the highest
//! term in such a majority is at least as late as any that was won with its vote. If there is no such majority, all voters
//! must report. The most up-to-date of their logs then has every committed entry that still exists.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{LogPos, NodeId, Quarantine, Status, Term, Voters};
use serde::{Deserialize, Serialize};

/// The present state of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Standing {
    term: Term,
    last: LogPos,
    /// The voters of its latest membership: two sets if that is joint, and none if it has no membership.
    voters: Vec<BTreeSet<NodeId>>,
    is_rolled_back: bool,
}

impl Standing {
    pub(super) fn of(status: &Status<'_>) -> Self {
        let mut voters = match status.membership.voters() {
            Voters::Uniform(voters) => vec![voters.clone()],
            Voters::Joint { old, new } => vec![old.clone(), new.clone()],
        };
        voters.retain(|set| !set.is_empty());
        let is_rolled_back = status.quarantine == Some(Quarantine::ROLLED_BACK);
        Self { term: status.ballot.term, last: status.last, voters, is_rolled_back }
    }
}

/// The latest report of each peer. It is `None` for a release that cannot report.
#[derive(Debug, Default)]
pub(super) struct Survey(BTreeMap<NodeId, Option<Standing>>);

impl Survey {
    pub(super) fn record(&mut self, peer: NodeId, standing: Option<Standing>) {
        self.0.insert(peer, standing);
    }

    /// Returns the arguments of [`Raft::bound_rollback`](raft_core::Raft::bound_rollback) for the node `id`, once
    /// enough peers have reported.
    pub(super) fn bounds(&self, id: NodeId, own: &Standing) -> Option<(Term, Option<LogPos>)> {
        let all = || self.0.values().flatten().chain([own]);
        // The node's own membership may be as outdated as its log.
        let sets = &all().filter(|it| !it.voters.is_empty()).max_by_key(|it| it.last)?.voters;
        let is_intact = |voter: &&NodeId| {
            self.0.get(voter).is_some_and(|it| !it.as_ref().is_some_and(|it| it.is_rolled_back))
        };
        let is_covered = |set: &BTreeSet<NodeId>| {
            2 * set.iter().filter(is_intact).count() > set.len()
                || set.iter().all(|voter| *voter == id || self.0.contains_key(voter))
        };
        if !sets.iter().all(is_covered) {
            return None;
        }
        let last_of = |voter: &NodeId| match *voter == id {
            true => Some(own.last),
            false => Some(self.0.get(voter)?.as_ref()?.last),
        };
        let ends: Option<Vec<LogPos>> = sets.iter().flatten().map(last_of).collect();
        Some((all().map(|it| it.term).max()?, ends.and_then(|ends| ends.into_iter().max())))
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
    fn bounds(reports: &[Option<Standing>]) -> Option<(u64, Option<u64>)> {
        let survey = Survey((2..).map(node).zip(reports.iter().cloned()).collect());
        let (term, last) = survey.bounds(node(1), &standing(1, 3))?;
        Some((term.0, last.map(|it| it.index.0)))
    }

    #[test]
    fn term_needs_a_majority_and_log_needs_all_voters() {
        let of = |at, voters| Some(standing(at, voters));
        assert_eq!(bounds(&[of(4, 3)]), None);
        assert_eq!(bounds(&[of(4, 3), of(6, 3)]), Some((6, Some(6))));
        assert_eq!(bounds(&[of(4, 3), None]), Some((4, None)), "an older release");
        assert_eq!(bounds(&[of(4, 3), of(6, 5)]), None, "the cluster has grown");
        assert_eq!(bounds(&[of(4, 3), of(6, 5), of(5, 5)]), Some((6, None)));
        let image = Some(Standing { is_rolled_back: true, ..standing(2, 5) });
        assert_eq!(bounds(&[image.clone(), of(6, 5), of(5, 5)]), None, "another image");
        assert_eq!(bounds(&[image, of(6, 5), of(5, 5), of(7, 5)]), Some((7, Some(7))));
    }
}

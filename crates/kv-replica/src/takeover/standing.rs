//! [`Standing`]: the state of one node, and the decisions of a takeover that follow from it.

use std::{cmp::Reverse, collections::BTreeSet};

use kv_types::takeover::DataReport;
use raft_core::{LogIndex, LogPos, NodeId, Quarantine, RoleKind, Term};
use serde::{Deserialize, Serialize};

use super::{Fork, Lineage, Notice, Record, Transition};
use crate::{Consensus, membership::voter_sets};

/// The most entries that a survivor may lack if it is to vote at once. Nothing is committed until a majority has fetched them.
const LAG_MAX: u64 = 64;

/// What a takeover needs to know about a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Standing {
    /// Its id.
    pub id: NodeId,
    /// The latest generation that it knows of.
    pub notice: Notice,
    /// Its data. The driver adds the times.
    pub data: DataReport,
    /// Whether it takes itself for the leader.
    pub is_leader: bool,
    /// Whether it can apply its whole log.
    pub is_intact: bool,
    /// Any other reason why it cannot be the source, as a predicate.
    unfitness: Option<String>,
    pub(super) storage_id: u128,
    /// The storage ids that it knows, including its own.
    pub(super) members: BTreeSet<u128>,
    /// The ids in its latest membership.
    ids: BTreeSet<NodeId>,
    /// The highest id that this membership has assigned. See [`raft_core::Membership::is_removed`].
    highest_id: NodeId,
    pub(super) term: Term,
    /// The voters of its latest membership: two sets if that is joint, and none if it has no membership.
    voters: Vec<BTreeSet<NodeId>>,
    /// The same voters with their storage ids, since two generations can give one id to different nodes.
    pub voter_disks: Vec<(NodeId, Option<u128>)>,
    /// In quarantine, the position that a candidate's log must reach.
    lost_end: Option<LogPos>,
    /// The index after which it has the log.
    #[serde(default)]
    log_start: LogIndex,
    /// Whether it would honour the [`LEASE_FENCE`](kv_types::LEASE_FENCE) as a leader.
    #[serde(default)]
    pub can_end_leases: bool,
}

impl Standing {
    /// Describes a running node. `peer` is the lineage of the node that asks.
    #[must_use]
    pub fn of<W>(
        consensus: &Consensus<W>,
        storage_id: u128,
        record: &Record,
        peer: &Lineage,
    ) -> Self {
        let (status, core) = (consensus.status(), consensus.core().status());
        let (last, applied) = (core.last, status.applied);
        let agrees =
            |end: LogPos| end.term == last.term || consensus.has_committed(end) == Some(true);
        let unfitness = [
            (!core.membership.contains(core.id), "is not a member according to its own log"),
            (status.space.is_some(), "has a full disk"),
        ];
        let known = core.membership.nodes().values().filter_map(|it| it.storage_id);
        let voters = voter_sets(core.membership);
        let voting = core
            .membership
            .nodes()
            .iter()
            .filter(|(id, _)| voters.iter().any(|it| it.contains(id)));
        Self {
            id: core.id,
            notice: record.notice(last.term),
            data: DataReport {
                generation: record.lineage.generation(),
                log_end: (last.term.0, last.index.0),
                revision: applied.revision,
                oldest_revision: applied.oldest_revision,
                shared_revision: record
                    .successor()
                    .map(|_| record.lineage.shared_revision(peer, agrees)),
                ..DataReport::default()
            },
            is_leader: core.role == RoleKind::Leader,
            is_intact: status.damage.is_none()
                && !status.is_stalled
                && applied.index >= core.base.index,
            unfitness: unfitness.iter().find(|it| it.0).map(|it| it.1.to_owned()),
            storage_id,
            members: known.chain([storage_id]).collect(),
            ids: core.membership.nodes().keys().copied().collect(),
            highest_id: core.membership.highest_id(),
            term: core.ballot.term,
            voter_disks: voting.map(|(id, it)| (*id, it.storage_id)).collect(),
            voters,
            lost_end: core.quarantine.map(|quarantine| match quarantine {
                Quarantine::Until(index) => LogPos { term: core.ballot.term, index },
                Quarantine::After(term) => LogPos { term, index: LogIndex(u64::MAX) },
            }),
            log_start: core.base.index,
            can_end_leases: true,
        }
    }

    /// Returns whether each of its sets of voters lacks a majority without `nodes`.
    pub(super) fn needs_one_of(&self, nodes: &[&Self]) -> bool {
        let is_among = |(id, disk): &&(NodeId, Option<u128>)| {
            nodes.iter().any(|it| it.id == *id && disk.is_none_or(|disk| disk == it.storage_id))
        };
        let is_blocked = |set: &BTreeSet<NodeId>| {
            let voters = self.voter_disks.iter().filter(|(id, _disk)| set.contains(id));
            2 * voters.filter(is_among).count() >= set.len()
        };
        !self.voters.is_empty() && self.voters.iter().all(is_blocked)
    }

    pub(super) const fn last(&self) -> LogPos {
        LogPos { term: Term(self.data.log_end.0), index: LogIndex(self.data.log_end.1) }
    }

    /// Returns whether a later generation has superseded the node.
    #[must_use]
    pub const fn is_superseded(&self) -> bool {
        self.data.shared_revision.is_some()
    }

    /// Returns what the node has to do when it learns of another generation, if anything.
    #[must_use]
    pub fn react(&self, notice: &Notice) -> Option<Transition> {
        let (own, theirs) = (&self.notice.lineage, &notice.lineage);
        if self.is_superseded() || own.includes(theirs.generation()) {
            return None;
        }
        let is_empty = self.voters.is_empty() && self.last() == LogPos::default();
        let fork = theirs.fork_from(own).filter(|it| it.survivors.contains(&self.storage_id));
        if is_empty || fork.is_some_and(|it| self.last() <= it.last) {
            return Some(Transition::Follow(theirs.clone()));
        }
        let forks = theirs.beyond(own);
        // The first one that has had a leader counts. Later ones have ids that this node's log knows nothing of.
        let first = forks.windows(2).find(|it| it[1].is_parent_established).map(|it| &it[0]);
        if first.or(forks.last()).is_some_and(|it| self.has_removed_survivors(it)) {
            return None;
        }
        let is_related = forks.iter().any(|it| !it.members.is_disjoint(&self.members));
        // Of two takeovers that have both succeeded, the later one is the operator's last word.
        let yields = !self.notice.is_established || theirs.generation() > own.generation();
        (is_related && notice.is_established && yields)
            .then(|| Transition::Superseded(theirs.clone()))
    }

    /// Returns whether the node's log has removed all survivors of `fork`.
    ///
    /// The removal need not be known to be committed, since a node that has restarted cannot tell. That is safe, because the node
    /// acknowledges no later write before then. If no leader is left to commit it or roll it back, the operator has to step in.
    fn has_removed_survivors(&self, fork: &Fork) -> bool {
        let is_removed = |id: &NodeId| *id <= self.highest_id && !self.ids.contains(id);
        !self.ids.is_empty() && fork.survivor_ids.iter().all(is_removed)
    }

    fn unfitness(&self) -> Option<&str> {
        self.unfitness.as_deref().or((!self.is_intact).then_some("has damaged or stalled storage"))
    }
}

/// Returns one of `nodes` that the others could elect.
///
/// Counting voters is not enough. During a membership change, a node may have a quorum by its own log, but never get those votes.
#[must_use]
pub fn find_electable(nodes: &[&Standing]) -> Option<NodeId> {
    let can_win = |candidate: &Standing| {
        let grants = |it: &Standing| {
            it.data.generation == candidate.data.generation
                && it.last().max(it.lost_end.unwrap_or_default()) <= candidate.last()
        };
        let has_majority = |set: &BTreeSet<NodeId>| {
            2 * nodes
                .iter()
                .filter(|it| set.contains(&it.id) && !it.is_superseded() && grants(it))
                .count()
                > set.len()
        };
        candidate.lost_end.is_none()
            && candidate.voters.iter().any(|set| set.contains(&candidate.id))
            && candidate.voters.iter().all(has_majority)
    };
    nodes.iter().find(|it| can_win(it)).map(|it| it.id)
}

/// Returns the survivor with the most recent log. Concurrent runs agree on it, whichever voters they name.
///
/// # Errors
/// That node cannot be the source. Taking older data is the operator's decision.
pub fn choose_source<'a>(survivors: &[&'a Standing]) -> Result<&'a Standing, String> {
    let rank = |it: &&&Standing| (it.last(), it.unfitness().is_none(), Reverse(it.id));
    let source = survivors.iter().max_by_key(rank).ok_or("no node has survived")?;
    source.unfitness().map_or(Ok(source), |unfitness| {
        Err(format!(
            "node {} has the most recent data, but {unfitness}: stop it to do without that data, or see `kv-server recover --help`",
            source.id
        ))
    })
}

/// Returns those of `voters` that a quorum could not rely on right after a takeover, each with the reason, as a predicate.
pub fn delayed_voters<'a>(
    source: &'a Standing,
    survivors: &'a [&'a Standing],
    voters: &'a BTreeSet<NodeId>,
) -> impl Iterator<Item = (NodeId, String)> {
    let others = survivors.iter().filter(|it| it.id != source.id && voters.contains(&it.id));
    others.filter_map(|node| {
        let lacks = source.last().index.0.saturating_sub(node.last().index.0);
        let reason = match node.unfitness() {
            Some(unfitness) => unfitness.to_owned(),
            None if node.last().index < source.log_start => "needs a snapshot".to_owned(),
            None if lacks > LAG_MAX => format!("lacks {lacks} entries"),
            None => return None,
        };
        Some((node.id, reason))
    })
}

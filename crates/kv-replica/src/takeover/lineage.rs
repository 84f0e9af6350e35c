//! [`Lineage`]: the takeovers that have led to a generation.

use std::{collections::BTreeSet, time::Duration};

use kv_state::CounterFloors;
use kv_types::Revision;
use kv_types::takeover::{Leases, TERM_MARGIN};
use raft_core::{LogPos, NodeId, Term};
use serde::{Deserialize, Serialize};

use super::{Standing, delayed_voters};

/// The generations of one second. Two sources that know nothing of each other differ in these digits.
const GENERATIONS_PER_SECOND: u64 = 1_000;

/// The point at which a generation has left its parent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fork {
    pub(super) generation: u64,
    /// Whether the parent had elected a leader, as far as the source knew.
    pub(super) is_parent_established: bool,
    /// The term of the entry with the new voters.
    pub(super) term: Term,
    /// The end of the source's log.
    pub(super) last: LogPos,
    /// The revision at `last`.
    pub(super) revision: Revision,
    /// A revision that the source knew to be committed. Another leader may have replaced the entries after it.
    pub(super) committed_revision: Revision,
    /// The storage ids of the survivors.
    pub(super) survivors: BTreeSet<u128>,
    /// Their node ids. A membership does not keep the storage id of a node that it has removed.
    pub(super) survivor_ids: BTreeSet<NodeId>,
    /// The storage ids of all members. They tell the cluster from one that was created with the same settings, and so the same id.
    pub(super) members: BTreeSet<u128>,
    /// The new voters that could not vote at once.
    #[serde(default)]
    pub(super) delayed: BTreeSet<NodeId>,
    #[serde(default)]
    pub(super) ends_leases: bool,
    /// The digest of the users, roles and limits at `last`.
    #[serde(default)]
    pub(super) access_digest: Option<u64>,
}

impl Fork {
    /// Describes a takeover from the log of `source`, at the time `now` since the Unix epoch.
    #[must_use]
    pub fn new(
        source: &Standing,
        survivors: &[&Standing],
        voters: &BTreeSet<NodeId>,
        leases: Leases,
        now: Duration,
    ) -> Self {
        let parent = &source.notice.lineage;
        let second = now.as_secs().max(parent.generation() / GENERATIONS_PER_SECOND + 1);
        let term = survivors.iter().map(|it| it.term).fold(parent.term(), Term::max);
        Self {
            generation: second * GENERATIONS_PER_SECOND + source.id.get() % GENERATIONS_PER_SECOND,
            is_parent_established: source.notice.is_established,
            // Only the clock orders two takeovers that know nothing of each other.
            term: Term(term.0 + TERM_MARGIN).max(CounterFloors::term_at(now)),
            last: source.last(),
            revision: source.data.revision,
            committed_revision: source.data.revision,
            survivors: survivors.iter().map(|it| it.storage_id).collect(),
            survivor_ids: survivors.iter().map(|it| it.id).collect(),
            members: survivors.iter().flat_map(|it| &it.members).copied().collect(),
            delayed: delayed_voters(source, survivors, voters).map(|(id, _why)| id).collect(),
            ends_leases: leases == Leases::End,
            access_digest: None,
        }
    }
}

/// The forks since the cluster was created, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage(pub(super) Vec<Fork>);

impl Lineage {
    /// Returns the generation that it leads to.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.0.last().map_or(0, |it| it.generation)
    }

    /// Returns whether it leads to or through `generation`.
    #[must_use]
    pub fn includes(&self, generation: u64) -> bool {
        generation == 0 || self.0.iter().any(|it| it.generation == generation)
    }

    pub(super) fn term(&self) -> Term {
        self.0.last().map_or(Term(0), |it| it.term)
    }

    /// Returns the forks that `other` lacks.
    pub(super) fn beyond(&self, other: &Self) -> &[Fork] {
        &self.0[self.0.iter().take_while(|it| other.includes(it.generation)).count()..]
    }

    /// Returns the digest of the users, roles and limits with which it has left `other`, if that is known.
    #[must_use]
    pub fn access_digest_after(&self, other: &Self) -> Option<u64> {
        self.beyond(other).first()?.access_digest
    }

    /// Returns whether the superseded nodes among `nodes` have every write that their generations have acknowledged, and this one
    /// lacks. `missing` are the other members.
    #[must_use]
    pub fn is_witnessed(&self, nodes: &[&Standing], missing: &BTreeSet<NodeId>) -> bool {
        let superseded = || nodes.iter().filter(|it| it.is_superseded() && it.is_intact);
        let is_covered = |generation| {
            let own = || superseded().filter(|it| it.data.generation == generation);
            // The survivors have acknowledged nothing there since, and the source had all that they had.
            let parents = [0].into_iter().chain(self.0.iter().map(|it| it.generation));
            let fork = parents.zip(&self.0).find(|(parent, _)| *parent == generation);
            let has_followed = |it: &&&Standing| {
                it.data.generation == self.generation()
                    && fork.is_some_and(|(_, fork)| fork.survivors.contains(&it.storage_id))
            };
            let known = Vec::from_iter(own().chain(nodes.iter().filter(has_followed)).copied());
            own().max_by_key(|it| it.last()).is_some_and(|it| it.needs_one_of(&known))
        };
        // After several takeovers, a member may be the last of a generation that nobody else has reported.
        let is_placed = |id: &NodeId| {
            self.0.last().is_some_and(|fork| fork.survivor_ids.contains(id))
                || superseded().any(|it| it.voter_disks.iter().any(|(voter, _)| voter == id))
        };
        superseded().all(|it| is_covered(it.data.generation))
            && (self.0.len() <= 1 || missing.iter().all(is_placed))
    }

    /// Returns the fork from `parent`, if that is the previous generation.
    pub(super) fn fork_from(&self, parent: &Self) -> Option<&Fork> {
        let ([fork], []) = (self.beyond(parent), parent.beyond(self)) else { return None };
        Some(fork)
    }

    /// Returns a revision up to which `other` has all writes of a node of this lineage. `agrees` tells whether that node's log is
    /// known to match a log that ends at a position, as far as both reach.
    pub(super) fn shared_revision(
        &self,
        other: &Self,
        agrees: impl Fn(LogPos) -> bool,
    ) -> Revision {
        let forks = self.beyond(other).iter().chain(other.beyond(self));
        let exact =
            other.fork_from(self).filter(|fork| agrees(fork.last)).map(|fork| fork.revision);
        exact.or(forks.map(|fork| fork.committed_revision).min()).unwrap_or(Revision::ZERO)
    }
}

/// The latest generation that a node knows of.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Notice {
    /// Its lineage.
    pub lineage: Lineage,
    /// Whether it has elected a leader.
    pub(super) is_established: bool,
}

impl Notice {
    /// Returns whether it tells of a successful takeover that `other` has missed.
    #[must_use]
    pub fn is_news_to(&self, other: &Self) -> bool {
        self.is_established && !other.lineage.includes(self.lineage.generation())
    }
}

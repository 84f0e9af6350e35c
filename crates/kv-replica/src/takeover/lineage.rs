//! [`Lineage`]: the takeovers that have led to a generation.

use std::{collections::BTreeSet, time::Duration};

use kv_state::CounterFloors;
use kv_types::takeover::TERM_MARGIN;
use raft_core::{LogPos, NodeId, Term};
use serde::{Deserialize, Serialize};

use super::Standing;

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
    pub(super) revision: u64,
    /// A revision that the source knew to be committed. Another leader may have replaced the entries after it.
    pub(super) committed_revision: u64,
    /// The storage ids of the survivors.
    pub(super) survivors: BTreeSet<u128>,
    /// Their node ids. A membership does not keep the storage id of a node that it has removed.
    pub(super) survivor_ids: BTreeSet<NodeId>,
    /// The storage ids of all members. They tell the cluster from one that was created with the same settings, and so the same id.
    pub(super) members: BTreeSet<u128>,
}

impl Fork {
    /// Describes a takeover from the log of `source`, at the time `now` since the Unix epoch.
    #[must_use]
    pub fn new(source: &Standing, survivors: &[&Standing], now: Duration) -> Self {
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

    /// Returns the fork from `parent`, if that is the previous generation.
    pub(super) fn fork_from(&self, parent: &Self) -> Option<&Fork> {
        let ([fork], []) = (self.beyond(parent), parent.beyond(self)) else { return None };
        Some(fork)
    }

    /// Returns a revision up to which `other` has all writes of a node of this lineage. `agrees` tells whether that node's log is
    /// known to match a log that ends at a position, as far as both reach.
    pub(super) fn shared_revision(&self, other: &Self, agrees: impl Fn(LogPos) -> bool) -> u64 {
        let forks = self.beyond(other).iter().chain(other.beyond(self));
        let exact =
            other.fork_from(self).filter(|fork| agrees(fork.last)).map(|fork| fork.revision);
        exact.or(forks.map(|fork| fork.committed_revision).min()).unwrap_or(0)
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

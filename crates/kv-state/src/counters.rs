//! [`CounterFloors`]: keeps the term and the log index that clients see from falling when a cluster replaces another.
//!
//! A swap keeps etcd's cluster id, and a restore with the old flags gets the old id. Clients such as Patroni refuse a node
//! whose term is below one that they have seen under that id. The last term of the old cluster is unknown: a member may be
//! missing, and a snapshot predates it. The floors therefore come from the base of the incarnation, which is the time in
//! microseconds. It is replicated, so all members agree, and release 0.5.0 has already recorded it.

use std::time::Duration;

use kv_types::{Incarnation, IncarnationOrigin};
use raft_core::Term;

/// The floor if the clock was far behind. One election a second would take 30 years to reach it.
const TERM_MIN: u64 = 1_000_000_000;
/// The floor if the clock was far ahead. A new node ignores terms above 2³², so this leaves room for elections.
const TERM_MAX: u64 = 4_000_000_000;

/// The values from which an incarnation counts. They are 0 unless it began with an import or a restore.
#[non_exhaustive]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CounterFloors {
    /// The term that the leader skips to. Raft's own term rises, so it stays there after a rollback to an earlier release.
    pub term: Term,
    /// The number that is added to the log indexes that etcd's clients see.
    pub index: u64,
}

impl CounterFloors {
    pub(crate) fn of(incarnation: &Incarnation) -> Self {
        match incarnation.origin {
            IncarnationOrigin::Import | IncarnationOrigin::Restore => Self {
                term: Self::term_at(Duration::from_micros(incarnation.base)),
                index: incarnation.base,
            },
            // A recovery draws a new cluster id, unless it is a takeover, which only the node can tell.
            IncarnationOrigin::Recovery | IncarnationOrigin::Bootstrap => Self::default(),
        }
    }

    /// Returns the floor of the term for a time since the Unix epoch.
    #[must_use]
    pub fn term_at(time: Duration) -> Term {
        Term(time.as_secs().clamp(TERM_MIN, TERM_MAX))
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{IncarnationId, Revision};

    use super::*;

    #[test]
    fn term_follows_the_clock_within_bounds() {
        let term = |seconds| {
            CounterFloors::of(&Incarnation {
                id: IncarnationId(1),
                origin: IncarnationOrigin::Import,
                parent: IncarnationId::default(),
                parent_revision: Revision::ZERO,
                base: Incarnation::base_after(0, Duration::from_secs(seconds), 7),
            })
            .term
        };
        let terms = [0, 1_800_000_000, 7_000_000_000, u64::MAX].map(term);
        assert_eq!(terms, [TERM_MIN, 1_800_000_000, TERM_MAX, TERM_MIN].map(Term));
    }
}

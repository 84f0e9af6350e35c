//! Checks that revisions and terms are monotonic, and that renewals agree with the state of their lease. It does no I/O.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use etcd_wire::messages::ResponseHeader;

/// The highest counters that the responses of one cluster have had.
#[derive(Clone, Copy, Debug, Default)]
struct Counters {
    revision: i64,
    term: u64,
}

/// The counters of each cluster id when a request began. Concurrent responses may arrive in any order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Floors(BTreeMap<u64, Counters>);

/// The known state of a lease at the start of a renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lease {
    /// No revocation has been sent, and the TTL outlasts the run.
    Granted,
    /// A revocation has been acknowledged.
    Revoked,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    floors: Floors,
    term_rose_at: Option<Instant>,
    has_refused_renewal: bool,
    /// The first contradiction.
    violation: Option<String>,
}

impl History {
    pub(crate) fn floors(&self) -> Floors {
        self.floors.clone()
    }

    /// Records the header of a linearizable response, whose request began at `floors`.
    pub(crate) fn observe(&mut self, floors: &Floors, call: &str, header: &ResponseHeader) {
        let floor = floors.0.get(&header.cluster_id).copied().unwrap_or_default();
        if header.cluster_id == 0 || header.raft_term == 0 {
            self.violation.get_or_insert(format!("{call} has an incomplete {header:?}"));
        }
        if header.revision < floor.revision || header.raft_term < floor.term {
            self.violation.get_or_insert(format!("{call} has {header:?} after {floor:?}"));
        }
        let highest = self.floors.0.entry(header.cluster_id).or_default();
        highest.revision = highest.revision.max(header.revision);
        if header.raft_term > highest.term {
            (highest.term, self.term_rose_at) = (header.raft_term, Some(Instant::now()));
        }
    }

    /// Records the response to a renewal.
    pub(crate) fn observe_renewal(&mut self, call: &str, lease: Lease, is_renewed: bool) {
        match (lease, is_renewed) {
            (Lease::Granted, true) => {}
            (Lease::Revoked, false) => self.has_refused_renewal = true,
            (Lease::Granted, false) => {
                self.violation.get_or_insert(format!("{call} has reported a live lease as ended"));
            }
            (Lease::Revoked, true) => {
                self.violation.get_or_insert(format!("{call} has renewed a revoked lease"));
            }
        }
    }

    /// Lets the terms start over. No request may be in flight.
    pub(crate) fn forgive_terms(&mut self) {
        self.floors.0.values_mut().for_each(|it| it.term = 0);
    }

    /// Returns for how long the responses have had the same term.
    pub(crate) fn term_age(&self) -> Duration {
        self.term_rose_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    pub(crate) const fn has_refused_renewal(&self) -> bool {
        self.has_refused_renewal
    }

    pub(crate) fn verify(&self) -> Result<(), String> {
        self.violation.clone().map_or(Ok(()), Err)
    }
}

#[test]
fn counters_may_fall_only_between_concurrent_calls_or_clusters() {
    let header = |cluster_id, revision, raft_term| ResponseHeader {
        cluster_id,
        member_id: 1,
        revision,
        raft_term,
    };
    for lower in [header(1, 8, 3), header(1, 9, 2)] {
        let mut history = History::default();
        let concurrent = history.floors();
        history.observe(&concurrent, "first", &header(1, 9, 3));
        history.observe(&concurrent, "concurrent", &lower);
        history.observe(&history.floors(), "elsewhere", &header(2, 1, 1));
        assert_eq!(history.verify(), Ok(()));
        history.observe(&history.floors(), "later", &lower);
        assert!(history.verify().unwrap_err().starts_with("later"));
    }
}

#[test]
fn renewal_must_agree_with_the_state_of_its_lease() {
    for (lease, is_renewed) in [(Lease::Granted, true), (Lease::Revoked, false)] {
        let mut history = History::default();
        history.observe_renewal("right", lease, is_renewed);
        assert_eq!(history.verify(), Ok(()));
        history.observe_renewal("wrong", lease, !is_renewed);
        assert!(history.verify().unwrap_err().starts_with("wrong"));
    }
}

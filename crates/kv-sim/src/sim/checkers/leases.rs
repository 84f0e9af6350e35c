//! Checks that leases never expire early.
//!
//! A client may rely on a lease for its TTL from the time of its request. Time is measured by the clock of the leader
//! that expires the lease, from the start of its leadership: clocks of different nodes are never compared, and a fast
//! or jumping clock shortens a lease accordingly. An expiry counts once it is committed; uncommitted ones of deposed
//! leaders have no effect.
//!
//! A lease has a bound in cluster time, which leaders inherit. The clock of an earlier leader may
//! then have been fast, or have jumped.
//!
//! I32 does not depend on responses. A renewal counts once it has reached the leader, and a leader expires only leases
//! whose grant it has applied: an expiry that ends any other was meant for an earlier lease with the same id.

use std::collections::BTreeMap;

use kv_types::LeaseId;
use raft_core::{LogIndex, LogPos, Micros, RoleKind};

use super::{Checked, Checkers};
use crate::sim::node::Clock;
use crate::sim::plan::CLOCK_DRIFT_MAX;

/// A follower hears from its leader more often than this.
const HEARD_WITHIN: u64 = 2_000_000;

/// The tracked state of all leases.
#[derive(Debug, Default)]
pub(super) struct LeaseTimes {
    /// By lease: the request time and TTL of its guarantee, in microseconds.
    promised: BTreeMap<LeaseId, Promise>,
    /// By index and term of the entry that ends leases.
    decided: BTreeMap<(u64, u64), Decision>,
    /// By id: the latest lease.
    granted: BTreeMap<LeaseId, Grant>,
    /// By node: the term that it leads.
    leading: BTreeMap<usize, u64>,
    /// By term and lease: when the last renewal reached the leader, by its own clock.
    renewed: BTreeMap<u64, BTreeMap<LeaseId, Micros>>,
    /// By lease: the entry that ended it.
    ended: BTreeMap<LeaseId, (u64, u64)>,
    /// The time and size of each clock jump.
    jumps: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Promise {
    sent_at: u64,
    ttl: u64,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    index: u64,
    /// In microseconds.
    ttl: u64,
}

/// The way in which a lease ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    Expired,
    Revoked,
}

/// A leader's decision to expire leases.
#[derive(Debug)]
struct Decision {
    at: u64,
    clock: Clock,
    /// The index that the leader had applied.
    applied: u64,
    /// By lease: when the last renewal had reached it.
    renewed: BTreeMap<LeaseId, Micros>,
}

impl LeaseTimes {
    pub(super) fn record_role(&mut self, node: usize, role: RoleKind, term: u64) {
        if role == RoleKind::Leader {
            self.leading.insert(node, term);
        }
    }

    /// Records a committed grant. Returns how the previous lease with that id ended, if there was one.
    ///
    /// Later promises are held against the new lease. That is sound because an id always has the same TTL.
    pub(super) fn grant(&mut self, lease: LeaseId, index: u64, ttl_ms: u64) -> Option<End> {
        self.granted.insert(lease, Grant { index, ttl: ttl_ms * 1_000 })?;
        self.promised.remove(&lease);
        Some(if self.ended.remove(&lease).is_some() { End::Expired } else { End::Revoked })
    }

    /// Checks a committed entry that expires `leases`.
    pub(super) fn end(&mut self, index: u64, term: u64, leases: &[LeaseId]) -> Checked {
        for lease in leases {
            self.ended.entry(*lease).or_insert((index, term));
            self.check_expiry(*lease, index, term)?;
            self.check(*lease)?;
        }
        Ok(())
    }

    /// Checks I32.
    fn check_expiry(&self, lease: LeaseId, index: u64, term: u64) -> Checked {
        let (Some(grant), Some(decision)) =
            (self.granted.get(&lease), self.decided.get(&(index, term)))
        else {
            return Ok(());
        };
        require!(
            grant.index <= decision.applied,
            "I32: the expiry at {index} was meant for an earlier lease {lease}, and ends the one granted at {}",
            grant.index
        );
        if let Some(renewed_at) = decision.renewed.get(&lease) {
            let passed = decision.clock.read(decision.at).0.saturating_sub(renewed_at.0);
            require!(
                passed >= grant.ttl,
                "I32: lease {lease} of {} µs expires {passed} µs after a renewal reached the leader",
                grant.ttl
            );
        }
        Ok(())
    }

    fn check(&self, lease: LeaseId) -> Checked {
        let (Some(promise), Some(entry)) = (self.promised.get(&lease), self.ended.get(&lease))
        else {
            return Ok(());
        };
        let Some(decision) = self.decided.get(entry) else { return Ok(()) };
        let Promise { sent_at, ttl } = *promise;
        let Decision { at, clock, .. } = decision;
        let truly = at.saturating_sub(sent_at);
        // A follower learns of a jump with the leader's next message.
        let since = sent_at.saturating_sub(HEARD_WITHIN);
        let jumps = self.jumps.iter().filter(|(jump, _by)| (since..=*at).contains(jump));
        let fastest = truly * (1_000 + u64::from(CLOCK_DRIFT_MAX)) / 1_000;
        let passed =
            clock.passed(sent_at, *at).max(fastest) + jumps.map(|(_at, by)| by).sum::<u64>();
        require!(
            passed >= ttl,
            "I27: lease {lease} expires {passed} µs after a request that was promised {ttl} µs"
        );
        Ok(())
    }
}

impl Checkers {
    /// Records that a request sent at `sent_at` was guaranteed the lease for `ttl_ms`.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn promised(&mut self, lease: LeaseId, sent_at: u64, ttl_ms: u64) -> Checked {
        if !self.enabled {
            return Ok(());
        }
        let promise = Promise { sent_at, ttl: ttl_ms * 1_000 };
        let newest = self.leases.promised.entry(lease).or_insert(promise);
        if newest.sent_at < sent_at {
            *newest = promise;
        }
        self.leases.check(lease)
    }

    /// Records that a node handles a renewal of `leases` at its local time `local`.
    pub fn renewal_arrived(&mut self, node: usize, leases: &[LeaseId], local: Micros) {
        if self.enabled
            && self.leads(node)
            && let Some(term) = self.leases.leading.get(&node)
        {
            let renewed = self.leases.renewed.entry(*term).or_default();
            renewed.extend(leases.iter().map(|lease| (*lease, local)));
        }
    }

    /// Records that a leader with this clock logs an expiry.
    pub fn decided(&mut self, pos: LogPos, applied: LogIndex, at: u64, clock: &Clock) {
        let (index, term, applied) = (pos.index.0, pos.term.0, applied.0);
        let renewed = self.leases.renewed.get(&term).cloned().unwrap_or_default();
        let decision = || Decision { at, clock: clock.clone(), applied, renewed };
        self.leases.decided.entry((index, term)).or_insert_with(decision);
    }

    /// Records a clock jump.
    pub fn clock_jumped(&mut self, at: u64, by: u64) {
        self.leases.jumps.push((at, by));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Checks a two-second lease that was requested at 2 s and expired at 3 s by a node with this clock.
    fn ended_by(clock: &Clock) -> Checked {
        let mut times = LeaseTimes::default();
        times.promised.insert(LeaseId(7), Promise { sent_at: 2 * SECOND, ttl: 2 * SECOND });
        times.decided.insert((5, 1), decision(clock));
        times.end(5, 1, &[LeaseId(7)])
    }

    /// Returns a decision at 3 s by a leader that has applied index 3.
    fn decision(clock: &Clock) -> Decision {
        let (clock, renewed) = (clock.clone(), BTreeMap::new());
        Decision { at: 3 * SECOND, clock, applied: 3, renewed }
    }

    #[test]
    fn i32_fires_when_a_renewal_is_ignored_or_an_expiry_ends_a_later_lease() {
        for (granted, renewed_at, holds) in
            [(3, 2 * SECOND, true), (3, 2 * SECOND + 1, false), (4, 0, false)]
        {
            let mut times = LeaseTimes::default();
            times.grant(LeaseId(7), granted, 1_000);
            let renewed = BTreeMap::from([(LeaseId(7), Micros(renewed_at))]);
            times
                .decided
                .insert((5, 1), Decision { renewed, ..decision(&Clock::new(0, 0, 1_000)) });
            let fired = times.end(5, 1, &[LeaseId(7)]).err();
            assert_eq!(
                fired.is_some_and(|what| what.starts_with("I32:")),
                !holds,
                "granted at {granted}"
            );
        }
    }

    #[test]
    fn i27_fires_when_a_lease_expires_early() {
        let exact = Clock::new(0, 77, 2_000);
        assert_eq!(ended_by(&exact), Ok(()));
        let slow = Clock::new(0, 77, 1_999);
        assert!(ended_by(&slow).unwrap_err().starts_with("I27:"), "too early by its own clock");
        let mut jumps = slow.clone();
        jumps.jump(2 * SECOND + 1, 2_000);
        assert_eq!(ended_by(&jumps), Ok(()), "it believes that more time has passed");
        let mut jumped = slow;
        jumped.jump(SECOND, 1_000);
        assert!(ended_by(&jumped).is_err(), "it jumped before");
        let started_since = Clock::new(2 * SECOND + 1, 5 * SECOND, 1_000);
        assert!(ended_by(&started_since).is_err(), "what its clock showed before does not count");
    }
}

//! [`LeaseKeeper`]: the leader's timers for leases.
//!
//! Every node knows all leases, but only the leader times them, in memory, and logs the expiry of those that are not
//! renewed. A renewal therefore costs no log entry. A new leader does not know when a lease was last renewed and
//! restarts its TTL.
//!
//! Each lease also has a *bound*: a cluster time past which a new leader does not restart it. Frequent
//! elections thus cannot keep an abandoned lease alive. The leader extends the bound of a renewed lease through the
//! log.
//!
//! While the lease [`LEASE_HOLD`] exists, the leader renews the others itself. When it ends, each gets its full TTL.
//!
//! While the lease [`LEASE_FENCE`] exists, those whose bound is not from a later time are not renewed. They still expire as
//! after any election, so the holder of a lock learns of its loss before another client can inherit it.
//!
//! Invariants
//! 1. A renewal counts from its arrival, and the lease does not expire while the response is pending.
//! 2. A response promises only time that every possible successor will honour ([`Lease::safe_bound_ms`]).
//! 3. An expiry is logged only if the id still belongs to the same lease at the end of the log.
//! 4. A renewal fails if any node may have applied the end of its lease before it arrived, and only if that end is
//!    committed. The end of an implicit lease with its last key counts only once the leader has applied it, since nothing
//!    depends on that lease any more. The fence is the only other reason for a failure.
//!
//! None of them depends on the progress of the state machine: the [`Backlog`] covers what it has not applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

use kv_state::{
    LeaseNews,
    lease::{bound_from, grant_index},
};
use kv_types::{LEASE_FENCE, LEASE_HOLD, LeaseId, LeaseStatus};
use raft_core::{LogIndex, Micros};

use crate::consensus::{
    backlog::{Backlog, EXPIRIES_MAX, LeaseChange},
    cluster_clock::Leadership,
};

/// The most leases that one entry extends.
const EXTENSIONS_MAX: usize = 1_000;

/// The delay before an expired lease is checked again, in case its expiry did not reach the log.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The time for which extensions are collected into one entry.
const EXTEND_AFTER: Duration = Duration::from_millis(100);

/// The longest that a renewal waits for the outcome of a concurrent revocation, if it can be ordered before it.
pub(super) const REVOCATION_WAIT: Duration = Duration::from_millis(100);

/// The leader's time and log, on which lease decisions depend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderView<'a> {
    pub(crate) now: Micros,
    pub(crate) leadership: Leadership,
    pub(crate) commit: LogIndex,
    pub(crate) backlog: &'a Backlog,
}

/// The response to the renewal of one lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Promise {
    /// The TTL in milliseconds, or 0 if the lease has ended.
    Ttl(u64),
    /// An entry that concerns this lease has to be committed or applied first.
    Undecided,
    /// This leader cannot renew any lease yet.
    NotYet,
}

#[derive(Debug)]
struct Lease {
    ttl: Duration,
    /// The last grant or renewal under this leader.
    renewed_at: Option<Micros>,
    /// The applied bound, in cluster time.
    bound_ms: Option<u64>,
    /// The time of its timer, while this node leads.
    due_at: Micros,
}

impl Lease {
    fn expires_at(&self, leadership: Leadership) -> Micros {
        match (self.renewed_at, self.bound_ms) {
            (Some(renewed_at), _) => renewed_at.after(self.ttl),
            (None, Some(bound_ms)) => {
                leadership.began_at.after(self.ttl).min(leadership.when(bound_ms))
            }
            (None, None) => leadership.began_at.after(self.ttl),
        }
    }

    /// Returns the cluster time of the grant, or of the last applied extension.
    fn extended_ms(&self) -> Option<u64> {
        Some(self.bound_ms?.saturating_sub(bound_from(0, millis(self.ttl))))
    }

    fn is_behind(&self, fence_ms: Option<u64>) -> bool {
        self.extended_ms().zip(fence_ms).is_some_and(|(own_ms, fence_ms)| own_ms <= fence_ms)
    }

    /// Returns the bound at the end of the log.
    fn logged_bound_ms(&self, id: LeaseId, backlog: &Backlog) -> Option<u64> {
        backlog.changes(id).fold(self.bound_ms, |bound_ms, change| {
            let LeaseChange::Extend { stamp_ms, .. } = change else { return bound_ms };
            Some(bound_from(stamp_ms, millis(self.ttl)))
        })
    }

    /// Returns the cluster time up to which the leader may promise the lease; `None` if there is no limit.
    ///
    /// A committed extension always counts. So does an uncommitted one that was logged a whole TTL before the previous
    /// bound: a successor that lacks it resumes cluster time from an earlier entry, and so has a whole TTL left.
    /// Renewals therefore need no disk.
    fn safe_bound_ms(&self, id: LeaseId, view: &LeaderView<'_>) -> Option<u64> {
        let ttl_ms = millis(self.ttl);
        view.backlog.changes(id).fold(self.bound_ms, |bound_ms, change| {
            let LeaseChange::Extend { index, stamp_ms } = change else { return bound_ms };
            let counts = bound_ms
                .is_none_or(|bound_ms| index <= view.commit || stamp_ms + ttl_ms <= bound_ms);
            if counts { Some(bound_from(stamp_ms, ttl_ms)) } else { bound_ms }
        })
    }
}

/// The applied leases and, on the leader, their timers.
#[derive(Debug, Default)]
pub(crate) struct LeaseKeeper {
    leases: BTreeMap<LeaseId, Lease>,
    is_leader: bool,
    /// The first entry with this leader's cluster time. Once it is committed, successors continue from that time.
    logged_at: Option<LogIndex>,
    /// Whether a lease with a bound has been seen.
    is_bounded: bool,
    /// The next check of each lease, which may have been renewed by then.
    due: BTreeSet<(Micros, LeaseId)>,
    /// The leases whose bound is to be extended at `extend_at`.
    to_extend: BTreeSet<LeaseId>,
    extend_at: Option<Micros>,
}

impl LeaseKeeper {
    pub(crate) fn count(&self) -> usize {
        self.leases.len() - usize::from(self.leases.contains_key(&LEASE_FENCE))
    }

    /// Returns the cluster time of the fence, if there is one.
    fn fence_ms(&self) -> Option<u64> {
        self.leases.get(&LEASE_FENCE)?.extended_ms()
    }

    /// Returns whether any lease depends on cluster time.
    pub(crate) fn has_bounds(&self) -> bool {
        self.is_bounded && !self.leases.is_empty()
    }

    pub(crate) fn learn(&mut self, now: Micros, news: LeaseNews) {
        match news {
            LeaseNews::Granted { lease, ttl_ms } => self.add(now, lease, ttl_ms),
            LeaseNews::Ended { lease } => {
                let Some(ended) = self.leases.remove(&lease) else { return };
                // A key that is refreshed often would otherwise leave a timer for each write.
                self.due.remove(&(ended.due_at, lease));
                if lease == LEASE_HOLD {
                    self.leases.values_mut().for_each(|lease| lease.renewed_at = Some(now));
                }
            }
            LeaseNews::All(all) => {
                self.leases.clear();
                self.due.clear();
                for (lease, ttl_ms) in all {
                    self.add(now, lease, ttl_ms);
                }
            }
            LeaseNews::Bounds(bounds) => {
                self.is_bounded |= !bounds.is_empty();
                for (id, bound_ms) in bounds {
                    if let Some(lease) = self.leases.get_mut(&id) {
                        lease.bound_ms = Some(bound_ms);
                    }
                }
            }
        }
    }

    fn add(&mut self, now: Micros, id: LeaseId, ttl_ms: u64) {
        let ttl = Duration::from_millis(ttl_ms);
        let due_at = now.after(ttl);
        if self.is_leader {
            self.due.insert((due_at, id));
        }
        self.leases.insert(id, Lease { ttl, renewed_at: Some(now), bound_ms: None, due_at });
    }

    /// Restarts the TTL of every lease, within its bound.
    pub(crate) fn lead(&mut self, leadership: Leadership) {
        self.stop_leading();
        self.is_leader = true;
        for (id, lease) in &mut self.leases {
            lease.renewed_at = None;
            lease.due_at = lease.expires_at(leadership);
            self.due.insert((lease.due_at, *id));
        }
        // The leases that release 0.1.0 granted have no bound yet.
        let unbounded = self.leases.iter().filter(|(_id, lease)| lease.bound_ms.is_none());
        self.to_extend.extend(unbounded.map(|(id, _lease)| *id));
        self.extend_at = (!self.to_extend.is_empty()).then_some(leadership.began_at);
    }

    pub(crate) fn stop_leading(&mut self) {
        self.is_leader = false;
        self.logged_at = None;
        self.due.clear();
        self.to_extend.clear();
        self.extend_at = None;
    }

    /// Records that this leader has appended a command.
    pub(crate) fn logged(&mut self, at: LogIndex) {
        if self.is_leader {
            self.logged_at.get_or_insert(at);
        }
    }

    /// Returns whether the log up to `index` holds this leader's time and all bounds of its predecessors.
    fn is_settled(&self, index: LogIndex) -> bool {
        !self.is_bounded || self.logged_at.is_some_and(|at| at <= index)
    }

    /// Returns whether this leader has yet to log its cluster time.
    pub(crate) const fn wants_time(&self) -> bool {
        self.is_leader && self.is_bounded && self.logged_at.is_none()
    }

    /// Restarts the TTL of leases, and schedules an extension for those within two TTLs of their bound.
    pub(crate) fn renew(&mut self, view: &LeaderView<'_>, ids: &[LeaseId]) {
        // An extension would take a lease past a fence that is not applied yet.
        let (fence_ms, may_extend) =
            (self.fence_ms(), view.backlog.is_complete() && !view.backlog.grants(LEASE_FENCE));
        for id in ids {
            let Some(lease) = self.leases.get_mut(id).filter(|it| !it.is_behind(fence_ms)) else {
                continue;
            };
            lease.renewed_at = Some(view.now);
            let is_near = lease.logged_bound_ms(*id, view.backlog).is_none_or(|bound_ms| {
                view.leadership.when(bound_ms) < view.now.after(2 * lease.ttl)
            });
            if is_near && may_extend {
                self.to_extend.insert(*id);
                self.extend_at.get_or_insert(view.now.after(EXTEND_AFTER));
            }
        }
    }

    /// Returns the response to a renewal that arrived at `arrived_at`, when no node had committed more than `index`.
    pub(crate) fn promise(
        &self,
        view: &LeaderView<'_>,
        id: LeaseId,
        (arrived_at, index): (Micros, LogIndex),
    ) -> Promise {
        let backlog = view.backlog;
        if !self.is_settled(view.commit) || !backlog.is_complete() || backlog.grants(LEASE_FENCE) {
            return Promise::NotYet;
        }
        let Some(lease) = self.leases.get(&id) else {
            let is_granted = backlog.grants(id) || backlog.grants(LeaseId(grant_index(id)));
            return if is_granted { Promise::Undecided } else { Promise::Ttl(0) };
        };
        if backlog.may_replace(id) {
            return Promise::Undecided;
        }
        if lease.is_behind(self.fence_ms()) {
            return Promise::Ttl(0);
        }
        if let Some(at) = backlog.expiry(id) {
            // A successor may lack an uncommitted expiry, and would renew the lease.
            return if at <= view.commit { Promise::Ttl(0) } else { Promise::Undecided };
        }
        // Only the state machine knows whether a revocation takes effect, and a follower's may be ahead of this one.
        let is_overdue = arrived_at.after(REVOCATION_WAIT) <= view.now;
        let precedes = |change| matches!(change, LeaseChange::Revoke { index: at } if at <= index || !is_overdue);
        let is_safe = lease
            .safe_bound_ms(id, view)
            .is_none_or(|bound_ms| arrived_at.after(lease.ttl) <= view.leadership.when(bound_ms));
        match is_safe && !backlog.changes(id).any(precedes) {
            true => Promise::Ttl(millis(lease.ttl)),
            false => Promise::Undecided,
        }
    }

    pub(crate) fn list(
        &self,
        view: &LeaderView<'_>,
        ids: RangeInclusive<LeaseId>,
    ) -> Vec<LeaseStatus> {
        let status = |(id, lease): (&LeaseId, &Lease)| LeaseStatus {
            lease: *id,
            ttl_ms: millis(lease.ttl),
            left_ms: match view.backlog.expiry(*id).is_some() {
                true => 0,
                false => millis(lease.expires_at(view.leadership).since(view.now)),
            },
        };
        self.leases.range(ids).filter(|(id, _)| **id != LEASE_FENCE).map(status).collect()
    }

    /// Returns when to call [`Self::take_expired`] and [`Self::take_extended`].
    pub(crate) fn deadline(&self, applied: LogIndex, backlog: &Backlog) -> Option<Micros> {
        let due =
            self.due.first().filter(|_| self.is_settled(applied) && !backlog.has_mass_expiry());
        due.map(|(at, _id)| *at).into_iter().chain(self.extend_at).min()
    }

    /// Returns the leases whose expiry must be the next lease command in the log.
    pub(crate) fn take_expired(
        &mut self,
        view: &LeaderView<'_>,
        applied: LogIndex,
    ) -> Vec<LeaseId> {
        let mut expired = Vec::new();
        while self.is_settled(applied)
            && !view.backlog.has_mass_expiry()
            && expired.len() < EXPIRIES_MAX
            && let Some((at, id)) = self.due.first().copied()
            && at <= view.now
        {
            self.due.pop_first();
            if id != LEASE_HOLD && self.leases.contains_key(&LEASE_HOLD) {
                self.renew(view, &[id]);
            }
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            let expires_at = lease.expires_at(view.leadership);
            let is_expired = expires_at <= view.now;
            lease.due_at = if is_expired { view.now.after(RECHECK_AFTER) } else { expires_at };
            self.due.insert((lease.due_at, id));
            if is_expired && view.backlog.expiry(id).is_none() && !view.backlog.may_replace(id) {
                expired.push(id);
            }
        }
        expired
    }

    /// Returns the leases whose extension must be logged now.
    pub(crate) fn take_extended(&mut self, now: Micros) -> Vec<LeaseId> {
        if self.extend_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let batch =
            std::iter::from_fn(|| self.to_extend.pop_first()).take(EXTENSIONS_MAX).collect();
        self.extend_at = (!self.to_extend.is_empty()).then_some(now);
        batch
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {

    use raft_core::{Body, Entry, LogPos, Term};

    use super::*;
    use kv_state::command;

    const APPLIED: LogIndex = LogIndex(5);
    const LEADERSHIP: Leadership = Leadership { began_at: second(10), began_ms: 10_000 };

    const fn second(seconds: u64) -> Micros {
        Micros(seconds * 1_000_000)
    }

    fn at(seconds: u64, backlog: &Backlog) -> LeaderView<'_> {
        LeaderView { now: second(seconds), leadership: LEADERSHIP, commit: APPLIED, backlog }
    }

    /// Returns a leader with lease 1, whose TTL is two seconds.
    fn leader(bound_ms: u64) -> LeaseKeeper {
        let mut keeper = LeaseKeeper::default();
        keeper.learn(second(0), LeaseNews::All(vec![(LeaseId(1), 2_000)]));
        keeper.learn(second(0), LeaseNews::Bounds(vec![(LeaseId(1), bound_ms)]));
        keeper.lead(LEADERSHIP);
        keeper.logged(APPLIED);
        keeper
    }

    fn backlog_of(command: &[u8], stamp_ms: u64) -> Backlog {
        let body = command::stamped(stamp_ms, command);
        let pos = LogPos { term: Term(1), index: APPLIED.next() };
        let mut backlog = Backlog::default();
        backlog.append(&[Entry { pos, body: Body::Command(body) }]);
        backlog
    }

    #[test]
    fn a_lease_expires_one_ttl_after_its_last_renewal() {
        let (mut keeper, empty) = (leader(90_000), Backlog::default());
        keeper.renew(&at(11, &empty), &[LeaseId(1), LeaseId(7)]);
        let promised =
            [1, 7].map(|id| keeper.promise(&at(11, &empty), LeaseId(id), (second(11), APPLIED)));
        assert_eq!(promised, [Promise::Ttl(2_000), Promise::Ttl(0)]);
        assert_eq!(
            keeper.list(&at(12, &empty), LeaseId::NONE..=LeaseId(u64::MAX))[0].left_ms,
            1_000
        );
        assert_eq!(keeper.take_expired(&at(12, &empty), APPLIED), []);
        assert_eq!(keeper.take_expired(&at(13, &empty), APPLIED), [LeaseId(1)]);
        assert_eq!(
            keeper.take_expired(&at(14, &empty), APPLIED),
            [LeaseId(1)],
            "the proposal was rejected"
        );
        let logged = backlog_of(&command::end_leases(&[LeaseId(1)]), 14_000);
        let promise = |view| keeper.promise(&view, LeaseId(1), (second(14), APPLIED));
        assert_eq!(promise(at(14, &logged)), Promise::Undecided, "the expiry may be lost");
        assert_eq!(
            promise(LeaderView { commit: APPLIED.next(), ..at(14, &logged) }),
            Promise::Ttl(0)
        );
    }

    #[test]
    fn only_leases_from_before_the_fence_are_not_renewed() {
        let (mut keeper, empty) = (leader(bound_from(9_000, 2_000)), Backlog::default());
        let operation =
            kv_types::WriteOperation::GrantLeaseAs { lease: LEASE_FENCE, ttl_ms: 9_000 };
        let logged =
            backlog_of(&command::encode(&kv_types::WriteRequest { tag: None, operation }), 9_000);
        assert_eq!(
            keeper.promise(&at(10, &logged), LeaseId(1), (second(10), APPLIED)),
            Promise::NotYet
        );
        for (lease, granted_ms) in [(LEASE_FENCE, 9_000), (LeaseId(2), 9_001)] {
            keeper.learn(second(10), LeaseNews::Granted { lease, ttl_ms: 9_000 });
            keeper
                .learn(second(10), LeaseNews::Bounds(vec![(lease, bound_from(granted_ms, 9_000))]));
        }
        keeper.renew(&at(11, &empty), &[LeaseId(1), LeaseId(2), LEASE_FENCE]);
        let promised =
            [1, 2].map(|id| keeper.promise(&at(11, &empty), LeaseId(id), (second(11), APPLIED)));
        assert_eq!(promised, [Promise::Ttl(0), Promise::Ttl(9_000)]);
        assert_eq!(
            (keeper.count(), keeper.list(&at(11, &empty), LeaseId::NONE..=LeaseId(u64::MAX)).len()),
            (2, 2)
        );
        assert_eq!(keeper.take_expired(&at(11, &empty), APPLIED), []);
        assert_eq!(keeper.take_expired(&at(12, &empty), APPLIED), [LeaseId(1)]);
    }

    #[test]
    fn a_mass_expiry_is_logged_one_batch_at_a_time() {
        let (mut keeper, empty) = (leader(90_000), Backlog::default());
        for lease in 2..1_000 {
            keeper.learn(second(10), LeaseNews::Granted { lease: LeaseId(lease), ttl_ms: 1_000 });
        }
        let first = keeper.take_expired(&at(13, &empty), APPLIED);
        assert_eq!(first.len(), EXPIRIES_MAX);
        let mut logged = backlog_of(&command::end_leases(&first), 13_000);
        assert_eq!(keeper.deadline(APPLIED, &logged), None);
        assert_eq!(keeper.take_expired(&at(13, &logged), APPLIED), []);
        logged.on_applied(APPLIED.next());
        assert_eq!(keeper.take_expired(&at(13, &logged), APPLIED.next()).len(), EXPIRIES_MAX);
    }

    #[test]
    fn a_renewal_precedes_only_a_revocation_that_no_node_has_committed() {
        let operation = kv_types::WriteOperation::RevokeLease { lease: LeaseId(1) };
        let revocation = command::encode(&kv_types::WriteRequest { tag: None, operation });
        let (keeper, logged) = (leader(90_000), backlog_of(&revocation, 11_000));
        let promise =
            |now, index| keeper.promise(&at(now, &logged), LeaseId(1), (second(11), index));
        assert_eq!(promise(11, APPLIED), Promise::Undecided, "the outcome may be known soon");
        assert_eq!(promise(12, APPLIED), Promise::Ttl(2_000));
        assert_eq!(promise(12, APPLIED.next()), Promise::Undecided);
    }

    #[test]
    fn leases_get_a_full_ttl_after_the_hold() {
        let (mut keeper, empty) = (leader(11_000), Backlog::default());
        keeper.learn(second(10), LeaseNews::Granted { lease: LEASE_HOLD, ttl_ms: 30_000 });
        assert_eq!(keeper.take_expired(&at(20, &empty), APPLIED), []);
        assert_eq!(keeper.take_expired(&at(40, &empty), APPLIED), [LEASE_HOLD]);
        keeper.learn(second(41), LeaseNews::Ended { lease: LEASE_HOLD });
        assert_eq!(keeper.take_expired(&at(42, &empty), APPLIED), []);
        assert_eq!(keeper.take_expired(&at(43, &empty), APPLIED), [LeaseId(1)]);
    }

    #[test]
    fn a_new_leader_restarts_the_ttl_within_the_bound() {
        assert_eq!(leader(90_000).deadline(APPLIED, &Backlog::default()), Some(second(12)));
        let mut keeper = leader(11_000);
        assert_eq!(keeper.deadline(APPLIED, &Backlog::default()), Some(second(11)));
        keeper.stop_leading();
        assert_eq!(keeper.deadline(APPLIED, &Backlog::default()), None);
    }

    #[test]
    fn a_leader_that_learns_of_bounds_late_logs_its_time_first() {
        let (mut keeper, empty) = (LeaseKeeper::default(), Backlog::default());
        keeper.learn(second(0), LeaseNews::All(vec![(LeaseId(1), 2_000)]));
        keeper.lead(LEADERSHIP);
        assert!(!keeper.wants_time());
        keeper.learn(second(10), LeaseNews::Bounds(vec![(LeaseId(1), 20_000)]));
        assert!(keeper.wants_time());
        assert_eq!(
            keeper.promise(&at(10, &empty), LeaseId(1), (second(10), APPLIED)),
            Promise::NotYet
        );
        assert_eq!(keeper.take_expired(&at(90, &empty), APPLIED), []);
        keeper.logged(APPLIED);
        assert_eq!(keeper.take_expired(&at(90, &empty), APPLIED), [LeaseId(1)]);
    }

    #[test]
    fn a_lease_of_release_0_1_0_gets_a_bound() {
        let mut keeper = LeaseKeeper::default();
        keeper.learn(second(0), LeaseNews::All(vec![(LeaseId(1), 2_000)]));
        keeper.lead(LEADERSHIP);
        assert_eq!(keeper.take_extended(LEADERSHIP.began_at), [LeaseId(1)]);
    }

    #[test]
    fn a_bound_is_extended_once_when_less_than_two_ttls_are_left() {
        let (mut keeper, empty) = (leader(15_000), Backlog::default());
        keeper.renew(&at(11, &empty), &[LeaseId(1)]);
        assert_eq!(keeper.take_extended(second(12)), []);
        keeper.renew(&at(12, &empty), &[LeaseId(1)]);
        assert_eq!(keeper.take_extended(second(12)), [], "extensions are batched");
        assert_eq!(keeper.take_extended(second(13)), [LeaseId(1)]);
        keeper.renew(
            &at(13, &backlog_of(&command::extend_leases(&[LeaseId(1)]), 13_000)),
            &[LeaseId(1)],
        );
        assert_eq!(keeper.take_extended(second(14)), []);
    }

    #[test]
    fn an_uncommitted_extension_counts_only_if_it_was_timely() {
        let keeper = leader(15_000);
        let promise = |view| keeper.promise(&view, LeaseId(1), (second(14), APPLIED));
        let [timely, late] =
            [13_000, 13_001].map(|ms| backlog_of(&command::extend_leases(&[LeaseId(1)]), ms));
        assert_eq!(promise(at(14, &timely)), Promise::Ttl(2_000));
        assert_eq!(promise(at(14, &late)), Promise::Undecided);
        assert_eq!(
            promise(LeaderView { commit: APPLIED.next(), ..at(14, &late) }),
            Promise::Ttl(2_000)
        );
    }
}

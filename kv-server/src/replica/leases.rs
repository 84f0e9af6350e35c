//! [`LeaseKeeper`]: when each lease expires, as the leader sees it.
//!
//! Every node knows all leases, but only the leader counts their time, in its memory, and logs the expiry of those that are
//! not renewed. So a renewal costs no log entry. A new leader does not know when each lease was last renewed, and gives all
//! of them their whole time: a change of leader never shortens a lease.
//!
//! From level 2 on each lease also has a bound, a cluster time at which it expires whoever leads, so that frequent changes
//! of leader do not keep one alive without its owner. The leader logs a later bound before a renewed lease comes near it,
//! and never promises more time than is left before the bound.
//!
//! Cluster time is the leader's own, and that of a new leader may be behind. So a leader renews and expires nothing before
//! an entry with its time is committed and applied: by then it knows all bounds, and the next leader continues from its
//! time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft_core::{LogIndex, Micros};
use raft_rpc::LeaseStatus;

use crate::{replica::cluster_clock::Reign, state_machine::LeaseNews};

/// Most leases that one entry ends or extends.
const AT_ONCE: usize = 1_000;

/// What was proposed but not applied is proposed again after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// How long later bounds that no caller waits for are collected, to be logged together.
const EXTEND_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Kept {
    ttl: Duration,
    /// When it was last renewed, or since when this node leads.
    kept_at: Micros,
    /// Cluster time, in milliseconds.
    bound_ms: Option<u64>,
    /// Since when a later bound is on its way to the log.
    extended_at: Option<Micros>,
    /// Its expiry is in the log, or on its way there.
    is_over: bool,
}

impl Kept {
    fn new(now: Micros, ttl: Duration) -> Self {
        Self { ttl, kept_at: now, bound_ms: None, extended_at: None, is_over: false }
    }

    fn ends_at(&self, reign: Reign) -> Micros {
        let ends_at = self.kept_at.after(self.ttl);
        self.bound_ms.map_or(ends_at, |bound_ms| ends_at.min(reign.when(bound_ms)))
    }
}

/// All leases.
#[derive(Debug, Default)]
pub(super) struct LeaseKeeper {
    leases: BTreeMap<u64, Kept>,
    /// While this node leads.
    reign: Option<Reign>,
    /// The first entry with the cluster time of this reign.
    logged_at: Option<LogIndex>,
    /// The level knows bounds.
    is_bounded: bool,
    /// When to look at which lease, while this node leads: it may have been renewed since.
    due: BTreeSet<(Micros, u64)>,
    /// Leases that are to get a later bound, and when.
    extended: Vec<u64>,
    extend_at: Option<Micros>,
}

impl LeaseKeeper {
    pub(super) fn count(&self) -> usize {
        self.leases.len()
    }

    /// Returns whether any lease depends on cluster time.
    pub(super) fn has_bounds(&self) -> bool {
        self.is_bounded && !self.leases.is_empty()
    }

    pub(super) fn learn(&mut self, now: Micros, news: LeaseNews) {
        match news {
            LeaseNews::Granted { lease, ttl_ms } => self.add(now, lease, ttl_ms),
            LeaseNews::Ended { lease } => drop(self.leases.remove(&lease)),
            LeaseNews::All(all) => {
                self.leases.clear();
                self.due.clear();
                for (lease, ttl_ms) in all {
                    self.add(now, lease, ttl_ms);
                }
            }
            LeaseNews::Bounds(bounds) => {
                self.is_bounded |= !bounds.is_empty();
                for (lease, bound_ms) in bounds {
                    if let Some(kept) = self.leases.get_mut(&lease) {
                        (kept.bound_ms, kept.extended_at) = (Some(bound_ms), None);
                    }
                }
            }
        }
    }

    fn add(&mut self, now: Micros, lease: u64, ttl_ms: u64) {
        let kept = Kept::new(now, Duration::from_millis(ttl_ms));
        if self.reign.is_some() {
            self.due.insert((now.after(kept.ttl), lease));
        }
        self.leases.insert(lease, kept);
    }

    /// This node has become the leader: all leases get their whole time, but not beyond their bounds.
    pub(super) fn lead(&mut self, reign: Reign) {
        self.stop_leading();
        self.reign = Some(reign);
        for (lease, kept) in &mut self.leases {
            *kept = Kept { bound_ms: kept.bound_ms, ..Kept::new(reign.began_at, kept.ttl) };
            self.due.insert((kept.ends_at(reign), *lease));
        }
    }

    pub(super) fn stop_leading(&mut self) {
        self.reign = None;
        self.logged_at = None;
        self.due.clear();
        self.extended.clear();
        self.extend_at = None;
    }

    /// An entry of this node as the leader is in its log.
    pub(super) fn logged(&mut self, at: LogIndex) {
        if self.reign.is_some() {
            self.logged_at.get_or_insert(at);
        }
    }

    /// Whether this node knows all bounds, and others its time.
    fn is_settled(&self, applied: LogIndex) -> bool {
        !self.is_bounded || self.logged_at.is_some_and(|at| at <= applied)
    }

    /// Whether cluster time is to be logged, since nothing else has been.
    pub(super) const fn wants_time(&self) -> bool {
        self.reign.is_some() && self.is_bounded && self.logged_at.is_none()
    }

    /// Renews leases for a request of the time `asked_at`. Returns the time to live of each from then on, in milliseconds; 0
    /// for one that has expired. `None`: call again when more is applied, such as a later bound.
    pub(super) fn keep_alive(
        &mut self,
        now: Micros,
        asked_at: Micros,
        leases: &[u64],
        applied: LogIndex,
        extends: bool,
    ) -> Option<Vec<u64>> {
        let reign = self.reign?;
        if !self.is_settled(applied) {
            return None;
        }
        let mut waits = false;
        let mut ttls_ms = Vec::with_capacity(leases.len());
        for lease in leases {
            let Some(kept) = self.leases.get_mut(lease).filter(|kept| !kept.is_over) else {
                ttls_ms.push(0);
                continue;
            };
            kept.kept_at = kept.kept_at.max(asked_at);
            ttls_ms.push(millis(kept.ttl));
            let ends_at = asked_at.after(kept.ttl);
            let bound = kept.bound_ms.map(|bound_ms| reign.when(bound_ms));
            let is_beyond = bound.is_some_and(|bound| bound < ends_at);
            waits |= is_beyond;
            let is_near = bound.is_none_or(|bound| bound < ends_at.after(kept.ttl));
            let is_under_way = kept.extended_at.is_some_and(|at| now < at.after(REPEAT_AFTER));
            if extends && is_near && !is_under_way {
                kept.extended_at = Some(now);
                self.extended.push(*lease);
                let at = if is_beyond { now } else { now.after(EXTEND_AFTER) };
                self.extend_at = Some(self.extend_at.map_or(at, |earlier| earlier.min(at)));
            }
        }
        (!waits).then_some(ttls_ms)
    }

    pub(super) fn list(&self, now: Micros) -> Vec<LeaseStatus> {
        let left = |kept: &Kept| match self.reign {
            Some(reign) if !kept.is_over => millis(kept.ends_at(reign).since(now)),
            Some(_) | None => 0,
        };
        let status = |(lease, kept): (&u64, &Kept)| LeaseStatus {
            lease: *lease,
            ttl_ms: millis(kept.ttl),
            left_ms: left(kept),
        };
        self.leases.iter().map(status).collect()
    }

    /// When to ask for those that are [over](Self::take_over) or [extended](Self::take_extended).
    pub(super) fn deadline(&self, applied: LogIndex) -> Option<Micros> {
        let due = self.due.first().filter(|_due| self.is_settled(applied));
        due.map(|(at, _lease)| *at).into_iter().chain(self.extend_at).min()
    }

    /// The leases whose expiry has to be logged now.
    pub(super) fn take_over(&mut self, now: Micros, applied: LogIndex) -> Vec<u64> {
        let Some(reign) = self.reign.filter(|_reign| self.is_settled(applied)) else {
            return Vec::new();
        };
        let mut over = Vec::new();
        while over.len() < AT_ONCE
            && let Some((at, lease)) = self.due.first().copied()
            && at <= now
        {
            self.due.pop_first();
            let Some(kept) = self.leases.get_mut(&lease) else { continue };
            let ends_at = kept.ends_at(reign);
            if ends_at > now && !kept.is_over {
                self.due.insert((ends_at, lease));
                continue;
            }
            kept.is_over = true;
            self.due.insert((now.after(REPEAT_AFTER), lease));
            over.push(lease);
        }
        over
    }

    /// The leases whose later bound has to be logged now.
    pub(super) fn take_extended(&mut self, now: Micros) -> Vec<u64> {
        if self.extend_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let rest = self.extended.split_off(self.extended.len().min(AT_ONCE));
        self.extend_at = (!rest.is_empty()).then_some(now);
        std::mem::replace(&mut self.extended, rest)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const APPLIED: LogIndex = LogIndex(5);

    fn reign(seconds: u64, began_ms: u64) -> Reign {
        Reign { began_at: Micros(seconds * SECOND), began_ms }
    }

    fn keeper() -> LeaseKeeper {
        let mut keeper = LeaseKeeper::default();
        keeper.learn(Micros(0), LeaseNews::All(vec![(1, 2_000), (2, 5_000)]));
        keeper
    }

    /// Keeps a lease alive where the level knows no bounds.
    fn keep(keeper: &mut LeaseKeeper, seconds: u64, leases: &[u64]) -> Vec<u64> {
        let now = Micros(seconds * SECOND);
        keeper.keep_alive(now, now, leases, APPLIED, false).unwrap()
    }

    #[test]
    fn what_nobody_keeps_alive_is_over_once_and_again_if_its_end_is_lost() {
        let mut keeper = keeper();
        assert_eq!(
            keeper.take_over(Micros(9 * SECOND), APPLIED),
            [0; 0],
            "who follows ends nothing"
        );
        keeper.lead(reign(10, 0));
        assert_eq!(keeper.deadline(APPLIED), Some(Micros(12 * SECOND)), "their whole time");
        assert_eq!(keep(&mut keeper, 11, &[1, 7]), [2_000, 0]);
        assert_eq!(keeper.take_over(Micros(12 * SECOND), APPLIED), [0; 0], "it was kept alive");
        assert_eq!(keeper.take_over(Micros(13 * SECOND), APPLIED), [1]);
        assert_eq!(keep(&mut keeper, 13, &[1]), [0], "too late");
        assert_eq!(keeper.take_over(Micros(13 * SECOND), APPLIED), [0; 0], "it is on its way");
        assert_eq!(keeper.take_over(Micros(14 * SECOND), APPLIED), [1], "it did not arrive");
        keeper.learn(Micros(14 * SECOND), LeaseNews::Ended { lease: 1 });
        assert_eq!(keeper.take_over(Micros(20 * SECOND), APPLIED), [2]);
    }

    #[test]
    fn a_change_of_leader_never_shortens_a_lease() {
        let (mut old, mut new) = (keeper(), keeper());
        old.lead(reign(0, 0));
        assert_eq!(keep(&mut old, 1, &[1]), [2_000]);
        new.lead(reign(1, 1_000));
        assert_eq!(new.take_over(Micros(3 * SECOND - 1), APPLIED), [0; 0]);
        assert_eq!(new.list(Micros(2 * SECOND))[0].left_ms, 1_000);
        old.stop_leading();
        assert_eq!(
            (old.deadline(APPLIED), old.take_over(Micros(9 * SECOND), APPLIED)),
            (None, Vec::new())
        );
    }

    #[test]
    fn a_leader_that_learns_late_of_bounds_logs_its_time_too_and_ends_leases_then() {
        let mut keeper = keeper();
        keeper.lead(reign(10, 7_000));
        assert!(!keeper.wants_time(), "there are no bounds");
        // An entry of the leader before it is applied.
        keeper.learn(Micros(10 * SECOND), LeaseNews::Bounds(vec![(1, 20_000)]));
        assert!(keeper.wants_time());
        let late = Micros(90 * SECOND);
        assert_eq!(keeper.take_over(late, APPLIED), [0; 0]);
        keeper.logged(APPLIED);
        assert!(!keeper.wants_time(), "something is logged");
        assert_eq!(keeper.take_over(late, APPLIED), [1, 2]);
    }

    #[test]
    fn a_lease_ends_at_its_bound_whoever_leads_and_is_given_a_later_one_while_it_is_kept_alive() {
        let mut keeper = keeper();
        keeper.learn(Micros(0), LeaseNews::Bounds(vec![(1, 8_000)]));
        keeper.lead(reign(10, 7_000));
        keeper.logged(LogIndex(5));
        keeper.logged(LogIndex(6));
        let asked_at = Micros(10 * SECOND);
        let (late, before) = (Micros(90 * SECOND), LogIndex(4));
        assert_eq!(keeper.keep_alive(asked_at, asked_at, &[2], before, true), None);
        assert_eq!((keeper.deadline(before), keeper.take_over(late, before)), (None, Vec::new()));
        assert_eq!(
            keeper.deadline(APPLIED),
            Some(Micros(11 * SECOND)),
            "a second is left by cluster time"
        );
        assert_eq!(
            keeper.keep_alive(asked_at, asked_at, &[1], APPLIED, true),
            None,
            "two are not promised"
        );
        assert_eq!(keeper.take_extended(asked_at), [1], "somebody waits");
        assert_eq!(keeper.keep_alive(asked_at, asked_at, &[1], APPLIED, true), None, "still");
        assert_eq!(keeper.take_extended(Micros(10 * SECOND + 1)), [0; 0], "it is on its way");
        keeper.learn(asked_at, LeaseNews::Bounds(vec![(1, 15_000)]));
        assert_eq!(keeper.keep_alive(asked_at, asked_at, &[1], APPLIED, true), Some(vec![2_000]));
        assert_eq!(keeper.take_over(Micros(11 * SECOND), APPLIED), [0; 0]);
        // The bound comes near: four seconds are the least that is to be left.
        let now = Micros(15 * SECOND);
        keeper.learn(now, LeaseNews::Granted { lease: 1, ttl_ms: 2_000 });
        keeper.learn(now, LeaseNews::Bounds(vec![(1, 15_000)]));
        assert_eq!(keeper.keep_alive(now, now, &[1], APPLIED, true), Some(vec![2_000]), "at once");
        assert_eq!(keeper.take_extended(now), [0; 0], "others may come");
        assert_eq!(keeper.take_extended(now.after(EXTEND_AFTER)), [1]);
    }
}

//! Lease reads (thesis §6.4.1): while a quorum of voters has promised not to elect another node, the leader needs no
//! round trip to confirm its leadership.
//!
//! Every acknowledgement carries a promise: for the follower's minimum election timeout, measured from the arrival of
//! the request, the follower neither campaigns nor votes for another node. The leader measures from the earlier time at
//! which it *sent* the request, and subtracts the maximum clock drift and a margin. While a quorum of promises holds,
//! no other node can be elected, because any election needs one of those voters.
//!
//! Promises are protected against these hazards:
//!
//! | hazard | safeguard |
//! |---|---|
//! | the follower sees a higher term and forgets its leader | the promise is stored outside the role |
//! | the follower restarts and forgets the promise | a node grants no vote for the same period after every start |
//! | the follower treats a disconnect as a leader failure | leases disable `Config::fast_failover` |
//! | the target of a leadership transfer needs no pre-vote | a leader that has sent `TimeoutNow` has no lease for the rest of its term, since the message may arrive much later |
//!
//! A lease depends on the followers' promises, not only on the leader's settings: a node with leases off promises
//! nothing.

use core::time::Duration;

use crate::{Config, Micros, NodeId, common::Common, role::Leader};

/// Bounds on the clock error of the members. See [`Config::leases`](crate::Config::leases).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leases {
    /// The maximum drift of any member's clock, in parts per million. Default: 500.
    pub max_drift_ppm: u32,
    /// A margin subtracted from every lease, in case a clock is read just before a message arrives. Default: 10 ms.
    pub margin: Duration,
}

impl Default for Leases {
    fn default() -> Self {
        Self { max_drift_ppm: 500, margin: Duration::from_millis(10) }
    }
}

impl Leases {
    /// Converts a promise on the follower's clock into the duration that the leader can rely on by its own clock.
    pub(crate) fn lease_duration(self, promise: Duration) -> Duration {
        // This clock may be slow and the other fast: (1 - d) / (1 + d) is more than 1 - 2 d.
        let kept = 1_000_000 - 2 * u64::from(self.max_drift_ppm.min(500_000));
        let micros = u64::try_from(promise.as_micros()).unwrap_or(u64::MAX);
        let relied = u128::from(micros) * u128::from(kept) / 1_000_000;
        let relied = Duration::from_micros(u64::try_from(relied).unwrap_or(u64::MAX));
        relied.saturating_sub(self.margin)
    }
}

/// A promise not to campaign before `until`, and to vote only for `to`, or for no node if `to` is `None`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promise {
    to: Option<NodeId>,
    pub(crate) until: Micros,
}

impl Promise {
    /// Returns a promise that covers any promise made before the restart.
    pub(crate) fn after_restart(config: &Config, now: Micros) -> Option<Self> {
        config.leases.map(|_| Self { to: None, until: now.after(config.election_min) })
    }
}

impl Common {
    /// Returns when the leader must stop relying on `promise`, received in response to a message sent at `sent_at`.
    pub(crate) fn lease_expiry(&self, sent_at: Micros, promise: Duration) -> Micros {
        // A longer promise is not needed: heartbeats renew the lease long before it expires.
        let promise = promise.min(self.config.election_min);
        let relied = self.config.leases.map_or(Duration::ZERO, |it| it.lease_duration(promise));
        if relied.is_zero() { Micros(0) } else { sent_at.after(relied) }
    }

    /// Starts the promise that the response to the leader's message will carry.
    pub(crate) fn promise_to(&mut self, leader: NodeId) {
        if self.config.leases.is_some() {
            let until = self.now.after(self.config.election_min);
            self.promise = Some(Promise { to: Some(leader), until });
        }
    }

    /// Returns whether a promise forbids voting for `candidate`.
    pub(crate) fn has_promised_another(&self, candidate: NodeId) -> bool {
        self.promise.is_some_and(|it| it.until > self.now && it.to != Some(candidate))
    }
}

impl Leader {
    /// Returns the expiry of the lease, which may be in the past, or `None` if there is no lease.
    pub(crate) fn lease_until(&self, common: &Common) -> Option<Micros> {
        common.config.leases?;
        // A leader does not know the commit index until the first entry of its term is committed (Raft §8).
        if self.has_sent_timeout_now || common.commit < self.term_start {
            return None;
        }
        Some(common.membership().quorum_value(|voter| {
            // The leader's own promise never expires: it steps down before it votes for another node.
            if voter == common.id {
                Some(Micros(u64::MAX))
            } else {
                self.peer(voter).map(|peer| peer.promised_until)
            }
        }))
    }
}

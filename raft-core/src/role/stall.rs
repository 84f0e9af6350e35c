//! Replacing a leader whose storage is stalled, but only if other nodes do better.
//!
//! An election does not help when every node is slow, and it costs several syncs. So a leader compares itself with its
//! followers on the same entries:
//!
//! | stalled | evidence | reaction |
//! |---|---|---|
//! | a log write | a quorum without the leader has the entries on disk | stop sending, so that the followers elect another leader |
//! | apply | a voter has applied the entries | transfer leadership to that voter |
//!
//! The leader polls a follower's applied index with a [`Message::Applied`].

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::{Role, leader::Leader, resign::Symptom};
use crate::{
    Config, LogIndex, Message, Micros, NodeId,
    common::Common,
    progress::{Fetch, Flow, Progress},
    raft::Raft,
};

/// A leader may take this many times as long as its followers. Equal disks differ by a factor of two, since a write may
/// have to wait for the sync in progress.
const SLOWDOWN_MAX: u32 = 4;

/// The limit on any allowance for slow storage, in multiples of `persist_stall`.
const ALLOWANCE_MAX: u32 = 10;

/// The syncs that a peer may need before it can vote or campaign: those in progress, and several for its ballot.
const SYNCS_PER_BALLOT: u32 = 6;

/// Returns when a leader is too slow with work that began at `began_at` and that others had finished at `finished_at`.
fn outpaced_at(config: &Config, began_at: Micros, finished_at: Micros) -> Micros {
    let allowance = finished_at.since(began_at) * (SLOWDOWN_MAX - 1);
    let allowance = allowance.min(config.persist_stall * ALLOWANCE_MAX);
    finished_at.after(allowance).max(began_at.after(config.persist_stall))
}

impl Common {
    /// Returns whether the disk is neither stalled nor busy with an earlier ballot.
    pub(super) fn can_vote_promptly(&self) -> bool {
        let is_recent = |at: Micros| self.now <= at.after(self.config.persist_stall);
        self.ballot_is_durable() && self.writer.oldest_issued_at().is_none_or(is_recent)
    }

    /// Returns how long a peer may need to persist a ballot if its disk is as slow as this node's. It is capped, because
    /// the measured time includes any suspension of the machine.
    pub(super) fn ballot_time(&self) -> Duration {
        (self.writer.sync_time() * SYNCS_PER_BALLOT).min(self.config.persist_stall * ALLOWANCE_MAX)
    }

    /// Returns how long a leadership transfer may block proposals.
    pub(super) fn transfer_timeout(&self) -> Duration {
        self.ballot_time().max(self.config.election_min)
    }
}

/// The followers' progress while the leader's state machine works through the entries up to `target`.
#[derive(Debug)]
pub(super) struct ApplyStall {
    began_at: Micros,
    /// The index that a successor must have applied.
    target: LogIndex,
    /// The followers that have responded, each with the time at which it first reported `target`.
    reached_at: BTreeMap<NodeId, Option<Micros>>,
    /// The earliest time for the next transfer. Each attempt blocks proposals.
    retry_at: Micros,
}

impl ApplyStall {
    /// Returns whether `peer` should take over.
    fn is_outpaced_by(&self, common: &Common, peer: NodeId) -> bool {
        let due = match self.reached_at.get(&peer) {
            Some(Some(at)) => outpaced_at(&common.config, self.began_at, *at),
            Some(None) => return false,
            // It has reported nothing, so it may be just as slow.
            None => self.began_at.after(common.config.persist_stall * ALLOWANCE_MAX),
        };
        due.max(self.retry_at) <= common.now
    }
}

impl Leader {
    /// Returns whether this leader's log has been too slow. That is final: heartbeats between two slow writes would
    /// prevent the election.
    pub(super) fn check_log_stall(&mut self, common: &mut Common) -> bool {
        let (now, span) = (common.now, common.config.election_min);
        // A follower that waits for data from this node's disk is not slow itself.
        let could_hold = |peer: &Progress| {
            let is_starved = matches!(peer.fetch, Fetch::Loading { .. })
                || matches!(peer.flow, Flow::Snapshot(_));
            if is_starved && peer.is_heard(now, span) { LogIndex(u64::MAX) } else { peer.matched }
        };
        let held = common.membership().quorum_value(|voter| self.peer(voter).map(could_hold));
        common.writer.replicated(held, now);
        let write = common.writer.oldest_issued_at().zip(common.writer.oldest_replicated_at());
        self.is_silent |= write.is_some_and(|(issued_at, replicated_at)| {
            outpaced_at(&common.config, issued_at, replicated_at) < now
        });
        self.is_silent
    }

    /// Polls the followers while apply lags, and gives way to one that is clearly faster.
    pub(super) fn check_apply_stall(&mut self, common: &mut Common) {
        let (now, limit) = (common.now, common.config.persist_stall);
        let current = self.apply_stall.take().filter(|stall| common.apply.applied < stall.target);
        let Some(waiting_since) = common.apply.waiting_since else { return };
        let began_at = waiting_since.max(self.elected_at);
        let mut stall = current.unwrap_or_else(|| ApplyStall {
            began_at,
            target: common.commit.min(common.writer.durable_index()),
            reached_at: BTreeMap::new(),
            // On slow disks, a follower may have begun to apply a whole sync earlier.
            retry_at: began_at.after(common.writer.sync_time() * SLOWDOWN_MAX),
        });
        if stall.began_at.after(limit / 2) <= now {
            for peer in &self.peers {
                common.outbox.send(peer.id, self.term, Message::Applied);
            }
        }
        if self.transfer.is_none()
            && let Some(to) = self.best_successor(common, |id| stall.is_outpaced_by(common, id))
        {
            if began_at.after(limit) <= now {
                self.begin_transfer(common, to, None);
                stall.retry_at = now.after(common.transfer_timeout() + limit);
            } else {
                // Whichever node leads may lag under this load.
                self.resign(common, Symptom::Apply, |common, id| stall.is_outpaced_by(common, id));
            }
        }
        self.apply_stall = Some(stall);
    }

    /// Records the applied index that a follower has reported.
    pub(crate) fn on_peer_applied(&mut self, now: Micros, from: NodeId, applied: Option<LogIndex>) {
        if self.peer(from).is_some()
            && let Some(stall) = &mut self.apply_stall
        {
            let reached_at = stall.reached_at.entry(from).or_default();
            *reached_at = (applied >= Some(stall.target)).then(|| reached_at.unwrap_or(now));
        }
    }
}

impl Raft {
    /// Makes this node transfer leadership when [apply is stalled](Self::is_apply_stalled) and another voter has
    /// applied the same entries much faster. Off by default, since it requires the driver to report
    /// [`Input::Applied`](crate::Input::Applied) promptly.
    pub const fn transfer_when_apply_stalls(&mut self) {
        self.common.transfers_when_apply_stalls = true;
    }

    /// Returns whether committed entries have waited longer than [`Config::persist_stall`] without any being applied.
    #[must_use]
    pub fn is_apply_stalled(&self) -> bool {
        let Common { apply, config, now, .. } = &self.common;
        apply.waiting_since.is_some_and(|since| since.after(config.persist_stall) < *now)
    }

    /// Responds to the leader's poll with the applied index.
    pub(crate) fn report_applied(&mut self, to: NodeId) {
        if matches!(&self.role, Role::Follower(follower) if follower.follows(to)) {
            // A node that cannot be elected, or is stalled itself, must not attract a transfer.
            let is_fit = self.can_campaign() && !self.is_apply_stalled();
            let index = is_fit.then_some(self.common.apply.applied);
            self.common.outbox.send(to, self.common.term(), Message::AppliedReply { index });
        }
    }
}

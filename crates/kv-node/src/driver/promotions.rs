//! Promotes the learners that the membership marks for it. The mark is in the log, so any leader finishes the job.

use std::time::Duration;

use raft_core::{Membership, MembershipChange, Micros, NodeChange, PeerStatus};

/// How often a leader looks for learners to promote.
const INTERVAL: Duration = Duration::from_millis(100);

/// The schedule of automatic promotions.
#[derive(Debug, Default)]
pub struct Promotions {
    next_check: Micros,
}

impl Promotions {
    pub(super) const fn new() -> Self {
        Self { next_check: Micros(0) }
    }

    /// Returns the promotion of one marked learner that has caught up, at most once per `INTERVAL`.
    pub fn due(
        &mut self,
        now: Micros,
        membership: &Membership,
        peers: impl FnOnce() -> Vec<PeerStatus>,
    ) -> Option<MembershipChange> {
        if membership.learners().is_empty() || now < self.next_check {
            return None;
        }
        self.next_check = now.after(INTERVAL);
        let is_ready = |peer: &PeerStatus| {
            peer.is_heard
                && peer.is_caught_up
                && membership.attributes().get(&peer.id).is_some_and(|it| it.promote_when_ready)
                // Otherwise a wiped disk could vote in its place.
                && membership.nodes().get(&peer.id).is_some_and(|it| it.storage_id.is_some())
        };
        peers().into_iter().find(is_ready).map(|peer| NodeChange::Promote(peer.id).into())
    }
}

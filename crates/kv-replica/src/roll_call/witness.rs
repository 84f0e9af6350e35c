//! [`Witness`]: protects this node's data from peers that were restored from images.
//!
//! An image that is noticed late may have helped to elect a leader that lacks committed entries, even in a term that has had
//! a leader before. Raft then sees no conflict where this node has compacted its log or missed the commit, and none at all
//! between entries of equal terms. `raft-core/model/discard.pml` checks the following rules.
//!
//! # Invariants
//! 1. The node follows a leader only once that leader has compared itself with this node's mark of it.
//! 2. It discards entries only once the reachable voters have done so. If an outdated voter has been where this node's log does
//!    not reach, it keeps a copy first.
//! 3. It halts if a majority is outdated and elects nobody, as images do once they have moved on (`survey.rs`).
//! 4. It supports no candidate whose log ends before an index that a peer has reported as committed.
//!
//! The waits in 1 and 2 are bounded, so that a broken connection for the calls costs only the detection.

use std::{collections::BTreeMap, time::Duration};

use raft_core::{LogIndex, Micros, NodeId, Quarantine, RoleKind, Status};

use super::survey::Standing;
use crate::{Halted, kept::Reason};

/// The time for which a call shows that its sender has not been restored. A leader's messages prolong it.
const TRUST: Duration = Duration::from_secs(2);
/// The longest wait for the call of a leader.
const FOLLOW_DELAY_MAX: Duration = Duration::from_secs(2);
/// The longest wait for the calls of the other voters.
const DISCARD_DELAY_MAX: Duration = Duration::from_secs(1);
/// The time that an outdated majority has to elect a leader, in addition to [`ELECTIONS`] election timeouts.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
const ELECTIONS: u32 = 3;

/// A reason to stop the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It has to restart, and [keep a copy](crate::kept::request_copy) of its data, before it can follow the leader.
    Keep(Reason),
    /// It must stay stopped.
    Halt(Halted),
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    trusted_until: Micros,
    /// The arrival of the first message that it has sent as leader since that time.
    ignored_since: Option<Micros>,
    /// The committed index in its last call.
    committed: LogIndex,
    is_unreachable: bool,
    is_outdated: bool,
}

impl Peer {
    fn is_trusted(&self, now: Micros) -> bool {
        now < self.trusted_until
    }
}

/// The suspicion that the leader lacks entries of this node.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    image: NodeId,
    /// The last index at the time. Committing a later one shows that the leader has them all.
    last: LogIndex,
}

/// One node's knowledge of the images among its peers.
#[derive(Debug, Default)]
pub(super) struct Witness {
    peers: BTreeMap<NodeId, Peer>,
    doubt: Option<Doubt>,
    /// Whether a copy of the log that this start has found is kept.
    has_copy: bool,
    /// Whether this node is recovering from an image itself, and so is expected to be behind other images.
    is_image: bool,
    discard_due_since: Option<Micros>,
    majority_outdated_since: Option<Micros>,
}

impl Witness {
    pub(super) fn new(has_copy: bool, is_image: bool) -> Self {
        Self { has_copy, is_image, ..Self::default() }
    }

    /// Records that the node `id`, which is this one, is an image.
    pub(super) fn on_rollback(&mut self, id: NodeId) {
        (self.is_image, self.doubt) = (true, self.doubt.filter(|doubt| doubt.image == id));
    }

    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|id, _| is_member(*id));
    }

    /// Records a call. `is_checked` states that this node's mark is of the caller's present start.
    pub(super) fn on_call(
        &mut self,
        now: Micros,
        id: NodeId,
        committed: LogIndex,
        is_checked: bool,
    ) {
        let peer = self.peers.entry(id).or_default();
        (peer.committed, peer.is_unreachable) = (committed, false);
        peer.trusted_until = if is_checked { now.after(TRUST) } else { now };
        peer.ignored_since = peer.ignored_since.filter(|_| !is_checked);
    }

    /// Records the response of a peer.
    pub(super) fn on_response(&mut self, own: &Status<'_>, id: NodeId, standing: &Standing) {
        let peer = self.peers.entry(id).or_default();
        (peer.is_unreachable, peer.is_outdated) = (false, standing.is_rolled_back);
        // An image that has only voted threatens no entry that is known to be committed, since a conflict would halt this node.
        let has_tail = own.commit < own.last.index;
        let is_beyond = standing.last > own.last || has_tail && standing.term > own.last.term;
        self.is_image &= own.quarantine.is_some();
        if !self.is_image && standing.is_rolled_back && is_beyond {
            self.doubt(own, id);
        }
    }

    pub(super) fn on_failure(&mut self, id: NodeId) {
        self.peers.entry(id).or_default().is_unreachable = true;
    }

    /// Suspects that the leader lacks entries of this node, because of `image`.
    pub(super) fn doubt(&mut self, own: &Status<'_>, image: NodeId) {
        self.doubt = (!self.has_copy).then_some(Doubt { image, last: own.last.index });
    }

    /// Returns the highest index that a peer has reported as committed.
    pub(super) fn committed(&self) -> LogIndex {
        self.peers.values().map(|peer| peer.committed).max().unwrap_or_default()
    }

    /// Returns whether to accept a message that `id` has sent as leader.
    pub(super) fn follows(&mut self, now: Micros, id: NodeId) -> bool {
        let peer = self.peers.entry(id).or_default();
        if !peer.is_trusted(now)
            && now < peer.ignored_since.get_or_insert(now).after(FOLLOW_DELAY_MAX)
        {
            return false;
        }
        (peer.trusted_until, peer.ignored_since) = (now.after(TRUST), None);
        true
    }

    /// Returns the argument of [`Raft::guard_log`](raft_core::Raft::guard_log).
    pub(super) fn guards_log(&mut self, now: Micros, own: &Status<'_>) -> bool {
        self.doubt = self.doubt.filter(|doubt| own.commit <= doubt.last);
        let is_known = |id: &NodeId| {
            let is_known = |it: &Peer| it.is_trusted(now) || it.is_unreachable || it.is_outdated;
            *id == own.id
                || !own.membership.is_voter(*id)
                || self.peers.get(id).is_some_and(is_known)
        };
        if own.membership.nodes().keys().all(is_known) {
            self.discard_due_since = None;
            return self.doubt.is_some();
        }
        self.doubt.is_some()
            || self.discard_due_since.is_none_or(|since| now < since.after(DISCARD_DELAY_MAX))
    }

    /// Handles a discard that the guard has prevented.
    pub(super) fn on_withheld_discard(&mut self, now: Micros, own: &Status<'_>) -> Option<Verdict> {
        self.discard_due_since.get_or_insert(now);
        let text = format!(
            "the leader may lack writes of this node, because node {} was restored from an outdated copy",
            self.doubt?.image
        );
        Some(Verdict::Keep(Reason { text, last: own.last }))
    }

    pub(super) fn knows_of_images(&self) -> bool {
        self.majority_outdated_since.is_some() || self.peers.values().any(|peer| peer.is_outdated)
    }

    /// Checks that a majority of the voters is not outdated, or is recovering.
    pub(super) fn check_majority(
        &mut self,
        now: Micros,
        own: &Status<'_>,
        election: Duration,
    ) -> Option<Verdict> {
        let is_outdated = |id| self.peers.get(&id).is_some_and(|peer| peer.is_outdated);
        let is_electing = own.leader.is_some() || own.role == RoleKind::Candidate;
        let is_image = own.quarantine == Some(Quarantine::ROLLED_BACK);
        if is_electing || is_image || !own.membership.quorum_value(|id| Some(is_outdated(id))) {
            self.majority_outdated_since = None;
            return None;
        }
        let since = *self.majority_outdated_since.get_or_insert(now);
        (now >= since.after(RECOVERY_TIME + election * ELECTIONS)).then(|| {
            let images = own.membership.nodes().keys().filter(|id| is_outdated(**id));
            let images = images.map(ToString::to_string).collect::<Vec<_>>().join(", ");
            Verdict::Halt(Halted(format!(
                "a majority of the voters (nodes {images}) was restored from outdated copies"
            )))
        })
    }
}

//! [`RollCall`]: lets a node find out from its peers that its data directory is an earlier image of itself.
//!
//! An image is consistent, so nothing in it reveals the loss. Each node therefore keeps a [`Mark`] of every peer: the last
//! start, term and committed index that it knows the peer to have reached. A node calls its peers regularly with its own
//! mark, and each response returns the one on record. A node that is behind that mark enters quarantine
//! ([`Raft::report_rollback`](raft_core::Raft::report_rollback)), and further responses bound its loss (`survey.rs`).
//!
//! # Invariants
//! 1. A node ignores the messages of a peer until that peer has responded. It takes no part in elections until all members
//!    have responded or proved unreachable, or for `HOLD_MAX`.
//! 2. A mark only holds what is durable at its node, so a crash never looks like a rollback.
//! 3. A mark never falls until its node allows it, which it does only when it has lost nothing or has recovered. The
//!    evidence thus survives any number of restarts of either node.
//!
//! `witness.rs` has the rules for the other side: a node whose peers turn out to be images.

mod marks;
mod survey;
mod witness;

use std::{collections::BTreeMap, path::Path, time::Duration};

use lsm_store::vfs::Vfs;
use raft_core::{Envelope, LogIndex, Message, Micros, NodeId, Quarantine, Term};
use serde::{Deserialize, Serialize};

pub(crate) use self::marks::{MARKS_FILE, UNCHECKED_FILE};
pub use self::{
    marks::{Mark, Marks, Start},
    witness::Verdict,
};
use self::{
    survey::{Standing, Survey},
    witness::Witness,
};
use crate::{Consensus, kept};

/// The interval between calls to a peer.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while the node waits for a bound on its loss, or for permission to replace a mark.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);
/// The average time between two writes of the file, unless a peer has restarted or entered a term.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The unused time that may be made up for, so that the marks follow an occasional write at once.
const SAVE_BURST: Duration = Duration::from_secs(3);
/// The time for which an image that has moved on shows its peers that it is outdated, before it recovers.
const SHOW_TIME: Duration = CALL_INTERVAL.saturating_mul(3);
/// The longest time after its start for which a node delays elections, because a member has not responded.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// The limit on marks, far above the number of members.
const MARKS_MAX: usize = 256;

/// A node's report of its progress to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Call {
    mark: Mark,
    /// The start whose mark the peer may replace.
    replaces: Option<Start>,
}

/// The response to a [`Call`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CallResponse {
    /// The caller's mark on record, after the call.
    mark: Option<Mark>,
    standing: Standing,
}

/// The result of calling a peer.
#[derive(Clone, Debug)]
pub enum CallOutcome {
    /// The peer has responded.
    Responded(CallResponse),
    /// The peer cannot be reached.
    Failed,
}

/// The state of the calls to one peer.
#[derive(Clone, Copy, Debug, Default)]
struct Callee {
    has_responded: bool,
    /// Whether its log is more up to date, so that its call may report entries as committed that this node lacks.
    is_ahead: bool,
    /// The start in the peer's record, if this node has checked that mark and wants it replaced.
    outdated: Option<Start>,
}

/// The discovery that this node's directory is an image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detection {
    /// It has not entered a term since it was restored.
    InTime,
    /// It has, so it may have helped to elect a leader that lacks acknowledged writes.
    Late,
}

/// The marks of one node, and its calls to its peers.
#[derive(Debug)]
pub struct RollCall {
    id: NodeId,
    marks: Marks,
    /// The term and the last index found at this start, or `None` once any earlier loss is accounted for.
    opened: Option<(Term, LogIndex)>,
    /// Whether the list of earlier starts is complete, as far back as it goes.
    knows_starts: bool,
    callees: BTreeMap<NodeId, Callee>,
    /// The start in each peer's last call.
    callers: BTreeMap<NodeId, Start>,
    /// The latest end of the time without elections.
    holds_until: Micros,
    has_called_all: bool,
    survey: Survey,
    /// The time at which the node found that it may have entered a term since it was restored.
    moved_on_at: Option<Micros>,
    /// The term in which the node found that it is an image. It casts no vote in those that it learns of in quarantine.
    detected_in: Option<Term>,
    /// A discovery that the driver has yet to take.
    detection: Option<Detection>,
    witness: Witness,
    /// The committed index when the marks were last brought up to date.
    committed: LogIndex,
    /// The time from which a change of `marks` is to be saved.
    save_at: Micros,
    is_saved: bool,
    /// Whether a change has to be saved before that time.
    is_urgent: bool,
}

impl RollCall {
    /// Records a start in `dir`, where `consensus` has just been opened. `start_id` must be random. Blocks on disk I/O.
    ///
    /// A damaged file or a full disk only weakens the detection, and does not keep the node from starting.
    pub fn open<W>(
        vfs: &dyn Vfs,
        dir: &Path,
        consensus: &Consensus<W>,
        start_id: u64,
        now: Micros,
    ) -> Self {
        let found = Marks::read(vfs, dir).inspect_err(
            |error| tracing::warn!(%error, "replacing the marks of this node and its peers"),
        );
        let (knows_starts, before) = (found.is_ok(), found.unwrap_or_default());
        let mut marks = before.clone();
        marks.add_start(start_id);
        let status = consensus.core().status();
        let opened = match status.quarantine {
            None => Some((status.ballot.term, status.last.index)),
            Some(Quarantine::ROLLED_BACK) => None,
            // The node knows that its log is short, and has kept its ballot.
            Some(_) => Some((status.ballot.term, LogIndex(u64::MAX))),
        };
        let unchecked = opened.map_or(Ok(()), |found| marks.add_unchecked(vfs, dir, found));
        if let Err(error) = unchecked.and_then(|()| marks.write(vfs, dir)) {
            tracing::warn!(%error, "cannot record this start");
            marks = before.or_unrecorded_start();
        }
        let copies = kept::list(vfs, dir).unwrap_or_default();
        let has_copy = copies.iter().any(|it| it.has_data && it.reason.last == status.last);
        Self {
            id: status.id,
            marks,
            opened,
            knows_starts,
            callees: BTreeMap::new(),
            callers: BTreeMap::new(),
            holds_until: now.after(HOLD_MAX),
            has_called_all: false,
            survey: Survey::default(),
            moved_on_at: None,
            detected_in: None,
            detection: None,
            witness: Witness::new(has_copy, opened.is_none()),
            committed: LogIndex(0),
            save_at: now,
            is_saved: true,
            is_urgent: false,
        }
    }

    /// Returns whether `consensus` may receive this message, and prepares it for that.
    #[must_use]
    pub fn admits<W>(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        envelope: &Envelope,
    ) -> bool {
        let Envelope { from, term, msg, .. } = envelope;
        if !self.callees.get(from).is_some_and(|it| it.has_responded) {
            // No peer responds to a removed node.
            return matches!(msg, Message::Removed { .. });
        }
        match msg {
            Message::Vote { last, .. } => {
                // The core has other responses for an earlier term and for a removed node.
                let own = consensus.core().status();
                let is_refused = *term < own.ballot.term || own.membership.is_removed(*from);
                !self.holds_elections(now) && (is_refused || last.index >= self.witness.committed())
            }
            Message::VoteReply { granted, .. } => {
                let is_short = consensus.core().status().last.index < self.witness.committed();
                !(self.holds_elections(now) || *granted && is_short)
            }
            Message::Append { .. } | Message::SnapshotOffer { .. } => {
                let follows = self.witness.follows(now, *from);
                self.update_guard(now, consensus);
                follows
            }
            // The sender has accepted a message of this node, so it has called, and its ballot is durable.
            Message::AppendOk { .. } | Message::Durable { .. } => {
                self.raise_mark(*from, *term, LogIndex(0));
                true
            }
            Message::AppendReject { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow { .. }
            | Message::Removed { .. }
            | Message::Regressed { .. }
            | Message::Applied
            | Message::AppliedReply { .. }
            | Message::LogEnd { .. }
            | Message::LogEndReply { .. }
            | Message::SnapshotUnderWay { .. } => true,
        }
    }

    fn holds_elections(&self, now: Micros) -> bool {
        let is_awaited = |(id, it): (_, &Callee)| it.is_ahead && !self.callers.contains_key(id);
        now < self.holds_until && (!self.has_called_all || self.callees.iter().any(is_awaited))
    }

    fn update_guard<W>(&mut self, now: Micros, consensus: &mut Consensus<W>) {
        let is_on = self.witness.guards_log(now, &consensus.core().status());
        consensus.core_mut().guard_log(is_on);
    }

    /// Returns the reason to stop the node, if there is one. Call it before every flush. `election` is the election timeout.
    pub fn judge<W>(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        election: Duration,
    ) -> Option<Verdict> {
        if consensus.core_mut().take_withheld_discard() {
            // A snapshot that repairs the state arrives without a message from a leader.
            let verdict = self.witness.on_withheld_discard(now, &consensus.core().status());
            self.update_guard(now, consensus);
            return verdict;
        }
        let status = self.witness.knows_of_images().then(|| consensus.core().status())?;
        self.witness.check_majority(now, &status, election)
    }

    /// Returns the discovery that this node is an image, once.
    pub const fn take_detection(&mut self) -> Option<Detection> {
        self.detection.take()
    }

    /// Returns the next call to `peer`.
    #[must_use]
    pub fn call<W>(&self, consensus: &Consensus<W>, peer: NodeId) -> Call {
        let (term, status) = (consensus.core().durable_term(), consensus.core().status());
        let index = status.commit.min(status.durable);
        let mark = Mark { start: self.marks.start(), term: term.unwrap_or_default(), index };
        let is_recovered = status.quarantine.is_none() && term.is_some();
        let outdated = self.callees.get(&peer).and_then(|it| it.outdated);
        Call { mark, replaces: outdated.filter(|_| is_recovered) }
    }

    /// Handles the call of `peer`.
    pub fn respond<W>(
        &mut self,
        now: Micros,
        consensus: &Consensus<W>,
        peer: NodeId,
        call: Call,
    ) -> CallResponse {
        self.record_acknowledged(consensus, peer);
        let (known, new) = (self.marks.peers.get(&peer).copied(), call.mark);
        if known.is_some() || self.marks.peers.len() < MARKS_MAX {
            self.callers.insert(peer, new.start);
        }
        let mark = match known {
            None => self.callers.contains_key(&peer).then_some(new),
            Some(known) if call.replaces == Some(known.start) => Some(new),
            Some(known) if known.start == new.start => {
                let (term, index) = (known.term.max(new.term), known.index.max(new.index));
                Some(Mark { term, index, ..known })
            }
            Some(known) => Some(known),
        };
        if let Some(mark) = mark.filter(|_| mark != known) {
            self.marks.peers.insert(peer, mark);
            self.is_saved = false;
            if known.is_none_or(|known| (known.start, known.term) != (mark.start, mark.term)) {
                self.is_urgent = true;
            }
        }
        if let Some(mark) = mark {
            self.witness.on_call(now, peer, new.index, mark.start == new.start);
        }
        CallResponse { mark, standing: Standing::of(&consensus.core().status()) }
    }

    /// Handles the outcome of a call to `peer`, and returns the pause before the next one. Flush consensus afterwards.
    pub fn finish_call<W>(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        peer: NodeId,
        outcome: CallOutcome,
    ) -> Duration {
        let mut callee = self.callees.get(&peer).copied().unwrap_or_default();
        let was_outdated = callee.outdated;
        match outcome {
            CallOutcome::Responded(CallResponse { mark, standing }) => {
                callee.outdated =
                    mark.and_then(|it| self.check(now, consensus, peer, it, was_outdated));
                let own = consensus.core().status();
                (callee.has_responded, callee.is_ahead) = (true, standing.last > own.last);
                self.witness.on_response(&own, peer, &standing);
                self.survey.record(peer, standing);
            }
            CallOutcome::Failed => self.witness.on_failure(peer),
        }
        self.callees.insert(peer, callee);
        self.update_guard(now, consensus);
        let status = consensus.core().status();
        let is_called = |id: &NodeId| *id == self.id || self.callees.contains_key(id);
        self.has_called_all |= status.membership.nodes().keys().all(is_called);
        if status.quarantine == Some(Quarantine::ROLLED_BACK) {
            let is_shown = self.moved_on_at.is_none_or(|at| now >= at.after(SHOW_TIME));
            let own = Standing::of(&status);
            let bounds = self.survey.bounds(self.id, &own, self.moved_on_at.is_some());
            if let Some((term, last)) = bounds.filter(|_| is_shown) {
                consensus.core_mut().bound_rollback(now, term, Some(last));
                (self.moved_on_at, self.detected_in) = (None, None);
                self.forget_unchecked();
            }
            return URGENT_INTERVAL;
        }
        let mut voters =
            status.membership.nodes().keys().filter(|id| status.membership.is_voter(**id));
        let has_checked = |id: &NodeId| self.callees.get(id).is_some_and(|it| it.has_responded);
        if status.membership.contains(self.id) && voters.all(|id| *id == self.id || has_checked(id))
        {
            self.forget_unchecked();
        }
        // The peer's next response may show that it is outdated.
        let mark = self.marks.peers.get(&peer).map(|it| it.start);
        let is_unchecked = self.callers.get(&peer).is_some_and(|start| Some(*start) != mark);
        match (callee.outdated, was_outdated) {
            (Some(_), None) => Duration::ZERO,
            (Some(_), Some(_)) if status.quarantine.is_none() => URGENT_INTERVAL,
            _ if !callee.has_responded || is_unchecked => URGENT_INTERVAL,
            _ => CALL_INTERVAL,
        }
    }

    /// Drops the record of earlier starts, which no voter has any more evidence against.
    fn forget_unchecked(&mut self) {
        if !std::mem::take(&mut self.marks.unchecked).is_empty() {
            (self.is_saved, self.is_urgent) = (false, true);
        }
    }

    /// Compares this node with the `mark` that `peer` has of it, unless that mark's start is already `checked`. Returns
    /// the start if the mark has to be replaced.
    fn check<W>(
        &mut self,
        now: Micros,
        consensus: &mut Consensus<W>,
        peer: NodeId,
        mark: Mark,
        checked: Option<Start>,
    ) -> Option<Start> {
        let (status, is_current) = (consensus.core().status(), mark.start == self.marks.start());
        let lacks_start = self.knows_starts && self.marks.lacks(mark.start);
        let restored = self.marks.found_after(mark.start).filter(|found| {
            !is_current && (lacks_start || found.term < mark.term || found.index < mark.index)
        });
        let is_behind = if is_current {
            // The memory of a virtual machine can be restored along with its disk.
            let is_short = status.quarantine.is_none() && status.last.index < mark.index;
            status.ballot.term < mark.term || is_short
        } else {
            self.opened.is_some_and(|(term, last)| {
                lacks_start || restored.is_some() || term < mark.term || last < mark.index
            })
        };
        if let Some(restored) = restored.filter(|_| checked != Some(mark.start)) {
            // A start that this directory lacks does not tell which of its own was the first after the restore.
            let earliest =
                self.marks.unchecked.first().filter(|_| lacks_start).unwrap_or(&restored);
            let entered = self.detected_in.unwrap_or(status.ballot.term);
            if entered > earliest.term {
                self.moved_on_at.get_or_insert(now);
            }
            if entered > restored.term {
                self.detection = Some(Detection::Late);
                self.witness.doubt(&status, self.id);
            }
        }
        if is_behind && checked != Some(mark.start) {
            self.detection.get_or_insert(Detection::InTime);
            tracing::error!(
                node = self.id.get(),
                peer = peer.get(),
                "the data directory is an outdated copy: a peer has seen a later state of this node. It does not vote \
                 until it has recovered from the other voters, all of which must be reachable"
            );
            self.detected_in.get_or_insert(status.ballot.term);
            (self.opened, self.survey) = (None, Survey::default());
            self.witness.on_rollback(self.id);
            consensus.core_mut().report_rollback(now);
        }
        (is_behind || !is_current).then_some(mark.start)
    }

    /// Raises the mark of `peer` to what it has acknowledged or announced, which is more recent than its last call.
    fn record_acknowledged<W>(&mut self, consensus: &Consensus<W>, peer: NodeId) {
        self.raise_mark(peer, Term(0), consensus.core().committed_on(peer));
    }

    fn raise_mark(&mut self, peer: NodeId, term: Term, index: LogIndex) {
        // The mark of an earlier start must not include what the peer has done since.
        if let Some(mark) = self.marks.peers.get_mut(&peer)
            && (mark.term < term || mark.index < index)
            && self.callers.get(&peer) == Some(&mark.start)
        {
            if mark.term < term {
                self.is_urgent = true;
            }
            (mark.term, mark.index) = (mark.term.max(term), mark.index.max(index));
            self.is_saved = false;
        }
    }

    /// Returns the marks if they are due to be written. Cheap enough to call after every flush.
    pub fn take_due<W>(&mut self, now: Micros, consensus: &Consensus<W>) -> Option<Marks> {
        let committed = consensus.durable_commit();
        if now < self.save_at && !self.is_urgent || self.is_saved && committed == self.committed {
            return None;
        }
        self.committed = committed;
        let marks = self.take_unsaved(consensus)?;
        if !std::mem::take(&mut self.is_urgent) {
            let earliest = Micros(now.0.saturating_sub(Micros(0).after(SAVE_BURST).0));
            self.save_at = self.save_at.max(earliest).after(SAVE_INTERVAL);
        }
        Some(marks)
    }

    /// Returns the marks if they have changed since they were last taken.
    pub fn take_unsaved<W>(&mut self, consensus: &Consensus<W>) -> Option<Marks> {
        let status = consensus.core().status();
        if status.membership_at <= status.commit {
            self.marks.peers.retain(|id, _| !status.membership.is_removed(*id));
            self.callers.retain(|id, _| !status.membership.is_removed(*id));
            self.callees.retain(|id, _| !status.membership.is_removed(*id));
            self.witness.retain(|id| !status.membership.is_removed(id));
        }
        for peer in status.membership.nodes().keys() {
            self.record_acknowledged(consensus, *peer);
        }
        (!std::mem::replace(&mut self.is_saved, true)).then(|| self.marks.clone())
    }
}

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

mod marks;
mod survey;

use std::{collections::BTreeMap, path::Path, time::Duration};

use lsm_store::vfs::Vfs;
use raft_core::{Envelope, LogIndex, Message, Micros, NodeId, Quarantine, Term};
use serde::{Deserialize, Serialize};

pub(crate) use self::marks::MARKS_FILE;
pub use self::marks::{Mark, Marks, Start};
use self::survey::{Standing, Survey};
use crate::Consensus;

/// The interval between calls to a peer.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while the node waits for a bound on its loss, or for permission to replace a mark.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum time between two writes of the file, unless a peer has restarted.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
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
    /// The peer is connected, but its release keeps no marks.
    Unsupported,
    /// The peer cannot be reached.
    Failed,
}

/// The state of the calls to one peer.
#[derive(Clone, Copy, Debug, Default)]
struct Callee {
    has_responded: bool,
    /// The start in the peer's record, if this node has checked that mark and wants it replaced.
    outdated: Option<Start>,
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
    /// The end of the time without elections, while it lasts.
    holds_until: Option<Micros>,
    survey: Survey,
    /// The time from which a change of `marks` is to be saved.
    save_at: Micros,
    is_saved: bool,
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
        if let Err(error) = marks.write(vfs, dir) {
            tracing::warn!(%error, "cannot record this start");
            marks = before.or_unrecorded_start();
        }
        let status = consensus.core().status();
        let opened = match status.quarantine {
            None => Some((status.ballot.term, status.last.index)),
            Some(Quarantine::ROLLED_BACK) => None,
            // The node knows that its log is short, and has kept its ballot.
            Some(_) => Some((status.ballot.term, LogIndex(u64::MAX))),
        };
        Self {
            id: status.id,
            marks,
            opened,
            knows_starts,
            callees: BTreeMap::new(),
            callers: BTreeMap::new(),
            holds_until: Some(now.after(HOLD_MAX)),
            survey: Survey::default(),
            save_at: now,
            is_saved: true,
        }
    }

    /// Returns whether consensus may receive this message.
    #[must_use]
    pub fn admits(&self, now: Micros, envelope: &Envelope) -> bool {
        let has_responded = || self.callees.get(&envelope.from).is_some_and(|it| it.has_responded);
        if matches!(envelope.msg, Message::Vote { .. } | Message::VoteReply { .. }) {
            return has_responded() && self.holds_until.is_none_or(|until| until <= now);
        }
        // No peer responds to a removed node.
        matches!(envelope.msg, Message::Removed { .. }) || has_responded()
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
            if known.is_none_or(|known| known.start != mark.start) {
                self.save_at = now;
            }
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
                callee.has_responded = true;
                self.survey.record(peer, Some(standing));
            }
            CallOutcome::Unsupported => {
                callee.has_responded = true;
                self.survey.record(peer, None);
            }
            CallOutcome::Failed => {}
        }
        self.callees.insert(peer, callee);
        let status = consensus.core().status();
        let is_called = |id: &NodeId| *id == self.id || self.callees.contains_key(id);
        if status.membership.nodes().keys().all(is_called) {
            self.holds_until = None;
        }
        if status.quarantine == Some(Quarantine::ROLLED_BACK) {
            if let Some((term, last)) = self.survey.bounds(self.id, &Standing::of(&status)) {
                consensus.core_mut().bound_rollback(now, term, last);
            }
            return URGENT_INTERVAL;
        }
        match (callee.outdated, was_outdated) {
            (Some(_), None) => Duration::ZERO,
            (Some(_), Some(_)) if status.quarantine.is_none() => URGENT_INTERVAL,
            _ if !callee.has_responded => URGENT_INTERVAL,
            _ => CALL_INTERVAL,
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
        let is_behind = if is_current {
            // The memory of a virtual machine can be restored along with its disk.
            let is_short = status.quarantine.is_none() && status.last.index < mark.index;
            status.ballot.term < mark.term || is_short
        } else {
            self.opened.is_some_and(|(term, last)| {
                let lacks_start = self.knows_starts && self.marks.lacks(mark.start);
                lacks_start || term < mark.term || last < mark.index
            })
        };
        if is_behind && checked != Some(mark.start) {
            tracing::error!(
                node = self.id.get(),
                peer = peer.get(),
                "the data directory is an outdated copy: a peer has seen a later state of this node. It does not vote \
                 until it has recovered from the other voters, for which a majority of them must be reachable"
            );
            (self.opened, self.survey) = (None, Survey::default());
            consensus.core_mut().report_rollback(now);
        }
        (is_behind || !is_current).then_some(mark.start)
    }

    /// Raises the mark of `peer` to what it has acknowledged, which is more recent than its last call.
    fn record_acknowledged<W>(&mut self, consensus: &Consensus<W>, peer: NodeId) {
        let acknowledged = consensus.core().committed_on(peer);
        // The mark of an earlier start must not include what the peer has done since.
        if let Some(mark) = self.marks.peers.get_mut(&peer)
            && self.callers.get(&peer) == Some(&mark.start)
            && mark.index < acknowledged
        {
            mark.index = acknowledged;
            self.is_saved = false;
        }
    }

    /// Returns the marks if they are due to be written. Cheap enough to call after every flush.
    pub fn take_due<W>(&mut self, now: Micros, consensus: &Consensus<W>) -> Option<Marks> {
        if now < self.save_at {
            return None;
        }
        self.save_at = now.after(SAVE_INTERVAL);
        self.take_unsaved(consensus)
    }

    /// Returns the marks if they have changed since they were last taken.
    pub fn take_unsaved<W>(&mut self, consensus: &Consensus<W>) -> Option<Marks> {
        let status = consensus.core().status();
        if status.membership_at <= status.commit {
            self.marks.peers.retain(|id, _| !status.membership.is_removed(*id));
            self.callers.retain(|id, _| !status.membership.is_removed(*id));
            self.callees.retain(|id, _| !status.membership.is_removed(*id));
        }
        for peer in status.membership.nodes().keys() {
            self.record_acknowledged(consensus, *peer);
        }
        (!std::mem::replace(&mut self.is_saved, true)).then(|| self.marks.clone())
    }
}

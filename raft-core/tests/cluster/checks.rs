//! Protocol invariants, checked across all nodes, all disks and the whole history.
//!
//! The numbers follow the specification: I1 election safety, I2 one vote per term, I3 leader append-only, I4 log
//! matching, I5 leader completeness, I6 state machine safety, I7 committed entries never change, I8 committed entries
//! are durable on a quorum, I9 a leader commits only up to an entry of its own term, I10 terms and indexes never
//! decrease, I11 applied ≤ committed and durable ≤ last, I12 no promise before it is durable, I13 one membership change
//! at a time, each step after the previous one is committed, I14 memberships follow the log, I16 reads see everything
//! committed before they started, I17 no leader of a later term while a lease holds, I19 snapshots contain committed
//! entries, I21 entries are consecutive, I22 limits hold, I23 match indexes are accurate, I24 quarantine restricts
//! votes, I26 every ticket completes exactly once.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{
    Body, Effect, Entry, Envelope, LogIndex, LogPos, Membership, Message, Micros, NodeId, Outcome,
    RoleKind, SnapshotMeta, Term, Ticket, VoteKind,
};

use super::{Node, at, slot};

/// A ticket in flight.
#[derive(Debug)]
struct Pending {
    node: NodeId,
    is_proposal: bool,
    /// For a proposal: its last entry, once appended.
    last: Option<LogPos>,
    /// For a read: the cluster-wide commit index when it started.
    committed: LogIndex,
}

/// The highest values that a node has reported since it started.
#[derive(Debug, Default, Clone, Copy)]
struct Seen {
    term: Term,
    commit: LogIndex,
    applied: LogIndex,
}

/// The history that the checks need.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    leaders: BTreeMap<Term, NodeId>,
    grants: BTreeMap<(NodeId, Term), NodeId>,
    /// Every entry ever created, with its predecessor's term: equal positions imply equal prefixes.
    entries: BTreeMap<LogPos, (Entry, Term)>,
    pub(crate) committed: Vec<Entry>,
    seen: BTreeMap<NodeId, Seen>,
    pending: BTreeMap<Ticket, Pending>,
    /// The outcomes of completed tickets.
    pub(crate) outcomes: BTreeMap<Ticket, End>,
    /// The true time.
    pub(crate) now: Micros,
    /// Terms whose election was started by a leadership transfer.
    transfer_terms: BTreeSet<Term>,
    pub(crate) coverage: Coverage,
}

/// Counts of the events that a run has covered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) terms_led: usize,
    pub(crate) committed: usize,
    pub(crate) truncations: usize,
    pub(crate) loads: usize,
    pub(crate) applied: usize,
    pub(crate) unknown: usize,
    pub(crate) reads: usize,
    pub(crate) rejected: usize,
    pub(crate) crashed: usize,
    /// Successful membership changes and transfers.
    pub(crate) done: usize,
    /// Joint memberships that were committed.
    pub(crate) joint: usize,
    /// Log compactions.
    pub(crate) compactions: usize,
    pub(crate) installed: usize,
    pub(crate) discarded: usize,
    pub(crate) quarantined: usize,
    pub(crate) released: usize,
    /// Terms that started with a leadership transfer.
    pub(crate) transfers: usize,
    /// Reads that a leader served by lease.
    pub(crate) by_lease: usize,
}

impl Coverage {
    pub(crate) fn add(&mut self, other: Self) {
        self.terms_led += other.terms_led;
        self.committed += other.committed;
        self.truncations += other.truncations;
        self.loads += other.loads;
        self.applied += other.applied;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.rejected += other.rejected;
        self.crashed += other.crashed;
        self.done += other.done;
        self.joint += other.joint;
        self.compactions += other.compactions;
        self.installed += other.installed;
        self.discarded += other.discarded;
        self.quarantined += other.quarantined;
        self.released += other.released;
        self.transfers += other.transfers;
        self.by_lease += other.by_lease;
    }
}

/// The final outcome of a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Applied,
    Ready(LogIndex),
    Reply(Outcome),
    Crashed,
}

impl Checks {
    /// Registers entries that were on disk before the test started.
    pub(crate) fn adopt_disk(&mut self, log: &[Entry]) {
        let mut before = Term(0);
        for entry in log {
            self.entries.entry(entry.pos).or_insert_with(|| (entry.clone(), before));
            before = entry.pos.term;
        }
    }

    /// Checks that a new snapshot contains the committed entries (I19) and the last membership among them (I14).
    pub(crate) fn on_snapshot(&self, meta: &SnapshotMeta, content: &[Entry]) {
        let upto = at(meta.pos.index);
        assert!(
            content.len() == upto && self.committed.get(..upto) == Some(content),
            "I19: the snapshot at {:?} differs from the committed entries",
            meta.pos
        );
        let found = content.iter().rev().find_map(|entry| match &entry.body {
            Body::Config(membership) => Some((entry.pos.index, membership)),
            Body::Noop | Body::Command(_) => None,
        });
        let recorded = (meta.membership_at, &meta.membership);
        assert!(
            found.map_or(recorded.0 == LogIndex(0), |found| found == recorded),
            "I14: the snapshot at {:?} records {recorded:?}, but its entries contain {found:?}",
            meta.pos
        );
    }

    pub(crate) fn on_start(&mut self, id: NodeId) {
        self.seen.insert(id, Seen::default());
    }

    pub(crate) fn on_crash(&mut self, id: NodeId) {
        let lost: Vec<Ticket> = self
            .pending
            .iter()
            .filter(|(_, it)| it.node == id)
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in lost {
            self.end(ticket, End::Crashed);
        }
    }

    pub(crate) fn on_ticket(&mut self, ticket: Ticket, node: NodeId, is_proposal: bool) {
        let committed = LogIndex(self.committed.len() as u64);
        self.pending.insert(ticket, Pending { node, is_proposal, last: None, committed });
    }

    /// Returns the number of tickets in flight.
    pub(crate) fn unfinished(&self) -> usize {
        self.pending.len()
    }

    fn end(&mut self, ticket: Ticket, end: End) {
        let known = self.pending.remove(&ticket).is_some();
        assert!(known, "I26: {ticket:?} completes a second time, with {end:?}");
        match end {
            End::Applied => self.coverage.applied += 1,
            End::Ready(_) => self.coverage.reads += 1,
            End::Reply(Outcome::Unknown) => self.coverage.unknown += 1,
            End::Reply(Outcome::Rejected(_)) => self.coverage.rejected += 1,
            End::Reply(Outcome::Done) => self.coverage.done += 1,
            End::Reply(Outcome::Appended { .. }) => {}
            End::Crashed => self.coverage.crashed += 1,
        }
        self.outcomes.insert(ticket, end);
    }

    /// Checks an effect before it is performed.
    pub(crate) fn on_effect(&mut self, nodes: &[Node], id: NodeId, effect: &Effect) {
        let node = &nodes[slot(id)];
        match effect {
            Effect::Persist(op) => {
                self.coverage.truncations += usize::from(op.truncate_from.is_some());
                let kept = op.truncate_from.map_or(node.written.len(), |from| at(from) - 1);
                assert!(kept <= node.written.len(), "{id} truncates at {:?}", op.truncate_from);
                let leads =
                    node.raft.as_ref().map(|raft| raft.status().role) == Some(RoleKind::Leader);
                assert!(
                    !(leads && op.truncate_from.is_some()),
                    "I3: {id} leads and truncates its log at {:?}",
                    op.truncate_from
                );
                let before = kept.checked_sub(1).map_or(LogPos::default(), |i| node.written[i].pos);
                self.consecutive(before, &op.append);
                let last = kept + op.append.len();
                assert!(at(op.commit_hint) <= last, "the hint {} is beyond {last}", op.commit_hint);
            }
            Effect::Send(envelope) => self.on_send(nodes, id, envelope),
            Effect::Apply(entries) => {
                let before = node.dispatched();
                assert!(
                    entries.first().map(|entry| entry.pos.index) == Some(before.next()),
                    "I21: {id} applies {:?} after {before}",
                    entries.first()
                );
                for entry in entries.iter() {
                    assert!(
                        node.disk.log.get(at(entry.pos.index) - 1) == Some(entry),
                        "I11: {id} applies {:?} before it is durable",
                        entry.pos
                    );
                    // That applied entries are committed is checked after the flush.
                    let done: Vec<Ticket> = self
                        .pending
                        .iter()
                        .filter(|(_, it)| it.node == id && it.last == Some(entry.pos))
                        .map(|(ticket, _)| *ticket)
                        .collect();
                    for ticket in done {
                        self.end(ticket, End::Applied);
                    }
                }
            }
            Effect::ReadReady { ticket, index } => {
                let read = self.pending.get(ticket).expect("I26: an unknown read completes");
                assert!(
                    !read.is_proposal && *index >= read.committed,
                    "I16: {id} serves {ticket:?} at {index}, but {} was committed before",
                    read.committed
                );
                let status = node.raft.as_ref().map(raft_core::Raft::status);
                let by_lease = status.is_some_and(|status| status.lease_until.is_some());
                self.coverage.by_lease += usize::from(by_lease);
                self.end(*ticket, End::Ready(*index));
            }
            Effect::Reply { ticket, outcome } => {
                if let Outcome::Appended { first, count } = outcome {
                    let index = LogIndex(first.index.0 + u64::from(*count) - 1);
                    let pending = self.pending.get_mut(ticket).expect("I26: appended but unknown");
                    assert!(pending.last.is_none(), "I26: {ticket:?} is appended twice");
                    pending.last = Some(LogPos { term: first.term, index });
                } else {
                    self.end(*ticket, End::Reply(*outcome));
                }
            }
            Effect::FetchLog { lo, hi, .. } => {
                self.coverage.loads += 1;
                assert!(
                    lo <= hi && at(*hi) <= node.disk.log.len() && *lo > node.disk.base.index,
                    "{id} fetches {lo} to {hi}, its disk ends at {}",
                    node.disk.log.len()
                );
            }
            Effect::CompactLog { upto } => {
                self.coverage.compactions += 1;
                let kept = LogIndex(node.state_durable as u64);
                assert!(
                    upto.index <= kept
                        && self.committed.get(at(upto.index) - 1).is_some_and(|it| it.pos == *upto),
                    "I11: {id} compacts its log to {upto:?}, but its state is durable only up to {kept}"
                );
            }
            Effect::InstallSnapshot { meta, .. } => {
                self.coverage.installed += 1;
                let staged = node.staged.as_deref().expect("an installed snapshot is staged");
                assert!(
                    staged.last().map(|entry| entry.pos) == Some(meta.pos)
                        && meta.pos.index > self.seen[&id].commit,
                    "{id} installs {meta:?} with {:?} at {:?}",
                    staged.last(),
                    self.seen[&id]
                );
            }
            Effect::AdoptSnapshot { at } => {
                // A snapshot that replaces a damaged state leaves the log alone.
                let replaces = node.fetching.is_some()
                    && node.disk.log.iter().any(|entry| entry.pos == *at)
                    && node.dispatched() <= at.index;
                assert!(
                    replaces || (node.disk.base == *at && node.dispatched() < at.index),
                    "{id} adopts {at:?}, its log begins after {:?}",
                    node.disk.base
                );
            }
            Effect::DiscardSnapshot { .. } => self.coverage.discarded += 1,
            Effect::Quarantine { quarantine, .. } => match quarantine {
                Some(_) => self.coverage.quarantined += 1,
                None => self.coverage.released += 1,
            },
            Effect::FetchSnapshot { .. }
            | Effect::Role(_)
            | Effect::MembershipEffective(_)
            | Effect::Fatal(_)
            | Effect::Removed { .. } => {}
        }
    }

    fn on_send(&mut self, nodes: &[Node], id: NodeId, envelope: &Envelope) {
        let node = &nodes[slot(id)];
        assert!(envelope.from == id && envelope.to != id, "{id} sends {envelope:?}");
        match &envelope.msg {
            Message::Append { prev, entries, .. } => self.consecutive(*prev, entries),
            Message::AppendOk { matched, .. } | Message::Durable { index: matched, .. } => {
                let disk = &node.disk;
                assert!(
                    disk.ballot.term >= envelope.term && disk.log.len() >= at(*matched),
                    "I12: {id} acknowledges {matched} in term {} with {} entries and {:?} on disk",
                    envelope.term,
                    disk.log.len(),
                    disk.ballot
                );
                // A leader only appends, so its log still contains the entries that it sent.
                let leader = nodes.get(slot(envelope.to)).filter(|leader| {
                    leader.raft.as_ref().is_some_and(|raft| {
                        let status = raft.status();
                        status.role == RoleKind::Leader && status.ballot.term == envelope.term
                    })
                });
                if let Some(leader) = leader
                    && let Some(last) = at(*matched).checked_sub(1)
                {
                    assert!(
                        leader.written.get(last) == disk.log.get(last),
                        "I12: {id} acknowledges {matched}, which is {:?} there and {:?} here",
                        leader.written.get(last),
                        disk.log.get(last)
                    );
                }
            }
            Message::Vote { kind: kind @ (VoteKind::Real | VoteKind::Transfer), last } => {
                if *kind == VoteKind::Transfer {
                    self.transfer_terms.insert(envelope.term);
                }
                let disk = &node.disk;
                let durable = disk.log.last().map_or(LogPos::default(), |entry| entry.pos);
                assert!(
                    disk.ballot.term == envelope.term
                        && disk.ballot.voted_for == Some(id)
                        && durable == *last,
                    "I12: {id} requests votes with {last:?}, but its disk has {:?} and {durable:?}",
                    disk.ballot
                );
            }
            Message::VoteReply {
                kind: VoteKind::Real | VoteKind::Transfer,
                granted: true,
                asked,
            } => {
                let quarantine = node.raft.as_ref().and_then(|raft| raft.status().quarantine);
                // A candidate's log does not change while it campaigns.
                let candidate = nodes.get(slot(envelope.to)).map(|candidate| &candidate.disk);
                let last = candidate.and_then(|disk| disk.log.last()).map(|entry| entry.pos);
                assert!(
                    quarantine.is_none()
                        || candidate.is_none_or(|disk| disk.ballot.term > *asked)
                        || last.unwrap_or_default() >= node.had,
                    "I24: {id} lost a log that ended at {:?}, and votes for {} with {last:?}",
                    node.had,
                    envelope.to
                );
                let ballot = node.disk.ballot;
                assert!(
                    ballot.term == *asked && ballot.voted_for == Some(envelope.to),
                    "I12: {id} votes for {} in term {asked}, on disk is {ballot:?}",
                    envelope.to
                );
                let first = *self.grants.entry((id, *asked)).or_insert(envelope.to);
                assert!(
                    first == envelope.to,
                    "I2: {id} votes for {} and {first} in term {asked}",
                    envelope.to
                );
            }
            Message::SnapshotOffer { at: base } => {
                let known = self.committed.get(at(base.index) - 1).map(|entry| entry.pos);
                assert!(known == Some(*base), "{id} offers a snapshot at {base:?}: {known:?}");
            }
            Message::Regressed { had } => {
                let lost = nodes[slot(envelope.to)].has_lost;
                assert!(lost, "{id} reports a loss to {} that never happened: {had}", envelope.to);
            }
            Message::LogEnd { .. } => {
                assert!(node.has_lost, "{id} reports a loss that never happened")
            }
            Message::SnapshotUnderWay { .. }
            | Message::Applied
            | Message::AppliedReply { .. }
            | Message::LogEndReply { .. }
            | Message::AppendReject { .. }
            | Message::Vote { kind: VoteKind::Pre, .. }
            | Message::VoteReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::Removed { .. } => {}
            Message::TimeoutNow { at: end } => {
                let to = &nodes[slot(envelope.to)];
                let target = &to.disk;
                assert!(
                    // A target that has lost entries since then ignores the message.
                    to.has_lost
                        || target.ballot.term > envelope.term
                        || target.log.last().map(|entry| entry.pos) == Some(*end),
                    "{id} transfers leadership at {end:?}, {} has {:?}",
                    envelope.to,
                    target.log.last()
                );
            }
        }
    }

    /// I17: checks that no lease from an earlier term holds while `term` has a leader.
    fn no_lease_from_older_terms(&self, nodes: &[Node], term: Term) {
        for node in nodes.iter().filter(|node| node.config.leases.is_some()) {
            let Some(status) = node.raft.as_ref().map(raft_core::Raft::status) else { continue };
            assert!(
                status.ballot.term >= term
                    || status.lease_until.is_none_or(|until| until <= node.clock(self.now)),
                "I17: {} still holds a lease with {:?}, but term {term} has a leader",
                node.id,
                status.ballot
            );
        }
    }

    /// I13: checks that a leader's log has at most one uncommitted membership, so a joint one is left only after it is
    /// committed. The cluster-wide commit index dates from before this flush, so memberships that the leader has
    /// committed since are allowed for.
    fn one_change_at_a_time(&self, node: &Node) {
        let uncommitted = node.written.iter().skip(self.committed.len());
        let open = uncommitted.filter(|entry| matches!(entry.body, Body::Config(_)));
        let open: Vec<&Entry> = open.collect();
        let commit = node.raft.as_ref().map_or(0, |raft| at(raft.status().commit));
        let unknown_here = node.written.get(self.committed.len()..commit).unwrap_or_default();
        let committed_now =
            unknown_here.iter().filter(|entry| matches!(entry.body, Body::Config(_))).count();
        assert!(open.len() <= 1 + committed_now, "I13: {} has {open:?} uncommitted", node.id);
    }

    /// I4 and I21: checks that entries are consecutive and that equal positions have equal prefixes.
    fn consecutive(&mut self, mut before: LogPos, entries: &[Entry]) {
        for entry in entries {
            assert!(
                entry.pos.index == before.index.next() && entry.pos.term >= before.term,
                "I21: {:?} follows {before:?}",
                entry.pos
            );
            let known =
                self.entries.entry(entry.pos).or_insert_with(|| (entry.clone(), before.term));
            assert!(
                known.0 == *entry && known.1 == before.term,
                "I4: {entry:?} after term {}, elsewhere {known:?}",
                before.term
            );
            before = entry.pos;
        }
    }

    /// Checks a node after a flush whose effects have all been performed.
    pub(crate) fn after_flush(&mut self, nodes: &[Node], id: NodeId) {
        let node = &nodes[slot(id)];
        let Some(raft) = &node.raft else { return };
        raft.check_invariants();
        let status = raft.status();
        let (term, commit, applied) = (status.ballot.term, status.commit, status.applied);

        let seen = self.seen.entry(id).or_default();
        assert!(
            term >= seen.term && commit >= seen.commit && applied >= seen.applied,
            "I10: {id} was at {seen:?}, is at {term}, {commit}, {applied}"
        );
        let commit_before = seen.commit;
        *seen = Seen { term, commit, applied };

        assert!(
            applied <= commit.min(status.durable) && commit <= status.last.index,
            "I11: {id} applied {applied}, commit {commit}, durable {}, last {:?}",
            status.durable,
            status.last
        );
        assert!(
            at(status.durable) <= node.disk.log.len()
                && node.disk.log[..at(status.durable)] == node.written[..at(status.durable)],
            "I12: {id} reports {} as durable, its disk has {}",
            status.durable,
            node.disk.log.len()
        );
        if status.role != RoleKind::Halted {
            assert!(
                status.last == node.written.last().map_or(LogPos::default(), |it| it.pos),
                "{id} has {:?} in memory, wrote {:?}",
                status.last,
                node.written.last()
            );
        }
        let from_log = node.written.iter().rev().find_map(|entry| match &entry.body {
            Body::Config(membership) => Some(membership),
            Body::Noop | Body::Command(_) => None,
        });
        let unknown = Membership::unknown();
        let expected = from_log.or(node.membership_before_log()).map_or(&unknown, AsRef::as_ref);
        assert!(
            status.membership == expected,
            "I14: {id} uses {:?}, its log has {from_log:?}",
            status.membership
        );
        let config = &node.config;
        assert!(
            status.waiting_reads <= config.max_waiting_reads && status.gated_messages <= 1_024,
            "I22: {id} holds {} reads and {} messages",
            status.waiting_reads,
            status.gated_messages
        );

        if status.role == RoleKind::Leader {
            if self.transfer_terms.remove(&term) {
                self.coverage.transfers += 1;
            }
            self.no_lease_from_older_terms(nodes, term);
            let first = *self.leaders.entry(term).or_insert(id);
            self.coverage.terms_led = self.leaders.len();
            assert!(first == id, "I1: {first} and {id} lead in term {term}");
            assert!(
                node.written.len() >= self.committed.len()
                    && node.written[..self.committed.len()] == self.committed[..]
                    || self.leaders.keys().next_back() > Some(&term),
                "I5: {id} leads in term {term} without all committed entries"
            );
            self.one_change_at_a_time(node);
            for peer in &status.peers {
                let other = &nodes[slot(peer.id)];
                let matched = at(peer.matched);
                assert!(
                    other.has_lost
                        || other.disk.ballot.term > term
                        || (other.disk.log.len() >= matched
                            && other.disk.log[..matched] == node.written[..matched]),
                    "I23: {id} wrongly records that {} matches up to {matched}",
                    peer.id
                );
                assert!(
                    peer.inflight_messages <= config.max_inflight_messages,
                    "I22: {} messages are in flight to {}",
                    peer.inflight_messages,
                    peer.id
                );
            }
        }

        for index in commit_before.0 + 1..=commit.0 {
            let entry = &node.written[at(LogIndex(index)) - 1];
            if let Some(before) = self.committed.get(at(LogIndex(index)) - 1) {
                assert!(before == entry, "I7: {id} commits {entry:?}, {before:?} was committed");
            } else {
                self.committed.push(entry.clone());
                self.coverage.committed += 1;
                if let Body::Config(membership) = &entry.body {
                    self.coverage.joint += usize::from(membership.is_joint());
                }
                let holders = status.membership.quorum_value(|voter| {
                    let disk = &nodes[slot(voter)].disk;
                    // A node that lost the entry after acknowledging it votes for no candidate that lacks it.
                    let has_lost = disk.quarantine.is_some();
                    Some(disk.log.get(at(LogIndex(index)) - 1) == Some(entry) || has_lost)
                });
                assert!(holders, "I8: {id} commits {index}, which no quorum has on disk");
            }
        }
        if status.role == RoleKind::Leader && commit > commit_before && commit_before > LogIndex(0)
        {
            let entry = &node.written[at(commit) - 1];
            assert!(
                entry.pos.term == term,
                "I9: {id} moves its commit index to {:?} in term {term}",
                entry.pos
            );
        }
        if let Some(index) = node.removed {
            let found = self.committed.get(at(index) - 1).map(|entry| &entry.body);
            let removes =
                matches!(found, Some(Body::Config(membership)) if membership.is_removed(id));
            assert!(
                removes,
                "{id} is notified of its removal at {index}, but that entry is {found:?}"
            );
        }
        for (own, committed) in node.state.iter().zip(&self.committed) {
            assert!(own == committed, "I6: {id} applied {own:?}, but {committed:?} is committed");
        }
    }
}

//! The entry point: [`Raft`] takes inputs, routes them by kind and role, and emits effects. Role-specific logic is in
//! `role/`, shared state in `common`.
//!
//! Invariants
//! 1. `step` emits nothing and `flush` takes no input: every effect is safe, however inputs are batched between
//!    flushes.
//! 2. The same inputs at the same times with the same seed produce the same effects, bit for bit.

use core::time::Duration;

use alloc::{sync::Arc, vec::Vec};

use crate::{
    Attributes, Config, Effect, Effects, Entry, Envelope, FatalError, FetchFailed, FetchId, Input,
    Membership, MembershipChange, Message, Micros, NodeId, Recovered, Reject, RoleChange, RoleKind,
    StartError, Status, Term, Ticket,
    common::Common,
    read_index::Requester,
    role::{ElectionTimer, Follower, Role, leader::AppendResponse},
};

/// A node that cannot campaign forgets its leader after this many election timeouts without a message. No election depends on that,
/// so it can outwait the retransmissions on a link between sites.
const SILENT_TIMEOUTS: u32 = 5;

/// The maximum lead of a message's term over the local term. That many elections take decades, and a node that adopted
/// the highest possible term could never campaign again.
const TERMS_AHEAD_MAX: u64 = 1 << 32;

/// One node's consensus state machine. See the [crate documentation](crate) for the driver contract.
#[derive(Debug)]
pub struct Raft {
    pub(crate) common: Common,
    pub(crate) role: Role,
    pub(crate) fatal: Option<FatalError>,
    /// The deadline as of the last flush. A timer that fires long after it shows that the process was paused.
    last_deadline: Micros,
    /// True if the last timer fired late.
    was_late: bool,
    /// The state last reported to the driver.
    reported: RoleChange,
    reported_membership: Arc<Membership>,
    removal_reported: bool,
}

impl Raft {
    /// Starts a node as a follower from its recovered state. `seed` determines the randomized timeouts: use a different
    /// one for every node and every boot, or elections repeatedly end in split votes.
    ///
    /// # Errors
    /// Fails if the configuration is invalid or the recovered state is inconsistent. The node must not start in that
    /// case.
    pub fn new(
        id: NodeId,
        config: Config,
        recovered: Recovered,
        seed: u64,
        now: Micros,
    ) -> Result<Self, StartError> {
        config.validate()?;
        recovered.validate()?;
        let mut common = Common::new(id, config, &recovered, seed, now);
        let timeout = common.draw_election_timeout();
        // A sole voter has no leader to wait for and campaigns immediately, unless a lease promise may forbid it.
        let is_quorum = common.membership().quorum_value(|voter| Some(voter == id));
        let campaigns_immediately = is_quorum && common.promise.is_none();
        let wait = if campaigns_immediately { Duration::ZERO } else { timeout };
        let follower = Follower::new(None, timeout, now.after(wait));
        let reported = RoleChange { role: RoleKind::Follower, term: common.term(), leader: None };
        let reported_membership = Arc::clone(common.membership());
        let mut raft = Self {
            common,
            role: Role::Follower(follower),
            fatal: None,
            last_deadline: now,
            // No leader's message can be queued for a sole voter, so a late first timer gets no grace period.
            was_late: campaigns_immediately,
            reported,
            reported_membership,
            removal_reported: false,
        };
        raft.last_deadline = raft.deadline();
        Ok(raft)
    }

    /// Processes one input and records the resulting work. Cheap, and emits nothing.
    ///
    /// # Panics
    /// Panics if the driver reports a write as durable that was never issued, or an entry as applied that was never
    /// emitted. No message from a peer causes a panic.
    pub fn step(&mut self, now: Micros, input: Input) {
        self.common.now = self.common.now.max(now);
        match input {
            Input::Message(envelope) => self.on_message(envelope),
            Input::Propose { ticket, commands } => match &mut self.role {
                Role::Leader(leader) => leader.on_propose(&mut self.common, ticket, commands),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                    self.reject_as_not_leader(ticket);
                }
            },
            Input::Read { ticket } => self.on_read(ticket),
            Input::ChangeMembership { ticket, change } => {
                self.change_membership(now, ticket, &change, Vec::new());
            }
            Input::TransferLeader { ticket, to } => match &mut self.role {
                Role::Leader(leader) => leader.on_transfer(&mut self.common, ticket, to),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                    self.reject_as_not_leader(ticket);
                }
            },
            Input::Timer => self.on_timer(),
            Input::Persisted { upto } => {
                let was_durable = self.common.ballot_is_durable();
                self.common.writer.persisted(upto, self.common.now);
                if !was_durable && self.common.ballot_is_durable() {
                    self.on_ballot_durable();
                }
                self.count_votes();
            }
            Input::PersistFailed => self.halt(FatalError::PersistFailed),
            Input::Applied { upto } => {
                self.common.apply.on_applied(upto);
                let (applied, last) = (self.common.apply.applied, self.common.log.last().index);
                self.common.unapplied.applied(applied, last);
            }
            Input::StateDurable { upto } => {
                let applied = self.common.apply.applied;
                assert!(
                    upto <= applied,
                    "index {upto} is reported as durable in the state machine, but only {applied} is applied"
                );
                self.common.state_durable = self.common.state_durable.max(upto);
            }
            Input::Fetched { id, result } => self.on_fetched(id, result),
            Input::SnapshotProgress { id, at } => self.common.on_snapshot_progress(id, at),
            Input::SnapshotStaged { id, meta } => self.on_snapshot_staged(id, meta),
            Input::SnapshotFailed { id } => self.common.on_snapshot_failed(id),
            Input::PeerUnreachable(id) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_unreachable(&self.common, id);
                }
            }
            Input::PeerDisconnected(id) => match &mut self.role {
                Role::Leader(leader) => leader.on_unreachable(&self.common, id),
                Role::Follower(follower) => follower.on_disconnected(&mut self.common, id),
                Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {}
            },
        }
    }

    /// Like [`Input::ChangeMembership`], and replaces the attributes of some members in the same log entry.
    pub fn change_membership(
        &mut self,
        now: Micros,
        ticket: Ticket,
        change: &MembershipChange,
        attributes: Vec<(NodeId, Attributes)>,
    ) {
        self.common.now = self.common.now.max(now);
        match &mut self.role {
            Role::Leader(leader) => leader.on_change(&mut self.common, ticket, change, attributes),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                self.reject_as_not_leader(ticket);
            }
        }
    }

    /// Reports that messages to or from `peer` are late because they queue behind data that is still moving. This defers
    /// a follower's campaign, and counts for a leader's quorum check. It confirms no read and extends no lease.
    pub fn link_congested(&mut self, now: Micros, peer: NodeId) {
        self.common.now = self.common.now.max(now);
        match &mut self.role {
            Role::Leader(leader) => leader.on_receiving(&self.common, peer),
            // The data may be left over from a leader that has stepped down, so other candidates still get a vote.
            Role::Follower(follower) if follower.follows(peer) => {
                follower.restart_timeout(self.common.now);
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {}
        }
    }

    /// Emits the pending work as a minimal set of effects: at most one write, one message per free slot in a peer's
    /// window, and one batch to apply. An immediate second call emits nothing.
    pub fn flush(&mut self, now: Micros, out: &mut Effects) {
        self.common.now = self.common.now.max(now);
        if !matches!(self.role, Role::Halted) {
            // A leader may append the second step of a membership change here, so the log is sealed after it.
            self.advance_leader();
            if let Role::Follower(follower) = &self.role {
                follower.commit_with_leader(&mut self.common);
                follower.record_leader_progress(&mut self.common);
            }
            self.common.log.seal();
            self.common.flush_write(out);
            self.common.flush_quarantine(out);
            self.flush_compaction(out);
            match &mut self.role {
                Role::Leader(leader) => leader.flush(&mut self.common, out),
                Role::Follower(follower) => follower.flush(&mut self.common),
                Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {}
            }
            self.common.outbox.flush(self.common.ballot, &self.common.writer, out);
        }
        self.common.discard_obsolete_fetch();
        self.common.flush_replies(out);
        if !matches!(self.role, Role::Halted) {
            self.common.flush_apply(out);
            self.common.evict();
        }
        self.flush_changes(out);
        self.last_deadline = self.deadline();
    }

    /// Returns when [`Input::Timer`] is next due. Delivering a due timer advances the deadline.
    #[must_use]
    pub fn deadline(&self) -> Micros {
        let role = match &self.role {
            Role::Follower(follower) => follower.deadline(),
            Role::PreCandidate(pre) => pre.retry_at,
            Role::Candidate(candidacy) => candidacy.retry_at,
            Role::Leader(leader) => leader.deadline(),
            Role::Halted => return Micros(u64::MAX),
        };
        self.common.apply.retry_at().map_or(role, |retry| retry.min(role))
    }

    /// Returns the state of the node, for operators and tests.
    #[must_use]
    pub fn status(&self) -> Status<'_> {
        let common = &self.common;
        let (membership_at, membership) = common.log.membership();
        let (now, span) = (common.now, common.config.election_min);
        let (peers, waiting_reads) = match &self.role {
            Role::Leader(leader) => {
                let peers = leader.peers.iter().map(|peer| peer.status(now, span));
                (peers.collect(), leader.waiting_reads())
            }
            Role::Follower(follower) => (Vec::new(), follower.waiting_reads()),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => (Vec::new(), 0),
        };
        let mut counters = common.counters;
        counters.overflowed_messages += common.outbox.overflowed;
        Status {
            id: common.id,
            role: self.role.kind(),
            ballot: common.ballot,
            leader: self.leader(),
            base: common.log.base(),
            last: common.log.last(),
            durable: common.writer.durable_index(),
            commit: common.commit,
            applied: common.apply.applied,
            membership,
            membership_at,
            removed_at: common.removed,
            quarantine: common.quarantine,
            transferring_to: match &self.role {
                Role::Leader(leader) => leader.transferring_to(),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                    None
                }
            },
            lease_until: match &self.role {
                Role::Leader(leader) => leader.lease_until(common).filter(|until| *until > now),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {
                    None
                }
            },
            unapplied_bytes: common.unapplied.bytes(),
            tail_bytes: common.log.tail_bytes(),
            waiting_reads,
            gated_messages: common.outbox.gated(),
            oldest_write_at: common.writer.oldest_issued_at(),
            peers,
            counters,
        }
    }

    /// Checks the invariants that hold between any two calls. Intended for tests: it scans all in-memory state.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        self.common.check_invariants();
        match &self.role {
            Role::Leader(leader) => leader.check_invariants(&self.common),
            Role::Follower(follower) => follower.check_invariants(&self.common),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {}
        }
    }

    fn on_message(&mut self, envelope: Envelope) {
        let Envelope { from, to, term, msg } = envelope;
        if matches!(self.role, Role::Halted) {
            return;
        }
        let ahead = term.0.saturating_sub(self.common.term().0);
        if to != self.common.id || from == self.common.id || ahead > TERMS_AHEAD_MAX {
            self.common.counters.invalid_messages += 1;
            return;
        }
        if !self.compare_terms(from, term, &msg) {
            return;
        }
        if self.common.has_lost_ballot() && !matches!(msg, Message::Removed { .. }) {
            return;
        }
        match msg {
            Message::Append { prev, entries, commit, probe, sent_at, read } => {
                self.on_append(crate::role::Append {
                    from,
                    term,
                    prev,
                    entries,
                    commit,
                    probe,
                    sent_at,
                    read,
                });
            }
            Message::AppendOk { matched, probe, echo, read, promise } => {
                if let Role::Leader(leader) = &mut self.role {
                    let response = AppendResponse { from, probe, echo, read };
                    leader.on_ok(&mut self.common, response, matched, promise);
                }
            }
            Message::Durable { index, read } => {
                if let Role::Follower(follower) = &mut self.role
                    && follower.follows(from)
                {
                    follower.on_announcement(&self.common, index, read);
                }
            }
            Message::AppendReject { probe, hint, echo, read } => {
                if let Role::Leader(leader) = &mut self.role {
                    let response = AppendResponse { from, probe, echo, read };
                    leader.on_reject(&mut self.common, response, hint);
                }
            }
            Message::Vote { kind, last } => self.on_vote(from, term, kind, last),
            Message::VoteReply { kind, granted, asked } => {
                self.on_vote_reply(from, term, kind, granted, asked);
            }
            Message::ReadIndex { id } => {
                if let Role::Leader(leader) = &mut self.role
                    && self.common.membership().contains(from)
                {
                    leader.on_follower_read(&mut self.common, from, id);
                }
            }
            Message::ReadIndexReply { id, index } => {
                if let Role::Follower(follower) = &mut self.role
                    && follower.follows(from)
                {
                    follower.on_read_index(&mut self.common, id, index);
                }
            }
            Message::Applied => self.report_applied(from),
            Message::AppliedReply { index } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_peer_applied(self.common.now, from, index);
                }
            }
            Message::LogEnd { id } => self.report_log_end(from, id),
            Message::LogEndReply { id, index } => {
                if matches!(&self.role, Role::Follower(follower) if follower.follows(from))
                    && id == self.common.log_end_request()
                {
                    self.common.on_log_end(index);
                }
            }
            Message::TimeoutNow { at } => self.on_timeout_now(from, at),
            Message::Removed { at } => self.on_removed(from, at),
            Message::Regressed { had } => self.on_regressed(from, had),
            Message::SnapshotOffer { at } => self.on_snapshot_offer(from, term, at),
            Message::SnapshotUnderWay { at } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_snapshot_fetching(&mut self.common, from, at);
                }
            }
        }
    }

    /// Compares the sender's term with the local term, before the rest of the message is considered (Raft §5.1).
    /// Returns whether the message should be handled.
    ///
    /// A node adopts a higher term from
    /// * the leader of that term (`recognise_leader`),
    /// * a candidate of that term, unless it still hears from a leader (`on_vote`),
    /// * a member that rejects an append, a vote or a pre-vote (here).
    ///
    /// Neither a pre-vote request nor a granted pre-vote raises the term.
    fn compare_terms(&mut self, from: NodeId, term: Term, msg: &Message) -> bool {
        let own = self.common.term();
        match msg {
            Message::AppendReject { .. } | Message::VoteReply { granted: false, .. }
                if term > own =>
            {
                self.adopt_higher_term(from, term);
                false
            }
            // These pass between a leader and its followers, and are valid only within the term.
            Message::AppendOk { .. }
            | Message::AppendReject { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow { .. }
            | Message::Regressed { .. }
            | Message::Durable { .. }
            | Message::Applied
            | Message::AppliedReply { .. }
            | Message::LogEnd { .. }
            | Message::LogEndReply { .. }
            | Message::SnapshotUnderWay { .. } => term == own,
            // A stale leader or candidate must learn the new term, and a removal is valid in every term.
            Message::Append { .. }
            | Message::SnapshotOffer { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::Removed { .. } => true,
        }
    }

    /// Adopts the higher term of a rejection, but only from a member: a removed node must not depose a leader.
    fn adopt_higher_term(&mut self, from: NodeId, term: Term) {
        if self.common.membership().contains(from) {
            self.become_follower(term, None, ElectionTimer::Keep);
        }
    }

    /// Compacts the log. A leader retains the entries that its peers still need.
    fn flush_compaction(&mut self, out: &mut Effects) {
        match &mut self.role {
            Role::Leader(leader) => leader.flush_compaction(&mut self.common, out),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                self.common.flush_compaction(None, out);
            }
            Role::Halted => {}
        }
    }

    fn on_read(&mut self, ticket: Ticket) {
        match &mut self.role {
            Role::Leader(leader) => leader.on_read(&mut self.common, Requester::Local(ticket)),
            Role::Follower(follower) => follower.on_read(&mut self.common, ticket),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.common.reject(ticket, Reject::NotLeader { hint: None });
            }
            Role::Halted => self.common.reject(ticket, Reject::Halted),
        }
    }

    fn on_timer(&mut self) {
        let now = self.common.now;
        // After a process pause, messages that would have reset the timer may still be queued, so allow one more
        // timeout. Allow only one, so that a machine that is always late still holds elections.
        let is_late = now > self.last_deadline.after(self.common.config.election_min / 2);
        let after_pause = is_late && !self.was_late;
        self.was_late = is_late;
        let can_campaign = self.can_campaign();
        match &mut self.role {
            Role::Follower(follower) => {
                follower.expire_reads(&mut self.common);
                if follower.election_at > now {
                    return;
                }
                if self.common.ballot.voted_for.is_some() && !self.common.ballot_is_durable() {
                    // The candidate is still waiting for this node's vote to become durable.
                    follower.restart_timeout(now);
                    return;
                }
                let Common { trials, config, .. } = &self.common;
                if follower.leader.is_some_and(|it| trials.gives_way(now, config, it.last_contact))
                {
                    follower.restart_timeout(now);
                    return;
                }
                if can_campaign && !after_pause {
                    self.start_pre_election();
                    return;
                }
                follower.restart_timeout(now);
                if after_pause {
                    return;
                }
                // A node that cannot campaign has no other way to notice that its leader is gone.
                let silence = config.election_min * SILENT_TIMEOUTS;
                if follower.leader.is_some_and(|it| it.last_contact.after(silence) <= now) {
                    self.become_follower(self.common.term(), None, ElectionTimer::Reset);
                }
                self.probe_for_removal();
            }
            Role::PreCandidate(pre) if pre.retry_at <= now => self.start_pre_election(),
            Role::Candidate(candidacy) if candidacy.retry_at <= now => {
                if self.common.ballot_is_durable() {
                    self.common.max_vote_delay = self.common.max_vote_delay.saturating_mul(4);
                    self.start_pre_election();
                } else {
                    candidacy.restart_timeout(now);
                }
            }
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Halted => {}
            Role::Leader(leader) => {
                if leader.on_timer(&mut self.common, after_pause) {
                    self.step_down_without_quorum();
                }
            }
        }
    }

    fn on_fetched(&mut self, id: FetchId, result: Result<Arc<[Entry]>, FetchFailed>) {
        let awaited = match &self.role {
            Role::Leader(leader) => leader.awaits(id),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Halted => return,
        };
        let Some(lo) = awaited.or_else(|| self.common.apply.fetch.awaits(id)) else {
            // The role that requested the entries has ended, and the log may have changed since.
            return;
        };
        let entries = match result {
            Ok(entries) if !entries.is_empty() => Some(entries),
            Ok(_) | Err(FetchFailed::Unavailable) => None,
        };
        if let Some(entries) = &entries
            && let Err(error) = self.common.check_fetched(lo, entries)
        {
            self.halt(error);
            return;
        }
        let retry = self.common.now.after(self.common.config.heartbeat);
        if let Role::Leader(leader) = &mut self.role {
            leader.on_fetched(id, entries.as_ref(), retry);
        }
        self.common.apply.fetch.finish(id, entries, retry);
    }

    /// Rejects a request that only a leader can serve.
    pub(crate) fn reject_as_not_leader(&mut self, ticket: Ticket) {
        let reason = match &self.role {
            Role::Halted => Reject::Halted,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                Reject::NotLeader { hint: self.leader() }
            }
        };
        self.common.reject(ticket, reason);
    }

    /// Reports a change of role, term, leader or membership since the last flush, a removal, and a fatal error.
    fn flush_changes(&mut self, out: &mut Effects) {
        let now =
            RoleChange { role: self.role.kind(), term: self.common.term(), leader: self.leader() };
        let role_changed = now != self.reported;
        if role_changed {
            if let Some(former) = self.reported.leader {
                self.common.trials.on_leader_gone(self.common.now, &self.common.config, former);
            }
            self.reported = now;
            out.push(Effect::Role(now));
        }
        let membership = self.common.membership();
        if !Arc::ptr_eq(membership, &self.reported_membership) {
            self.reported_membership = Arc::clone(membership);
            out.push(Effect::MembershipEffective(Arc::clone(membership)));
        }
        if !membership.contains(self.common.id)
            && !matches!(self.role, Role::Leader(_))
            && let Some(at) = self.common.removed_at(self.common.id)
        {
            self.common.record_removal(at);
        }
        // The driver may stop the node on `Removed`. That loses nothing: a leader's last messages were emitted by an
        // earlier flush, and the callers of all locally committed entries have received their responses.
        let has_replied_to_all =
            |at| self.common.commit < at || self.common.apply.applied >= self.common.commit;
        if let Some(at) = self.common.removed
            && !self.removal_reported
            && !role_changed
            && has_replied_to_all(at)
        {
            self.removal_reported = true;
            out.push(Effect::Removed { at });
        }
        if let Some(error) = self.fatal.take() {
            out.push(Effect::Fatal(error));
        }
    }
}

//! The follower: appends and acknowledges the leader's entries, and requests read indexes from the leader.
//!
//! Invariants
//! 1. A committed entry is never removed: a leader that tries to overwrite one has forked the log, and the node halts.
//! 2. Matching entries are kept; the log is truncated only at the first conflict. A delayed message therefore removes
//!    nothing (Raft §5.3).
//! 3. The commit index advances only as far as the log is known to match the current leader's.

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};
use core::time::Duration;

use super::{ElectionTimer, Role, earliest};
use crate::{
    Entry, FatalError, LogIndex, LogPos, Message, Micros, NodeId, ProbeId, ReadSeq, Reject, Term,
    Ticket, common::Common, raft::Raft,
};

/// Follower state.
#[derive(Debug)]
pub(crate) struct Follower {
    /// The leader of this term, if known.
    pub(crate) leader: Option<KnownLeader>,
    /// The election timeout, chosen again on every role change.
    timeout: Duration,
    /// The election deadline.
    pub(crate) election_at: Micros,
    /// The highest index that the leader has announced as durable (`pair.rs`).
    pub(super) leader_durable: LogIndex,
    reads: ForwardedReads,
}

/// The leader and the time of its last message. Other nodes get no vote while that is recent (`vote.rs`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownLeader {
    pub(crate) id: NodeId,
    pub(crate) last_contact: Micros,
    /// False if a disconnect has been reported since `last_contact`.
    pub(crate) is_connected: bool,
}

/// Local reads that need a read index from the leader. One request serves all reads of a flush.
#[derive(Debug, Default)]
struct ForwardedReads {
    unsent: Vec<Ticket>,
    requests: VecDeque<ReadIndexRequest>,
    /// The total number of reads in `unsent` and `requests`.
    count: usize,
}

#[derive(Debug)]
struct ReadIndexRequest {
    id: Ticket,
    tickets: Vec<Ticket>,
    expires_at: Micros,
    /// A read index that is valid once it is committed.
    provisional: Option<LogIndex>,
}

/// The fields of [`Message::Append`], with the sender and its term.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) from: NodeId,
    pub(crate) term: Term,
    pub(crate) prev: LogPos,
    pub(crate) entries: Arc<[Entry]>,
    pub(crate) commit: LogIndex,
    pub(crate) probe: ProbeId,
    pub(crate) sent_at: Micros,
    pub(crate) read: ReadSeq,
}

impl Append {
    /// Returns whether a correct leader could have sent this message.
    fn is_well_formed(&self) -> bool {
        let mut previous = self.prev;
        let zero = (previous.index == LogIndex(0)) == (previous.term == Term(0));
        zero && previous.term <= self.term
            && self.entries.iter().all(|entry| {
                let follows = entry.pos.index > previous.index
                    && entry.pos.index == previous.index.next()
                    && entry.pos.term >= previous.term
                    && entry.pos.term > Term(0)
                    && entry.pos.term <= self.term;
                previous = entry.pos;
                follows
            })
    }
}

impl Follower {
    pub(crate) fn new(leader: Option<KnownLeader>, timeout: Duration, election_at: Micros) -> Self {
        let reads = ForwardedReads::default();
        Self { leader, timeout, election_at, leader_durable: LogIndex(0), reads }
    }

    /// Returns whether `id` is the known leader of this term.
    pub(crate) fn follows(&self, id: NodeId) -> bool {
        self.leader.is_some_and(|leader| leader.id == id)
    }

    /// Restarts the election timer after a message from the leader or a granted vote.
    pub(crate) fn restart_timeout(&mut self, now: Micros) {
        self.election_at = now.after(self.timeout);
    }

    /// Handles a disconnect. If the peer is the leader, schedules an election within one heartbeat, at a random time to
    /// avoid a split vote.
    pub(crate) fn on_disconnected(&mut self, common: &mut Common, id: NodeId) {
        if !common.config.fast_failover || common.config.leases.is_some() {
            return;
        }
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.id == id) {
            leader.is_connected = false;
            let pause = common.draw(Duration::ZERO, common.config.heartbeat);
            self.election_at = self.election_at.min(common.now.after(pause));
        }
    }

    /// Records which committed entries the leader is known to have on disk. That knowledge outlives the role.
    pub(crate) fn record_leader_progress(&self, common: &mut Common) {
        if let Some(leader) = self.leader.filter(|_| self.leader_durable > LogIndex(0)) {
            common.leader_had = Some((leader.id, self.leader_durable.min(common.commit)));
        }
    }

    pub(crate) fn deadline(&self) -> Micros {
        let expires_at = self.reads.requests.front().map(|request| request.expires_at);
        earliest([Some(self.election_at), expires_at])
    }

    pub(crate) const fn waiting_reads(&self) -> usize {
        self.reads.count
    }

    /// Queues a read. The next flush requests its read index from the leader.
    pub(crate) fn on_read(&mut self, common: &mut Common, ticket: Ticket) {
        if self.leader.is_none() {
            common.reject(ticket, Reject::NotLeader { hint: None });
        } else if self.reads.count >= common.config.max_waiting_reads {
            common.reject(ticket, Reject::Overloaded);
        } else {
            self.reads.count += 1;
            self.reads.unsent.push(ticket);
        }
    }

    /// Handles the leader's response to request `id`. `index` also serves all earlier requests, whose own read indexes
    /// cannot be higher.
    pub(crate) fn on_read_index(&mut self, common: &mut Common, id: Ticket, index: LogIndex) {
        if id <= common.first_request || id > common.last_request {
            common.counters.invalid_messages += 1;
            return;
        }
        common.commit_if_current(index);
        self.complete_reads(common, id, index);
    }

    fn complete_reads(&mut self, common: &mut Common, id: Ticket, index: LogIndex) {
        while let Some(request) = self.reads.requests.pop_front_if(|request| request.id <= id) {
            self.reads.count -= request.tickets.len();
            for ticket in request.tickets {
                common.read_ready(ticket, index);
            }
        }
    }

    /// Makes `index` the read index of the requests up to `id`, once it is committed.
    pub(super) fn await_commit(&mut self, id: Ticket, index: LogIndex) {
        for request in self.reads.requests.iter_mut().take_while(|request| request.id <= id) {
            request.provisional.get_or_insert(index);
        }
    }

    /// Fails the reads whose request has timed out.
    pub(crate) fn expire_reads(&mut self, common: &mut Common) {
        let now = common.now;
        while let Some(request) = self.reads.requests.pop_front_if(|it| it.expires_at <= now) {
            self.reads.count -= request.tickets.len();
            for ticket in request.tickets {
                common.reject(ticket, Reject::NoQuorum);
            }
        }
    }

    /// Completes the reads whose index has been committed, and requests one read index for all new ones.
    pub(crate) fn flush(&mut self, common: &mut Common) {
        let Some(leader) = self.leader else { return };
        while let Some(&ReadIndexRequest { id, provisional: Some(index), .. }) =
            self.reads.requests.front()
            && index <= common.commit
        {
            self.complete_reads(common, id, index);
        }
        if self.reads.unsent.is_empty() {
            return;
        }
        common.last_request = Ticket(common.last_request.0 + 1);
        let id = common.last_request;
        let tickets = core::mem::take(&mut self.reads.unsent);
        let expires_at = common.now.after(common.config.election_min);
        self.reads.requests.push_back(ReadIndexRequest {
            id,
            tickets,
            expires_at,
            provisional: None,
        });
        common.outbox.send(leader.id, common.term(), Message::ReadIndex { id });
    }

    /// Rejects all pending reads when the role ends.
    pub(crate) fn close(self, common: &mut Common, reason: Reject) {
        let sent = self.reads.requests.into_iter().flat_map(|request| request.tickets);
        for ticket in sent.chain(self.reads.unsent) {
            common.reject(ticket, reason);
        }
    }

    pub(crate) fn check_invariants(&self, common: &Common) {
        let sent: usize = self.reads.requests.iter().map(|request| request.tickets.len()).sum();
        let count = sent + self.reads.unsent.len();
        assert!(count == self.reads.count, "{count} reads pending, {} counted", self.reads.count);
        assert!(
            count <= common.config.max_waiting_reads,
            "{count} reads pending, the limit is {}",
            common.config.max_waiting_reads
        );
        assert!(
            count == 0 || self.leader.is_some(),
            "{count} reads pending, but no leader is known"
        );
        if let Some(promise) = &common.promise {
            assert!(
                self.election_at >= promise.until,
                "the election timer ends at {}, but a lease was promised until {}",
                self.election_at,
                promise.until
            );
        }
    }
}

impl Raft {
    /// Recognises the sender as leader, then appends its entries (Raft §5.3).
    pub(crate) fn on_append(&mut self, append: Append) {
        if !append.is_well_formed() {
            self.common.counters.invalid_messages += 1;
            return;
        }
        let Append { from, term, .. } = append;
        if term < self.common.term() {
            // Make the stale leader step down. It may have been re-elected in this very term by the time the response
            // arrives, so the response must not match any message that it has sent since.
            let (probe, hint, echo) = (ProbeId::NONE, LogPos::default(), Micros(0));
            let msg = Message::AppendReject { probe, hint, echo, read: ReadSeq(0) };
            self.common.outbox.send_after_ballot(from, self.common.term(), msg);
            return;
        }
        if !self.recognise_leader(from, term) {
            return;
        }
        if let Err(error) = self.common.append_from_leader(append) {
            self.halt_if_member(from, error);
        }
    }

    /// Follows `from`, which claims leadership of `term`, the current term or a later one. Returns whether the claim is
    /// accepted.
    pub(crate) fn recognise_leader(&mut self, from: NodeId, term: Term) -> bool {
        let now = self.common.now;
        let known = match &mut self.role {
            Role::Follower(follower) if term == self.common.ballot.term => {
                if let Some(leader) = &mut follower.leader {
                    leader.last_contact = now;
                    leader.is_connected = true;
                    let id = leader.id;
                    follower.restart_timeout(now);
                    Some(id)
                } else {
                    None
                }
            }
            Role::Leader(_) if term == self.common.ballot.term => Some(self.common.id),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                None
            }
            Role::Halted => return false,
        };
        match known {
            None => self.become_follower(term, Some(from), ElectionTimer::Reset),
            Some(id) if id == from => {}
            // A member's claim overrides an earlier claim by a non-member.
            Some(one)
                if one != self.common.id
                    && !self.common.is_known_member(one)
                    && self.common.is_known_member(from) =>
            {
                self.become_follower(term, Some(from), ElectionTimer::Reset);
            }
            Some(one) => {
                self.halt_if_member(from, FatalError::TwoLeaders { one, other: from, term });
                return false;
            }
        }
        self.common.promise_to(from);
        true
    }
}

impl Common {
    /// Makes the log match the leader's up to the end of `append`, and queues the response.
    fn append_from_leader(&mut self, append: Append) -> Result<(), FatalError> {
        let Append { from, term, prev, entries, commit, probe, sent_at, read } = append;
        if entries.is_empty() {
            self.request_log_end(from);
        }
        let conflict =
            |index, commit| FatalError::CommittedConflict { leader: from, term, index, commit };
        if prev.index > self.commit {
            if self.log.term_at(prev.index) != Some(prev.term) {
                if self.is_withholding() && !entries.is_empty() {
                    // A rejection would make the leader resend its window at once, which the guard would ignore again.
                    // The leader's periodic check has no entries, and still finds the gap.
                    return Ok(());
                }
                let hint = self.log.hint(prev);
                let msg = Message::AppendReject { probe, hint, echo: sent_at, read };
                self.outbox.send_after_ballot(from, term, msg);
                return Ok(());
            }
        } else if self.contradicts_commit(prev) {
            // Every later leader has the committed entries (Raft §5.4.3).
            return Err(conflict(prev.index, self.commit));
        }
        let last_new = LogIndex(prev.index.0 + entries.len() as u64);
        let is_heartbeat = entries.is_empty();
        // Find the first entry that is not in the log yet; usually all are new.
        let mut new_from = entries.len();
        for (at, entry) in entries.iter().enumerate() {
            match self.log.term_at(entry.pos.index) {
                Some(local) if local == entry.pos.term => {}
                Some(_) if entry.pos.index <= self.commit => {
                    return Err(conflict(entry.pos.index, self.commit));
                }
                Some(_) if !self.may_discard() => return Ok(()),
                Some(_) => {
                    self.truncate(entry.pos.index);
                    new_from = at;
                    break;
                }
                None if entry.pos.index <= self.commit && self.contradicts_commit(entry.pos) => {
                    return Err(conflict(entry.pos.index, self.commit));
                }
                // The entry precedes the log's base, so it is already committed and applied.
                None if entry.pos.index <= self.commit => {}
                None => {
                    new_from = at;
                    break;
                }
            }
        }
        if new_from == 0 && !entries.is_empty() {
            self.append_received(entries);
        } else if new_from < entries.len() {
            self.append_received(entries[new_from..].into());
        }
        self.loss.record_match(last_new);
        self.commit_to(commit.min(last_new));
        // Committed entries match as well, which saves the leader some probing. Acknowledge only the durable ones, so
        // that the response need not wait for the disk.
        let matched = last_new.max(self.commit.min(self.writer.durable_index()));
        let matched = matched.max(self.own_commit_bound());
        // The leader would take the acknowledgement of a round as proof that nothing beyond `matched` is committed here.
        let read = if self.has_unreported_loss() { ReadSeq(0) } else { read };
        self.outbox.acknowledge(from, term, matched, probe, sent_at, read, is_heartbeat);
        Ok(())
    }
}

//! The leader: appends, replicates, commits, confirms reads, and steps down when no quorum responds.
//!
//! Invariants
//! 1. A leader never removes or rewrites an entry of its own log (Raft §5.3).
//! 2. The commit index advances only to an entry of the leader's own term (Raft §5.4.2).
//! 3. A leader counts itself only up to its durable index, even as the only voter; its messages need not
//!    wait for its disk (thesis §10.2.1).
//! 4. A leader stops sending altogether if only its own disk stalls, so that the others replace it (`stall.rs`).
//!
//! Reads are in `reads.rs`, membership changes in `reconfigure.rs`, leadership transfers in `transfer.rs`, the handling
//! of a slow leader in `resign.rs`, and the shortcuts of a quorum of two in `pair.rs`.

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use super::{
    ElectionTimer, earliest, reads::min_read_index, resign::Slowness, stall::ApplyStall,
    transfer::Transfer, uncommitted::Uncommitted,
};
use crate::{
    Body, Effect, Effects, Entry, Envelope, FetchFor, FetchId, LogIndex, LogPos, Message, Micros,
    NodeId, Outcome, ProbeId, ReadSeq, Reject, Term, Ticket,
    codec::ENTRY_HEADER_BYTES,
    common::Common,
    progress::{Fetch, Flow, Inflight, Progress},
    raft::Raft,
    read_index::{ReadQueue, Requester},
    role::Role,
};

/// The number of election timeouts for which a peer may be silent without losing its restore allowance. This covers a
/// restart.
const RESTORE_SILENCE_MAX: u32 = 200;
/// After this many election timeouts of silence, a peer does not delay an eager compaction.
const EAGER_SILENCE_MAX: u32 = 4;
/// A heartbeat is left out if that leaves a gap of at most this fraction more than the interval.
const HEARTBEAT_SLACK_DIVISOR: u32 = 4;

/// Leader state.
#[derive(Debug)]
pub(crate) struct Leader {
    pub(super) term: Term,
    /// The index of the first entry of this term.
    pub(crate) term_start: LogIndex,
    pub(super) min_read_index: LogIndex,
    /// All other nodes of the committed membership and of later ones, sorted by id.
    pub(crate) peers: Vec<Progress>,
    heartbeat_at: Micros,
    heartbeat_due: bool,
    /// The time at which to send the commit index to followers that are otherwise up to date.
    commit_notice_at: Option<Micros>,
    quorum_check_at: Micros,
    pub(super) elected_at: Micros,
    /// True if the leader has stopped sending because its log is stalled.
    pub(super) is_silent: bool,
    pub(super) apply_stall: Option<ApplyStall>,
    pub(super) slowness: Slowness,
    pub(super) uncommitted: Uncommitted,
    pub(super) reads: ReadQueue,
    last_probe: ProbeId,
    /// The ticket of the membership change in progress.
    pub(super) change: Option<Ticket>,
    /// The index of the committed membership when `peers` was last synced with it.
    pub(super) synced_membership: LogIndex,
    pub(super) transfer: Option<Transfer>,
    /// True once `TimeoutNow` has been sent in this term. It may arrive, and depose this leader, at any time.
    pub(crate) has_sent_timeout_now: bool,
    /// The deadline for stepping down, set when this node resigns, or is not a voter in the committed membership.
    pub(super) step_down_by: Option<Micros>,
}

/// The fields common to all responses to an append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendResponse {
    pub(crate) from: NodeId,
    pub(crate) probe: ProbeId,
    pub(crate) echo: Micros,
    pub(crate) read: ReadSeq,
}

impl Leader {
    /// Takes over as leader and appends a no-op entry (Raft §8).
    pub(crate) fn new(common: &mut Common) -> Self {
        assert!(
            common.ballot.voted_for == Some(common.id),
            "node {} would lead, but its ballot is {:?}",
            common.id,
            common.ballot
        );
        let now = common.now;
        let next = common.log.last().index.next();
        let ids = super::reconfigure::replicated_to(common);
        let peers = ids
            .into_iter()
            .map(|node| {
                let mut peer = Progress::new(node, next, now);
                peer.matched = common.acknowledged_by(node);
                peer
            })
            .collect();
        let term_start = common.append_own(Body::Noop).index;
        Self {
            term: common.term(),
            term_start,
            peers,
            min_read_index: min_read_index(common.commit, term_start),
            heartbeat_at: now.after(common.config.heartbeat),
            heartbeat_due: false,
            commit_notice_at: None,
            quorum_check_at: now.after(common.config.election_min),
            elected_at: now,
            is_silent: false,
            apply_stall: None,
            slowness: Slowness::default(),
            uncommitted: Uncommitted::default(),
            reads: ReadQueue::default(),
            last_probe: ProbeId(0),
            change: None,
            synced_membership: common.commit,
            transfer: None,
            has_sent_timeout_now: false,
            step_down_by: None,
        }
    }

    pub(crate) fn deadline(&self) -> Micros {
        earliest([
            Some(self.heartbeat_at),
            Some(self.quorum_check_at),
            self.commit_notice_at,
            self.transfer.as_ref().map(|transfer| transfer.deadline),
            self.step_down_by,
        ])
    }

    pub(crate) fn waiting_reads(&self) -> usize {
        self.reads.len()
    }

    /// Appends `commands`, all or none.
    pub(crate) fn on_propose(
        &mut self,
        common: &mut Common,
        ticket: Ticket,
        commands: Vec<bytes::Bytes>,
    ) {
        let Ok(count) = u32::try_from(commands.len()) else {
            common.reject(ticket, Reject::Overloaded);
            return;
        };
        if count == 0 {
            common.reject(ticket, Reject::Empty);
            return;
        }
        if let Some(to) = self.transferring_to() {
            common.reject(ticket, Reject::Transferring { to });
            return;
        }
        let bytes: usize = commands.iter().map(|command| ENTRY_HEADER_BYTES + command.len()).sum();
        let unapplied = common.unapplied.bytes();
        if unapplied > 0 && unapplied + bytes > common.config.max_unapplied_bytes {
            common.reject(ticket, Reject::Overloaded);
            return;
        }
        self.uncommitted.on_propose(bytes);
        let mut first = None;
        let mut last = LogIndex(0);
        for command in commands {
            let pos = common.append_own(Body::Command(command));
            first.get_or_insert(pos);
            last = pos.index;
        }
        if let Some(first) = first {
            common.track_ticket(last, ticket);
            common.reply(ticket, Outcome::Appended { first, count });
        }
    }

    /// Handles an acknowledgement: the peer's log is durable and matches up to `matched`.
    pub(crate) fn on_ok(
        &mut self,
        common: &mut Common,
        response: AppendResponse,
        matched: LogIndex,
        promise: Duration,
    ) {
        let is_possible = matched <= common.log.last().index;
        let lease_expiry = common.lease_expiry(response.echo, promise);
        // A new leader's commit index may be far behind the real one.
        let committed = common.commit.max(self.term_start);
        if let Some(peer) = self.record_response(common, response, is_possible) {
            peer.promised_until = peer.promised_until.max(lease_expiry);
            peer.pair.reported_read = peer.pair.reported_read.max(response.read);
            let (base, last, now) = (common.log.base().index, common.log.last().index, common.now);
            peer.measure(response.probe, matched, response.echo, now);
            peer.on_ok(matched, response.echo, base, now);
            // While commits stall, a peer must still show that it stores entries.
            let target = committed.max(peer.matched.next()).min(last);
            peer.measure_round(target, now, common.config.election_min);
        }
    }

    /// Handles a rejection: the peer's log matches up to `hint` at most.
    pub(crate) fn on_reject(
        &mut self,
        common: &mut Common,
        response: AppendResponse,
        hint: LogPos,
    ) {
        // Both sides skip whole terms, so probing takes one round trip per conflicting term rather than per entry.
        // Entries before the log's base cannot be compared.
        let is_before_log = hint.index < common.log.base().index;
        let same = if is_before_log { hint } else { common.log.hint(hint) };
        let next = same.index.next();
        let (last, enabled) = (common.log.last().index, common.config.quarantine);
        let last_probe = self.last_probe;
        if let Some(peer) = self.record_response(common, response, true) {
            if enabled && peer.shows_loss(response.probe) {
                peer.on_loss(last, next, last_probe);
                common.counters.losses += 1;
            } else {
                peer.on_reject(response.probe, next, response.echo);
            }
        }
    }

    /// Records that a peer is fetching the offered snapshot, which covers the log up to `at`.
    pub(crate) fn on_snapshot_fetching(&mut self, common: &mut Common, from: NodeId, at: LogIndex) {
        if at > common.commit {
            common.counters.invalid_messages += 1;
        } else if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == from)
            && let Flow::Snapshot(offer) = &mut peer.flow
        {
            offer.fetching_index = at;
            peer.begin_restore();
        }
    }

    /// Compacts the log, retaining the entries needed by peers that are not too far behind.
    pub(crate) fn flush_compaction(&mut self, common: &mut Common, out: &mut Effects) {
        let Some(limits) = common.config.compaction else { return };
        if common.commit < self.term_start {
            // Hardly any match index is known yet.
            return;
        }
        let base = common.log.base().index;
        let silence_max = common.config.election_min * RESTORE_SILENCE_MAX;
        let is_awaited = |peer: &&Progress| {
            base >= common.unwanted
                || peer.is_heard(common.now, common.config.election_min * EAGER_SILENCE_MAX)
        };
        let held = self.peers.iter().filter(is_awaited).filter_map(|peer| {
            let is_restoring = peer.is_restoring && peer.is_heard(common.now, silence_max);
            let allowance = if is_restoring { common.restore_allowance } else { 0 };
            let at = peer.compactable_up_to(base);
            (common.sizes.above(at) <= limits.lag_bytes_max.saturating_add(allowance)).then_some(at)
        });
        let needed = held.min();
        common.flush_compaction(needed, out);
        let base = common.log.base().index;
        for peer in &mut self.peers {
            peer.offer_if_behind(base);
        }
    }

    /// Records that the peer is alive and which reads it confirms. Returns `None` if the sender is not a peer or the
    /// response matches no message sent.
    fn record_response(
        &mut self,
        common: &mut Common,
        response: AppendResponse,
        is_possible: bool,
    ) -> Option<&mut Progress> {
        let AppendResponse { from, probe, echo, read } = response;
        let is_valid = is_possible
            && echo <= common.now
            && read <= self.reads.announced()
            && probe <= self.last_probe;
        if !is_valid {
            common.counters.invalid_messages += 1;
            return None;
        }
        let peer = self.peers.iter_mut().find(|peer| peer.id == from)?;
        peer.on_response(echo, read);
        Some(peer)
    }

    pub(crate) fn on_unreachable(&mut self, common: &Common, id: NodeId) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.on_unreachable(common.now);
        }
    }

    /// Records that data is reaching a peer, ahead of the heartbeats that it has yet to answer.
    pub(crate) fn on_receiving(&mut self, common: &Common, id: NodeId) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.receiving_at = common.now;
        }
    }

    /// Returns the first index of fetch `id`, or `None` if no peer is waiting for it.
    pub(crate) fn awaits(&self, id: FetchId) -> Option<LogIndex> {
        self.peers.iter().find_map(|peer| peer.fetch.awaits(id))
    }

    pub(crate) fn on_fetched(
        &mut self,
        id: FetchId,
        entries: Option<&Arc<[Entry]>>,
        retry: Micros,
    ) {
        for peer in &mut self.peers {
            peer.fetch.finish(id, entries.cloned(), retry);
        }
    }

    /// Runs the timers that are due. Returns whether the quorum check has failed. With `after_pause` the check passes,
    /// since responses may still be queued.
    #[must_use]
    pub(crate) fn on_timer(&mut self, common: &mut Common, after_pause: bool) -> bool {
        let now = common.now;
        if self.heartbeat_at <= now {
            let due =
                core::mem::replace(&mut self.heartbeat_at, now.after(common.config.heartbeat));
            self.heartbeat_due = true;
            self.expire_blocked_reads(common);
            self.queue_provisional_reads(common);
            if let Some(transfer) = &mut self.transfer {
                // The `TimeoutNow` may have been lost.
                transfer.is_due = true;
            }
            if common.transfers_when_apply_stalls && !self.is_silent {
                self.check_apply_stall(common);
            }
            self.check_slowness(common, due);
        }
        self.expire_transfer(common);
        if self.quorum_check_at > now {
            return false;
        }
        self.quorum_check_at = now.after(common.config.election_min);
        let heard = common.membership().quorum_value(|voter| {
            let peer = self.peer(voter);
            let heard_at = peer.map(|peer| peer.answered_at.max(peer.receiving_at));
            if voter == common.id { Some(now) } else { heard_at }
        });
        !after_pause && heard.after(common.config.election_min) < now
    }

    /// Commits entries and confirms reads that a quorum has acknowledged. Returns whether to step down.
    #[must_use]
    pub(crate) fn advance(&mut self, common: &mut Common) -> bool {
        self.advance_commit(common);
        if self.advance_membership(common) {
            // The new membership has a different quorum, which may have replicated more.
            self.advance_commit(common);
        }
        self.uncommitted.update(common);
        self.confirm_reads(common);
        self.drive_transfer(common)
    }

    fn advance_commit(&self, common: &mut Common) {
        let (id, durable) = (common.id, common.writer.durable_index());
        let held = common.membership().quorum_value(|voter| {
            if voter == id { Some(durable) } else { self.peer(voter).map(|peer| peer.matched) }
        });
        let own_term = common.log.term_at(held) == Some(common.term());
        if held > common.commit && own_term {
            common.commit_to(held);
        }
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&Progress> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// Sends each peer the entries, heartbeats, commit index and read rounds that are due.
    pub(crate) fn flush(&mut self, common: &mut Common, out: &mut Effects) {
        let heartbeat = core::mem::take(&mut self.heartbeat_due);
        if self.check_log_stall(common) {
            self.commit_notice_at = None;
            return;
        }
        let notice_at = self.commit_notice_due(common);
        let mut notice_waits = false;
        let round = self.reads.round_due();
        if heartbeat || round {
            self.reads.announce();
        }
        let read = self.reads.announced();
        let mut sender = Sender { read, last_probe: self.last_probe, out };
        for peer in &mut self.peers {
            if let Flow::Snapshot(offer) = &mut peer.flow {
                offer.is_due |= heartbeat;
            }
            let mut sent = sender.replicate(common, peer);
            let idle_commit = common.commit.min(peer.next().prev());
            if !sent && wants_commit(peer, idle_commit) {
                if notice_at <= common.now {
                    // No entries were sent during the delay that could have carried the commit index.
                    let prev = common.log.position(peer.next().prev());
                    sender.append(common, peer, prev, None);
                    peer.sent_commit = idle_commit;
                    sent = true;
                } else {
                    notice_waits = true;
                }
            }
            let needs_round = round && common.membership().is_voter(peer.id);
            if heartbeat && let Some(had) = peer.quarantine_end() {
                sender.send(common, peer.id, Message::Regressed { had });
            }
            // A message that the peer has just acknowledged has done the work of a heartbeat, except for repeating a read round.
            let is_redundant = self.reads.len() == 0
                && matches!(peer.flow, Flow::Replicate(_))
                && peer.is_heard(common.now, common.config.heartbeat / HEARTBEAT_SLACK_DIVISOR);
            if (heartbeat && !is_redundant) || (needs_round && !sent) {
                // `prev` is acknowledged, so the peer can respond without waiting for its disk, and the message may overtake
                // entries. If that position is compacted, the start of the log serves as well.
                let prev = common.log.position(peer.matched).unwrap_or_default();
                sender.append(common, peer, Some(prev), None);
            }
        }
        self.last_probe = sender.last_probe;
        self.announce_durable(common, out);
        self.commit_notice_at = notice_waits.then_some(notice_at);
    }

    /// Returns the time at which to send the commit index without entries.
    ///
    /// While a voter lags, the response to a write must not outrun the notice. If this node then returned as an image, it
    /// could win that voter's vote, unless a follower reports the entry as committed.
    fn commit_notice_due(&self, common: &Common) -> Micros {
        let Common { now, config, commit, .. } = common;
        let mut voters = self.peers.iter().filter(|peer| common.membership().is_voter(peer.id));
        if voters.all(|peer| peer.keeps_up(*now, config, *commit)) {
            self.commit_notice_at.unwrap_or(now.after(config.commit_delay))
        } else {
            *now
        }
    }

    /// Completes all pending requests when the role ends.
    pub(crate) fn close(mut self, common: &mut Common, reason: Reject) {
        common.forget_uncommitted_tickets();
        common.save_match_indexes(self.peers.iter().map(|peer| (peer.id, peer.matched)));
        self.close_transfer(common, reason);
        if let Some(ticket) = self.change.take() {
            common.reply(ticket, Outcome::Unknown);
        }
        for read in self.reads.take_all() {
            match read.requester {
                Requester::Local(ticket) | Requester::Confirmation(ticket) => {
                    common.reject(ticket, reason)
                }
                // The follower sees the leader change, or its request times out.
                Requester::Follower(_, _) => {}
            }
        }
    }

    pub(crate) fn check_invariants(&self, common: &Common) {
        let last = common.log.last().index;
        assert!(
            self.term_start <= common.log.base().index
                || common.log.term_at(self.term_start) == Some(common.term()),
            "the first entry of the leader's term, at {}, is of term {:?}",
            self.term_start,
            common.log.term_at(self.term_start)
        );
        for peer in &self.peers {
            peer.check_invariants(last, common.config.max_inflight_messages);
        }
        let ids: Vec<NodeId> = self.peers.iter().map(|peer| peer.id).collect();
        let wanted = super::reconfigure::replicated_to(common);
        assert!(
            // Neither the commit index nor the peers change between `step` and `flush`.
            wanted.iter().eq(&ids),
            "the log is sent to {ids:?} instead of {wanted:?}"
        );
        assert!(
            self.reads.len() <= common.config.max_waiting_reads,
            "{} reads pending, the limit is {}",
            self.reads.len(),
            common.config.max_waiting_reads
        );
    }
}

/// Returns whether the peer has nothing in flight and lacks only the latest commit index, which it cannot infer.
fn wants_commit(peer: &Progress, commit: LogIndex) -> bool {
    match &peer.flow {
        Flow::Replicate(window) => {
            window.inflight.is_empty() && peer.sent_commit.max(peer.pair.announced) < commit
        }
        Flow::Probe(_) | Flow::Snapshot(_) => false,
    }
}

/// Emits append messages, each with a [`ProbeId`] of its own.
struct Sender<'a> {
    read: ReadSeq,
    last_probe: ProbeId,
    out: &'a mut Effects,
}

impl Sender<'_> {
    /// Sends as much to `peer` as flow control admits. Returns whether an append was sent.
    fn replicate(&mut self, common: &mut Common, peer: &mut Progress) -> bool {
        let last = common.log.last().index;
        let config = &common.config;
        let (max_bytes, max_messages) = (config.max_append_bytes, config.max_inflight_messages);
        let max_inflight_bytes = config.max_inflight_bytes;
        let mut sent = false;
        peer.offer_if_behind(common.log.base().index);
        if let Flow::Snapshot(offer) = &mut peer.flow {
            if core::mem::take(&mut offer.is_due) {
                self.send(common, peer.id, Message::SnapshotOffer { at: common.log.base() });
            }
            // An offer is not an append, so heartbeats are still due.
            return false;
        }
        if let Flow::Probe(probe) = &peer.flow {
            if probe.awaited.is_some() {
                return false;
            }
            let (next, omit_entries) = (probe.next, probe.omit_entries);
            let slice = if omit_entries { None } else { common.log.slice(next, last, max_bytes) };
            let entries = slice.map(|slice| slice.entries);
            common.counters.probes += 1;
            let prev = common.log.position(next.prev());
            let has_entries = entries.is_some();
            let id = self.append(common, peer, prev, entries);
            if has_entries {
                peer.on_probe_sent(id, common.now);
            }
            if let Flow::Probe(probe) = &mut peer.flow {
                probe.awaited = Some((Some(id), common.now));
            }
            return true;
        }
        while let Flow::Replicate(window) = &peer.flow
            && window.next <= last
            && window.has_capacity(max_messages, max_inflight_bytes)
        {
            let next = window.next;
            let Some((entries, bytes)) = self.take_entries(common, peer, next, last) else { break };
            let sent_last = LogIndex(next.0 + entries.len() as u64 - 1);
            let prev = common.log.position(next.prev());
            let probe = self.append(common, peer, prev, Some(entries));
            peer.sent_commit = peer.sent_commit.max(common.commit.min(sent_last));
            if let Flow::Replicate(window) = &mut peer.flow {
                let sent_at = common.now;
                window.inflight.push_back(Inflight { last: sent_last, bytes, probe, sent_at });
                window.inflight_bytes += bytes;
                window.next = sent_last.next();
                window.check_due = false;
            }
            sent = true;
        }
        if let Flow::Replicate(window) = &peer.flow
            && window.check_due
        {
            let prev = common.log.position(window.next.prev());
            let id = self.append(common, peer, prev, None);
            peer.check_after = common.now.after(common.config.heartbeat);
            if let Flow::Replicate(window) = &mut peer.flow {
                window.check.get_or_insert(id);
                window.check_due = false;
            }
            sent = true;
        }
        sent
    }

    /// Returns the entries starting at `next` and their size, or `None` while they are being fetched from disk.
    fn take_entries(
        &mut self,
        common: &mut Common,
        peer: &mut Progress,
        next: LogIndex,
        last: LogIndex,
    ) -> Option<(Arc<[Entry]>, usize)> {
        let max_bytes = common.config.max_append_bytes;
        match &peer.fetch {
            Fetch::Loaded(entries) => {
                let entries = Arc::clone(entries);
                peer.fetch = Fetch::Idle;
                if entries.first().is_some_and(|entry| entry.pos.index == next) {
                    let bytes = entries.iter().map(crate::codec::encoded_len).sum();
                    return Some((entries, bytes));
                }
            }
            Fetch::Loading { lo, .. } if *lo == next => return None,
            Fetch::RetryAfter(at) if *at > common.now => return None,
            Fetch::Idle | Fetch::Loading { .. } | Fetch::RetryAfter(_) => {}
        }
        if let Some(slice) = common.log.slice(next, last, max_bytes) {
            peer.fetch = Fetch::Idle;
            return Some((slice.entries, slice.bytes));
        }
        common.next_fetch = FetchId(common.next_fetch.0 + 1);
        let id = common.next_fetch;
        let hi = last.min(common.log.first_in_memory().prev());
        peer.fetch = Fetch::Loading { id, lo: next };
        let purpose = FetchFor::Peer(peer.id);
        self.out.push(Effect::FetchLog { id, purpose, lo: next, hi, max_bytes });
        None
    }

    /// Sends one append message and returns its id.
    fn append(
        &mut self,
        common: &Common,
        peer: &Progress,
        prev: Option<LogPos>,
        entries: Option<Arc<[Entry]>>,
    ) -> ProbeId {
        let is_acknowledged = prev.is_some_and(|prev| prev.index <= peer.matched);
        self.last_probe = self.last_probe.next(is_acknowledged);
        let prev = prev.unwrap_or_default();
        let entries = entries.unwrap_or_else(|| Arc::clone(&common.no_entries));
        let last_new = LogIndex(prev.index.0 + entries.len() as u64);
        let msg = Message::Append {
            prev,
            entries,
            commit: common.commit.min(last_new),
            probe: self.last_probe,
            sent_at: common.now,
            read: self.read,
        };
        self.send(common, peer.id, msg);
        self.last_probe
    }

    fn send(&mut self, common: &Common, to: NodeId, msg: Message) {
        let (from, term) = (common.id, common.term());
        self.out.send(Envelope { from, to, term, msg });
    }
}

impl Raft {
    /// Steps down after a failed quorum check, since another leader may have been elected (thesis §6.2).
    pub(crate) fn step_down_without_quorum(&mut self) {
        self.common.counters.quorum_lost += 1;
        let is_congested = self.proposal_capacity().is_some();
        let timer = if is_congested { ElectionTimer::Abstain } else { ElectionTimer::Reset };
        self.become_follower(self.common.term(), None, timer);
    }

    /// Runs the leader's part of [`Raft::flush`] that precedes the write.
    pub(crate) fn advance_leader(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.advance(&mut self.common)
        {
            self.become_follower(self.common.term(), None, ElectionTimer::Abstain);
        }
    }
}

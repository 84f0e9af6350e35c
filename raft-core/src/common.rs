//! State shared by all roles: ballot, log, durability, commit index, apply progress and pending effects.
//!
//! Nothing here depends on a role. Roles change this state through the methods below, which keep the log, its
//! writes and the count of unapplied bytes consistent.

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};
use core::time::Duration;

use rand_pcg::{Pcg32, rand_core::Rng as _};

use crate::{
    Ballot, Body, Config, Counters, Effect, Effects, Entry, FatalError, FetchId, LogIndex, LogPos,
    Membership, Micros, NodeId, Outcome, PersistSeq, Quarantine, Recovered, Reject, SnapshotMeta,
    Term, Ticket, WriteOp,
    apply::Apply,
    codec::encoded_len,
    lease::Promise,
    log::Log,
    outbox::Outbox,
    quarantine::Loss,
    role::Trials,
    rollback::{DiscardGuard, RollbackBounds},
    sizes::Sizes,
    snapshot::{Receiver, mark_interval},
    unapplied::Unapplied,
    writer::Writer,
};

/// The stream selector of the random generator. The caller supplies the seed.
const RNG_STREAM: u64 = 0x5241_4654;

/// Ids of requests to the leader start at a random multiple of 2^24, so that a response in flight across a restart is
/// not mistaken for the response to a newer request.
const FIRST_REQUEST_MASK: u64 = 0x7FFF_FFFF_FF00_0000;

/// The state shared by all roles.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) now: Micros,
    pub(crate) ballot: Ballot,
    /// True if the ballot is not part of any issued write yet.
    ballot_unwritten: bool,
    pub(crate) log: Log,
    pub(crate) writer: Writer,
    /// The last index covered by issued writes.
    written: LogIndex,
    /// The index from which the next write must truncate the log.
    truncate_from: Option<LogIndex>,
    /// The snapshot to which the next write must reset the log.
    install: Option<(FetchId, SnapshotMeta)>,
    pub(crate) quarantine: Option<Quarantine>,
    /// True if the quarantine state is not part of any issued write yet.
    quarantine_unwritten: bool,
    pub(crate) loss: Loss,
    pub(crate) rollback: RollbackBounds,
    pub(crate) guard: DiscardGuard,
    /// The last leader that has announced its durable index, and the committed part of that.
    pub(crate) leader_had: Option<(NodeId, LogIndex)>,
    /// The promise that backs the leader's lease.
    pub(crate) promise: Option<Promise>,
    /// The cap on the extra time that a candidate waits for votes when its own vote was slow to persist.
    pub(crate) max_vote_delay: Duration,
    pub(crate) receiver: Receiver,
    /// The additional log that a leader retains for a peer that is restored from a snapshot, in bytes.
    pub(crate) restore_allowance: u64,
    /// See [`Raft::compact_eagerly`](crate::Raft::compact_eagerly).
    pub(crate) unwanted: LogIndex,
    /// The size of the log, which determines how much is compacted.
    pub(crate) sizes: Sizes,
    /// The index up to which the state machine survives a crash.
    pub(crate) state_durable: LogIndex,
    pub(crate) commit: LogIndex,
    /// The index of the committed membership that removed this node, once known.
    pub(crate) removed: Option<LogIndex>,
    pub(crate) apply: Apply,
    pub(crate) transfers_when_apply_stalls: bool,
    pub(crate) trials: Trials,
    /// See [`Raft::enable_pair_quorums`](crate::Raft::enable_pair_quorums).
    pub(crate) has_pair_quorums: bool,
    /// See [`Raft::campaign_in_order`](crate::Raft::campaign_in_order).
    pub(crate) campaigns_in_order: bool,
    pub(crate) unapplied: Unapplied,
    /// Proposals appended by this node and not yet dispatched to the state machine, by their last index.
    tickets: VecDeque<(LogIndex, Ticket)>,
    pub(crate) outbox: Outbox,
    replies: Vec<Effect>,
    pub(crate) counters: Counters,
    pub(crate) next_fetch: FetchId,
    /// The id of this boot's only log-end request (`quarantine.rs`). Read index requests use the following ids.
    pub(crate) first_request: Ticket,
    pub(crate) last_request: Ticket,
    pub(crate) no_entries: Arc<[Entry]>,
    rng: Pcg32,
}

impl Common {
    pub(crate) fn new(
        id: NodeId,
        config: Config,
        recovered: &Recovered,
        seed: u64,
        now: Micros,
    ) -> Self {
        let last = recovered.last.index;
        let mut rng = Pcg32::new(seed, RNG_STREAM);
        let first_request = Ticket(rng.next_u64() & FIRST_REQUEST_MASK);
        Self {
            id,
            now,
            ballot: recovered.ballot,
            ballot_unwritten: false,
            log: Log::new(recovered),
            writer: Writer::new(last),
            written: last,
            truncate_from: None,
            install: None,
            quarantine: recovered.quarantine,
            quarantine_unwritten: false,
            loss: Loss::before(recovered.ballot.term),
            rollback: RollbackBounds::None,
            guard: DiscardGuard::default(),
            leader_had: None,
            promise: Promise::after_restart(&config, now),
            max_vote_delay: config.election_min,
            receiver: Receiver::default(),
            restore_allowance: 0,
            unwanted: LogIndex(0),
            sizes: Sizes::new(
                recovered.base.index,
                last,
                recovered.log_bytes,
                mark_interval(config.compaction),
            ),
            state_durable: recovered.base.index,
            // Applied entries are committed, even if the hint is older.
            commit: recovered.commit_hint.max(recovered.applied),
            removed: None,
            apply: Apply::new(recovered.applied),
            transfers_when_apply_stalls: false,
            trials: Trials::default(),
            has_pair_quorums: false,
            campaigns_in_order: false,
            unapplied: Unapplied::new(
                recovered.applied.next(),
                recovered.unapplied_bytes,
                config.max_unapplied_bytes,
            ),
            tickets: VecDeque::new(),
            outbox: Outbox::new(id, config.leases.map_or(Duration::ZERO, |_| config.election_min)),
            replies: Vec::new(),
            counters: Counters::default(),
            next_fetch: FetchId(0),
            first_request,
            last_request: first_request,
            no_entries: Arc::new([]),
            rng,
            config,
        }
    }

    pub(crate) const fn term(&self) -> Term {
        self.ballot.term
    }

    /// Returns the effective membership.
    pub(crate) fn membership(&self) -> &Arc<Membership> {
        self.log.membership().1
    }

    /// Returns the index of the committed membership if `id` has been removed. Ids are never reused, so the removal is
    /// final.
    pub(crate) fn removed_at(&self, id: NodeId) -> Option<LogIndex> {
        let (at, membership) = self.log.membership_at(self.commit)?;
        membership.is_removed(id).then_some(at)
    }

    /// Returns whether `id` is in any membership that may be effective. A node without a membership accepts every id.
    pub(crate) fn is_known_member(&self, id: NodeId) -> bool {
        let memberships = self.log.memberships_from(self.commit);
        memberships.iter().all(|(_, it)| it.nodes().is_empty())
            || memberships.iter().any(|(_, it)| it.contains(id))
    }

    /// Records that the committed membership at `at` has removed this node.
    pub(crate) fn record_removal(&mut self, at: LogIndex) {
        self.removed.get_or_insert(at);
    }

    /// Returns a random duration in `low..high`.
    pub(crate) fn draw(&mut self, low: Duration, high: Duration) -> Duration {
        let span = u64::try_from(high.saturating_sub(low).as_micros()).unwrap_or(u64::MAX).max(1);
        // The modulo bias is below one in a million for a span of hours.
        low + Duration::from_micros(self.rng.next_u64() % span)
    }

    /// Returns a randomized election timeout (Raft §5.2).
    pub(crate) fn draw_election_timeout(&mut self) -> Duration {
        let low = self.config.election_min;
        self.draw(low, low + self.config.election_jitter)
    }

    /// Returns a randomized delay before an election is retried.
    pub(crate) fn draw_retry(&mut self) -> Duration {
        self.draw(self.config.heartbeat, self.config.election_jitter)
    }

    /// Enters a later term, or votes in this one.
    pub(crate) fn set_ballot(&mut self, ballot: Ballot) {
        let old = self.ballot;
        assert!(
            ballot.term > old.term
                || (ballot.term == old.term && (old.voted_for.is_none() || old == ballot)),
            "the ballot cannot change from {old:?} to {ballot:?}"
        );
        if ballot.term > old.term {
            self.loss.begin_term();
        }
        if ballot != old {
            self.ballot = ballot;
            self.ballot_unwritten = true;
        }
    }

    /// Returns whether the current ballot is on disk.
    pub(crate) fn ballot_is_durable(&self) -> bool {
        !self.ballot_unwritten && self.writer.ballot_gate().is_none()
    }

    /// Appends an entry of this node's own term.
    pub(crate) fn append_own(&mut self, body: Body) -> LogPos {
        let pos = LogPos { term: self.term(), index: self.log.last().index.next() };
        let entry = Entry { pos, body };
        let bytes = encoded_len(&entry);
        self.unapplied.appended(pos.index, bytes);
        self.sizes.appended(pos.index, bytes);
        self.log.push(entry);
        pos
    }

    /// Appends entries that the leader sent.
    pub(crate) fn append_received(&mut self, entries: Arc<[Entry]>) {
        let first = self.log.last().index.next();
        let bytes = self.log.extend(entries);
        self.unapplied.appended(first, bytes);
        self.sizes.appended(first, bytes);
    }

    /// Removes the entry at `from` and all after it, in memory now and on disk with the next write.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        assert!(
            from > self.commit,
            "cannot remove entries from {from} on: {} is committed",
            self.commit
        );
        self.log.truncate(from);
        self.writer.overwrite(from);
        self.unapplied.truncated(from, self.apply.applied);
        self.sizes.truncated(from);
        if from <= self.written {
            self.written = from.prev();
            self.truncate_from = Some(self.truncate_from.map_or(from, |earlier| earlier.min(from)));
        }
    }

    /// Raises the commit index to `to`, if it is lower.
    pub(crate) fn commit_to(&mut self, to: LogIndex) {
        assert!(
            to <= self.log.last().index,
            "the commit index cannot become {to}: the log ends at {}",
            self.log.last().index
        );
        self.commit = self.commit.max(to);
    }

    /// Records that the proposal `ticket` ends at index `last`.
    pub(crate) fn track_ticket(&mut self, last: LogIndex, ticket: Ticket) {
        self.tickets.push_back((last, ticket));
    }

    /// Reports `Unknown` for proposals that are not known to be committed. Called when leadership is lost.
    pub(crate) fn forget_uncommitted_tickets(&mut self) {
        while self.tickets.back().is_some_and(|(last, _)| *last > self.commit)
            && let Some((_, ticket)) = self.tickets.pop_back()
        {
            self.reply(ticket, Outcome::Unknown);
        }
    }

    /// Reports `Unknown` for all pending proposals. After a halt or a snapshot install, none of them is applied
    /// locally.
    pub(crate) fn forget_all_tickets(&mut self) {
        while let Some((_, ticket)) = self.tickets.pop_front() {
            self.reply(ticket, Outcome::Unknown);
        }
    }

    pub(crate) fn reply(&mut self, ticket: Ticket, outcome: Outcome) {
        self.replies.push(Effect::Reply { ticket, outcome });
    }

    /// Emits `effect` with the next flush, after its writes and messages.
    pub(crate) fn emit(&mut self, effect: Effect) {
        self.replies.push(effect);
    }

    pub(crate) fn reject(&mut self, ticket: Ticket, reason: Reject) {
        self.reply(ticket, Outcome::Rejected(reason));
    }

    pub(crate) fn read_ready(&mut self, ticket: Ticket, index: LogIndex) {
        self.replies.push(Effect::ReadReady { ticket, index });
    }

    /// Schedules the write for snapshot request `id`, which has already replaced the log in memory.
    pub(crate) fn begin_install(&mut self, id: FetchId, meta: SnapshotMeta) {
        self.truncate_from = None;
        self.written = meta.pos.index;
        self.install = Some((id, meta));
    }

    /// Issues one write for all pending changes, preceded by another if a snapshot has replaced the log.
    pub(crate) fn flush_write(&mut self, out: &mut Effects) {
        if let Some((id, meta)) = self.install.take() {
            let seq = self.writer.issue(meta.pos.index, self.ballot_unwritten, self.now);
            let ballot = core::mem::take(&mut self.ballot_unwritten).then_some(self.ballot);
            self.apply.adopt_after(seq, meta.pos);
            out.push(Effect::InstallSnapshot { seq, id, ballot, meta });
        }
        let last = self.log.last().index;
        let has_entries = last > self.written;
        if !has_entries && !self.ballot_unwritten && self.truncate_from.is_none() {
            return;
        }
        let append = if has_entries {
            let slice = self.log.slice(self.written.next(), last, usize::MAX);
            slice
                .expect("unwritten entries are in memory: eviction stops at the durable index")
                .entries
        } else {
            Arc::clone(&self.no_entries)
        };
        let seq: PersistSeq = self.writer.issue(last, self.ballot_unwritten, self.now);
        out.push(Effect::Persist(WriteOp {
            seq,
            ballot: core::mem::take(&mut self.ballot_unwritten).then_some(self.ballot),
            truncate_from: self.truncate_from.take(),
            append,
            commit_hint: self.commit.min(last),
        }));
        self.written = last;
    }

    /// Enters, extends or ends the quarantine. The next flush persists the change.
    pub(crate) fn set_quarantine(&mut self, quarantine: Option<Quarantine>) {
        if quarantine != self.quarantine {
            self.quarantine = quarantine;
            self.quarantine_unwritten = true;
        }
    }

    /// Ends the quarantine if its condition is met, and issues a write if it changed.
    pub(crate) fn flush_quarantine(&mut self, out: &mut Effects) {
        self.end_quarantine();
        if core::mem::take(&mut self.quarantine_unwritten) {
            let seq = self.writer.issue(self.written, false, self.now);
            out.push(Effect::Quarantine { seq, quarantine: self.quarantine });
        }
    }

    pub(crate) fn flush_replies(&mut self, out: &mut Effects) {
        for reply in self.replies.drain(..) {
            out.push(reply);
        }
    }

    pub(crate) fn flush_apply(&mut self, out: &mut Effects) {
        let upto = self.commit.min(self.writer.durable_index());
        self.apply.is_paused = self.receiver.is_replacing();
        self.apply.flush(
            &self.log,
            upto,
            self.writer.durable(),
            self.config.max_apply_bytes,
            self.now,
            &mut self.next_fetch,
            out,
        );
        while self.tickets.front().is_some_and(|(last, _)| *last <= self.apply.sent) {
            self.tickets.pop_front();
        }
    }

    /// Drops old entries from memory.
    pub(crate) fn evict(&mut self) {
        let durable = self.writer.durable_index();
        self.log.evict(self.config.max_tail_bytes, durable.min(self.written));
    }

    /// Checks that the fetched `entries` match the log starting at `lo`.
    ///
    /// # Errors
    /// Returns the first mismatch.
    pub(crate) fn check_fetched(&self, lo: LogIndex, entries: &[Entry]) -> Result<(), FatalError> {
        let mut index = lo;
        for entry in entries {
            if self.log.position(index) != Some(entry.pos) {
                return Err(FatalError::WrongEntryFetched { index, found: entry.pos });
            }
            index = index.next();
        }
        Ok(())
    }

    pub(crate) fn check_invariants(&self) {
        let last = self.log.last();
        let durable = self.writer.durable_index();
        self.log.check_invariants();
        self.writer.check_invariants(last.index);
        self.apply.check_invariants(self.commit.min(durable));
        self.outbox.check_invariants(&self.writer);
        assert!(
            self.commit <= last.index,
            "commit index {}, last log index {}",
            self.commit,
            last.index
        );
        assert!(durable <= last.index, "durable index {durable}, last log index {}", last.index);
        assert!(
            last.term <= self.ballot.term,
            "the log ends in {}, the ballot is {:?}",
            last.term,
            self.ballot
        );
        assert!(
            self.written <= last.index,
            "written up to {}, last log index {}",
            self.written,
            last.index
        );
        assert!(
            self.log.first_in_memory() <= durable.max(self.log.base().index).next(),
            "the entries in memory begin at {}, but the log is durable only up to {durable}",
            self.log.first_in_memory()
        );
        let base = self.log.base().index;
        assert!(
            base <= self.commit && self.state_durable <= self.apply.applied.max(base),
            "the log begins after {base}, commit index {}, durable state {}, applied index {}",
            self.commit,
            self.state_durable,
            self.apply.applied
        );
        assert!(
            self.tickets.iter().is_sorted_by(|(a, _), (b, _)| a < b),
            "the tickets are not in the order of their entries"
        );
    }
}

//! The state that every role has: ballot, log, durability, commit index, apply, and the effects to be emitted.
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
    sizes::Sizes,
    snapshot::{Receiver, granule},
    unapplied::Unapplied,
    writer::Writer,
};

/// Selects a sequence of the random generator; the seed is the caller's.
const RNG_STREAM: u64 = 0x5241_4654;

/// Requests to the leader are numbered from a random multiple of 2^24 on: an answer that is still on its way when the
/// node restarts must not be taken for the answer to a request made since.
const FIRST_REQUEST_MASK: u64 = 0x7FFF_FFFF_FF00_0000;

/// The state shared by all roles.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) now: Micros,
    pub(crate) ballot: Ballot,
    /// No write holds the ballot yet.
    ballot_unwritten: bool,
    pub(crate) log: Log,
    pub(crate) writer: Writer,
    /// The log up to here is in writes that were issued.
    written: LogIndex,
    /// The next write has to truncate the log from here on first.
    truncate_from: Option<LogIndex>,
    /// The next write has to replace the log by this snapshot first.
    install: Option<(FetchId, SnapshotMeta)>,
    pub(crate) quarantine: Option<Quarantine>,
    /// No write holds it yet.
    quarantine_unwritten: bool,
    pub(crate) loss: Loss,
    /// The promise that the leader's lease rests on.
    pub(crate) promise: Option<Promise>,
    /// How much longer a candidate waits for votes because its own took long to reach the disk, at most.
    pub(crate) votes_may_take: Duration,
    pub(crate) receiver: Receiver,
    /// The size of the log, which decides how much is compacted.
    pub(crate) sizes: Sizes,
    /// The state machine holds everything up to here even after a crash.
    pub(crate) state_durable: LogIndex,
    pub(crate) commit: LogIndex,
    /// The index of the committed membership that removed this node, once it knows.
    pub(crate) removed: Option<LogIndex>,
    pub(crate) apply: Apply,
    pub(crate) transfers_when_apply_stalls: bool,
    pub(crate) unapplied: Unapplied,
    /// Proposals appended by this node and not yet handed to the state machine, by their last index.
    tickets: VecDeque<(LogIndex, Ticket)>,
    pub(crate) outbox: Outbox,
    replies: Vec<Effect>,
    pub(crate) counters: Counters,
    pub(crate) next_fetch: FetchId,
    /// The number of this boot's only request about a loss (`quarantine.rs`); those for read indexes follow it.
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
            promise: Promise::of_earlier_boot(&config, now),
            votes_may_take: config.election_min,
            receiver: Receiver::default(),
            sizes: Sizes::new(
                recovered.base.index,
                last,
                recovered.log_bytes,
                granule(config.compaction),
            ),
            state_durable: recovered.base.index,
            // What is applied was committed, even if the hint is older.
            commit: recovered.commit_hint.max(recovered.applied),
            removed: None,
            apply: Apply::new(recovered.applied),
            transfers_when_apply_stalls: false,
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

    /// The term this node is in.
    pub(crate) const fn term(&self) -> Term {
        self.ballot.term
    }

    /// The membership in force.
    pub(crate) fn membership(&self) -> &Arc<Membership> {
        self.log.membership().1
    }

    /// The index of the committed membership, if `id` was removed. Ids are never reused, so no later membership
    /// can bring it back.
    pub(crate) fn removed_at(&self, id: NodeId) -> Option<LogIndex> {
        let (at, membership) = self.log.membership_at(self.commit)?;
        membership.is_removed(id).then_some(at)
    }

    /// Whether `id` is a member by any membership that may be in force. A node that has none yet believes everybody.
    pub(crate) fn knows(&self, id: NodeId) -> bool {
        let memberships = self.log.memberships_from(self.commit);
        memberships.iter().all(|(_, it)| it.nodes().is_empty())
            || memberships.iter().any(|(_, it)| it.contains(id))
    }

    /// This node was removed by the committed membership at `at`.
    pub(crate) fn note_removal(&mut self, at: LogIndex) {
        self.removed.get_or_insert(at);
    }

    /// A random time, at least `low` and below `high`.
    pub(crate) fn draw(&mut self, low: Duration, high: Duration) -> Duration {
        let span = u64::try_from(high.saturating_sub(low).as_micros()).unwrap_or(u64::MAX).max(1);
        // The bias of a remainder is below one in a million for a span of hours.
        low + Duration::from_micros(self.rng.next_u64() % span)
    }

    /// A random time without a leader before an election (Raft §5.2).
    pub(crate) fn draw_election_timeout(&mut self) -> Duration {
        let low = self.config.election_min;
        self.draw(low, low + self.config.election_jitter)
    }

    /// A random time before an election is tried again.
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

    /// Whether the current ballot is on disk.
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

    /// Remembers that the proposal `ticket` ends at `last`.
    pub(crate) fn remember_ticket(&mut self, last: LogIndex, ticket: Ticket) {
        self.tickets.push_back((last, ticket));
    }

    /// Leadership is lost: the outcome of proposals that are not known to be committed is unknown.
    pub(crate) fn forget_uncommitted_tickets(&mut self) {
        while self.tickets.back().is_some_and(|(last, _)| *last > self.commit)
            && let Some((_, ticket)) = self.tickets.pop_back()
        {
            self.reply(ticket, Outcome::Unknown);
        }
    }

    /// The node halts, or a snapshot replaces the log: no proposal left will be seen to be applied here.
    pub(crate) fn forget_all_tickets(&mut self) {
        while let Some((_, ticket)) = self.tickets.pop_front() {
            self.reply(ticket, Outcome::Unknown);
        }
    }

    pub(crate) fn reply(&mut self, ticket: Ticket, outcome: Outcome) {
        self.replies.push(Effect::Reply { ticket, outcome });
    }

    /// Emits `effect` with the next flush, after its writes and messages.
    pub(crate) fn tell(&mut self, effect: Effect) {
        self.replies.push(effect);
    }

    pub(crate) fn reject(&mut self, ticket: Ticket, why: Reject) {
        self.reply(ticket, Outcome::Rejected(why));
    }

    pub(crate) fn read_ready(&mut self, ticket: Ticket, index: LogIndex) {
        self.replies.push(Effect::ReadReady { ticket, index });
    }

    /// The snapshot of request `id` has replaced the log in memory; on disk the next write does.
    pub(crate) fn begin_install(&mut self, id: FetchId, meta: SnapshotMeta) {
        self.truncate_from = None;
        self.written = meta.pos.index;
        self.install = Some((id, meta));
    }

    /// Issues one write for everything that changed, and one before it if a snapshot replaced the log.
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

    /// Enters, prolongs or ends quarantine; the next flush writes it.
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

    /// Checks that fetched `entries` are those of the log from `lo` on.
    ///
    /// # Errors
    /// The first entry that is not.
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

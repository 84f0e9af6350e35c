//! The consensus side of snapshots: when one is needed, which index it covers, and what it replaces.
//!
//! The core never sees snapshot data. A leader that has compacted the next entry that a follower needs offers a
//! snapshot with every heartbeat, until the follower's responses show that it can be served from the log again. The
//! follower's driver fetches the snapshot out of band from the leader's driver, and reports when it is verified and
//! synced alongside the live state.
//!
//! ```text
//!  leader                               follower's core           its driver
//!    │ SnapshotOffer (every heartbeat) ──►│ FetchSnapshot ──────────► fetches, resumes, verifies, syncs
//!    │◄────────────── SnapshotUnderWay    │◄───────── SnapshotProgress│
//!    │                                    │◄─────────── SnapshotStaged│
//!    │                                    │ InstallSnapshot ────────► resets the log on disk, syncs
//!    │                                    │◄──────────────── Persisted│
//!    │                                    │ AdoptSnapshot ──────────► the state machine adopts it
//!    │◄────────────── AppendOk            │◄────────────────── Applied│
//! ```
//!
//! Invariants
//! 1. A staged snapshot replaces nothing until the log on disk has been reset to it. A crash before that leaves the old
//!    log and the old state; a crash after it leaves the new log, whose base shows that the staged state must be
//!    adopted.
//! 2. A snapshot covers only committed entries, so it is valid regardless of the leader and term that sent it. A
//!    snapshot at or below the commit index is discarded.
//! 3. If the log contains the snapshot's last entry, it also contains all earlier ones, and is kept. Otherwise the
//!    *whole* log is removed: its entries above the snapshot follow entries that conflict with committed ones.
//! 4. Only one snapshot is fetched at a time. Each fetch has an id, so late reports about earlier fetches are ignored.

use alloc::sync::Arc;

use crate::{
    Effect, Effects, FatalError, FetchId, LogIndex, LogPos, Membership, Message, Micros, NodeId,
    PersistSeq, Term,
    common::Common,
    raft::Raft,
    role::{ElectionTimer, Role},
};

/// The consensus metadata of a snapshot. [`codec`](crate::codec) encodes the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers, which is committed.
    pub pos: LogPos,
    /// The membership effective at `pos`.
    pub membership: Arc<Membership>,
    /// The index of that membership's entry; never above `pos`, since later entries may still be removed.
    pub membership_at: LogIndex,
}

impl SnapshotMeta {
    fn is_well_formed(&self) -> bool {
        self.pos.index > LogIndex(0)
            && self.pos.term > Term(0)
            && self.membership_at <= self.pos.index
            && !self.membership.nodes().is_empty()
    }
}

/// The follower's snapshot fetch state.
#[derive(Debug, Default)]
pub(crate) struct Receiver {
    current: Option<SnapshotFetch>,
    /// The earliest time for the next fetch after a failure.
    not_before: Micros,
}

#[derive(Debug)]
struct SnapshotFetch {
    id: FetchId,
    from: NodeId,
    at_least: LogIndex,
    /// The last index that the snapshot covers, or 0 until the driver reports it.
    at: LogIndex,
    /// True if the snapshot is to replace a damaged state machine, however far the log reaches.
    replaces: bool,
}

impl Receiver {
    pub(crate) const fn is_fetching(&self) -> bool {
        self.current.is_some()
    }

    pub(crate) fn is_replacing(&self) -> bool {
        self.current.as_ref().is_some_and(|fetch| fetch.replaces)
    }

    fn take(&mut self, id: FetchId) -> Option<SnapshotFetch> {
        self.current.take_if(|fetch| fetch.id == id)
    }
}

impl Common {
    /// Handles an offer from the leader `from`, whose log has base `at`.
    fn on_offer(&mut self, from: NodeId, at: LogPos) -> Result<(), FatalError> {
        self.check_snapshot(from, at)?;
        if at.index <= self.commit {
            // Either the offer is stale, or the leader has yet to learn this node's progress from heartbeat responses.
            return Ok(());
        }
        if self.log.position(at.index) == Some(at) {
            // A leader compacts only committed entries, and this node has them.
            self.commit_to(at.index);
            return Ok(());
        }
        if self.config.compaction.is_none() {
            // This node's driver does not support snapshots.
            return Ok(());
        }
        let fetching_index = if let Some(fetch) = &self.receiver.current {
            fetch.at
        } else if self.is_adopting() {
            self.log.base().index
        } else if self.may_discard() && self.begin_fetch(from, at.index, false) {
            LogIndex(0)
        } else {
            return Ok(());
        };
        self.outbox.send(from, self.term(), Message::SnapshotUnderWay { at: fetching_index });
        Ok(())
    }

    /// Checks that a snapshot of `from` that ends at `pos` can contain the entries that are committed here.
    fn check_snapshot(&self, from: NodeId, pos: LogPos) -> Result<(), FatalError> {
        if !self.contradicts_commit(pos) {
            return Ok(());
        }
        let (term, commit) = (self.term(), self.commit);
        Err(FatalError::CommittedConflict {
            leader: from,
            term,
            index: pos.index.min(commit),
            commit,
        })
    }

    /// Starts a fetch that replaces the state machine (`repair.rs`). Returns `false` during the backoff after a failure.
    pub(crate) fn begin_replacement(&mut self, from: NodeId) -> bool {
        self.begin_fetch(from, self.apply.sent.max(LogIndex(1)), true)
    }

    fn begin_fetch(&mut self, from: NodeId, at_least: LogIndex, replaces: bool) -> bool {
        if self.now < self.receiver.not_before {
            return false;
        }
        self.next_fetch = FetchId(self.next_fetch.0 + 1);
        let id = self.next_fetch;
        self.receiver.current =
            Some(SnapshotFetch { id, from, at_least, at: LogIndex(0), replaces });
        self.emit(Effect::FetchSnapshot { id, from, at_least });
        true
    }

    /// Records the last index covered by the snapshot being fetched.
    pub(crate) fn on_snapshot_progress(&mut self, id: FetchId, at: LogIndex) {
        if let Some(fetch) = self.receiver.current.as_mut().filter(|it| it.id == id) {
            fetch.at = at;
        }
    }

    /// Handles a failed fetch. After a backoff, the next offer starts a new one.
    pub(crate) fn on_snapshot_failed(&mut self, id: FetchId) {
        if self.receiver.take(id).is_some() {
            self.delay_next_fetch();
        }
    }

    fn delay_next_fetch(&mut self) {
        self.receiver.not_before = self.now.after(self.config.election_min);
    }

    /// Returns whether the state machine has yet to adopt a snapshot.
    pub(crate) fn is_adopting(&self) -> bool {
        self.apply.applied < self.log.base().index || self.apply.adopting.is_some()
    }

    /// Discards the snapshot being fetched if the commit index has caught up without it.
    pub(crate) fn discard_obsolete_fetch(&mut self) {
        let commit = self.commit;
        if let Some(fetch) =
            self.receiver.current.take_if(|it| !it.replaces && it.at_least <= commit)
        {
            self.emit(Effect::DiscardSnapshot { id: fetch.id });
        }
    }

    /// Replaces the log with a snapshot, in memory now and on disk with the next write.
    fn install(&mut self, id: FetchId, meta: SnapshotMeta) {
        let pos = meta.pos;
        assert!(
            pos.index > self.commit && pos.term <= self.term(),
            "a snapshot at {pos:?} cannot be installed: {} is committed, the term is {}",
            self.commit,
            self.term()
        );
        // The snapshot may include these proposals, but this node cannot verify that.
        self.forget_all_tickets();
        self.writer.overwrite(self.commit.next());
        self.log.reset(&meta);
        self.sizes.clear();
        self.unapplied.clear();
        self.apply.cancel_fetch();
        self.commit = pos.index;
        self.begin_install(id, meta);
    }

    /// Compacts the log as far as `Config::compaction` allows. Peers still need the entries after `needed`.
    pub(crate) fn flush_compaction(&mut self, needed: Option<LogIndex>, out: &mut Effects) {
        let Some(limits) = self.config.compaction else { return };
        let (base, last) = (self.log.base().index, self.log.last().index);
        let by_entries = LogIndex(last.0.saturating_sub(limits.trailing_entries));
        let window =
            by_entries.max(self.sizes.index_below(limits.trailing_bytes)).max(self.unwanted);
        let upto = self.state_durable.min(window).min(needed.unwrap_or(last));
        // A node that joined does not know the membership before the first one in its log, so it cannot place the base
        // there.
        if upto <= base || self.log.membership_at(upto).is_none() {
            return;
        }
        // Compact in large steps only: the driver removes whole files, and persists the new base each time.
        let bytes = self.sizes.above(base) - self.sizes.above(upto);
        let entries = upto.0 - base.0;
        let is_small =
            entries < (limits.trailing_entries / 8).max(1) && bytes < limits.trailing_bytes / 8;
        if is_small && !(base.next()..=upto).contains(&self.unwanted) {
            return;
        }
        let Some(upto) = self.log.position(upto) else { return };
        self.log.compact(upto);
        self.sizes.compacted(upto.index);
        out.push(Effect::CompactLog { upto });
    }
}

impl Raft {
    /// Returns the metadata for a snapshot of the state machine at index `at`. The driver calls this while it holds the
    /// state at exactly that index. Returns `None` if `at` is before the log's base or not yet applied, or if this node
    /// does not know the membership at `at`.
    #[must_use]
    pub fn snapshot_meta(&self, at: LogIndex) -> Option<SnapshotMeta> {
        let common = &self.common;
        let pos = common.log.position(at).filter(|_| at <= common.apply.applied)?;
        let (membership_at, membership) = common.log.membership_at(at)?;
        let meta = SnapshotMeta { pos, membership: Arc::clone(membership), membership_at };
        meta.is_well_formed().then_some(meta)
    }

    /// Makes this node, as leader, retain up to `bytes` of log beyond [`Compaction::lag_bytes_max`] for a responsive peer
    /// that is fetching a snapshot, or catching up after one. Without that log, a slow peer needs the next snapshot as
    /// soon as it has installed one. Default: 0.
    pub const fn set_restore_allowance(&mut self, bytes: u64) {
        self.common.restore_allowance = bytes;
    }

    /// Compacts the entries up to `upto` as soon as the state machine is durable there, instead of retaining trailing ones. A
    /// leader still waits for its responsive peers; the others will need a snapshot.
    pub const fn compact_eagerly(&mut self, upto: LogIndex) {
        self.common.unwanted = upto;
    }

    /// Handles a leader's offer.
    pub(crate) fn on_snapshot_offer(&mut self, from: NodeId, term: Term, at: LogPos) {
        let well_formed = at.index > LogIndex(0) && at.term > Term(0) && at.term <= term;
        if !well_formed {
            self.common.counters.invalid_messages += 1;
            return;
        }
        // A stale leader learns the higher term from the response to its heartbeat.
        if term < self.common.term() || !self.recognise_leader(from, term) {
            return;
        }
        if let Err(error) = self.common.on_offer(from, at) {
            self.halt_if_member(from, error);
        }
    }

    /// Installs or discards a snapshot that is complete, verified and synced.
    pub(crate) fn on_snapshot_staged(&mut self, id: FetchId, meta: SnapshotMeta) {
        let fetch = self.common.receiver.take(id);
        if let Some(from) = fetch.as_ref().filter(|_| meta.is_well_formed()).map(|it| it.from)
            && let Err(error) = self.common.check_snapshot(from, meta.pos)
        {
            self.halt_if_member(from, error);
            return self.common.emit(Effect::DiscardSnapshot { id });
        }
        let common = &mut self.common;
        let (is_awaited, replaces) = (fetch.is_some(), fetch.is_some_and(|it| it.replaces));
        if is_awaited && !meta.is_well_formed() {
            common.counters.invalid_messages += 1;
        }
        // A leader has every committed entry in its log.
        let is_needed = is_awaited
            && meta.is_well_formed()
            && meta.pos.index > common.commit
            && !common.is_adopting()
            && !matches!(self.role, Role::Leader(_) | Role::Halted);
        let is_in_log = common.log.position(meta.pos.index) == Some(meta.pos);
        if replaces && is_in_log && meta.pos.index >= common.apply.sent {
            // A leader commits by its own rule, and the adoption waits for that.
            if is_needed {
                common.commit_to(meta.pos.index);
            }
            common.apply.cancel_fetch();
            return common.apply.adopt_after(PersistSeq(0), meta.pos);
        }
        if is_needed && is_in_log {
            common.commit_to(meta.pos.index);
        } else if is_needed && common.may_discard() {
            if meta.pos.term > common.term() {
                self.become_follower(meta.pos.term, None, ElectionTimer::Keep);
            } else if !matches!(self.role, Role::Follower(_)) {
                // This node campaigned with a log that is about to be replaced.
                self.become_follower(self.common.term(), None, ElectionTimer::Reset);
            }
            self.common.install(id, meta);
            return;
        }
        if replaces {
            // The driver still needs a state, and would fetch the same snapshot again at once.
            self.common.delay_next_fetch();
        }
        self.common.emit(Effect::DiscardSnapshot { id });
    }
}

/// A leader's offer to a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer {
    /// The last index covered by the snapshot that the peer is fetching, or 0 until the peer reports it.
    pub(crate) fetching_index: LogIndex,
    /// True if the next flush must send the offer.
    pub(crate) is_due: bool,
}

impl Offer {
    pub(crate) const fn new() -> Self {
        Self { fetching_index: LogIndex(0), is_due: true }
    }
}

/// The log retention policy. See [`Config::compaction`](crate::Config::compaction).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compaction {
    /// The number of most recent entries to retain, unless they exceed `trailing_bytes`. Default: 10,000.
    pub trailing_entries: u64,
    /// The number of most recent bytes that suffices even if it covers fewer than `trailing_entries`. Default: 64 MiB.
    pub trailing_bytes: u64,
    /// The maximum number of bytes that a leader retains for a lagging peer, reachable or not. A peer that lags further
    /// gets a snapshot. For a peer that is fetching a snapshot, only the entries after it count. Default: 256 MiB.
    pub lag_bytes_max: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self { trailing_entries: 10_000, trailing_bytes: 64 << 20, lag_bytes_max: 256 << 20 }
    }
}

/// Returns the distance in bytes between the size marks of the log (`sizes.rs`).
pub(crate) fn mark_interval(compaction: Option<Compaction>) -> u64 {
    compaction.map_or(u64::MAX, |it| it.trailing_bytes.min(it.lag_bytes_max) / 64)
}

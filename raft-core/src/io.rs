//! The core's interface to its driver: [`Input`]s and [`Effect`]s, as plain data.
//!
//! The driver's contract is in the crate's documentation.

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;

use crate::{
    Ballot, ChangeError, Entry, Envelope, FetchId, LogIndex, LogPos, Membership, MembershipChange,
    NodeId, PersistSeq, Quarantine, SnapshotMeta, Term, Ticket,
};

/// An event passed to [`Raft::step`](crate::Raft::step), together with the current time.
#[derive(Clone, Debug)]
pub enum Input {
    /// A message from a peer. The driver has already authenticated the sender.
    Message(Envelope),
    /// Commands to append in order. Either all are accepted or none.
    Propose {
        /// The caller's id for the proposal.
        ticket: Ticket,
        /// The commands.
        commands: Vec<Bytes>,
    },
    /// A request for the index at which a linearizable read can be served.
    Read {
        /// The caller's id for the read.
        ticket: Ticket,
    },
    /// A membership change, appended immediately if this node is the leader and the change is admissible. The core
    /// leaves a joint membership automatically.
    ChangeMembership {
        /// The caller's id for the change.
        ticket: Ticket,
        /// The changes to make.
        change: MembershipChange,
    },
    /// A request to transfer leadership to another voter. Proposals and membership changes are rejected until the
    /// transfer completes or times out, after one minimum election timeout (longer on slow disks).
    TransferLeader {
        /// The caller's id for the transfer.
        ticket: Ticket,
        /// The target. With `None`, the core picks the voter with the highest match index.
        to: Option<NodeId>,
    },
    /// A timer tick. The core compares the current time with its deadlines.
    Timer,
    /// Every [`WriteOp`] up to and including `upto` is durable.
    Persisted {
        /// The last durable write.
        upto: PersistSeq,
    },
    /// A write or a sync failed. The core halts and never retries.
    PersistFailed,
    /// The state machine has applied all entries up to `upto`.
    Applied {
        /// The last applied index.
        upto: LogIndex,
    },
    /// The state machine is durable up to `upto` without the log. `upto` must already be applied.
    StateDurable {
        /// The last index that survives a crash.
        upto: LogIndex,
    },
    /// The response to [`Effect::FetchLog`].
    Fetched {
        /// The request id.
        id: FetchId,
        /// Consecutive entries starting at the requested index: at least one, but possibly fewer than requested.
        result: Result<Arc<[Entry]>, FetchFailed>,
    },
    /// The index of the snapshot requested by [`Effect::FetchSnapshot`] is now known. Optional; it lets the leader
    /// compact its log up to that index during the transfer.
    SnapshotProgress {
        /// The request id.
        id: FetchId,
        /// The last index that the snapshot covers.
        at: LogIndex,
    },
    /// The requested snapshot is complete, verified and synced, but still separate from the live state. The core
    /// responds with [`Effect::InstallSnapshot`] or [`Effect::DiscardSnapshot`].
    SnapshotStaged {
        /// The request id.
        id: FetchId,
        /// The metadata from the sender's [`Raft::snapshot_meta`](crate::Raft::snapshot_meta).
        meta: SnapshotMeta,
    },
    /// The requested snapshot could not be fetched: the connection broke, the transfer timed out, or the data was
    /// corrupt. The driver may keep partial data to resume from on the next request.
    SnapshotFailed {
        /// The request id.
        id: FetchId,
    },
    /// The connection to a peer broke, or its queue was full and messages to it were dropped.
    PeerUnreachable(NodeId),
    /// The inbound connection from a peer broke. Report it after all messages received on that connection. This reveals
    /// a process exit long before a timeout would. If the peer was the leader, a follower starts a pre-vote promptly
    /// and grants votes to others until it hears from the leader again. Nodes that still hear from the leader withhold
    /// their votes, so a single broken link has no effect.
    PeerDisconnected(NodeId),
}

/// A failure to load the requested entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchFailed {
    /// The entries are no longer in the log or not yet on disk, or the disk is busy. A retry may succeed.
    Unavailable,
}

/// One durable write. Its parts take effect in the order ballot, truncation, entries, commit hint; writes are FIFO.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteOp {
    /// The sequence number of this write.
    pub seq: PersistSeq,
    /// The new ballot, if it changed.
    pub ballot: Option<Ballot>,
    /// The first index to remove, along with all later ones, before appending.
    pub truncate_from: Option<LogIndex>,
    /// The entries to append.
    pub append: Arc<[Entry]>,
    /// A lower bound on the commit index, for recovery. Never above the last entry written so far.
    pub commit_hint: LogIndex,
}

/// The purpose for which the core loads old entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchFor {
    /// Replication to this peer.
    Peer(NodeId),
    /// Application to the state machine.
    Apply,
}

/// An action for the driver to perform. [`Raft::flush`](crate::Raft::flush) emits effects in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Persist this write, in order, then report [`Input::Persisted`].
    Persist(WriteOp),
    /// Send this message. It is safe to send immediately, and may be dropped.
    Send(Envelope),
    /// Apply these consecutive entries, which are committed and locally durable, then report [`Input::Applied`].
    Apply(Arc<[Entry]>),
    /// Load the entries `lo..=hi`, at most `max_bytes` of them but at least one.
    FetchLog {
        /// The request id, to be returned in [`Input::Fetched`].
        id: FetchId,
        /// The purpose of the entries.
        purpose: FetchFor,
        /// First index.
        lo: LogIndex,
        /// Last index.
        hi: LogIndex,
        /// Limit on the sum of the bodies' lengths, in bytes.
        max_bytes: usize,
    },
    /// Neither this node nor, as far as it knows, any peer needs the entries up to `upto`; any prefix of them can be
    /// removed. Ordered with [`Effect::Persist`]. No completion is reported.
    CompactLog {
        /// The last position that can be removed.
        upto: LogPos,
    },
    /// Fetch a snapshot that covers `at_least` from the driver of node `from`, in the background. The most recent
    /// snapshot available is best. A newer request replaces an older one. Report [`Input::SnapshotStaged`] or
    /// [`Input::SnapshotFailed`].
    FetchSnapshot {
        /// The request id.
        id: FetchId,
        /// The leader that offered the snapshot.
        from: NodeId,
        /// The minimum index that the snapshot must cover.
        at_least: LogIndex,
    },
    /// The snapshot of request `id` is no longer needed. Any data received for it can be deleted.
    DiscardSnapshot {
        /// The request id.
        id: FetchId,
    },
    /// Durably reset the log to be empty, with base `meta.pos` and the membership of `meta`. This is a single write,
    /// ordered and numbered with [`Effect::Persist`] and reported with [`Input::Persisted`]. The snapshot remains
    /// staged until [`Effect::AdoptSnapshot`]. If the log's base is beyond the applied index at startup, the driver
    /// must adopt the snapshot before it starts the core.
    InstallSnapshot {
        /// The sequence number of this write.
        seq: PersistSeq,
        /// The request id.
        id: FetchId,
        /// The new ballot, if it changed. Must be written first.
        ballot: Option<Ballot>,
        /// The new base of the log and its membership.
        meta: SnapshotMeta,
    },
    /// Replace the state machine's contents with the staged snapshot, in order with [`Effect::Apply`], then report
    /// [`Input::Applied`]. The log on disk has already been reset.
    AdoptSnapshot {
        /// The last position that the snapshot covers.
        at: LogPos,
    },
    /// Persist the node's quarantine state, which the next start needs as
    /// [`Recovered::quarantine`](crate::Recovered::quarantine). Ordered and numbered with [`Effect::Persist`] and
    /// reported with [`Input::Persisted`].
    Quarantine {
        /// The sequence number of this write.
        seq: PersistSeq,
        /// The state to persist; `None` ends the quarantine.
        quarantine: Option<Quarantine>,
    },
    /// The read identified by `ticket` can be served once `index` is applied.
    ReadReady {
        /// From [`Input::Read`].
        ticket: Ticket,
        /// The read index.
        index: LogIndex,
    },
    /// The outcome of a proposal, read, membership change or leadership transfer.
    Reply {
        /// The ticket of the input.
        ticket: Ticket,
        /// The outcome.
        outcome: Outcome,
    },
    /// The role, the term or the known leader changed.
    Role(RoleChange),
    /// This membership has taken effect.
    MembershipEffective(Arc<Membership>),
    /// The committed membership at `at` has permanently removed this node. It still responds to vote requests but never
    /// campaigns. It can be stopped: all entries that it knows to be committed are applied, and no message of this
    /// flush needs to be sent. Emitted once per boot.
    Removed {
        /// The log index of that membership.
        at: LogIndex,
    },
    /// The node must stop: continuing could lose data.
    Fatal(FatalError),
}

/// A reusable buffer for the effects of one or more calls to [`Raft::flush`](crate::Raft::flush). Draining it keeps the
/// allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Effects {
    effects: Vec<Effect>,
}

impl Effects {
    /// Creates an empty buffer.
    #[must_use]
    pub const fn new() -> Self {
        Self { effects: Vec::new() }
    }

    /// Returns whether the buffer is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    /// Returns the number of effects.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.effects.len()
    }

    /// Removes and yields the effects in order.
    pub fn drain(&mut self) -> alloc::vec::Drain<'_, Effect> {
        self.effects.drain(..)
    }

    /// Iterates over the effects in order.
    pub fn iter(&self) -> core::slice::Iter<'_, Effect> {
        self.effects.iter()
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(crate) fn send(&mut self, envelope: Envelope) {
        self.push(Effect::Send(envelope));
    }
}

impl IntoIterator for Effects {
    type Item = Effect;
    type IntoIter = alloc::vec::IntoIter<Effect>;

    fn into_iter(self) -> Self::IntoIter {
        self.effects.into_iter()
    }
}

impl<'a> IntoIterator for &'a Effects {
    type Item = &'a Effect;
    type IntoIter = core::slice::Iter<'a, Effect>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The outcome of a proposal, read, membership change or leadership transfer.
///
/// Every ticket gets exactly one final outcome:
/// * A change or a transfer ends with `Done`, `Rejected` or `Unknown`.
/// * A read ends with [`Effect::ReadReady`] or `Rejected`.
/// * A proposal is either `Rejected` or `Appended`. An appended proposal ends with `Unknown`, or with the
///   [`Effect::Apply`] that contains its last entry with the same term.
///
/// A deposed leader reports `Unknown` only for proposals whose last entry it does not know to be committed; committed
/// ones are applied locally under any leader. An entry reported as `Unknown` may still appear in a later `Apply`. A
/// node that halts reports `Unknown` for every ticket not yet in an `Apply`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The proposal is in the leader's log as `count` entries starting at `first`, but is not yet committed.
    Appended {
        /// Position of the first entry.
        first: LogPos,
        /// Number of entries.
        count: u32,
    },
    /// The request was rejected and had no effect.
    Rejected(Reject),
    /// Leadership was lost after the append; the entries may still commit.
    Unknown,
    /// For a change: the requested membership is committed, effective and no longer joint. For a transfer: the target
    /// was sent `TimeoutNow` and this node has since stepped down, usually because of the target's higher term.
    Done,
}

/// The reason for rejecting a proposal, read, membership change or leadership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reject {
    /// This node is not the leader.
    NotLeader {
        /// The current leader, if known.
        hint: Option<NodeId>,
    },
    /// Too many requests are pending.
    Overloaded,
    /// A proposal without a command.
    Empty,
    /// Leadership was lost, or no quorum responded in time, before a read could be confirmed.
    NoQuorum,
    /// The node has halted.
    Halted,
    /// A leadership transfer is in progress. Retry shortly, possibly on the target.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// The membership change is invalid or not currently admissible.
    Change(ChangeError),
    /// The leadership transfer failed.
    Transfer(TransferError),
}

/// The reason for a failed leadership transfer. This node remains the leader unless it was deposed for another reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransferError {
    /// The target is not a voter, so it cannot lead.
    #[error("node {0} is no voter")]
    NotVoter(NodeId),
    /// The target has not responded within the minimum election timeout.
    #[error("node {0} does not answer")]
    Silent(NodeId),
    /// No other voter has responded within the minimum election timeout.
    #[error("no other voter answers")]
    NoTarget,
    /// The target did not catch up, or did not win its election, before the transfer timed out.
    #[error("node {0} did not take over in time")]
    TimedOut(NodeId),
    /// Leadership was lost before the target was sent `TimeoutNow`.
    #[error("leadership was lost before it could be handed to node {0}")]
    Interrupted(NodeId),
}

/// A node's role in the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote to find out whether an election would succeed.
    PreCandidate,
    /// Campaigns in an election.
    Candidate,
    /// Leads the cluster.
    Leader,
    /// Has stopped permanently after a [`FatalError`].
    Halted,
}

/// The role, term and known leader after one of them has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleChange {
    /// The current role.
    pub role: RoleKind,
    /// The current term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
}

/// The reason for a halt: an invariant is violated, and continuing could lose data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FatalError {
    /// A write to the log failed.
    #[error("the log could not be written")]
    PersistFailed,
    /// A leader tried to overwrite an entry that is committed on this node.
    #[error(
        "leader {leader} of term {term} asks to overwrite index {index}, committed up to {commit}"
    )]
    CommittedConflict {
        /// The leader that sent the conflicting entry.
        leader: NodeId,
        /// The leader's term.
        term: Term,
        /// The first index that differs.
        index: LogIndex,
        /// The local commit index.
        commit: LogIndex,
    },
    /// Two nodes claim leadership of the same term.
    #[error("nodes {one} and {other} both lead in term {term}")]
    TwoLeaders {
        /// The known leader.
        one: NodeId,
        /// The other node that claimed leadership.
        other: NodeId,
        /// The term.
        term: Term,
    },
    /// Entries loaded from the log differ from those that were written.
    #[error("loading index {index} of the log gave the entry at index {} of term {}", found.index, found.term)]
    WrongEntryFetched {
        /// The requested index.
        index: LogIndex,
        /// The position of the entry that was returned.
        found: LogPos,
    },
}

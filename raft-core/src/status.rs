//! Node status for operators and tests.

use alloc::vec::Vec;

use crate::{Ballot, LogIndex, LogPos, Membership, Micros, NodeId, Quarantine, RoleKind};

/// The state of a node between two calls. Building it allocates on a leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status<'a> {
    /// This node's id.
    pub id: NodeId,
    /// The current role.
    pub role: RoleKind,
    /// The current term and vote.
    pub ballot: Ballot,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// The position before the first entry of the log.
    pub base: LogPos,
    /// The last position in the log.
    pub last: LogPos,
    /// The last index that is durable on this node.
    pub durable: LogIndex,
    /// The commit index, as far as this node knows.
    pub commit: LogIndex,
    /// The applied index.
    pub applied: LogIndex,
    /// The effective membership.
    pub membership: &'a Membership,
    /// The index of the membership's entry.
    pub membership_at: LogIndex,
    /// The index of the committed membership that removed this node, if one did.
    pub removed_at: Option<LogIndex>,
    /// Set if this node has lost acknowledged entries and restricts its votes.
    pub quarantine: Option<Quarantine>,
    /// The target of the leadership transfer in progress.
    pub transferring_to: Option<NodeId>,
    /// The expiry of the leader's lease, until which it serves reads without a confirmation round.
    pub lease_until: Option<Micros>,
    /// Encoded bytes of entries above `applied`; may be rounded up.
    pub unapplied_bytes: usize,
    /// Bytes of entries in memory.
    pub tail_bytes: usize,
    /// Reads waiting for their read index.
    pub waiting_reads: usize,
    /// Messages held back until a write is durable.
    pub gated_messages: usize,
    /// The issue time of the oldest pending write.
    pub oldest_write_at: Option<Micros>,
    /// A leader's view of the other nodes; empty otherwise.
    pub peers: Vec<PeerStatus>,
    /// Event counts since startup.
    pub counters: Counters,
}

/// A leader's view of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer.
    pub id: NodeId,
    /// The replication mode.
    pub flow: FlowKind,
    /// The match index: the peer's log is durable and matches the leader's up to this index.
    pub matched: LogIndex,
    /// The next index to send.
    pub next: LogIndex,
    /// The number of in-flight append messages that carry entries.
    pub inflight_messages: usize,
    /// The size of the entries in flight.
    pub inflight_bytes: usize,
    /// The send time of the latest message that the peer has responded to.
    pub answered_at: Micros,
    /// True if `answered_at` is within the minimum election timeout.
    pub is_heard: bool,
    /// True if the peer has recently kept up with the committed log, so that it could be promoted.
    pub is_caught_up: bool,
}

/// The replication mode for a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowKind {
    /// One message at a time, until the last common entry is found.
    Probe,
    /// Pipelined: as many messages as the window admits, without waiting for responses.
    Replicate,
    /// Paused: the next entry that the peer needs is compacted, and it is offered a snapshot.
    Snapshot,
}

/// Event counts since startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Pre-votes started.
    pub pre_elections: u64,
    /// Elections started.
    pub elections: u64,
    /// Elections won.
    pub elections_won: u64,
    /// Times a leader stepped down because no quorum responded.
    pub quorum_lost: u64,
    /// Probes sent to find the last entry that a peer has in common with the leader.
    pub probes: u64,
    /// Times a leader detected that a peer had lost acknowledged entries.
    pub losses: u64,
    /// Received messages that violated the protocol and were dropped.
    pub invalid_messages: u64,
    /// Messages and reads dropped because too many were already waiting.
    pub overflowed_messages: u64,
}

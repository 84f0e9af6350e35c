//! The input of the consensus thread.

use std::time::Instant;

use kv_replica::{ConsensusInput, Proposal, ReplicaStatus};
use raft_core::{Envelope, LogIndex, NodeId, SnapshotMeta};
use raft_rpc::{AdminRequest, WireError};
use tokio::sync::oneshot;

use super::pending::{ReadJob, Slot, Waiter};

/// Everything that can wake the consensus thread.
#[derive(Debug)]
pub(crate) enum Work {
    /// For the replica, as it is.
    Input(ConsensusInput<Waiter>),
    /// A batch of a peer, checked to come from it.
    Messages(Vec<Envelope>),
    /// Writes of one call; after `deadline` nobody waits for them.
    Propose {
        /// The writes.
        proposals: Vec<Proposal<Waiter>>,
        /// When their callers give up.
        deadline: Instant,
    },
    /// A change of the cluster itself; after `deadline` nobody waits for it.
    Administer {
        /// What is asked.
        request: AdminRequest,
        /// Where the answer goes.
        slot: Slot,
        /// When its caller gives up.
        deadline: Instant,
    },
    /// Linearizable reads of one call.
    Read(ReadJob),
    /// A peer has connected to this node; before all that comes over the connection.
    Connected {
        /// Who.
        peer: NodeId,
        /// Where it says it is.
        address: Option<String>,
    },
    /// A connection of a peer to this node has ended; after all that came over it.
    Disconnected(NodeId),
    /// A request for the status.
    Status(oneshot::Sender<Replica>),
    /// A request for the metadata of a snapshot at `index`.
    SnapshotMeta {
        /// The last index it covers.
        index: LogIndex,
        /// Where the answer goes.
        reply: oneshot::Sender<Option<SnapshotMeta>>,
    },
    /// End the thread.
    Stop,
}

/// What consensus says of itself.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) status: ReplicaStatus,
    /// While it leads: how far the others are.
    pub(crate) peers: Vec<raft_core::PeerStatus>,
    pub(crate) leases: usize,
}

/// Returns the error for a diagnostic request that has taken the ordinary route.
pub(crate) fn misdirected() -> WireError {
    let reason = "an inspection must be sent alone, and only nodes announce their addresses";
    WireError::BadInput { reason: reason.to_owned() }
}

//! The input of the consensus thread.

use std::time::Duration;

use kv_replica::{
    Proposal, RepairStatus, ReplicaInput,
    roll_call::{Call, CallOutcome, CallResponse},
    takeover::{Lineage, Standing},
};
use kv_types::{AdminRequest, Fault};
use raft_core::{Envelope, LogIndex, LogPos, NodeId, SnapshotMeta};
use tokio::{sync::oneshot, time::Instant};

use super::{
    pending::{ReadJob, Slot, Waiter},
    replica::Replica,
};

/// Everything that can wake the consensus thread.
#[derive(Debug)]
pub(crate) enum Work {
    /// Input that is passed to the replica unchanged.
    Input(ReplicaInput<Waiter>),
    /// A batch of messages whose sender has been verified.
    Messages(Vec<Envelope>),
    /// The writes of one call.
    Propose {
        /// The writes.
        proposals: Vec<Proposal<Waiter>>,
        /// The caller's deadline.
        deadline: Instant,
    },
    /// An administrative request.
    Administer {
        /// The request.
        request: AdminRequest,
        /// The destination of the response.
        slot: Slot,
        /// The caller's deadline.
        deadline: Instant,
    },
    /// Linearizable reads of one call.
    Read(ReadJob),
    /// A peer has connected. This precedes all messages of the connection.
    Connected {
        /// The id of the peer.
        peer: NodeId,
        /// The address that the peer advertises.
        address: Option<String>,
    },
    /// An incoming peer connection has closed. This follows all its messages.
    Disconnected(NodeId),
    /// A step of the roll call with a peer.
    RollCall(NodeId, RollCallWork),
    /// A request for the status.
    Status(oneshot::Sender<Replica>),
    /// A request for the metadata of a snapshot at `index`.
    SnapshotMeta {
        /// The last index it covers.
        index: LogIndex,
        /// The destination of the response.
        reply: oneshot::Sender<Option<SnapshotMeta>>,
    },
    /// A removed node's question about the end of its log.
    HasCommitted(LogPos, oneshot::Sender<Option<bool>>),
    /// A request for the standing, on behalf of a node with this lineage.
    Standing(Lineage, oneshot::Sender<Standing>),
    /// A request to stop the thread.
    Stop,
    /// A request for the input of a round of repair.
    RepairStatus(oneshot::Sender<RepairStatus>),
}

impl From<ReplicaInput<Waiter>> for Work {
    fn from(input: ReplicaInput<Waiter>) -> Self {
        Self::Input(input)
    }
}

/// A step of the roll call, with the destination of its result.
#[derive(Debug)]
pub(crate) enum RollCallWork {
    /// Returns the next call to the peer.
    Begin(oneshot::Sender<Call>),
    /// Handles the peer's call.
    Respond(Call, oneshot::Sender<CallResponse>),
    /// Handles the outcome of a call, and returns the pause before the next.
    Finish(CallOutcome, oneshot::Sender<Duration>),
}

/// Returns the error for a diagnostic request that has taken the ordinary route.
pub fn misdirected() -> Fault {
    let reason = "an inspection must be sent alone, and only nodes announce their addresses";
    Fault::BadInput { reason: reason.to_owned() }
}

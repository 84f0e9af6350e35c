//! The services between nodes: consensus messages, forwarded writes, and snapshots.

use bytes::Bytes;
use kv_types::{
    AdminRequest, RepairRequest, RepairResponse, Response, SnapshotAsk, SnapshotPart,
    SnapshotRefusal, WireError,
};
use raft_core::Envelope;
use serde::{Deserialize, Serialize};

/// Consensus messages (handshake purpose `Raft`).
#[tarpc::service]
pub trait Peer {
    /// Enqueues a batch. The response only acknowledges receipt; replies to the messages travel on the receiver's own
    /// connection. A batch that does not fit in the queue is dropped, since Raft retransmits.
    async fn deliver(batch: Vec<Envelope>);
}

/// Client writes forwarded from a follower to the leader (handshake purpose `Forward`).
#[tarpc::service]
pub trait Forward {
    /// Proposes encoded commands and responds once all are applied. They are never forwarded again: a node that is not
    /// the leader returns [`WireError::NotLeader`].
    async fn forward(batch: Vec<ForwardedCommand>) -> Vec<Result<Response, WireError>>;
    /// Executes an administrative request and responds on completion. It is never forwarded again.
    async fn administer(timeout_ms: u32, request: AdminRequest) -> Result<Response, WireError>;
}

/// A client's write, encoded by the node that received it, with its remaining timeout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForwardedCommand {
    /// Remaining time in milliseconds. In protocol version 10, the highest bit lets a leader of release 0.5.0 defer its response.
    pub timeout_ms: u32,
    /// The command, in the state machine's encoding.
    pub command: Bytes,
    /// Whether to return the previous value. This does not affect the state, so it is not part of the command.
    pub return_previous: bool,
}

/// Snapshots of the state (handshake purpose `Snapshot`).
#[tarpc::service]
pub trait Snapshots {
    /// Serves one snapshot request. A receiver has one request in flight at a time.
    async fn fetch(ask: SnapshotAsk) -> Result<SnapshotPart, SnapshotRefusal>;
}

/// The data that a damaged member has lost (handshake purpose `Repair`). Since protocol version 10.
#[tarpc::service]
pub trait Repairs {
    /// Serves one request. A member has one request in flight at a time.
    async fn repair(request: RepairRequest) -> RepairResponse;
}

//! The services between nodes from protocol version 11, which carry the types that can grow. They take the place of
//! [`Peer`](crate::Peer) and [`Forward`](crate::Forward), on connections of the same purposes.

use bytes::Bytes;
use kv_types::{AdminRequest, Outcome, Since, TYPED_VERSION};
use raft_core::peer::Packet;
use serde::{Deserialize, Serialize};

/// Consensus messages (handshake purpose `Raft`).
#[tarpc::service]
pub trait Replication {
    /// Like [`Peer::deliver`](crate::Peer::deliver). The response to a probe is sent at once, with all that are delayed.
    async fn deliver(batch: Vec<Packet>, is_probe: bool);
}

/// The requests that a follower forwards (handshake purpose `Forward`). They are never forwarded again.
#[tarpc::service]
pub trait Leader {
    /// Proposes commands, and responds once all are applied.
    async fn write(batch: Vec<Write>, timeout_ms: u32) -> Vec<Outcome>;
    /// Executes an administrative request, and responds on completion.
    async fn administer(request: AdminRequest, timeout_ms: u32) -> Outcome;
}

/// A client's write, encoded by the node that received it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The command, in the state machine's encoding.
    pub command: Bytes,
    /// Whether to return the previous value. This does not affect the state, so it is not part of the command.
    pub return_previous: bool,
}

macro_rules! since_typed_version {
    ($($message:ty),*) => {$(
        impl Since for $message {
            fn since(&self) -> u16 {
                TYPED_VERSION
            }
        }
    )*};
}
since_typed_version!(ReplicationRequest, ReplicationResponse, LeaderRequest, LeaderResponse);

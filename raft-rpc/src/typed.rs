//! The services from protocol version 11, which carry the types that can grow. They take the place of [`Kv`](crate::Kv),
//! [`Peer`](crate::Peer) and [`Forward`](crate::Forward), on connections of the same purposes.

use bytes::Bytes;
use kv_types::{
    AdminRequest, FORWARDED_READS_VERSION, Growing, LoggedIn, Login, ManageRequest, ManageResponse,
    NodeDescription, NodeQuery, NodeReply, NodeStatus, OVERLOAD_VERSION, Outcome, Response, Since,
    TTL_VERSION, TYPED_VERSION, TimedRequest, WatchRequest, ttl::Ttls,
};
use raft_core::peer::Packet;
use serde::{Deserialize, Serialize};

/// The requests of clients (handshake purpose `Client`).
#[tarpc::service]
pub trait Native {
    /// Like [`Kv::execute`](crate::Kv::execute). It stays the first call, by which the codec recognizes a batch.
    async fn execute(batch: Vec<TimedRequest>) -> Vec<Outcome<Response>>;
    /// Returns the node's view of itself and the cluster.
    async fn status() -> NodeStatus;
    /// Returns immediately.
    async fn ping();
    /// Returns details that [`NodeStatus`] cannot hold.
    async fn describe() -> Growing<NodeDescription>;
    /// Authenticates all later requests on this connection.
    async fn login(login: Growing<Login>) -> Outcome<Growing<LoggedIn>>;
    /// Returns the node's metrics.
    async fn metrics(open_metrics: bool) -> Outcome<String>;
    /// Executes an operator's request.
    async fn manage(request: ManageRequest, timeout_ms: u32) -> Outcome<ManageResponse>;
    /// Like `execute`, for writes that create leases for their keys. The codec recognizes it as call 7.
    async fn execute_with_ttls(batch: Vec<(TimedRequest, Ttls)>) -> Vec<Outcome<Response>>;
    /// Polls for a watch that a node has accepted before. The response is that to a batch of one.
    async fn resume_watch(watch: WatchRequest, timeout_ms: u32) -> Vec<Outcome<Response>>;
}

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
    /// Asks about this node itself, which need not be the leader.
    async fn query(query: NodeQuery) -> Outcome<NodeReply>;
    /// Measures this node for the calling leader, which takes about a second. Returns `None` if it is not ready to lead.
    async fn measure() -> Option<Speed>;
    /// Returns its argument, by which the caller measures the link.
    async fn echo(padding: Bytes) -> Bytes;
    /// Serves linearizable reads, in the encoding of the nodes. The caller authorizes them.
    async fn read(batch: Vec<Bytes>, timeout_ms: u32) -> Outcome<Reads>;
    /// Returns the users and roles, in the state machine's encoding.
    async fn access() -> Bytes;
}

/// The responses to forwarded reads, and the state that has served them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reads {
    /// The responses, in the order of the reads.
    pub outcomes: Vec<Outcome<Response>>,
    /// The applied log index.
    pub index: u64,
    /// The revision at that index.
    pub revision: u64,
    /// The compaction revision at that index.
    pub oldest_revision: u64,
    /// The log index of the last change to the users and roles.
    pub access_epoch: u64,
    /// The encoded membership, if a read has asked for the members.
    pub membership: Option<Bytes>,
}

/// The measured capacity of a node's machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Speed {
    /// The processor time that it can get, in thousandths of a core, and up to one core.
    pub millicores: u32,
    /// Whether it uses most of that, so that its links cannot be measured.
    pub is_busy: bool,
    /// The bytes per second that it exchanges with other nodes.
    pub bandwidth: u64,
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
since_typed_version!(ReplicationRequest, ReplicationResponse);

impl Since for NativeRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Execute { .. }
            | Self::Status {}
            | Self::Ping {}
            | Self::Describe {}
            | Self::Login { .. }
            | Self::Metrics { .. }
            | Self::Manage { .. } => TYPED_VERSION,
            Self::ExecuteWithTtls { .. } | Self::ResumeWatch { .. } => TTL_VERSION,
        }
    }
}

impl Since for LeaderRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Write { .. } | Self::Administer { .. } | Self::Query { .. } => TYPED_VERSION,
            Self::Measure {} | Self::Echo { .. } => OVERLOAD_VERSION,
            Self::Read { .. } | Self::Access {} => FORWARDED_READS_VERSION,
        }
    }
}

fn translate<T>(outcome: &mut Outcome<T>, version: u16) {
    if let Err(fault) = outcome {
        fault.translate(version);
    }
}

impl Since for NativeResponse {
    fn since(&self) -> u16 {
        TYPED_VERSION
    }

    fn translate_errors(&mut self, version: u16) {
        match self {
            Self::Execute(batch) | Self::ExecuteWithTtls(batch) | Self::ResumeWatch(batch) => {
                batch.iter_mut().for_each(|it| translate(it, version))
            }
            Self::Login(outcome) => translate(outcome, version),
            Self::Metrics(outcome) => translate(outcome, version),
            Self::Manage(outcome) => translate(outcome, version),
            Self::Status(_) | Self::Ping(()) | Self::Describe(_) => {}
        }
    }
}

impl Since for LeaderResponse {
    fn since(&self) -> u16 {
        TYPED_VERSION
    }

    fn translate_errors(&mut self, version: u16) {
        match self {
            Self::Write(batch) => batch.iter_mut().for_each(|it| translate(it, version)),
            Self::Administer(outcome) => translate(outcome, version),
            Self::Query(outcome) => translate(outcome, version),
            Self::Measure(_) | Self::Echo(_) | Self::Read(_) | Self::Access(_) => {}
        }
    }
}

//! The services of a node, other than [`Peer`](crate::Peer). The order of their methods is the wire format.

use bytes::Bytes;
use kv_types::{
    AdminRequest, FORWARDED_READS_VERSION, Growing, LoggedIn, Login, ManageRequest, ManageResponse,
    NodeDescription, NodeQuery, NodeReply, NodeStatus, OLDEST_VERSION, Outcome, RepairRequest,
    RepairResponse, Response, Revision, SnapshotAsk, SnapshotPart, SnapshotRefusal, TimedRequest,
    WatchRequest, ttl::Ttls,
};
use serde::{Deserialize, Serialize};

use crate::Since;

/// The requests of clients (handshake purpose `Client`).
#[tarpc::service]
pub trait Native {
    /// Executes a batch and returns the responses in request order. The requests run concurrently, so only their
    /// revisions order them. The call returns when the slowest one completes, so clients batch reads and writes apart.
    /// The codec recognizes it as call 0.
    async fn execute(batch: Vec<TimedRequest>) -> Vec<Outcome<Response>>;
    /// Returns the node's view of itself and the cluster.
    async fn status() -> NodeStatus;
    /// Returns immediately.
    async fn ping();
    /// Returns details that [`NodeStatus`] cannot hold.
    async fn describe() -> Growing<NodeDescription>;
    /// Authenticates all later requests on this connection.
    async fn login(login: Growing<Login>) -> Outcome<Growing<LoggedIn>>;
    /// Returns the node's metrics in the `OpenMetrics` or the classic Prometheus text format.
    async fn metrics(open_metrics: bool) -> Outcome<String>;
    /// Executes an operator's request.
    async fn manage(request: ManageRequest, timeout_ms: u32) -> Outcome<ManageResponse>;
    /// Like `execute`, for writes that create leases for their keys. The codec recognizes it as call 7.
    async fn execute_with_ttls(batch: Vec<(TimedRequest, Ttls)>) -> Vec<Outcome<Response>>;
    /// Polls for a watch that a node has accepted before. The response is that to a batch of one.
    async fn resume_watch(watch: WatchRequest, timeout_ms: u32) -> Vec<Outcome<Response>>;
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
    pub revision: Revision,
    /// The compaction revision at that index.
    pub oldest_revision: Revision,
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

/// Snapshots of the state (handshake purpose `Snapshot`).
#[tarpc::service]
pub trait Snapshots {
    /// Serves one snapshot request. A receiver has one request in flight at a time.
    async fn fetch(ask: SnapshotAsk) -> Result<SnapshotPart, SnapshotRefusal>;
}

/// The data that a damaged member has lost (handshake purpose `Repair`).
#[tarpc::service]
pub trait Repairs {
    /// Serves one request. A member has one request in flight at a time.
    async fn repair(request: RepairRequest) -> RepairResponse;
}

impl Since for NativeRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Execute { .. }
            | Self::Status {}
            | Self::Ping {}
            | Self::Describe {}
            | Self::Login { .. }
            | Self::Metrics { .. }
            | Self::ExecuteWithTtls { .. }
            | Self::ResumeWatch { .. } => OLDEST_VERSION,
            Self::Manage { request, .. } => request.first_version(),
        }
    }
}

impl Since for LeaderRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Write { .. }
            | Self::Administer { .. }
            | Self::Query { .. }
            | Self::Measure {}
            | Self::Echo { .. } => OLDEST_VERSION,
            Self::Read { .. } | Self::Access {} => FORWARDED_READS_VERSION,
        }
    }
}

impl Since for SnapshotsRequest {}

impl Since for RepairsRequest {}

//! The service that a node offers to native clients.

use kv_types::{
    Growing, LoggedIn, Login, NodeDescription, NodeStatus, Response, TimedRequest, WireError,
};

/// The service for native clients.
#[tarpc::service]
pub trait Kv {
    /// Executes a batch and returns the responses in request order. The requests run concurrently, so only their
    /// revisions order them. The call returns when the slowest one completes, so clients batch reads and writes apart.
    async fn execute(batch: Vec<TimedRequest>) -> Vec<Result<Response, WireError>>;
    /// Returns the node's view of itself and the cluster.
    async fn status() -> NodeStatus;
    /// Returns immediately.
    async fn ping();
    /// Returns details that [`NodeStatus`], whose fields are frozen, cannot hold.
    async fn describe() -> Growing<NodeDescription>;
    /// Authenticates all later requests on this connection.
    async fn login(login: Growing<Login>) -> Result<Growing<LoggedIn>, WireError>;
    /// Returns the node's metrics in the `OpenMetrics` or the classic Prometheus text format.
    async fn metrics(open_metrics: bool) -> Result<String, WireError>;
}

//! The service that a node offers to native clients.

use kv_types::{
    Growing, LoggedIn, Login, NodeDescription, NodeStatus, Response, TimedRequest, WireError,
};

/// What a node does for clients.
#[tarpc::service]
pub trait Kv {
    /// Executes a batch; the answers are in the order of the requests. Requests of one batch run
    /// concurrently: order between them is only what revisions say. The batch's answer leaves when
    /// the last of its requests is answered, so clients keep reads and writes in batches apart.
    async fn execute(batch: Vec<TimedRequest>) -> Vec<Result<Response, WireError>>;
    /// What the node knows of itself and the cluster.
    async fn status() -> NodeStatus;
    /// Answers at once.
    async fn ping();
    /// What the node says of itself beside its [`NodeStatus`], whose fields are fixed.
    async fn describe() -> Growing<NodeDescription>;
    /// Says who asks from now on over this connection.
    async fn login(login: Growing<Login>) -> Result<Growing<LoggedIn>, WireError>;
    /// The node's metrics in a format of Prometheus: the newer one, `OpenMetrics`, or the older one.
    async fn metrics(open_metrics: bool) -> Result<String, WireError>;
}

//! [`Takeovers`]: a running node's part in a takeover. [`kv_replica::takeover`] has the rules, and changes the data directory.
//!
//! | module | responsibility |
//! |---|---|
//! | `query` | the queries between nodes, which cross generations |
//! | `founding` | checks that the quorum is lost, and starts a generation |
//! | `notices` | learns of another generation, and follows it or withdraws |
//! | `superseded` | reads the nodes that have withdrawn, and lets them rejoin |

mod founding;
mod notices;
mod query;
mod superseded;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use kv_net::Connector;
use kv_replica::{
    ReplicaFailure,
    takeover::{Record, Transition},
};
use kv_runtime::spawn_blocking;
use kv_state::StateReader;
use kv_types::{
    Fault, Growing, Outcome,
    takeover::{DataReport, Leases, MemberReport, SUPERSEDED, TakeoverRequest, TakeoverResponse},
};
use parking_lot::Mutex;
use raft_core::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(crate) use self::superseded::Isolated;
use crate::{
    base::{events::EventKind, local::LocalNode},
    cluster::ClusterHandle,
    dispatch::dispatcher::Dispatcher,
    parts::NodeParts,
};

const LOG_TARGET: &str = "kv_server::server::takeover";

const RETRY_AFTER_MS: u32 = 250;

/// Serves the operator's requests for a takeover, and the queries of other nodes.
#[derive(Debug)]
pub struct Takeovers {
    local: Arc<LocalNode>,
    cluster: Arc<ClusterHandle>,
    dispatcher: Arc<Dispatcher>,
    state: StateReader,
    connector: Arc<dyn Connector>,
    /// The only source that this node supports, and until when.
    pledge: Mutex<Option<(NodeId, Instant)>>,
    /// A node makes at most one transition between two starts.
    is_leaving: AtomicBool,
}

/// The reason why a step is refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Obstacle {
    /// It is likely to pass within seconds, so the client tries again.
    Transient(String),
    Permanent(String),
}

impl Obstacle {
    fn under_way() -> Self {
        Self::Transient("a takeover is under way".to_owned())
    }
}

impl Takeovers {
    pub(crate) fn new(parts: &NodeParts, connector: Arc<dyn Connector>) -> Self {
        Self {
            local: Arc::clone(&parts.local),
            cluster: Arc::clone(&parts.cluster),
            dispatcher: Arc::clone(&parts.dispatcher),
            state: parts.state.clone(),
            connector,
            pledge: Mutex::default(),
            is_leaving: AtomicBool::new(false),
        }
    }

    /// Executes a request that has been authorized.
    ///
    /// # Errors
    /// `ChangeRefused`, or the error of a read.
    pub async fn execute(&self, request: TakeoverRequest) -> Outcome<TakeoverResponse> {
        let result = match request {
            TakeoverRequest::Plan { voters } => self.plan(&voters).await,
            TakeoverRequest::Start { source, voters } => {
                self.start(source, voters, Leases::Keep).await
            }
            TakeoverRequest::StartEndingLeases { source, voters } => {
                self.start(source, voters, Leases::End).await
            }
            TakeoverRequest::ReadAccess(node) => self.read_access_from(node).await,
            TakeoverRequest::ListSuperseded => {
                self.list_superseded().await.map(TakeoverResponse::Members)
            }
            TakeoverRequest::Read(node, read) => match self.read_from(node, read).await {
                Ok(page) => Ok(TakeoverResponse::Page(page?)),
                Err(obstacle) => Err(obstacle),
            },
            TakeoverRequest::Rejoin(node) => {
                self.invite(node).await.map(|()| TakeoverResponse::Done)
            }
        };
        result.map_err(|obstacle| {
            let (reason, retry_after_ms) = match obstacle {
                Obstacle::Transient(reason) => (reason, RETRY_AFTER_MS),
                Obstacle::Permanent(reason) => (reason, 0),
            };
            Fault::ChangeRefused { node: self.local.node(), reason: reason.into(), retry_after_ms }
        })
    }

    /// Records `transition`, and restarts the node to carry it out.
    async fn leave(&self, transition: Transition) -> Result<(), Obstacle> {
        if self.is_leaving.swap(true, Ordering::Relaxed) {
            return Err(Obstacle::under_way());
        }
        let what = match transition {
            Transition::Found(..) => "taking over with the data of this node".to_owned(),
            Transition::Follow(_) => "following a takeover".to_owned(),
            Transition::Superseded(_) => format!("this node is {SUPERSEDED}"),
            Transition::Rejoin(_) => {
                "discarding the superseded data, and rejoining the cluster".to_owned()
            }
        };
        let local = Arc::clone(&self.local);
        // All in one closure, which completes even if the caller gives up.
        let leaving = spawn_blocking(move || {
            let record = Record { transition: Some(transition), ..local.takeovers.clone() };
            if let Err(error) = record.write(&*local.vfs, &local.data_dir) {
                // The file may exist all the same, and a superseded node must not go on serving.
                let reason = format!("node {} cannot record a takeover: {error}", local.id);
                local.lifecycle.fail(ReplicaFailure::Apply { reason: reason.clone() }.into());
                return Err(Obstacle::Permanent(reason));
            }
            tracing::warn!(target: LOG_TARGET, "restarting: {what}");
            local.events.add(EventKind::Members, &what);
            local.lifecycle.restart(&format!("the node has to be started again: {what}"));
            Ok(())
        });
        leaving.await.unwrap_or_else(|_stopping| Err(Obstacle::under_way()))
    }

    fn describe(&self, id: NodeId, data: Result<DataReport, String>) -> Growing<MemberReport> {
        let name =
            self.cluster.current().membership().attributes().get(&id).map(|it| it.name.clone());
        Growing(MemberReport {
            id: id.get(),
            name: name.unwrap_or_default(),
            data: data.map(Growing),
            is_conclusive: None,
        })
    }
}

//! The repair thread, which drives a [`Repairer`], and the service that answers the other members' repairs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crossbeam_channel::RecvTimeoutError;
use kv_net::Connector;
use kv_replica::{RepairPeers, RepairSource, Repairer, ReplicaInput};
use kv_runtime::spawn_blocking;
use kv_telemetry::jobs::BackgroundJob;
use kv_types::{RepairRequest, RepairResponse};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Purpose, Repairs, RepairsClient, call_within, connect_repairs};
use tarpc::context::Context;
use tokio::{runtime::Handle, sync::oneshot, time::Instant};

use crate::{
    base::{
        events::EventKind,
        inbox::{Inbox, Taken},
        local::LocalNode,
    },
    cluster::ClusterHandle,
    handle::{ConsensusHandle, work::Work},
};

const LOG_TARGET: &str = "kv_server::repair";

/// The limit on requests in flight per connection. A repair has one at a time.
pub(crate) const REPAIR_REQUESTS_MAX: usize = 1;

/// The interval between rounds on an intact node. A full disk keeps the engine from reporting damage that it knows of.
const IDLE: Duration = Duration::from_secs(5);

/// The limit on one request, in which the largest row crosses a link of 1 Mbit/s. A request to a member that has
/// stopped responding ends much sooner, with its Raft link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);

/// How often a waiting request checks that both nodes are still running.
const POLL: Duration = Duration::from_millis(100);

/// The thread that repairs this node.
pub(crate) struct RepairThread {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) runtime: Handle,
    pub(crate) max_frame_bytes: usize,
}

impl RepairThread {
    /// Runs until `wakeups` is closed. It receives an item whenever the engine reports damage.
    pub(crate) fn run(&self, mut repairer: Repairer, wakeups: &Inbox<()>) {
        let (mut taken, mut was_intact) = (Vec::new(), true);
        loop {
            let (reply, status) = oneshot::channel();
            self.consensus.queue.push(Work::RepairStatus(reply));
            let Ok(status) = kv_runtime::block_on(status) else { return };
            let report =
                repairer.round(&status, &mut Connections { thread: self, open: BTreeMap::new() });
            match report.error() {
                Some(error) => self.local.jobs.failed(BackgroundJob::Repair, error),
                None => self.local.jobs.succeeded(BackgroundJob::Repair),
            }
            let until = Instant::now() + report.pause().unwrap_or(IDLE);
            let is_repaired = !std::mem::replace(&mut was_intact, report.is_intact()) && was_intact;
            self.consensus.queue.push(ReplicaInput::Repair(report).into());
            if is_repaired {
                self.local.events.add_incident(
                    EventKind::Repair,
                    "damaged tables were repaired from the other nodes",
                );
            }
            if wakeups.take(&mut taken, Some(until)) == Taken::Closed {
                return;
            }
            taken.clear();
        }
    }

    fn can_reach(&self, peer: NodeId) -> bool {
        !self.local.lifecycle.is_stopping() && self.cluster.current().programs().contains_key(&peer)
    }
}

/// The connections of one round.
struct Connections<'a> {
    thread: &'a RepairThread,
    open: BTreeMap<NodeId, RepairsClient>,
}

impl RepairPeers for Connections<'_> {
    fn request(&mut self, to: NodeId, request: RepairRequest) -> Option<RepairResponse> {
        let RepairThread { cluster, connector, runtime, max_frame_bytes, .. } = self.thread;
        if !self.thread.can_reach(to) {
            return None;
        }
        let (cluster, connector, open) =
            (Arc::clone(cluster), Arc::clone(connector), self.open.remove(&to));
        let options =
            ConnectOptions { max_frame_bytes: *max_frame_bytes, ..ConnectOptions::default() };
        let (reply, response) = crossbeam_channel::bounded(1);
        let task = kv_runtime::spawn_on(runtime, async move {
            let call = async {
                let client = match open {
                    Some(client) => client,
                    None => connect(&cluster, &*connector, &options, to).await?,
                };
                let response =
                    call_within(REQUEST_TIMEOUT, |context| client.repair(context, request)).await;
                response.map(|response| (response, client)).map_err(|error| error.to_string())
            };
            // The thread may have given up.
            drop(reply.send(call.await));
        });
        loop {
            match kv_runtime::thread::recv_timeout(&response, POLL) {
                Ok(Ok((response, client))) => {
                    self.open.insert(to, client);
                    return Some(response);
                }
                Ok(Err(error)) => {
                    tracing::debug!(target: LOG_TARGET, peer = to.get(), error, "a request has failed");
                    return None;
                }
                Err(RecvTimeoutError::Timeout) if self.thread.can_reach(to) => {}
                Err(RecvTimeoutError::Timeout) => {
                    task.abort();
                    return None;
                }
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }
}

async fn connect(
    cluster: &ClusterHandle,
    connector: &dyn Connector,
    options: &ConnectOptions,
    to: NodeId,
) -> Result<RepairsClient, String> {
    let ours = &cluster.hello(Purpose::Repair);
    cluster
        .dial(
            to,
            |address| async move { connect_repairs(connector, &address, ours, to, options).await },
        )
        .await
}

/// The service for another member's repair.
#[derive(Clone, Debug)]
pub(crate) struct RepairService(pub(crate) RepairSource);

impl Repairs for RepairService {
    async fn repair(self, _: Context, request: RepairRequest) -> RepairResponse {
        let served = spawn_blocking(move || self.0.serve(request)).await;
        served.unwrap_or_else(|_stopped| RepairResponse::Unavailable {
            reason: "it is shutting down".to_owned(),
        })
    }
}

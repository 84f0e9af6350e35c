//! Moves leadership to a voter that can reach a member whose name is stale for the leader.
//!
//! Two members that have both moved may have stale addresses for each other, so that neither can reveal itself to the other.
//! While one of them leads, the other cannot serve. Both can under a voter that has not moved.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use kv_types::{AdminRequest, AdminResponse, Inspection, NodeStatus, Response};
use raft_core::NodeId;
use tokio::time::{Instant, sleep};

use crate::{
    base::presence::Caller,
    cluster::{
        locator::port_of_name,
        peers::{Cluster, Peer},
    },
    dispatch::dispatcher::Job,
    monitor::Monitor,
};

const LOG_TARGET: &str = "kv_server::server::addresses";

const TICK: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node shuts down.
pub(crate) async fn lead_from_within_reach(monitor: Arc<Monitor>) {
    let ticks = async {
        // An outage, identified by the `changes` of its link, causes one transfer at most, so leadership cannot go in circles.
        let mut handled: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut previous = None;
        loop {
            sleep(TICK).await;
            let cluster = monitor.cluster.current();
            handled.retain(|id, _| cluster.peer(*id).is_some());
            let found = find_detour(&monitor, &cluster, &handled).await;
            // A member that is starting reaches one peer slightly before the other.
            let is_lasting = std::mem::replace(&mut previous, found) == found;
            let Some(detour) = found.filter(|_| is_lasting) else { continue };
            handled.insert(detour.member, detour.outage);
            let (member, to) = (detour.member.get(), detour.via.get());
            tracing::info!(target: LOG_TARGET, member, to, "transferring leadership to a voter that can reach a member that this node cannot");
            transfer(&monitor, monitor.local.id, detour.via).await;
        }
    };
    kv_runtime::select! {
        biased;
        () = monitor.local.lifecycle.winding_down() => {}
        () = ticks => {}
    }
}

/// A running member that the leader cannot reach, and a voter that can.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Detour {
    member: NodeId,
    outage: u64,
    via: NodeId,
}

async fn find_detour(
    monitor: &Monitor,
    cluster: &Cluster,
    handled: &BTreeMap<NodeId, u64>,
) -> Option<Detour> {
    if !monitor.consensus.is_leader() {
        return None;
    }
    let members = cluster.peers().iter().filter(|it| cluster.address(it.id).is_some());
    let (reached, missing): (Vec<_>, Vec<_>) = members.partition(|it| it.link.status().connected);
    let is_named = |id| cluster.address(id).is_some_and(|it| port_of_name(&it).is_some());
    let missing = missing.iter().map(|peer| (peer.id, peer.link.status().changes));
    let missing = missing.filter(|(id, outage)| is_named(*id) && handled.get(id) != Some(outage));
    let voters = || reached.iter().filter(|peer| cluster.membership().is_voter(peer.id));
    let mut probes = Vec::new();
    for (member, outage) in missing {
        for via in voters() {
            let needed = reached.iter().map(|it| it.id).chain([monitor.local.id, member]);
            let needed: Vec<_> = needed.filter(|id| *id != via.id).collect();
            probes.push(async move {
                // The link of an idle follower may still look connected to a member that has died.
                let stranded = status(monitor, via, member).await?;
                let relay = status(monitor, via, via.id).await?;
                let works = is_connected(&stranded, via.id)
                    && needed.iter().all(|id| is_connected(&relay, *id));
                works.then_some(Detour { member, outage, via: via.id })
            });
        }
    }
    join_all(probes).await.into_iter().flatten().next()
}

/// Returns the status of `node`, as `via` reports it.
async fn status(monitor: &Monitor, via: &Peer, node: NodeId) -> Option<NodeStatus> {
    let response = monitor.cluster.diagnose(via, AdminRequest::Inspect { node: node.get() }).await;
    let Response::Admin(AdminResponse::Inspected(Inspection::Report(report))) = response.ok()?
    else {
        return None;
    };
    Some(report.into_inner().status)
}

pub(super) fn is_connected(status: &NodeStatus, to: NodeId) -> bool {
    status.peers.iter().any(|peer| peer.id == to.get() && peer.connected)
}

/// Requests a transfer from the leader `from`. It has no effect if another node leads by then.
pub(super) async fn transfer(monitor: &Monitor, from: NodeId, to: NodeId) {
    let request = AdminRequest::TransferLeader { from: Some(from.get()), to: Some(to.get()) };
    let (jobs, deadline) =
        ([Job::Admin(request, Caller::NODE)].into_iter(), Instant::now() + TIMEOUT);
    let batch = monitor.dispatcher.dispatch(jobs, deadline, Some(from));
    if let Some(Err(error)) = batch.wait_until(deadline).await.pop().flatten() {
        tracing::info!(target: LOG_TARGET, %error, "leadership transfer failed");
    }
}

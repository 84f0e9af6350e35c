//! [`Overview`]: the state of all nodes, and whether each is safe to restart.
//!
//! Each member is queried over its peer port, at most once a second however many browsers are open.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{
    Request,
    body::Bytes,
    client::conn::http1,
    header::{AUTHORIZATION, HOST},
};
use hyper_util::rt::TokioIo;
use kv_node::service::{NodeSummary, Service};
use raft_core::NodeId;
use raft_rpc::{Connector, Inspection};
use serde::Serialize;
use tokio::{sync::Mutex, time::timeout};

/// The timeout for fetching a member's summary over HTTP.
const FETCH_TIMEOUT: Duration = Duration::from_millis(800);
/// The time for which an overview is cached.
const CACHE_TTL: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The body of `/cluster.json`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct ClusterView {
    id: String,
    /// The id of the node that built this view.
    told_by: u64,
    leader: Option<u64>,
    revision: u64,
    /// The number of additional voter failures that the cluster tolerates, or `None` if it cannot commit writes.
    to_spare: Option<usize>,
    /// The worst problem of the cluster as a whole.
    problem: Option<&'static str>,
    nodes: Vec<Member>,
}

impl ClusterView {
    /// Returns a copy without the keys of slow requests.
    pub(crate) fn without_keys(&self) -> Self {
        let mut copy = self.clone();
        copy.nodes.iter_mut().flat_map(|node| &mut node.view).for_each(NodeSummary::hide_keys);
        copy
    }
}

#[derive(Clone, PartialEq, Debug, Serialize)]
struct Member {
    id: u64,
    address: String,
    is_voter: bool,
    /// A node of an older release can be up without providing a view.
    is_up: bool,
    /// The node's summary, or `None` if it could not be fetched.
    view: Option<NodeSummary>,
    /// The reason why `view` is missing.
    error: String,
    restart: Restart,
}

/// An assessment of whether the cluster stays available while a node restarts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Restart {
    is_safe: bool,
    reason: String,
}

/// A cache of the state of all members.
#[derive(Debug)]
pub(crate) struct Overview {
    service: Arc<Service>,
    connector: Arc<dyn Connector>,
    last: Mutex<Option<(Instant, Arc<ClusterView>)>>,
}

impl Overview {
    pub(crate) fn new(service: Arc<Service>, connector: Arc<dyn Connector>) -> Self {
        Self { service, connector, last: Mutex::new(None) }
    }

    /// Returns the state of the cluster, which is at most a second old.
    pub(crate) async fn get(&self) -> Arc<ClusterView> {
        let mut last = self.last.lock().await;
        if let Some((at, view)) = &*last
            && at.elapsed() < CACHE_TTL
        {
            return Arc::clone(view);
        }
        let view = Arc::new(self.collect().await);
        *last = Some((Instant::now(), Arc::clone(&view)));
        view
    }

    async fn collect(&self) -> ClusterView {
        let (members, ctx) = (&self.service.view().membership(), &self.service.internal_context());
        let nodes = members.nodes().iter().map(|(id, info)| async move {
            let inspection = self.service.inspect(ctx, id.get()).await;
            let is_up = matches!(inspection, Inspection::Report(_) | Inspection::Connected { .. });
            let view = match inspection {
                Inspection::Report(report) => {
                    serde_json::from_str(&report.node_json).map_err(io::Error::other)
                }
                Inspection::Connected { .. } => self.fetch_summary(*id, &info.client_addr).await,
                Inspection::Misaddressed(reason) | Inspection::Unreachable(reason) => {
                    Err(io::Error::other(reason))
                }
            };
            let (view, error) = match view {
                Ok(view) => (Some(view), String::new()),
                Err(error) => (None, error.to_string()),
            };
            let restart = Restart { is_safe: false, reason: String::new() };
            let (address, is_voter) = (info.client_addr.clone(), members.is_voter(*id));
            Member { id: id.get(), address, is_voter, is_up, view, error, restart }
        });
        let mut nodes = join_all(nodes).await;
        let restarts: Vec<Restart> =
            nodes.iter().map(|node| assess_restart(&nodes, node.id)).collect();
        nodes.iter_mut().zip(restarts).for_each(|(node, restart)| node.restart = restart);
        let views = || nodes.iter().filter_map(|node| node.view.as_ref());
        let cluster_id = self.service.view().cluster_id().map(|id| id.to_string());
        ClusterView {
            id: cluster_id.unwrap_or_default(),
            told_by: self.service.view().id().get(),
            leader: leader(&nodes),
            revision: views().map(|view| view.revision).max().unwrap_or_default(),
            to_spare: to_spare(&nodes),
            problem: problem(&nodes),
            nodes,
        }
    }

    /// Fetches the view of a node before release 0.4.0 from its client port.
    async fn fetch_summary(&self, id: NodeId, address: &str) -> io::Result<NodeSummary> {
        let fetch = async {
            let io = self.connector.connect_to(address, Some(id)).await?;
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(io)).await.map_err(io::Error::other)?;
            let mut request = Request::get("/node.json").header(HOST, "localhost");
            // Never send the token over the network; there, the certificate authenticates this node.
            let is_local = address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
            if let Some(token) = self.service.node_token().filter(|_| is_local) {
                request = request.header(AUTHORIZATION, format!("Bearer {token}"));
            }
            let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
            let response = async {
                let response = sender.send_request(request).await.map_err(io::Error::other)?;
                let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect();
                body.await.map(http_body_util::Collected::to_bytes).map_err(io::Error::other)
            };
            // The connection must be driven until the response has arrived.
            let body = tokio::select! {
                biased;
                body = response => body?,
                ended = connection => {
                    return Err(ended.err().map_or(io::ErrorKind::UnexpectedEof.into(), io::Error::other));
                }
            };
            serde_json::from_slice::<NodeSummary>(&body).map_err(io::Error::other)
        };
        let timed_out = |_elapsed| io::Error::new(io::ErrorKind::TimedOut, "the request timed out");
        let view = timeout(FETCH_TIMEOUT, fetch).await.map_err(timed_out)??;
        if view.id != id.get() {
            return Err(io::Error::other(format!("node {} answers there", view.id)));
        }
        Ok(view)
    }
}

/// Returns the leader of the highest term, provided that it is up.
fn leader(nodes: &[Member]) -> Option<u64> {
    let views = nodes.iter().filter_map(|node| node.view.as_ref());
    let (_term, id) = views.filter_map(|view| Some((view.term, view.leader?))).max()?;
    let node = nodes.iter().find(|node| node.id == id && node.is_up)?;
    node.view.as_ref().is_none_or(|view| view.leader == Some(id)).then_some(id)
}

fn quorum_size(nodes: &[Member]) -> usize {
    nodes.iter().filter(|node| node.is_voter).count() / 2 + 1
}

/// Returns whether a quorum is up apart from the nodes that are `excluded`.
fn has_quorum_without(nodes: &[Member], excluded: impl Fn(&NodeSummary) -> bool) -> bool {
    let up = nodes.iter().filter(|node| node.is_voter && node.is_up);
    up.filter(|node| !node.view.as_ref().is_some_and(&excluded)).count() >= quorum_size(nodes)
}

fn to_spare(nodes: &[Member]) -> Option<usize> {
    let without_view = nodes.iter().filter(|it| it.is_voter && it.is_up && it.view.is_none());
    let healthy = healthy(nodes, None).count() + without_view.count();
    let works = leader(nodes).is_some() && has_quorum_without(nodes, |view| view.is_stalled);
    works.then(|| healthy.saturating_sub(quorum_size(nodes)))
}

fn is_diverged(nodes: &[Member]) -> bool {
    let views = || nodes.iter().flat_map(|node| &node.view).filter(|it| !it.state_hash.is_empty());
    views().any(|a| {
        a.is_diverged
            || views().any(|b| a.applied_index == b.applied_index && a.state_hash != b.state_hash)
    })
}

/// Judges the cluster by the same rules as `kvctl status`.
fn problem(nodes: &[Member]) -> Option<&'static str> {
    if !has_quorum_without(nodes, |_view| false) {
        return Some("no quorum: nothing can be written");
    }
    let Some(leader) = leader(nodes) else { return Some("no leader: nothing can be written") };
    let leader = nodes.iter().flat_map(|node| &node.view).find(|view| view.id == leader);
    if leader.is_some_and(|it| it.is_stalled) || !has_quorum_without(nodes, |it| it.is_stalled) {
        Some("stalled: writes do not complete")
    } else if is_diverged(nodes) {
        Some("diverged: reads may be wrong")
    } else if leader.is_some_and(|it| it.is_restoring) {
        Some("incomplete restore: keys may be missing")
    } else if leader.is_some_and(|it| it.is_full)
        || !has_quorum_without(nodes, |it| it.is_full && !it.is_sound)
    {
        Some("full: puts, new leases and imports are refused")
    } else {
        None
    }
}

/// Returns the healthy voters that are caught up, except for `without`.
fn healthy(nodes: &[Member], without: Option<u64>) -> impl Iterator<Item = &Member> {
    let logs = nodes.iter().filter_map(|node| node.view.as_ref());
    // A second's worth of entries does not count as lag.
    let leader = logs.max_by_key(|view| view.last_index);
    let wanted = leader.map_or(0, |it| it.last_index.saturating_sub(it.figures.writes.max(1_000)));
    nodes.iter().filter(move |node| {
        let is_sound = |view: &NodeSummary| view.is_sound && view.last_index >= wanted;
        node.is_voter && Some(node.id) != without && node.view.as_ref().is_some_and(is_sound)
    })
}

fn assess_restart(nodes: &[Member], id: u64) -> Restart {
    let needed = quorum_size(nodes);
    let others: Vec<String> = healthy(nodes, Some(id)).map(|node| node.id.to_string()).collect();
    let keep_quorum = match &*others {
        [only] => format!("node {only} keeps the quorum"),
        [first @ .., last] => format!("nodes {} and {last} keep the quorum", first.join(", ")),
        [] => String::new(),
    };
    let (is_safe, reason) = match leader(nodes) {
        None => (false, "the cluster has no leader".to_owned()),
        Some(_) if is_diverged(nodes) => (false, "the nodes have diverged".to_owned()),
        Some(_) if others.len() < needed => (
            false,
            format!("a quorum needs {needed} healthy voters, and {} would remain", others.len()),
        ),
        Some(leader) if leader == id => {
            (true, format!("{keep_quorum}; leadership is transferred first"))
        }
        Some(_) => (true, keep_quorum),
    };
    Restart { is_safe, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns voters with these last log indexes, where `None` is a node that is down. The first is the leader.
    fn cluster(logs: &[Option<u64>]) -> Vec<Member> {
        let member = |(id, end): (u64, &Option<u64>)| Member {
            id,
            address: String::new(),
            is_voter: true,
            is_up: end.is_some(),
            view: end.map(|last_index| NodeSummary {
                id,
                last_index,
                is_sound: true,
                leader: Some(1),
                role: if id == 1 { "leader" } else { "follower" }.to_owned(),
                ..NodeSummary::default()
            }),
            error: String::new(),
            restart: Restart { is_safe: false, reason: String::new() },
        };
        (1..).zip(logs).map(member).collect()
    }

    fn verdict(nodes: &[Member], id: u64) -> (bool, String) {
        let Restart { is_safe, reason } = assess_restart(nodes, id);
        (is_safe, reason)
    }

    #[test]
    fn stalled_leader_is_a_problem_but_missing_view_is_not() {
        let mut nodes = cluster(&[Some(9); 3]);
        nodes[0].view.as_mut().unwrap().is_stalled = true;
        assert_eq!(problem(&nodes), Some("stalled: writes do not complete"));
        nodes[0].view = None;
        assert_eq!((leader(&nodes), problem(&nodes), to_spare(&nodes)), (Some(1), None, Some(1)));
    }

    #[test]
    fn restart_is_safe_with_caught_up_quorum() {
        let all = cluster(&[Some(9_000), Some(9_000), Some(8_500)]);
        assert_eq!(verdict(&all, 2), (true, "nodes 1 and 3 keep the quorum".to_owned()));
        let hands_over =
            "nodes 2 and 3 keep the quorum; leadership is transferred first".to_owned();
        assert_eq!(verdict(&all, 1), (true, hands_over));
        let behind = cluster(&[Some(9_000), Some(9_000), Some(100)]);
        let reason = "a quorum needs 2 healthy voters, and 1 would remain".to_owned();
        assert_eq!(verdict(&behind, 2), (false, reason));
        assert!(verdict(&behind, 3).0, "it is not needed itself");
        let away = cluster(&[None, Some(9_000), Some(9_000)]);
        assert_eq!(verdict(&away, 2), (false, "the cluster has no leader".to_owned()));
    }
}

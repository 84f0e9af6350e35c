//! [`Overview`]: the state of all nodes, and whether each is safe to restart.
//!
//! Each member is queried over its peer port, at most once a second however many browsers are open, and again while it
//! catches up. The verdicts are those of [`kv_types::health`].

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use kv_service::{NodeSummary, Service};
use kv_types::{
    Inspection, NodeDescription, NodeStatus, Revision, SelfReport,
    health::{self, CATCH_UP_TIME, Health, STUCK},
};
use raft_core::{Membership, NodeId};
use serde::Serialize;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// The time for which an overview is cached.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The pause before members that lag are queried again.
const CATCH_UP_POLL: Duration = Duration::from_millis(100);

/// The body of `/cluster.json`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct ClusterView {
    id: String,
    /// The id of the node that built this view.
    told_by: u64,
    leader: Option<u64>,
    revision: Revision,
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
    is_up: bool,
    /// Whether it waits to rejoin after a takeover.
    is_superseded: bool,
    /// The node's summary, or `None` if it could not be fetched.
    view: Option<NodeSummary>,
    /// The reason why `view` is missing.
    error: String,
    restart: Restart,
    /// Whether a quorum could rely on the node.
    is_healthy: bool,
    /// A problem that is not among the node's own alarms.
    problem: Option<&'static str>,
    /// The earliest expiry of its certificates and their CAs, in seconds since the Unix epoch.
    certificate_expires: Option<u64>,
}

/// The result of querying one member.
#[derive(Debug)]
struct Observation {
    id: NodeId,
    address: String,
    is_voter: bool,
    is_up: bool,
    status: Option<NodeStatus>,
    description: NodeDescription,
    view: Result<NodeSummary, String>,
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
    last: Mutex<Option<(Instant, Arc<ClusterView>)>>,
}

impl Overview {
    pub(crate) fn new(service: Arc<Service>) -> Self {
        Self { service, last: Mutex::new(None) }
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
        let members = &self.service.view().membership();
        let mut nodes = join_all(members.nodes().keys().map(|id| self.observe(members, *id))).await;
        let (index, started) = (rules(&nodes).commit_index(), Instant::now());
        loop {
            let lagging = lagging(&nodes, index);
            if lagging.is_empty() || started.elapsed() >= CATCH_UP_TIME {
                break;
            }
            sleep(CATCH_UP_POLL).await;
            let again = nodes.iter_mut().filter(|node| lagging.contains(&node.id));
            join_all(again.map(|node| async { *node = self.observe(members, node.id).await }))
                .await;
        }
        let cluster_id = self.service.view().cluster_id().map(|id| id.to_string());
        judge(&nodes, index, cluster_id.unwrap_or_default(), self.service.view().id())
    }

    async fn observe(&self, members: &Membership, id: NodeId) -> Observation {
        let address = members.nodes().get(&id).map(|it| it.client_addr.clone()).unwrap_or_default();
        let inspection = self.service.inspect(&self.service.internal_context(), id.get()).await;
        let is_up = matches!(inspection, Inspection::Report(_) | Inspection::Connected { .. });
        let (report, view) = match inspection {
            Inspection::Report(report) => {
                let SelfReport { status, description, node_json } = report.into_inner();
                let view = serde_json::from_str(&node_json).map_err(|error| error.to_string());
                (Some((status, description.into_inner())), view)
            }
            Inspection::Connected { .. } => (None, Err("it has sent no report".to_owned())),
            Inspection::Misaddressed(reason) | Inspection::Unreachable(reason) => {
                (None, Err(reason))
            }
        };
        let (status, description) = report.unzip();
        let (is_voter, description) = (members.is_voter(id), description.unwrap_or_default());
        Observation { id, address, is_voter, is_up, status, description, view }
    }
}

fn rules(nodes: &[Observation]) -> health::Cluster<'_> {
    let members = nodes.iter().map(|node| health::Member {
        id: node.id.get(),
        is_voter: node.is_voter,
        is_up: node.is_up,
        status: node.status.as_ref(),
        description: &node.description,
    });
    members.collect()
}

/// Returns the voters that may yet reach `index`.
fn lagging(nodes: &[Observation], index: u64) -> Vec<NodeId> {
    let rules = rules(nodes);
    let voters = nodes.iter().filter(|node| node.is_voter).map(|node| node.id);
    voters.filter(|id| rules.is_replicating(id.get()) && !rules.keeps_up(id.get(), index)).collect()
}

/// Applies the rules to members that have had time to reach the commit index `index`.
fn judge(nodes: &[Observation], index: u64, id: String, told_by: NodeId) -> ClusterView {
    let rules = rules(nodes);
    let member = |node: &Observation| Member {
        id: node.id.get(),
        address: node.address.clone(),
        is_voter: node.is_voter,
        is_up: node.is_up,
        is_superseded: rules.is_superseded(node.id.get()),
        view: node.view.clone().ok(),
        error: node.view.as_ref().err().cloned().unwrap_or_default(),
        restart: describe_restart(&rules, node.id.get(), index),
        is_healthy: rules.is_healthy(node.id.get()),
        problem: rules.is_stuck(node.id.get()).then_some(STUCK),
        certificate_expires: node.description.tls.expires,
    };
    ClusterView {
        id,
        told_by: told_by.get(),
        leader: rules.leader().map(|(leader, _term)| leader.id),
        revision: nodes
            .iter()
            .flat_map(|it| &it.status)
            .map(|it| it.revision)
            .max()
            .unwrap_or(Revision::ZERO),
        to_spare: rules.voters_to_spare(),
        problem: describe_health(rules.health()),
        nodes: nodes.iter().map(member).collect(),
    }
}

const fn describe_health(health: Health) -> Option<&'static str> {
    Some(match health {
        // This node has tried to reach all members, so those that have not reported are down for it.
        Health::Unknown | Health::NoQuorum => "no quorum: nothing can be written",
        Health::Switching => {
            "switching: nothing can be written until a majority of both the old and the new voters are connected"
        }
        Health::NoLeader => "no leader: nothing can be written",
        Health::Stalled => "stalled: writes do not complete",
        Health::Diverged => "diverged: reads may be wrong",
        Health::Damaged => "damaged: too few voters have intact data",
        Health::Restoring => "incomplete restore: keys may be missing",
        Health::Full => "full: puts, new leases and imports are refused",
        Health::Ok => return None,
    })
}

fn describe_restart(rules: &health::Cluster<'_>, id: u64, index: u64) -> Restart {
    let verdict = rules.restart(id, index);
    let reason = match &verdict {
        health::Restart::Safe { quorum } => {
            let ids: Vec<String> = quorum.iter().map(ToString::to_string).collect();
            let keep_quorum = match &*ids {
                [first @ .., last] if !first.is_empty() => {
                    format!("nodes {} and {last} keep the quorum", first.join(", "))
                }
                only => format!("node {} keeps the quorum", only.concat()),
            };
            match rules.leader() {
                Some((leader, _term)) if leader.id == id => {
                    format!("{keep_quorum}; leadership is transferred first")
                }
                Some(_) | None => keep_quorum,
            }
        }
        health::Restart::NoLeader => "the cluster has no leader".to_owned(),
        health::Restart::Diverged => "the nodes have diverged".to_owned(),
        health::Restart::Behind { id, entries } => {
            format!("the quorum needs node {id}, which lacks {entries} entries")
        }
        health::Restart::Unhealthy { id } => {
            format!("the quorum needs node {id}, which is down or not healthy")
        }
        health::Restart::TooFewVoters => "the other voters are too few for a quorum".to_owned(),
    };
    Restart { is_safe: matches!(verdict, health::Restart::Safe { .. }), reason }
}

#[cfg(test)]
mod tests {
    use kv_types::{Role, StorageState};

    use super::*;
    use crate::fake_status::status;

    /// Returns voters with these last log indexes, where `None` is a node that is down. The first is the leader.
    fn cluster(logs: [Option<u64>; 3]) -> Vec<Observation> {
        let observe = |(id, end): (u64, Option<u64>)| {
            let view = end.map(|last_index| NodeSummary {
                id,
                last_index,
                is_healthy: true,
                leader: Some(1),
                role: if id == 1 { "leader" } else { "follower" }.to_owned(),
                ..NodeSummary::default()
            });
            Observation {
                id: NodeId::new(id).unwrap(),
                address: String::new(),
                is_voter: true,
                is_up: end.is_some(),
                status: end.map(|last_index| NodeStatus {
                    last_index,
                    revision: Revision::ZERO,
                    members: Vec::new(),
                    ..status(id, if id == 1 { Role::Leader } else { Role::Follower }, 0, Some(1))
                }),
                description: NodeDescription::default(),
                view: view.ok_or_else(String::new),
            }
        };
        (1..).zip(logs).map(observe).collect()
    }

    fn view(nodes: &[Observation]) -> ClusterView {
        judge(nodes, 9_000, String::new(), nodes[0].id)
    }

    fn verdict(nodes: &[Observation], id: usize) -> (bool, String) {
        let Restart { is_safe, reason } = view(nodes).nodes.swap_remove(id - 1).restart;
        (is_safe, reason)
    }

    #[test]
    fn stalled_leader_is_a_problem_but_missing_view_is_not() {
        let mut nodes = cluster([Some(9_000); 3]);
        nodes[0].status.as_mut().unwrap().storage = StorageState::Stalled;
        assert_eq!(view(&nodes).problem, Some("stalled: writes do not complete"));
        nodes[0].status = None;
        let ClusterView { leader, problem, to_spare, .. } = view(&nodes);
        assert_eq!((leader, problem, to_spare), (Some(1), None, Some(1)));
    }

    #[test]
    fn restart_is_safe_with_caught_up_quorum() {
        let all = cluster([Some(9_000); 3]);
        assert_eq!(verdict(&all, 2), (true, "nodes 1 and 3 keep the quorum".to_owned()));
        let hands_over =
            "nodes 2 and 3 keep the quorum; leadership is transferred first".to_owned();
        assert_eq!(verdict(&all, 1), (true, hands_over));
        let behind = cluster([Some(9_000), Some(9_000), Some(8_500)]);
        let reason = "the quorum needs node 3, which lacks 500 entries".to_owned();
        assert_eq!(verdict(&behind, 2), (false, reason));
        assert!(verdict(&behind, 3).0, "it is not needed itself");
        assert_eq!(lagging(&behind, 9_000), [behind[2].id]);
        let away = cluster([None, Some(9_000), Some(9_000)]);
        assert_eq!(verdict(&away, 2), (false, "the cluster has no leader".to_owned()));
    }
}

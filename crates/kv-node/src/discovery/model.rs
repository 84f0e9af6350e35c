//! A seeded model of nodes with the cluster state `auto`: they crash, lose their disks, miss replies and are scaled up at any
//! point of a round. Consensus is reduced to one committed membership per cluster.

use std::{collections::BTreeMap, time::Duration};

use kv_config::members::{ClusterState, MembersConfig};
use kv_replica::{Assignment, Plan, plan_with_attributes};
use raft_core::{Membership, NodeChange, NodeId};

use super::{
    admission::changes_for,
    message::{Application, Query, Reply, View},
    response::Response,
    rounds::{Discovery, Step},
};

const NODES: usize = 5;

#[derive(Default)]
struct Node {
    storage_id: u128,
    assignment: Option<Assignment>,
    is_up: bool,
    /// The length of `node.peers` when the process started.
    listed: usize,
    discovery: Option<Discovery>,
    round: Option<(Query, Vec<Response>)>,
}

#[derive(Default)]
struct World {
    seed: u64,
    draws: u64,
    now: Duration,
    listed: usize,
    nodes: [Node; NODES],
    /// The membership of each cluster, and the number of changes to it.
    clusters: BTreeMap<u128, (Membership, u64)>,
    /// The storage that has taken each id.
    holders: BTreeMap<(u128, NodeId), u128>,
}

fn name(at: usize) -> String {
    format!("kv-{at}")
}

fn url(at: usize) -> String {
    format!("http://kv-{at}:1")
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self { seed, listed: 3, now: Duration::from_secs(60), ..Self::default() };
        (0..NODES).for_each(|at| world.wipe(at));
        world
    }

    fn below(&mut self, limit: usize) -> usize {
        self.draws += 1;
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed);
        usize::try_from(hash % limit as u64).unwrap()
    }

    fn wipe(&mut self, at: usize) {
        self.draws += 1;
        self.nodes[at] = Node { storage_id: self.draws.into(), ..Node::default() };
    }

    fn restart(&mut self, at: usize) {
        let peers = (0..self.listed).map(|at| (name(at), vec![url(at)])).collect();
        let config = MembersConfig::named(name(at), peers);
        let node = &mut self.nodes[at];
        node.discovery =
            node.assignment.is_none().then(|| Discovery::new(config, node.storage_id, None));
        (node.is_up, node.listed, node.round) = (true, self.listed, None);
    }

    fn is_running(&self, cluster: u128, id: NodeId) -> bool {
        let has_assignment = |node: &Node| {
            node.assignment.as_ref().is_some_and(|it| (it.cluster_id, it.node_id) == (cluster, id))
        };
        self.nodes.iter().any(|node| node.is_up && has_assignment(node))
    }

    fn has_quorum(&self, cluster: u128, membership: &Membership) -> bool {
        membership.quorum_value(|id| Some(self.is_running(cluster, id)))
    }

    fn reply(&mut self, at: usize, query: &Query) -> Result<Reply, String> {
        let node = &mut self.nodes[at];
        match (node.is_up, &node.assignment, &mut node.discovery) {
            (true, None, Some(discovery)) => {
                discovery.respond(self.now, query).ok_or_else(String::new)
            }
            (true, Some(Assignment { cluster_id, node_id, .. }), _) => {
                let (cluster_id, node_id) = (*cluster_id, *node_id);
                let (membership, membership_at) = self.clusters[&cluster_id].clone();
                let is_authoritative =
                    membership.is_voter(node_id) && self.has_quorum(cluster_id, &membership);
                Ok(Reply::Member(View {
                    cluster_id,
                    leader: None,
                    is_authoritative,
                    membership,
                    membership_at,
                    started: Vec::new(),
                    running: Vec::new(),
                    admits_standbys: true,
                    takeovers: Default::default(),
                    is_pristine: false,
                    etcd_import: None,
                    etcd_origin: Default::default(),
                }))
            }
            _ => Err("down".to_owned()),
        }
    }

    /// Commits a change, if both the old and the new voters have a quorum.
    fn commit(&mut self, cluster: u128, Plan { change, attributes }: Plan) {
        let (before, changes) = &self.clusters[&cluster];
        let Ok(next) = before.changed_by(&change) else { return };
        if self.has_quorum(cluster, &next) {
            let next = next.leave_joint().unwrap_or(next).with_attributes(attributes);
            self.clusters.insert(cluster, (next, changes + 1));
        }
    }

    fn admit(&mut self, application: &Application) {
        let (cluster, (membership, _)) =
            (application.cluster_id, &self.clusters[&application.cluster_id]);
        if let Ok(changes) = changes_for(membership, application, |id| self.is_running(cluster, id))
        {
            self.commit(cluster, plan_with_attributes(membership, &changes).unwrap());
        }
    }

    fn take(&mut self, at: usize, assignment: Assignment) {
        let (seed, storage_id) = (self.seed, self.nodes[at].storage_id);
        let holder =
            *self.holders.entry((assignment.cluster_id, assignment.node_id)).or_insert(storage_id);
        assert_eq!(holder, storage_id, "seed {seed}: an empty node has taken an old id");
        let mut others = self.nodes.iter().filter_map(|node| node.assignment.as_ref());
        assert!(
            others.all(|it| it.cluster_id == assignment.cluster_id),
            "seed {seed}: two clusters exist at once"
        );
        self.clusters
            .entry(assignment.cluster_id)
            .or_insert_with(|| (assignment.founders.clone().unwrap(), 0));
        self.nodes[at].assignment = Some(assignment);
    }

    /// Lets a node take its smallest step: starting a round, one query, or the decision.
    fn advance(&mut self, at: usize, is_reply_lost: bool) {
        let dials = |node: &Node| {
            let members =
                node.assignment.as_ref().map(|assignment| &self.clusters[&assignment.cluster_id].0);
            node.is_up
                && members.is_some_and(|it| it.attributes().values().any(|it| it.name == name(at)))
        };
        let is_dialled = self.nodes.iter().any(dials);
        let node = &mut self.nodes[at];
        if !node.is_up {
            return;
        }
        if let Some(Assignment { cluster_id, node_id, .. }) = node.assignment {
            return self.commit(
                cluster_id,
                Plan { change: NodeChange::Promote(node_id).into(), attributes: Vec::new() },
            );
        }
        let discovery = node.discovery.as_mut().unwrap();
        let Some((query, mut responses)) = node.round.take() else {
            node.round = Some((discovery.begin_round(), Vec::new()));
            return;
        };
        if let Some(peer) = (0..node.listed).filter(|peer| *peer != at).nth(responses.len()) {
            let reply = self
                .reply(peer, &query)
                .and_then(|it| if is_reply_lost { Err("lost".to_owned()) } else { Ok(it) });
            responses.push(Response { name: Some(name(peer)), url: url(peer), reply });
            self.nodes[at].round = Some((query, responses));
            return;
        }
        if is_dialled {
            discovery.on_contact(self.now, String::new());
        }
        let step = discovery.finish_round(self.now, &responses);
        // The connections of a lost cluster have ended by the time that a new one is bootstrapped.
        self.now += Duration::from_secs(if is_dialled { 11 } else { 0 });
        match step {
            Step::Take(assignment) => self.take(at, assignment),
            Step::Apply(_leader, query) => self.admit(&query.application.unwrap()),
            Step::Repeat | Step::Wait(_) => {}
            Step::Refuse(reason) => panic!("seed {}: {reason}", self.seed),
        }
    }

    /// Runs bursts of steps, so that a node may be paused for whole rounds of the others.
    fn run_with_faults(&mut self) {
        let calm = 4 + self.below(30);
        for _ in 0..150 {
            let at = self.below(self.listed);
            match self.below(calm) {
                0 => self.wipe(at),
                1 if self.below(2) == 0 => self.nodes[at].is_up = false,
                1 if self.below(8) == 0 => self.listed = NODES,
                _ if !self.nodes[at].is_up => self.restart(at),
                _ => {
                    for _ in 0..=self.below(10) {
                        let is_reply_lost = self.below(20) == 0;
                        self.advance(at, is_reply_lost);
                    }
                }
            }
        }
    }

    /// Restarts all nodes and runs without faults. Returns whether they all end as voters.
    fn heal(&mut self) -> bool {
        (0..self.listed).for_each(|at| self.restart(at));
        (0..60 * self.listed).for_each(|step| self.advance(step % self.listed, false));
        let is_voter = |assignment: &Assignment| {
            self.clusters[&assignment.cluster_id].0.is_voter(assignment.node_id)
        };
        self.nodes[..self.listed].iter().all(|node| node.assignment.as_ref().is_some_and(is_voter))
    }

    /// Returns whether a cluster survives, but has lost the disks of a majority.
    fn has_lost_majority(&self) -> bool {
        let Some(assignment) = self.nodes.iter().find_map(|node| node.assignment.as_ref()) else {
            return false;
        };
        let (membership, _) = &self.clusters[&assignment.cluster_id];
        let survives = |id| {
            self.nodes
                .iter()
                .any(|node| Some(node.storage_id) == membership.nodes()[&id].storage_id)
        };
        !membership.quorum_value(|id| Some(survives(id)))
    }
}

#[test]
fn one_cluster_exists_and_heals_unless_a_majority_is_lost() {
    let (mut bootstrapped_again, mut replaced, mut stuck) = (0, 0, 0);
    for seed in 0..1_500 {
        let mut world = World::new(seed);
        world.run_with_faults();
        let has_lost_majority = world.has_lost_majority();
        assert_eq!(world.heal(), !has_lost_majority, "seed {seed}");
        bootstrapped_again += usize::from(world.clusters.len() > 1);
        replaced += usize::from(world.holders.keys().any(|(_cluster, id)| id.get() > NODES as u64));
        stuck += usize::from(has_lost_majority);
    }
    assert!(
        bootstrapped_again.min(replaced).min(stuck) >= 20,
        "too few of {bootstrapped_again}, {replaced}, {stuck}"
    );
}

/// Returns three running nodes, of which the first has bootstrapped.
fn just_bootstrapped() -> World {
    let mut world = World::new(0);
    (0..3).for_each(|at| world.restart(at));
    (0..8).for_each(|_| world.advance(0, false));
    assert_eq!(world.clusters.len(), 1);
    world
}

#[test]
fn delayed_reply_does_not_revive_a_lost_cluster() {
    let mut world = just_bootstrapped();
    // The second node has read its assignment, but has not taken it yet.
    (0..3).for_each(|_| world.advance(1, false));
    world.wipe(0);
    world.restart(0);
    (0..8).for_each(|_| world.advance(0, false));
    world.advance(1, false);
    assert_eq!((world.clusters.len(), &world.nodes[1].assignment), (2, &None));
}

#[test]
fn nodes_that_were_never_vacant_together_do_not_bootstrap() {
    let mut world = just_bootstrapped();
    (0..4).for_each(|_| world.advance(2, false));
    world.wipe(0);
    world.restart(0);
    // The first node sees the second one vacant, which then takes its assignment from the third, which then loses its disk.
    (0..2).for_each(|_| world.advance(0, false));
    (0..4).for_each(|_| world.advance(1, false));
    world.wipe(2);
    world.restart(2);
    (0..20).for_each(|_| world.advance(0, false));
    assert_eq!((world.nodes[1].assignment.is_some(), &world.nodes[0].assignment), (true, &None));
}

#[test]
fn unlisted_member_prevents_bootstrapping_while_it_dials() {
    let mut world = World::new(0);
    (0..3).for_each(|at| world.restart(at));
    world.nodes[2].discovery.as_mut().unwrap().on_contact(world.now, "10.0.0.5".to_owned());
    (0..20).for_each(|_| world.advance(0, false));
    assert!(world.clusters.is_empty());
    world.now += Duration::from_secs(11);
    (0..20).for_each(|_| world.advance(0, false));
    assert_eq!(world.clusters.len(), 1);
}

#[test]
fn removed_node_never_starts_another_cluster() {
    for state in [ClusterState::Auto, ClusterState::New] {
        let peers = BTreeMap::from([(name(0), vec![url(0)])]);
        let mut config = MembersConfig::named(name(0), peers);
        config.state = state;
        let step = Discovery::new(config, 1, Some(9)).finish_round(Duration::from_secs(60), &[]);
        assert!(
            matches!(&step, Step::Wait(it) | Step::Refuse(it) if it.contains("member of cluster")),
            "{step:?}"
        );
    }
}

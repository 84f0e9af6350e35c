//! The faults that last, and the service that remains possible under them.

use std::fmt;

use super::SECOND;
use super::samples::LOAD;
use crate::sim::node::SPACE_RESERVE;
use crate::sim::random::Random;
use crate::sim::world::World;

/// A fault of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Killed,
    Frozen,
    /// Its messages are lost.
    Mute,
    /// Messages to it are lost.
    Deaf,
    /// Its messages to the given node are lost.
    CutTo(usize),
    /// It sends at most this many bytes per second to each peer.
    SlowEgress(u64),
    /// It receives at most this many bytes per second from each peer.
    SlowIngress(u64),
    FullDisk,
    HungDisk,
    /// Each sync takes this many microseconds.
    SlowDisk(u64),
    HungApply,
}

impl Fault {
    fn draw(random: &mut Random, node: usize, nodes: usize) -> Self {
        let bandwidth = draw_bandwidth(random);
        let choices = [
            Self::Killed,
            Self::Frozen,
            Self::Frozen,
            Self::Mute,
            Self::Deaf,
            Self::CutTo((node + 1 + random.index(nodes - 1)) % nodes),
            Self::SlowEgress(bandwidth),
            Self::SlowIngress(bandwidth),
            Self::FullDisk,
            Self::HungDisk,
            Self::SlowDisk(random.between(3 * SECOND / 2, 3 * SECOND)),
            Self::HungApply,
        ];
        *random.pick(&choices)
    }

    /// Returns whether the node still responds to the heartbeats of `leader`.
    const fn responds_to(self, leader: usize) -> bool {
        match self {
            Self::Killed | Self::Frozen | Self::Mute | Self::Deaf => false,
            Self::CutTo(to) => to != leader,
            Self::SlowEgress(_) | Self::SlowIngress(_) => true,
            Self::FullDisk | Self::HungDisk | Self::SlowDisk(_) | Self::HungApply => true,
        }
    }
}

/// Draws a bandwidth that cannot carry the load.
fn draw_bandwidth(random: &mut Random) -> u64 {
    random.between(LOAD / 4, LOAD / 2)
}

/// The service that the cluster must provide.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Forecast {
    /// L16.
    Everything,
    /// L17, with the leader.
    ReadsAt(usize),
    /// L18.
    SomeWrites,
    /// No quorum is left, or the outcome depends on timing.
    Nothing,
}

/// The faults of a run, in the order of their injection, and at most one per node.
#[derive(Debug)]
pub(super) struct Faults {
    nodes: usize,
    /// The leader before the first fault.
    leader: usize,
    list: Vec<(usize, Fault)>,
}

impl Faults {
    pub(super) fn draw(random: &mut Random, nodes: usize, leader: usize) -> Self {
        if random.chance(60) {
            let fault = Fault::SlowEgress(draw_bandwidth(random));
            // The leader comes last, so that no successor is fast for a moment.
            let list = (1..=nodes).map(|offset| ((leader + offset) % nodes, fault)).collect();
            return Self { nodes, leader, list };
        }
        let mut left = Vec::from_iter(0..nodes);
        let mut list = Vec::new();
        for _ in 0..=random.index(nodes / 2 + 1) {
            let node = left.swap_remove(random.index(left.len()));
            list.push((node, Fault::draw(random, node, nodes)));
        }
        Self { nodes, leader, list }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(usize, Fault)> {
        self.list.iter()
    }

    fn of(&self, node: usize) -> Option<Fault> {
        self.iter().find(|it| it.0 == node).map(|it| it.1)
    }

    fn healthy(&self) -> Vec<usize> {
        (0..self.nodes).filter(|node| self.of(*node).is_none()).collect()
    }

    /// Returns the nodes that must serve. A cut link may leave either of its ends outside the working quorum.
    pub(super) fn serving(&self) -> Vec<usize> {
        let is_reachable = |node: &usize| self.iter().all(|it| it.1 != Fault::CutTo(*node));
        match self.forecast() {
            Forecast::Everything => self.healthy().into_iter().filter(is_reachable).collect(),
            Forecast::ReadsAt(_) | Forecast::Nothing => self.healthy(),
            Forecast::SomeWrites => (0..self.nodes).collect(),
        }
    }

    pub(super) fn forecast(&self) -> Forecast {
        let is_quorum = |count: usize| count > self.nodes / 2;
        let responds = |node: &usize| self.of(*node).is_none_or(|it| it.responds_to(self.leader));
        let responding = (0..self.nodes).filter(responds).count();
        // A leader cannot tell at which end a link is slow, and tries a successor if the others are a quorum.
        let is_slow =
            |it: &(_, Fault)| matches!(it.1, Fault::SlowEgress(_) | Fault::SlowIngress(_));
        let may_resign = self.iter().any(is_slow) && is_quorum(responding.saturating_sub(1));
        if self.healthy().is_empty() {
            Forecast::SomeWrites
        } else if is_quorum(self.healthy().len()) {
            Forecast::Everything
        } else if self.of(self.leader).is_none() && is_quorum(responding) && !may_resign {
            Forecast::ReadsAt(self.leader)
        } else {
            Forecast::Nothing
        }
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {} nodes", self.list, self.nodes)
    }
}

impl World {
    /// Injects a fault that lasts until [`World::heal`], which must not come before `end`.
    pub(super) fn inject(&mut self, node: usize, fault: Fault, end: u64) {
        self.trace.line(self.now, || format!("lasting fault: {fault:?} at {node}"));
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        let (network, it) = (&mut self.network, &mut self.nodes[node]);
        match fault {
            Fault::Killed => self.kill(node),
            Fault::Frozen => self.pause(node),
            Fault::Mute => others.for_each(|to| network.set_cut(node, to, true)),
            Fault::Deaf => others.for_each(|from| network.set_cut(from, node, true)),
            Fault::CutTo(to) => network.set_cut(node, to, true),
            Fault::SlowEgress(rate) => others.for_each(|to| network.limit(node, to, Some(rate))),
            Fault::SlowIngress(rate) => {
                others.for_each(|from| network.limit(from, node, Some(rate)));
            }
            // Too little for any entry that adds data.
            Fault::FullDisk => it.disk.set_capacity(Some(it.disk.used() + SPACE_RESERVE / 8)),
            Fault::HungDisk => it.disk_stalled_until = end,
            Fault::SlowDisk(delay) => it.sync_delay = delay,
            Fault::HungApply => it.apply_stalled_until = end,
        }
    }
}

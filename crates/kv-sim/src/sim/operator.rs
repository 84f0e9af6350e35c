//! The operator, which adds, replaces and removes nodes and transfers leadership.
//!
//! A task is a desired state ([`Goal`]), not a request: the operator repeatedly compares it with the membership and
//! requests the difference from some node, until there is none or the task times out. Rejected, lost and indeterminate
//! requests are thus retried, possibly at another node and while an earlier one is still in flight.
//!
//! The protocol tolerates the loss of a minority of every membership that may be in force. Neither a requested change
//! nor a destroyed disk ever exceeds that ([`World::is_survivable`]).

use std::collections::{BTreeMap, BTreeSet};

use kv_replica::ReplicaInput;
use kv_types::{Fault, Outcome, Response};
use raft_core::{Membership, MembershipChange, NodeChange, NodeId, NodeInfo, Voters};

use super::checkers::{OperatorRequest, decides};
use super::event::Event;
use super::node::{Lifecycle, Token, node_id, node_info, position};
use super::plan::{PlannedTask, Span, TaskKind};
use super::random::Random;
use super::world::World;

/// The timeout of a task, in microseconds.
const TIMEOUT: Span = Span { min: 500_000, max: 5_000_000 };

/// The timeout of one request.
const REQUEST_TIMEOUT: Span = Span { min: 300_000, max: 2_000_000 };

/// The pause between a response and the next request.
const PAUSE: Span = Span { min: 1_000, max: 200_000 };

/// The maximum number of requests in flight.
const ORDERS_MAX: usize = 3;

/// Responses that are lost, per thousand.
const ANSWERS_LOST: u64 = 50;

/// The state of the operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    tasks: BTreeMap<u64, Task>,
    begun: u64,
    orders: BTreeMap<Token, Order>,
}

impl Operator {
    /// Forgets the requests at a node that stops.
    pub(super) fn forget(&mut self, node: usize) {
        self.orders.retain(|_, order| order.node != node);
    }

    /// Describes a request that has no response, if there is one.
    pub(super) fn unanswered(&self) -> Option<String> {
        self.orders.first_key_value().map(|(token, order)| format!("{token:?}: {order:?}"))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.orders.is_empty()
    }

    fn changes(&self) -> impl Iterator<Item = &MembershipChange> {
        self.orders.values().filter_map(|order| match &order.operator_request {
            OperatorRequest::Change(change) => Some(change),
            OperatorRequest::Transfer(_) | OperatorRequest::Raise(_) => None,
        })
    }
}

/// An operator request in flight.
#[derive(Debug)]
struct Order {
    node: usize,
    task: u64,
    serial: u64,
    operator_request: OperatorRequest,
}

#[derive(Debug)]
struct Task {
    goal: Goal,
    random: Random,
    /// Incremented on each response, so that stale events are dropped.
    serial: u64,
    deadline: u64,
}

/// The desired state of a task.
#[derive(Debug)]
enum Goal {
    Members(Members),
    Moved(NodeId, NodeInfo),
    Led(Option<NodeId>),
    Level(u16),
}

/// The desired change for each node. No node appears twice.
#[derive(Clone, Debug, Default)]
struct Members {
    vote: BTreeSet<NodeId>,
    learn: BTreeSet<NodeId>,
    leave: BTreeSet<NodeId>,
}

impl Members {
    fn names(&self, id: NodeId) -> bool {
        [&self.vote, &self.learn, &self.leave].iter().any(|ids| ids.contains(&id))
    }

    /// Returns the next change: new nodes are added first, then the rest follows at once. Returns `None` if the goal is
    /// reached or has become unreachable.
    fn next(&self, membership: &Membership, random: &mut Random) -> Option<MembershipChange> {
        let is_new = |id: &NodeId| !membership.contains(*id);
        let new: Vec<_> = self.vote.iter().chain(&self.learn).copied().filter(is_new).collect();
        if new.iter().any(|id| membership.is_removed(*id)) {
            return None;
        }
        let mut changes = Vec::new();
        for &id in &new {
            changes.push(NodeChange::AddLearner { id, info: node_info(id, 0) });
        }
        let is_voter = |id: &NodeId| membership.is_voter(*id);
        let mut promoted: Vec<_> =
            self.vote.iter().copied().filter(|id| !is_new(id) && !is_voter(id)).collect();
        let mut removed: Vec<_> = self.leave.iter().copied().filter(|id| !is_new(id)).collect();
        if !new.is_empty() && random.chance(700) {
            return Some(MembershipChange(changes));
        }
        while random.chance(500)
            && let (Some(&remove), Some(&promote)) = (removed.last(), promoted.last())
        {
            removed.pop();
            promoted.pop();
            changes.push(NodeChange::Replace { remove, promote });
        }
        // A replaced member stays until its successor can vote.
        if new.iter().all(|id| !self.vote.contains(id)) {
            changes.extend(removed.into_iter().map(NodeChange::Remove));
        }
        changes.extend(promoted.into_iter().map(NodeChange::Promote));
        let demoted = self.learn.iter().copied().filter(is_voter);
        changes.extend(demoted.map(NodeChange::Demote));
        (!changes.is_empty()).then_some(MembershipChange(changes))
    }
}

/// Returns the voters after any change in progress.
fn voters(membership: &Membership) -> &BTreeSet<NodeId> {
    match membership.voters() {
        Voters::Uniform(voters) | Voters::Joint { new: voters, .. } => voters,
    }
}

impl World {
    /// Starts a task of the plan.
    pub(super) fn begin_task(&mut self, planned: PlannedTask) {
        if !self.faults_on {
            return;
        }
        let PlannedTask { kind, seed, .. } = planned;
        let mut random = Random::new(seed);
        let deadline = self.now + TIMEOUT.draw(&mut random);
        let Some(goal) = self.draw_goal(kind, &mut random) else { return };
        self.pursue_goal(goal, random, deadline);
    }

    fn pursue_goal(&mut self, goal: Goal, random: Random, deadline: u64) {
        self.trace.line(self.now, || format!("task: {goal:?}"));
        self.operator.begun += 1;
        let (number, serial) = (self.operator.begun, 0);
        self.operator.tasks.insert(number, Task { goal, random, serial, deadline });
        self.schedule(0, Event::Task { number, serial });
    }

    fn draw_goal(&mut self, kind: TaskKind, random: &mut Random) -> Option<Goal> {
        let membership = self.checkers.membership().1.clone();
        let mut members = Members::default();
        match kind {
            TaskKind::Move => {
                let ids: Vec<_> = membership.nodes().keys().copied().collect();
                let id = *random.pick(&ids);
                return Some(Goal::Moved(id, node_info(id, random.between(1, 1_000))));
            }
            TaskKind::Transfer => {
                let ids: Vec<_> = membership.nodes().keys().copied().collect();
                let to = random.chance(600).then(|| *random.pick(&ids));
                return Some(Goal::Led(to));
            }
            TaskKind::Raise => return Some(Goal::Level(self.plan.releases.iter().max()?.get())),
            TaskKind::Several => {
                for _ in 0..random.between(2, 4) {
                    let parts = [
                        TaskKind::Join,
                        TaskKind::Replace,
                        TaskKind::Replace,
                        TaskKind::Leave,
                        TaskKind::Demote,
                    ];
                    self.add_part(*random.pick(&parts), &membership, &mut members, random);
                }
            }
            TaskKind::Join
            | TaskKind::Learn
            | TaskKind::Demote
            | TaskKind::Leave
            | TaskKind::Replace => self.add_part(kind, &membership, &mut members, random),
        }
        let mut left = voters(&membership).clone();
        left.extend(&members.vote);
        left.retain(|id| !members.learn.contains(id) && !members.leave.contains(id));
        let named =
            !members.vote.is_empty() || !members.learn.is_empty() || !members.leave.is_empty();
        let enough = left.len() >= self.plan.voters_min.min(voters(&membership).len());
        (named && enough).then_some(Goal::Members(members))
    }

    /// Adds a change of this kind, if there is a suitable node.
    fn add_part(
        &mut self,
        kind: TaskKind,
        membership: &Membership,
        members: &mut Members,
        random: &mut Random,
    ) {
        let free = |id: &&NodeId| !members.names(**id);
        let all: Vec<_> = membership.nodes().keys().filter(free).copied().collect();
        let learners: Vec<_> = membership.learners().iter().filter(free).copied().collect();
        let voting: Vec<_> = voters(membership).iter().filter(free).copied().collect();
        let lost: Vec<_> = all.iter().copied().filter(|id| self.is_lost(*id)).collect();
        let pick =
            |random: &mut Random, from: &[NodeId]| (!from.is_empty()).then(|| *random.pick(from));
        let leaver = if lost.is_empty() { &all } else { &lost };
        match kind {
            TaskKind::Join => {
                let id = pick(random, &learners).or_else(|| self.take_spare(random));
                members.vote.extend(id);
            }
            TaskKind::Learn => members.learn.extend(self.take_spare(random)),
            TaskKind::Demote => members.learn.extend(pick(random, &voting)),
            TaskKind::Leave => members.leave.extend(pick(random, leaver)),
            TaskKind::Replace => {
                let Some(old) = pick(random, leaver) else { return };
                let learner = pick(random, &learners).filter(|id| *id != old && random.chance(500));
                let Some(new) = learner.or_else(|| self.take_spare(random)) else { return };
                members.leave.insert(old);
                members.vote.insert(new);
            }
            TaskKind::Several | TaskKind::Move | TaskKind::Transfer | TaskKind::Raise => {}
        }
    }

    fn is_lost(&self, id: NodeId) -> bool {
        self.nodes.get(position(id)).is_none_or(|node| !node.lifecycle.is_in_service())
    }

    /// Starts a new node with an empty disk, usually before it is a member. Ids are assigned in ascending order.
    fn take_spare(&mut self, random: &mut Random) -> Option<NodeId> {
        let highest = self.checkers.membership().1.highest_id();
        let node = (position(highest) + 1..self.nodes.len())
            .find(|node| self.nodes[*node].lifecycle == Lifecycle::Spare)?;
        self.trace.line(self.now, || format!("node {node} is new"));
        self.counts.joined += 1;
        self.nodes[node].lifecycle = Lifecycle::Intact;
        let boot = self.nodes[node].boot;
        let delay = if random.chance(800) { 0 } else { random.below(1_000_000) };
        self.schedule(delay, Event::Start { node, boot });
        Some(node_id(node))
    }

    /// Compares the cluster with a task's goal, and sends the next request.
    pub(super) fn task(&mut self, number: u64, serial: u64) {
        let Some(task) = self.operator.tasks.get_mut(&number) else { return };
        if task.serial != serial {
            return;
        }
        task.serial += 1;
        let serial = task.serial;
        if self.now >= task.deadline {
            self.operator.tasks.remove(&number);
            return;
        }
        let membership = self.checkers.membership().1.clone();
        let random = &mut task.random;
        let operator_request = match &task.goal {
            Goal::Members(members) => {
                members.next(&membership, random).map(OperatorRequest::Change)
            }
            Goal::Moved(id, info) => {
                let moves = membership.nodes().get(id).is_some_and(|known| known != info);
                let change = NodeChange::SetInfo { id: *id, info: info.clone() };
                moves.then(|| OperatorRequest::Change(change.into()))
            }
            Goal::Led(to) => Some(OperatorRequest::Transfer(*to)),
            Goal::Level(to) => {
                (self.checkers.model.level() < *to).then_some(OperatorRequest::Raise(*to))
            }
        };
        let Some(operator_request) = operator_request else {
            self.operator.tasks.remove(&number);
            return;
        };
        let wait = REQUEST_TIMEOUT.draw(random);
        let ask_leader = random.chance(850);
        let drawn = random.any();
        self.schedule(wait, Event::Task { number, serial });
        let change = match &operator_request {
            OperatorRequest::Change(change) => Some(change),
            OperatorRequest::Transfer(_) | OperatorRequest::Raise(_) => None,
        };
        if self.operator.orders.len() >= ORDERS_MAX
            || change.is_some() && !self.is_survivable(change, None)
        {
            return;
        }
        let present = self.in_service();
        if present.is_empty() {
            return;
        }
        let anybody = present[Random::new(drawn).index(present.len())];
        let node = self.leader().filter(|_| ask_leader).unwrap_or(anybody);
        self.trace.line(self.now, || format!("node {node} receives {operator_request:?}"));
        self.tokens += 1;
        let token = Token(self.tokens);
        self.operator.orders.insert(token, Order { node, task: number, serial, operator_request });
        let delay = self.network.client_delay(&mut self.random);
        self.schedule(delay, Event::Order { node, token });
    }

    /// Handles an operator request at a node.
    pub(super) fn order(&mut self, node: usize, token: Token) {
        let Some(order) = self.operator.orders.get(&token) else { return };
        let programs = self.programs(node);
        let Some(machine) = &mut self.nodes[node].machine else {
            self.operator.orders.remove(&token);
            return;
        };
        let input = match order.operator_request.clone() {
            OperatorRequest::Change(change) => {
                ReplicaInput::ChangeMembership { plan: change.into(), waiter: token }
            }
            OperatorRequest::Transfer(to) => ReplicaInput::TransferLeader { to, waiter: token },
            OperatorRequest::Raise(to) => ReplicaInput::RaiseLevel { to, programs, waiter: token },
        };
        machine.inbox.push_back(input);
        self.checkers.operator_requested(node, token, order.operator_request.clone());
        self.wake_soon(node);
    }

    /// Consumes a response to the operator, and returns any other.
    pub(super) fn answer_operator(
        &mut self,
        token: Token,
        answer: Outcome<Response>,
    ) -> Option<Outcome<Response>> {
        let Some(order) = self.operator.orders.remove(&token) else { return Some(answer) };
        let checked = self.checkers.granted(token, &answer);
        self.check(checked);
        let Order { task: number, serial, operator_request, .. } = order;
        self.trace.line(self.now, || format!("{operator_request:?} is answered: {answer:?}"));
        let transfers = matches!(operator_request, OperatorRequest::Transfer(_));
        if let OperatorRequest::Raise(_) = operator_request {
            self.counts.levels_raised += u64::from(answer.is_ok());
            self.counts.raises_refused +=
                u64::from(matches!(answer, Err(Fault::ChangeRefused { .. })));
        }
        match (&answer, transfers) {
            _ if matches!(operator_request, OperatorRequest::Raise(_)) => {}
            (Ok(_), true) => self.counts.handed_over += 1,
            (Ok(_), false) => self.counts.changes_done += 1,
            (Err(Fault::ChangeRefused { .. }), true) => self.counts.handovers_refused += 1,
            (Err(Fault::ChangeRefused { .. }), false) => self.counts.changes_refused += 1,
            (Err(Fault::OutcomeUnknown { .. }), _) => self.counts.changes_unknown += 1,
            (Err(_), _) => {}
        }
        if self.random.chance(ANSWERS_LOST) {
            return None;
        }
        let pause = PAUSE.draw(&mut self.random);
        if transfers && answer.is_ok() {
            self.operator.tasks.remove(&number);
        } else if self.operator.tasks.get(&number).is_some_and(|task| task.serial == serial) {
            self.schedule(pause, Event::Task { number, serial });
        }
        None
    }

    /// Returns whether a majority of every possible membership keeps its synced data if `change` is made and the disk
    /// of `lost` is destroyed.
    pub(super) fn is_survivable(
        &self,
        change: Option<&MembershipChange>,
        lost: Option<usize>,
    ) -> bool {
        let mut possible = self.checkers.possible_memberships();
        let changes: Vec<_> = self.operator.changes().chain(change).collect();
        // Any subset of the changes may be applied, in any order.
        for _ in 0..=changes.len() {
            for at in 0..possible.len() {
                let settled = possible[at].leave_joint().unwrap_or_else(|_| possible[at].clone());
                let next = changes.iter().filter_map(|change| settled.changed_by(change).ok());
                let next: Vec<_> = next.chain([settled.clone()]).collect();
                for membership in next {
                    if !possible.contains(&membership) {
                        possible.push(membership);
                    }
                }
            }
        }
        let is_whole = |id: NodeId| {
            let node = position(id);
            lost != Some(node)
                && self.nodes.get(node).is_some_and(|it| it.lifecycle == Lifecycle::Intact)
        };
        possible.iter().all(|membership| decides(membership, is_whole))
    }

    /// Replaces every lost member with a new node, or removes it if there is none.
    pub(super) fn begin_repairs(&mut self, timeout: u64) {
        let membership = self.checkers.membership().1.clone();
        let lost: Vec<_> =
            membership.nodes().keys().copied().filter(|id| self.is_lost(*id)).collect();
        let mut members = Members::default();
        for id in lost {
            let mut random = self.random.branch();
            members.leave.insert(id);
            if membership.is_voter(id) {
                members.vote.extend(self.take_spare(&mut random));
            }
        }
        if !members.leave.is_empty() {
            let random = self.random.branch();
            self.pursue_goal(Goal::Members(members), random, self.now + timeout);
        }
    }
}

//! The world of a run: nodes, network, clients, faults and checkers, driven by one queue of events.
//!
//! Time is in microseconds and jumps from event to event. An event acts on one node or client and schedules others;
//! ties are broken in scheduling order. The world stops at the first violation and keeps it in [`World::failure`].
//!
//! Scenarios use the public methods to start and crash nodes, cut links, and run until a condition holds. `driver` runs
//! the nodes, `clients` the clients, and `faults` injects the faults.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use kv_replica::{OpenError, ReplicaInput, ReplicaStatus};
use kv_state::identity::IdentityError;
use lsm_store::vfs::{CrashPolicy, MemVfs};
use raft_core::{Micros, RoleKind};

use super::calls::{Reply, Waiting};
use super::checkers::{Checked, Checkers};
use super::clients::Client;
use super::coverage::Counts;
use super::decisions::Withheld;
use super::event::Event;
use super::guests::Guests;
use super::lasting::Samples;
use super::network::Network;
use super::node::{Clock, Lifecycle, Node, Opened, Token, bootstrap, node_id};
use super::operator::Operator;
use super::plan::Plan;
use super::random::Random;
use super::snapshots::SnapshotWork;
use super::trace::Trace;
use super::watchers::{EventOrder, Watcher};
use super::{Options, Sabotage, disk};
use crate::history::History;

/// The event limit, beyond which a run counts as stuck in a loop.
const EVENTS_MAX: u64 = 20_000_000;

/// An event with its time.
#[derive(Debug)]
struct Scheduled {
    at: u64,
    number: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// The complete state of a simulation.
#[derive(Debug)]
pub struct World {
    pub(super) plan: Plan,
    pub(super) sabotage: Sabotage,
    pub(super) withheld: Withheld,
    pub(super) random: Random,
    pub(super) now: u64,
    queue: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    pub(super) clients: Vec<Client>,
    pub(super) watchers: Vec<Watcher>,
    pub(super) event_order: EventOrder,
    pub(super) guests: Option<Guests>,
    pub(super) samples: Samples,
    pub(super) operator: Operator,
    pub(super) waiting: BTreeMap<Token, Waiting>,
    /// The waiting writes that add data and reached a leader over its quota.
    pub(super) over_quota: BTreeSet<Token>,
    pub(super) tokens: u64,
    pub(super) attempts: u64,
    /// The requests of clients and their outcomes.
    pub history: History,
    /// The invariant checkers.
    pub checkers: Checkers,
    /// The event trace.
    pub trace: Trace,
    pub(super) counts: Counts,
    /// The first violation.
    pub failure: Option<String>,
    pub(super) faults_on: bool,
    /// Whether a node has refused to start because of a damaged table.
    pub(super) has_refused_rot: bool,
    /// Whether most members have known of damaged tables at the same time.
    pub(super) had_damaged_majority: bool,
    /// The earliest time and the lowest index at which a leader has logged each feature level.
    pub(super) raised_at: BTreeMap<u16, (u64, u64)>,
    /// The reply to [`World::post`].
    pub(super) probe: Option<Reply>,
    pub(super) probe_attempt: u64,
    /// The most writes that waited at one node at a time.
    pub waiting_writes_max: usize,
}

impl World {
    /// Creates a world whose nodes have not been started.
    #[must_use]
    pub fn new(mut plan: Plan, mut random: Random, options: &Options) -> Self {
        let all = plan.nodes + plan.spares;
        let lifecycle = |node| if node < plan.nodes { Lifecycle::Intact } else { Lifecycle::Spare };
        let mut nodes: Vec<_> =
            (0..all).map(|node| Node::new(node, lifecycle(node), random.any())).collect();
        if options.sabotage == Sabotage::ClocksBeyondDrift {
            let exact = raft_core::Leases { max_drift_ppm: 0, margin: Duration::ZERO };
            plan.raft.leases = Some(exact);
            for node in &mut nodes {
                node.clock.set_rate(0, *random.pick(&[500, 1_000, 2_500]));
            }
        }
        let mut network = Network::new(all, plan.network);
        for &(from, to, quality) in &plan.odd_links {
            network.set_usual(from, to, quality);
        }
        if let Some((node, bandwidth)) = plan.slow_link {
            network.set_bandwidth(node, Some(bandwidth));
        }
        let unapplied_max = plan.raft.max_unapplied_bytes;
        let checkers = Checkers::new(bootstrap(plan.nodes), all, options.invariants, unapplied_max);
        let trace = Trace::new(options.lines, options.print);
        Self {
            plan,
            sabotage: options.sabotage,
            withheld: options.withheld.clone(),
            random,
            now: 0,
            queue: BinaryHeap::new(),
            scheduled: 0,
            nodes,
            network,
            clients: Vec::new(),
            watchers: Vec::new(),
            event_order: EventOrder::default(),
            guests: None,
            samples: Samples::default(),
            operator: Operator::default(),
            waiting: BTreeMap::new(),
            over_quota: BTreeSet::new(),
            tokens: 0,
            attempts: 0,
            history: History::new(),
            checkers,
            trace,
            counts: Counts::default(),
            failure: None,
            faults_on: false,
            has_refused_rot: false,
            had_damaged_majority: false,
            raised_at: BTreeMap::new(),
            probe: None,
            probe_attempt: 0,
            waiting_writes_max: 0,
        }
    }

    /// Returns the time since the start, in microseconds.
    #[must_use]
    pub const fn now(&self) -> u64 {
        self.now
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the event counters so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let (locks_acquired, fenced_off) = self.locks();
        Counts {
            locks_acquired,
            fenced_off,
            terms_led: self.checkers.terms_led(),
            committed: self.checkers.committed(),
            memberships: self.checkers.memberships_committed(),
            truncations: self.checkers.truncations,
            messages_lost: self.network.lost,
            messages_doubled: self.network.doubled,
            overtakings: self.network.overtakings,
            ..self.counts.plus(&self.checkers.counts)
        }
    }

    /// Returns the network, to cut and restore links.
    pub const fn network_mut(&mut self) -> &mut Network {
        &mut self.network
    }

    /// Returns a node's disk.
    #[must_use]
    pub fn disk(&self, node: usize) -> &MemVfs {
        &self.nodes[node].disk
    }

    /// Records that a node's synced data was corrupted, so that it may halt or refuse to start.
    pub fn record_damage(&mut self, node: usize) {
        self.nodes[node].lifecycle = Lifecycle::Damaged;
    }

    /// Replaces the disk of a stopped node with an older copy, without the node's knowledge.
    pub fn put_back(&mut self, node: usize, copy: &MemVfs) {
        assert!(self.nodes[node].machine.is_none(), "node {node} is up");
        self.nodes[node].disk = copy.fork();
        self.nodes[node].lifecycle = Lifecycle::Damaged;
        self.nodes[node].is_old_copy = true;
    }

    /// Returns the reason if a node is out of service because it refused to start.
    #[must_use]
    pub fn refusal(&self, node: usize) -> Option<&str> {
        self.nodes[node].refusal.as_deref()
    }

    /// Multiplies the latency of a disk.
    pub fn set_disk_slowness(&mut self, node: usize, times: u64) {
        self.nodes[node].disk_slowness = times;
    }

    /// Returns the status of a running node.
    #[must_use]
    pub fn status(&self, node: usize) -> Option<ReplicaStatus> {
        self.nodes[node].machine.as_ref().map(|machine| machine.consensus.status())
    }

    /// Returns the running leader with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        (0..self.nodes.len())
            .filter_map(|node| Some((self.status(node)?, node)))
            .filter(|(status, _)| status.role == RoleKind::Leader)
            .max_by_key(|(status, _)| status.term)
            .map(|(_, node)| node)
    }

    /// Returns the nodes that run or may be started.
    #[must_use]
    pub fn in_service(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].lifecycle.is_in_service()).collect()
    }

    /// Starts every node that is down and can be started.
    pub fn start_all(&mut self) {
        for node in self.in_service() {
            if self.nodes[node].machine.is_none() {
                self.start(node);
            }
        }
    }

    /// Runs until `condition` holds or `micros` have passed. Returns whether it holds.
    pub fn run_until(&mut self, micros: u64, mut condition: impl FnMut(&Self) -> bool) -> bool {
        let deadline = self.now.saturating_add(micros);
        loop {
            if self.failure.is_some() {
                return false;
            }
            if condition(self) {
                return true;
            }
            if !self.step(deadline) {
                return condition(self);
            }
        }
    }

    /// Runs for `micros`.
    pub fn run_for(&mut self, micros: u64) {
        self.run_until(micros, |_| false);
    }

    /// Dispatches the next event if it is due by `deadline`, and otherwise advances time to the deadline.
    fn step(&mut self, deadline: u64) -> bool {
        if self.queue.peek().is_none_or(|Reverse(next)| next.at > deadline) {
            self.now = self.now.max(deadline);
            return false;
        }
        let Some(Reverse(Scheduled { at, event, .. })) = self.queue.pop() else { return false };
        self.now = self.now.max(at);
        let [kind, whom] = event.parts();
        self.trace.event(&[self.now, kind, whom]);
        let process = event.process();
        if self.trace.events() > EVENTS_MAX {
            self.fail(format!("the run does not end: {EVENTS_MAX} events"));
            return false;
        }
        self.dispatch(event);
        if let Some(node) = process {
            self.notice_damage(node);
        }
        true
    }

    fn dispatch(&mut self, event: Event) {
        if let Some(node) = event.process()
            && let Some(deferred) = &mut self.nodes[node].paused
        {
            deferred.push(event);
            return;
        }
        match event {
            Event::Wake { node, boot } => self.wake(node, boot),
            Event::Message { node, envelope } => self.receive(node, envelope),
            Event::LogWritten { node, boot } => self.log_written(node, boot),
            Event::DiskFull { node, boot } => self.recheck_space(node, boot),
            Event::Applied { node, boot } => self.applied(node, boot),
            Event::Fetched { node, boot, job } => self.fetched(node, boot, job),
            Event::Input { node, boot, input } => self.input(node, boot, *input),
            Event::Serve { node, boot, token } => self.serve(node, boot, token),
            Event::Request { node, call } => self.request(node, None, *call),
            Event::Forwarded { node, via, call } => self.request(node, Some(via), *call),
            Event::Returned { node, call, reply } => self.returned(node, *call, *reply),
            Event::Reply { call, reply } => self.reply(&call, *reply),
            Event::Lane { client, lane, serial } => self.lane(client, lane, serial),
            Event::Timeout { client, lane, attempt } => self.timeout(client, lane, attempt),
            Event::Watcher { number, serial } => self.watch(number, serial),
            Event::Admin { serial } => self.send_admin_change(serial),
            Event::Guest { serial } => self.send_guest_request(serial),
            Event::Audit => self.audit(),
            Event::Repair { node, boot } => self.repair(node, boot),
            Event::Compared { node, boot } => self.compare_speeds(node, boot),
            Event::Fault { planned } => self.fault(planned),
            Event::Wanted { planned } => self.begin_task(planned),
            Event::Task { number, serial } => self.task(number, serial),
            Event::Order { node, token } => self.order(node, token),
            Event::Snapshot { node, boot } => self.snapshot(node, boot),
            Event::SnapshotCall { node, snapshot_call } => {
                self.snapshot_work(node, SnapshotWork::Call(snapshot_call));
            }
            Event::SnapshotAnswer { node, boot, request_id, answer } => {
                self.snapshot_answer(node, boot, request_id, *answer);
            }
            Event::Start { node, boot } => {
                let Node { lifecycle, machine, .. } = &self.nodes[node];
                let may_start = machine.is_none() && lifecycle.is_in_service();
                if self.nodes[node].boot == boot && may_start {
                    self.start(node);
                }
            }
            Event::Resume { node } => self.resume(node),
            Event::HealNetwork => self.network.heal(),
            Event::HealDisk { node } => self.nodes[node].heal_disk(),
        }
    }

    /// Schedules an event after `delay` microseconds.
    pub(super) fn schedule(&mut self, delay: u64, event: Event) {
        self.scheduled += 1;
        let at = self.now.saturating_add(delay);
        self.queue.push(Reverse(Scheduled { at, number: self.scheduled, event }));
    }

    /// Records a violation, unless there is one already.
    pub fn fail(&mut self, what: String) {
        if self.failure.is_none() {
            self.trace.line(self.now, || format!("FAILED: {what}"));
            self.failure = Some(what);
        }
    }

    pub(super) fn check(&mut self, checked: Checked) {
        if let Err(what) = checked {
            self.fail(what);
        }
    }

    /// Starts a node that is down.
    pub fn start(&mut self, node: usize) {
        assert!(self.nodes[node].machine.is_none(), "node {node} is up");
        let (local, seed) = (self.random.between(1, 1 << 40), self.random.any());
        let rate = self.nodes[node].clock.rate_permille();
        self.nodes[node].clock = Clock::new(self.now, local, rate);
        self.nodes[node].boot += 1;
        self.nodes[node].faults_at_start = self.nodes[node].disk.faults_fired();
        self.counts.restarts += u64::from(self.nodes[node].boot > 1);
        self.nodes[node].started_at = self.now;
        self.install(node);
        match self.nodes[node].open(&self.plan, seed, self.now) {
            Ok(Opened { machine, entries, repaired }) => {
                let status = machine.consensus.status();
                let applied = machine.state_reader.applied();
                self.trace.event(&[19, node as u64, status.last_index.0, applied.state_hash]);
                self.trace.line(self.now, || {
                    format!(
                        "node {node} starts: term {} last {} commit {} applied {}",
                        status.term, status.last_index, status.commit_index, applied.index
                    )
                });
                let is_repaired = !repaired.is_empty();
                for damage in repaired {
                    self.trace.line(self.now, || format!("node {node}: {damage}"));
                }
                self.nodes[node].is_repaired |= is_repaired;
                self.counts.quarantines += u64::from(is_repaired && status.quarantine.is_some());
                let has_lost = is_repaired || std::mem::take(&mut self.nodes[node].is_old_copy);
                let checked = self.checkers.recovered(node, &entries, &status, applied, has_lost);
                self.check(checked);
                if is_repaired {
                    // The state may be rebuilt from scratch, below the level in IDENTITY.
                    self.nodes[node].level = applied.level;
                }
                self.check_level(node, &applied);
                self.nodes[node].machine = Some(machine);
                if status.is_whole {
                    self.is_whole(node);
                }
                self.watch_space(node);
                self.repair_after(node, 0);
                self.wake_soon(node);
            }
            // Power or the disk failed during startup: retry.
            Err(_) if self.nodes[node].disk.has_stopped() => self.lost_power_in_write(node),
            Err(_) if self.nodes[node].has_fired() => {
                let policy = *self.random.pick(&CrashPolicy::ALL);
                self.crash(node, policy);
                self.start_later(node);
            }
            Err(OpenError::Identity(IdentityError::Level { .. }) | OpenError::Apply(_))
                if self.is_outdated(node) =>
            {
                self.replace_program(node);
            }
            // The damage cannot be repaired, so the node is out of service.
            Err(error) if self.nodes[node].lifecycle == Lifecycle::Damaged => {
                self.trace.line(self.now, || format!("node {node} does not start: {error}"));
                self.counts.damage_found += 1;
                self.nodes[node].lifecycle = Lifecycle::Gone;
                self.nodes[node].refusal = Some(error.to_string());
            }
            // The only voter has lost records without which it cannot run.
            Err(OpenError::OnlyCopy { .. }) if self.nodes[node].is_rotten() => {
                self.trace.line(self.now, || format!("node {node} has lost the only copy"));
                self.has_refused_rot = true;
            }
            Err(error) => self.fail(format!("node {node} does not start: {error}")),
        }
    }

    /// Cuts the power of a node.
    pub fn crash(&mut self, node: usize, policy: CrashPolicy) {
        let seed = self.random.any();
        self.trace.line(self.now, || format!("node {node} loses power: {policy:?}"));
        self.write_in_part(node);
        self.stop(node);
        let taken = disk::crash(&self.nodes[node].disk, policy, seed);
        self.nodes[node].disk.clear_faults();
        self.counts.crashes += 1;
        self.counts.crashes_losing += u64::from(taken.lost);
        self.counts.torn_writes += u64::from(taken.torn);
    }

    /// Kills the process of a node. Its unsynced writes survive.
    pub fn kill(&mut self, node: usize) {
        self.trace.line(self.now, || format!("node {node} is killed"));
        self.write_in_part(node);
        self.stop(node);
        self.nodes[node].disk.kill();
        self.counts.kills += 1;
    }

    /// Ends the process of a node. Its peers may notice that their connections close.
    pub(super) fn stop(&mut self, node: usize) {
        for other in 0..self.nodes.len() {
            if other != node && self.nodes[node].machine.is_some() {
                self.break_connection(node, other);
            }
        }
        self.operator.forget(node);
        self.checkers.stopped(node);
        self.nodes[node].machine = None;
        self.nodes[node].lease = None;
        self.nodes[node].paused = None;
        self.nodes[node].boot += 1;
        let lost: Vec<_> = self
            .waiting
            .iter()
            .filter(|(_, waiting)| waiting.node == node)
            .map(|(&token, _)| token)
            .collect();
        for token in lost {
            let Some(waiting) = self.waiting.remove(&token) else { continue };
            // Half of the callers see the connection break; the others time out.
            if self.random.chance(500) {
                self.send_reply(node, waiting.via, waiting.call, Reply::ConnectionLost);
            }
        }
    }

    /// Breaks the connection from `from` to `to`, which `to` may notice after a delay.
    pub(super) fn break_connection(&mut self, from: usize, to: usize) {
        if self.nodes[to].machine.is_some() && self.random.chance(self.plan.breaks_noticed) {
            let delay = self.network.client_delay(&mut self.random);
            let boot = self.nodes[to].boot;
            let input = Box::new(ReplicaInput::PeerDisconnected(node_id(from)));
            self.schedule(delay, Event::Input { node: to, boot, input });
        }
    }

    /// Pauses a node. Its queues are kept and its clock keeps running.
    pub fn pause(&mut self, node: usize) {
        if self.nodes[node].machine.is_some() && self.nodes[node].paused.is_none() {
            self.trace.line(self.now, || format!("node {node} is paused"));
            self.nodes[node].paused = Some(Vec::new());
            self.counts.pauses += 1;
        }
    }

    /// Resumes a paused node and delivers its deferred events.
    pub fn resume(&mut self, node: usize) {
        let Some(deferred) = self.nodes[node].paused.take() else { return };
        self.trace.line(self.now, || format!("node {node} resumes"));
        // Connections are read in any order, so a late client request may precede an early peer message.
        let mixed = self.random.chance(500);
        for (order, event) in deferred.into_iter().enumerate() {
            let delay = if mixed { self.random.below(200) } else { order as u64 / 8 };
            // The reports of the node's own threads stay in order, and precede later ones.
            let is_own = matches!(event, Event::Input { .. });
            self.schedule(if is_own { 0 } else { delay }, event);
        }
    }

    /// Returns the local time of a node.
    pub(super) fn local(&self, node: usize) -> Micros {
        self.nodes[node].clock.read(self.now)
    }
}

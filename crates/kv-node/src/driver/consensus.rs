//! [`ConsensusDriver`]: feeds all input to the replica, and dispatches its output.
//!
//! ```text
//!  network ──► inbox ──► consensus ──► log inbox   ──► log thread: append, sync ──┐
//!                ▲           ├───────► apply inbox ──► apply thread ──────────────┤
//!                │           ├───────► fetch inbox ──► fetch thread ──────────────┤
//!                │           └───────► links, answers, reads                      │
//!                └──────────────────── notices ◄──────────────────────────────────┘
//! ```
//!
//! Every thread drains its inbox on each wake-up, so batches form under load without adding latency when idle.
//! A quick apply job runs inline if the apply thread is asleep (`apply.rs`).
//! Consensus never waits for another thread: its pushes always succeed, and the work in flight is bounded by its own
//! windows (unapplied bytes, at most four apply batches, and messages and bytes per peer).
//!
//! # Invariants
//! 1. Messages are sent before the log is written, so the leader's disk does not delay its followers (Raft thesis,
//!    §10.2.1). Consensus itself withholds messages that depend on durable state.
//! 2. After a failure, consensus accepts no more input, and waiting callers get an unknown outcome.

use std::{ops::ControlFlow, sync::Arc};

use kv_replica::{
    Consensus, Outputs, Plan, ReplicaInput, SetAside,
    pipeline::{Freshness, HeldWrites},
    takeover::Standing,
};
use kv_runtime::invariant;
use kv_telemetry::Telemetry;
use kv_types::{AdminRequest, AdminResponse, Fault, MemberChange, Outcome, Response};
use raft_core::{
    Envelope, LogIndex, MembershipChange, Message, Micros, NodeId, RoleKind, SnapshotMeta,
};
use raft_log::{FetchJob, LogJob};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    base::{
        driver_queue::{Driver, Step},
        inbox::{Inbox, Load},
        lifecycle::ServerFailure,
        local::LocalNode,
    },
    cluster::peers::PeerKeeper,
    driver::{
        apply::ApplyQueue, capacity::Capacity, elections::Elections, promotions::Promotions, roles,
        roll_call::RollCallDriver, snapshots::SnapshotWork, storage_events,
        storage_ids::StorageIds, storage_threads::StorageThreads,
    },
    handle::{
        ConsensusHandle,
        commit_delay::CommitDelay,
        pending::{Slot, Stage, Waiter},
        replica::Replica,
        work::{Work, misdirected},
    },
    read::gate::ReadGate,
};

/// The delay before a caller should check again whether a change is complete, in milliseconds.
const RETRY_AFTER_MS: u32 = 50;

/// The inboxes of the threads that consensus dispatches work to.
#[derive(Debug)]
pub(crate) struct Downstream {
    pub log: Arc<Inbox<LogJob>>,
    pub apply: Arc<ApplyQueue>,
    pub fetch: Arc<Inbox<FetchJob>>,
    pub snapshots: Arc<Inbox<SnapshotWork>>,
    /// Wakes the repair thread.
    pub repair: Arc<Inbox<()>>,
    /// The damaged files, until the node has recovered everything.
    pub set_aside: SetAside,
}

impl Downstream {
    /// Creates empty inboxes. Their threads are started later.
    pub(crate) fn new(set_aside: SetAside, repair: Arc<Inbox<()>>) -> Self {
        // No limits are needed, because the windows of consensus bound its output.
        Self {
            log: Arc::new(Inbox::new(Load::NONE, Load::NONE)),
            apply: Arc::new(ApplyQueue::new(Load::NONE, Load::NONE)),
            fetch: Arc::new(Inbox::new(Load::NONE, Load::NONE)),
            snapshots: Arc::new(Inbox::new(Load::NONE, Load::NONE)),
            repair,
            set_aside,
        }
    }
}

impl Drop for Downstream {
    /// Closes the inboxes, so that the other threads finish their queued work and exit.
    fn drop(&mut self) {
        self.log.close();
        self.apply.close();
        self.fetch.close();
        self.snapshots.close();
        self.repair.close();
    }
}

/// Consensus and the destinations of its output. `base::driver_queue` decides which thread runs it.
pub(crate) struct ConsensusDriver {
    local: Arc<LocalNode>,
    handle: Arc<ConsensusHandle>,
    telemetry: Arc<Telemetry>,
    gate: Arc<ReadGate>,
    capacity: Arc<Capacity>,
    consensus: Consensus<Waiter>,
    downstream: Downstream,
    peers: PeerKeeper,
    storage_ids: StorageIds,
    roll_call: RollCallDriver,
    promotions: Promotions,
    held: HeldWrites<Waiter>,
    freshness: Freshness,
    out: Outputs<Waiter>,
    /// Outgoing messages by peer, reused.
    outgoing: Vec<Vec<Envelope>>,
    reads: Vec<Waiter>,
    /// Requests for the metadata of a snapshot at an index.
    metas: Vec<(LogIndex, oneshot::Sender<Option<SnapshotMeta>>)>,
    /// The last deadline and its `Instant`. The conversion is cached because it reads two clocks and varies slightly,
    /// and an earlier result would force a substitute to wake the consensus thread.
    due: Option<(Micros, Option<Instant>)>,
    elections: Elections,
    ended: bool,
}

impl Driver for ConsensusDriver {
    type Work = Work;

    /// Runs one step. The first step also publishes the initial membership.
    fn step(&mut self, work: &mut Vec<Work>) -> Step {
        if self.ended {
            return Step::Stop;
        }
        self.consensus.set_usage(self.capacity.limited_usage());
        let is_reclaiming = || self.capacity.is_reclaiming(self.gate.applied().oldest_revision);
        self.held.release(self.local.clock.now(), &mut self.consensus, &is_reclaiming);
        for item in work.drain(..) {
            self.ended |= self.handle(item);
        }
        let now = self.local.clock.now();
        self.handle.record_step(now);
        if self.handle.role().leader.is_some()
            && self.freshness.begin_probe(now, !self.reads.is_empty())
        {
            self.reads.push(Waiter::Probe);
        }
        if !self.reads.is_empty() {
            let reads = std::mem::take(&mut self.reads);
            self.consensus.handle(now, ReplicaInput::Read(reads));
        }
        if now >= self.consensus.deadline() {
            self.consensus.handle(now, ReplicaInput::Timer);
        }
        let role = self.handle.role();
        if role.role == RoleKind::Leader {
            self.maintain_cluster(now);
        }
        self.roll_call.judge(now, &mut self.consensus);
        self.ended |= self.flush();
        *self.capacity.relief.lock() = self.consensus.relief(now);
        self.publish_data_age(now);
        self.roll_call.save(now, &self.consensus, self.ended);
        if self.ended {
            return Step::Stop;
        }
        let deadline = self.consensus.deadline();
        let due = match self.due {
            Some((same, due)) if same == deadline => due,
            Some(_) | None => self.local.clock.instant(deadline),
        };
        self.due = Some((deadline, due));
        let held = self.held.deadline(now).and_then(|due| self.local.clock.instant(due));
        Step::Continue(due.into_iter().chain(held).min())
    }
}

impl ConsensusDriver {
    /// Creates a driver for `consensus`.
    pub(crate) fn new(
        handles: &StorageThreads,
        mut consensus: Consensus<Waiter>,
        downstream: Downstream,
        peers: PeerKeeper,
        storage_ids: StorageIds,
        roll_call: RollCallDriver,
    ) -> Self {
        consensus.choose_history(handles.local.settings.load().chosen_history);
        Self {
            local: Arc::clone(&handles.local),
            handle: Arc::clone(&handles.consensus),
            telemetry: Arc::clone(&handles.telemetry),
            gate: Arc::clone(&handles.gate),
            capacity: Arc::clone(&handles.capacity),
            consensus,
            downstream,
            peers,
            storage_ids,
            roll_call,
            promotions: Promotions::new(),
            held: HeldWrites::new(Waiter::is_abandoned),
            freshness: Freshness::new(handles.local.heartbeat, handles.local.disk_stall),
            out: Outputs::new(),
            outgoing: Vec::new(),
            reads: Vec::new(),
            metas: Vec::new(),
            due: None,
            elections: Elections::default(),
            ended: false,
        }
    }

    /// Proposes the changes that a leader makes on its own: storage ids and promotions.
    fn maintain_cluster(&mut self, now: Micros) {
        let waiter = Waiter::Internal;
        let membership = self.peers.cluster().membership();
        let change = self.storage_ids.due(now, membership);
        // A quorum that depends on a full disk refuses writes.
        let with_space = || {
            let peers = self.consensus.peers().into_iter();
            peers.filter(|peer| !self.consensus.is_peer_full(peer.id)).collect()
        };
        let change = change.or_else(|| self.promotions.due(now, membership, with_space));
        if let Some(change) = change {
            self.consensus
                .handle(now, ReplicaInput::ChangeMembership { plan: change.into(), waiter });
        }
    }

    /// Publishes the age of the data, and passes on the reads that this node is slow to serve.
    fn publish_data_age(&mut self, now: Micros) {
        let (local, age) = (&self.local, &self.handle.data_age);
        let current_at = self.freshness.current_at(self.gate.applied().index);
        let lag = self.freshness.lag(now, &self.consensus);
        let is_cut_off =
            lag.unconfirmed_for > (2 * local.disk_stall).max(5 * local.election_timeout);
        age.publish(current_at, lag, is_cut_off);
        if lag.delays_reads
            && let Some(leader) = self.peers.handle().read_forwarder()
        {
            self.gate.take_forwardable().into_iter().for_each(|job| leader.send(local.node(), job));
        }
    }

    /// Collects and dispatches the outputs. Returns `true` after a fatal failure.
    fn flush(&mut self) -> bool {
        let now = self.local.clock.now();
        self.consensus.set_wall_clock(now, kv_runtime::unix_time());
        self.consensus.flush(now, &mut self.out);
        if self.out.needs_comparison {
            self.handle.comparison_requested.notify_one();
        }
        self.handle.set_durable_commit(self.consensus.durable_commit());
        if !self.metas.is_empty() {
            self.describe_snapshots();
        }
        self.dispatch()
    }

    /// Processes one item. Returns `true` if the thread must stop.
    fn handle(&mut self, item: Work) -> bool {
        let (now, node) = (self.local.clock.now(), self.local.node());
        match item {
            Work::Input(input) => self.consensus.handle(now, input),
            Work::Messages(batch) => {
                for message in batch {
                    if self.roll_call.admits(now, &mut self.consensus, &message) {
                        self.record_round_trip(&message);
                        self.elections.on_message(&message, &self.telemetry);
                        self.consensus.handle(now, ReplicaInput::Message(message));
                    }
                }
            }
            Work::Propose { proposals, deadline } if Instant::now() >= deadline => {
                for proposal in proposals {
                    proposal.waiter.answer(Err(Fault::Timeout { node }));
                }
            }
            Work::Propose { proposals, deadline } => {
                let dequeued = Instant::now();
                proposals.iter().for_each(|it| it.waiter.reached(Stage::Dequeued, dequeued));
                let timeout = deadline.saturating_duration_since(Instant::now());
                let is_reclaiming =
                    || self.capacity.is_reclaiming(self.gate.applied().oldest_revision);
                self.held.propose(now, &mut self.consensus, proposals, timeout, &is_reclaiming);
            }
            Work::Administer { slot, deadline, .. }
                if Instant::now() >= deadline || slot.is_abandoned() =>
            {
                slot.fill(Err(Fault::Timeout { node }));
            }
            Work::Administer { request, slot, deadline: _ } => self.administer(request, slot),
            // One read index serves all reads that wait now.
            Work::Read(job) => {
                job.reached(Stage::Dequeued, Instant::now());
                self.reads.push(Waiter::Read(job));
            }
            Work::RollCall(peer, work) => {
                self.roll_call.handle(now, &mut self.consensus, peer, work)
            }
            Work::SnapshotMeta { index, reply } => self.metas.push((index, reply)),
            Work::Connected { peer, address } => self.peers.connected(peer, address),
            Work::Disconnected(peer) => {
                if self.peers.disconnected(peer) {
                    self.elections.on_disconnected(peer);
                    self.consensus.handle(now, ReplicaInput::PeerDisconnected(peer));
                }
            }
            // The caller may have given up.
            Work::Status(reply) => {
                let status = self.consensus.status();
                let (peers, leases) = (self.consensus.peers(), self.consensus.leases());
                let commits = CommitDelay::of(&self.consensus, self.local.disk_stall);
                drop(reply.send(Replica { status, peers, leases, commits }));
            }
            // The caller may have ended.
            Work::RepairStatus(reply) => drop(reply.send(self.consensus.repair_status())),
            Work::HasCommitted(pos, reply) => _ = reply.send(self.consensus.has_committed(pos)),
            Work::Standing(peer, reply) => {
                let storage_id = self.local.hello.storage.map_or(0, |it| it.0);
                drop(reply.send(Standing::of(
                    &self.consensus,
                    storage_id,
                    &self.local.takeovers,
                    &peer,
                )));
            }
            Work::Stop => return true,
        }
        false
    }

    /// Responds to the requests for snapshot metadata whose index consensus knows to be applied.
    fn describe_snapshots(&mut self) {
        let applied = self.consensus.status().applied.index;
        for (index, reply) in self.metas.extract_if(.., |(index, _reply)| *index <= applied) {
            // The caller may have ended.
            drop(reply.send(self.consensus.snapshot_meta(index)));
        }
    }

    /// Submits an administrative request to consensus, unless it has already taken effect.
    fn administer(&mut self, request: AdminRequest, slot: Slot) {
        let (node, waiter) = (self.local.node(), Waiter::Write(slot));
        let role = self.handle.role();
        let leads = role.role == RoleKind::Leader;
        let input = match request {
            // A follower may have an old membership, and consensus refuses the change there anyway.
            AdminRequest::ChangeMembers { .. } if !leads => {
                ReplicaInput::ChangeMembership { plan: MembershipChange(Vec::new()).into(), waiter }
            }
            AdminRequest::ChangeMembers { changes } => match self.plan(&changes) {
                ControlFlow::Continue(plan) => ReplicaInput::ChangeMembership { plan, waiter },
                ControlFlow::Break(answer) => return waiter.answer(answer.map(Into::into)),
            },
            AdminRequest::TransferLeader { from: Some(from), to: None }
                if leads && from != node.get() =>
            {
                let response =
                    AdminResponse::HandedOver { leader: Some(node.get()), term: role.term.0 };
                return waiter.answer(Ok(Response::Admin(response).into()));
            }
            AdminRequest::TransferLeader { from: _, to } => {
                self.elections.on_transfer_request(role.term);
                ReplicaInput::TransferLeader { to: to.and_then(NodeId::new), waiter }
            }
            AdminRequest::RaiseLevel { to } => {
                let level = self.gate.applied().level.get();
                if to <= level {
                    let response = AdminResponse::LevelRaised { level };
                    return waiter.answer(Ok(Response::Admin(response).into()));
                }
                let programs = self.peers.cluster().programs();
                ReplicaInput::RaiseLevel { to, programs, waiter }
            }
            AdminRequest::KeepAlive { leases } => {
                ReplicaInput::KeepAlive { leases: Some(leases), waiter }
            }
            AdminRequest::Lease { lease } => ReplicaInput::LookUpLease { lease, waiter },
            AdminRequest::Leases => ReplicaInput::KeepAlive { leases: None, waiter },
            AdminRequest::Inspect { .. } | AdminRequest::AnnounceMisaddressed { .. } => {
                return waiter.answer(Err(misdirected()));
            }
            AdminRequest::Members
            | AdminRequest::Access
            | AdminRequest::AccessBackup
            | AdminRequest::LockKeys { .. }
            | AdminRequest::Stamps { .. }
            | AdminRequest::RevisionAt { .. }
            | AdminRequest::RecordBackup { .. }
            | AdminRequest::Backup(_)
            | AdminRequest::Space(_)
            | AdminRequest::Defragment => {
                let reason = "this request cannot be forwarded".to_owned();
                return waiter.answer(Err(Fault::BadInput { reason }));
            }
        };
        self.consensus.handle(self.local.clock.now(), input);
    }

    /// Returns the membership change to propose, or the response if there is nothing to propose.
    fn plan(&self, changes: &[MemberChange]) -> ControlFlow<Outcome<Response>, Plan> {
        let refused = |reason, retry_after_ms| {
            let node = self.local.node();
            ControlFlow::Break(Err(Fault::ChangeRefused { node, reason, retry_after_ms }))
        };
        let cluster = self.peers.cluster();
        match kv_replica::plan_with_attributes(cluster.membership(), changes) {
            Err(reason) => refused(reason, 0),
            Ok(plan) if !plan.change.0.is_empty() => ControlFlow::Continue(plan),
            Ok(_) if !cluster.is_settled() => {
                refused("that change is still under way".to_owned().into(), RETRY_AFTER_MS)
            }
            Ok(_) => ControlFlow::Break(Ok(Response::Admin(AdminResponse::Members {
                revision: self.gate.applied().revision,
                members: kv_replica::members(cluster.membership()),
            }))),
        }
    }

    /// Dispatches the outputs. Returns `true` after a fatal failure.
    fn dispatch(&mut self) -> bool {
        // Before sending, which may take a system call: a client may be waiting for these entries.
        self.out.apply.drain(..).for_each(|job| self.downstream.apply.push_inline(job));
        self.send();
        let out = &mut self.out;
        // After sending, because one of the messages may notify a removed node.
        if let Some(membership) = out.membership.take() {
            self.peers.follow(&membership);
            invariant!(
                membership
                    .membership
                    .nodes()
                    .keys()
                    .all(|id| *id == self.local.id || self.peers.cluster().peer(*id).is_some()),
                "a member has no link"
            );
        }
        if !out.log.is_empty() {
            self.downstream.log.push_all(out.log.drain(..));
        }
        if !out.fetch.is_empty() {
            self.downstream.fetch.push_all(out.fetch.drain(..));
        }
        if !out.snapshot.is_empty() {
            self.downstream.snapshots.push_all(out.snapshot.drain(..).map(SnapshotWork::Job));
        }
        for event in out.events.drain(..) {
            if event.leader.is_some() && event.leader != self.handle.role().leader {
                self.telemetry.metrics.leader_changes.add(1);
            }
            self.elections.on_role(&self.local, event);
            roles::publish(self.local.node(), &self.handle, event);
        }
        for (waiter, answer) in out.answers.drain(..) {
            match waiter {
                Waiter::Probe => self.freshness.finish_probe(self.local.clock.now(), None),
                Waiter::Write(_) | Waiter::Forwarded(_) | Waiter::Read(_) | Waiter::Internal => {
                    waiter.answer(answer)
                }
            }
        }
        for ready in out.reads_ready.drain(..) {
            for waiter in ready.waiters {
                match waiter {
                    Waiter::Read(job) => {
                        job.reached(Stage::Agreed, Instant::now());
                        self.gate.when_applied(ready.index, job);
                    }
                    Waiter::Probe => {
                        self.freshness.finish_probe(self.local.clock.now(), Some(ready.index))
                    }
                    Waiter::Write(slot) => drop(slot),
                    Waiter::Forwarded(_) | Waiter::Internal => {}
                }
            }
        }
        if let Some(is_recovered) = out.is_whole.take() {
            self.handle.set_recovered(is_recovered);
            storage_events::report_recovery(&self.local, is_recovered, &self.downstream.set_aside);
        }
        if let Some(failure) = out.fatal.take() {
            self.roll_call.on_failure(&failure);
            self.local.lifecycle.fail(ServerFailure::Replica(failure));
            return true;
        }
        false
    }

    /// Sends one batch per peer. If a link rejects its batch, the peer is reported as unreachable.
    fn send(&mut self) {
        if self.out.send.is_empty() {
            return;
        }
        let now = self.local.clock.now();
        let peers = self.peers.cluster().peers();
        self.outgoing.resize_with(peers.len(), Vec::new);
        for envelope in self.out.send.drain(..) {
            self.elections.on_message(&envelope, &self.telemetry);
            let to = envelope.to;
            if self.elections.begins_handover(&envelope) {
                self.elections.record_handover(&self.local, &self.consensus.status(), to);
            }
            let position = peers.binary_search_by_key(&to, |peer| peer.id).ok();
            match position.and_then(|position| self.outgoing.get_mut(position)) {
                Some(batch) => batch.push(envelope),
                // The peer was just added, or has been removed.
                None => self.consensus.handle(now, ReplicaInput::PeerUnreachable(to)),
            }
        }
        for (peer, batch) in peers.iter().zip(&mut self.outgoing) {
            let messages = batch.len() as u64;
            if messages > 0 && peer.link.send(std::mem::take(batch)).is_err() {
                *self.telemetry.metrics.send_failures.lock().entry(peer.id).or_default() +=
                    messages;
                self.consensus.handle(now, ReplicaInput::PeerUnreachable(peer.id));
            }
        }
    }

    fn record_round_trip(&self, message: &Envelope) {
        if let Message::AppendOk { echo, .. } = &message.msg
            && self.handle.is_leader()
            && message.term == self.handle.role().term
        {
            let took = self.local.clock.now().since(*echo);
            self.telemetry.metrics.record_round_trip(message.from, took);
        }
    }
}

//! [`Consensus`]: raft-core and the callers that wait for it.
//!
//! On top of the core, it assigns tickets to proposals and reads, stamps commands with cluster time, tracks the
//! waiter of each entry, logs ticks, schedules engine flushes, and converts rejections into client errors.
//!
//! Each concern keeps its state in a type of its own, in the file that handles it: `proposals`, `reads`, `leases`,
//! `lease_requests`, `upgrade`, `disk`, `purge` and `repair`. `effects` performs what the core asks for.
//!
//! Invariants:
//! 1. Every waiter is returned exactly once: with an outcome, in `reads_ready`, or with its entry in an [`ApplyJob`].
//! 2. Queues are bounded: waiters by count, and their bytes by the core. Messages are never retained.
//! 3. The proposals and the reads that arrived since the last flush form one batch each, so a thousand puts cost
//!    one allocation for their entries, one log write and one message per follower.

pub(crate) mod backlog;
mod cluster_clock;
mod disk;
mod effects;
mod errors;
mod flush_policy;
pub(crate) mod history;
mod internal_commands;
mod lease_requests;
mod leases;
mod linger;
mod pending;
mod proposals;
mod purge;
mod reads;
mod repair;
mod report;
pub(crate) mod status;
mod upgrade;
mod wall_clock;

use std::{sync::Arc, time::Duration};

use kv_state::{
    StateReader, command,
    jobs::{Applied, ApplyDone, ApplyJob},
    level::Level,
};
use kv_types::{AdminResponse, Fault, LeaseId, Outcome, Overload, Response};
use raft_core::{
    Effects, FetchFailed, Input, LogIndex, Membership, Micros, NodeId, Raft, RoleChange,
    SnapshotMeta, Ticket,
};
use raft_log::{FetchDone, FetchError, LogDone};

use self::{
    backlog::Backlog,
    cluster_clock::ClusterClock,
    disk::Disk,
    flush_policy::FlushPolicy,
    history::HistoryPolicy,
    lease_requests::{LeaseRequest, LeaseRequests},
    leases::LeaseKeeper,
    proposals::Proposals,
    purge::Purge,
    reads::Reads,
    repair::Repair,
    upgrade::Levels,
    wall_clock::WallClock,
};
use crate::{
    capacity::space::DiskReport,
    config::{HistoryConfig, StorageConfig},
    io::{Outputs, Proposal, ReplicaFailure, ReplicaInput},
    membership::changes::Changes,
    snapshot::{SnapshotJob, SnapshotNews},
};

pub use disk::Admission;

/// The retry delay suggested to callers when the node is overloaded.
const RETRY_AFTER_MS: u32 = 50;

/// The Raft core of one node and its waiting callers. Owned by one thread.
#[derive(Debug)]
pub struct Consensus<W> {
    node_id: NodeId,
    cluster_id: u128,
    raft: Raft,
    effects: Effects,
    clock: ClusterClock,
    wall_clock: WallClock,
    backlog: Backlog,
    flush_policy: FlushPolicy,
    history: HistoryPolicy,
    membership: Arc<Membership>,
    /// `None` until the effective membership is reported; then whether it was reported as committed.
    membership_reported: Option<bool>,
    role: RoleChange,
    role_changes: u64,
    applied: Applied,
    state: StateReader,
    next_ticket: u64,
    proposals: Proposals<W>,
    reads: Reads<W>,
    changes: Changes<W>,
    leases: LeaseKeeper,
    lease_requests: LeaseRequests<W>,
    levels: Levels<W>,
    disk: Disk,
    repair: Repair,
    purge: Option<Purge>,
    /// The latest time passed in.
    now: Micros,
    /// Administrative requests that the current flush has served.
    served: Vec<(W, Outcome<AdminResponse>)>,
    /// Callers to fail at the next flush.
    rejected: Vec<(W, Fault)>,
    /// The index of a snapshot that has files on disk but is not installed.
    received: Option<LogIndex>,
    /// The additional log to retain for the receivers of a snapshot, unless disk space is low.
    restore_allowance: u64,
    failure: Option<ReplicaFailure>,
    failure_reported: bool,
}

/// The arguments of [`Consensus::new`].
pub(crate) struct ConsensusParts {
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: u128,
    pub(crate) raft: Raft,
    pub(crate) membership: Arc<Membership>,
    pub(crate) waiting_proposals_max: usize,
    pub(crate) waiting_reads_max: usize,
    pub(crate) storage: StorageConfig,
    pub(crate) history: HistoryConfig,
    pub(crate) applied: Applied,
    pub(crate) state: StateReader,
    /// The entries above the applied index.
    pub(crate) backlog: Backlog,
    /// Bytes of the log between the engine's durable position and the applied index.
    pub(crate) replayed_bytes: u64,
    /// The index of a snapshot that an earlier process partially received.
    pub(crate) received: Option<LogIndex>,
    pub(crate) persist_stall: Duration,
    pub(crate) linger_max: Duration,
    pub(crate) newest_level: Level,
    /// The feature level that `IDENTITY` records.
    pub(crate) level: Level,
    /// Whether all data that was set aside has been recovered.
    pub(crate) is_recovered: bool,
}

impl<W> Consensus<W> {
    pub(crate) fn new(parts: ConsensusParts, now: Micros) -> Self {
        let ConsensusParts { node_id, cluster_id, mut raft, membership, storage, .. } = parts;
        let applied = parts.applied;
        upgrade::adopt_level(&mut raft, parts.level.max(applied.level));
        let mut flush_policy =
            FlushPolicy::new(storage.flush_log_bytes, storage.flush_idle, applied.durable);
        if parts.replayed_bytes > 0 {
            flush_policy.on_apply(now, applied.index, parts.replayed_bytes, true);
        }
        let status = raft.status();
        let role = RoleChange { role: status.role, term: status.ballot.term, leader: None };
        let quarantine = status.quarantine;
        Self {
            node_id,
            cluster_id,
            raft,
            effects: Effects::new(),
            clock: ClusterClock::new(),
            wall_clock: WallClock::default(),
            backlog: parts.backlog,
            flush_policy,
            history: HistoryPolicy::new(parts.history, &applied),
            membership,
            membership_reported: None,
            role,
            role_changes: 0,
            applied,
            state: parts.state,
            next_ticket: 0,
            proposals: Proposals::new(parts.waiting_proposals_max, parts.linger_max),
            reads: Reads::new(parts.waiting_reads_max),
            changes: Changes::new(),
            leases: LeaseKeeper::default(),
            lease_requests: LeaseRequests::new(),
            levels: Levels {
                newest: parts.newest_level,
                baseline_logged_in: None,
                raises: Vec::new(),
            },
            disk: Disk::new(parts.persist_stall),
            repair: Repair::new(quarantine, parts.is_recovered),
            purge: None,
            now,
            served: Vec::new(),
            rejected: Vec::new(),
            received: parts.received,
            restore_allowance: 0,
            failure: None,
            failure_reported: false,
        }
    }

    /// Processes one input. Never blocks, and produces no output until the next flush.
    ///
    /// `now` must be monotonic. Pass in all queued inputs first, since a heartbeat may be among them, then
    /// [`ReplicaInput::Timer`] if [`Consensus::deadline`] has passed. Then call [`Consensus::flush`].
    pub fn handle(&mut self, now: Micros, input: ReplicaInput<W>) {
        self.now = self.now.max(now);
        match input {
            ReplicaInput::Message(packet) => {
                if self.failure.is_none() && self.has_space_for(&packet) {
                    self.raft.step(now, Input::Message(packet));
                }
            }
            ReplicaInput::Propose(proposals) => {
                for proposal in proposals {
                    self.queue(proposal);
                }
            }
            ReplicaInput::Read(waiters) => {
                for waiter in waiters {
                    if self.reads.is_full() {
                        let overloaded = self.overloaded(Overload::ReadQueue);
                        self.rejected.push((waiter, overloaded));
                    } else {
                        self.reads.queued.push(waiter);
                    }
                }
            }
            ReplicaInput::Leases(news) => {
                news.into_iter().for_each(|news| self.leases.learn(now, news));
            }
            ReplicaInput::KeepAlive { leases, waiter } => {
                self.queue_lease_request(LeaseRequest {
                    leases,
                    listed: LeaseId::NONE..=LeaseId(u64::MAX),
                    arrived_at: now,
                    waiter,
                });
            }
            ReplicaInput::Timer => self.step(now, Input::Timer),
            ReplicaInput::LogDone(LogDone::Persisted { upto }) => {
                self.step(now, Input::Persisted { upto });
            }
            ReplicaInput::LogDone(LogDone::Failed { reason }) => {
                self.step(now, Input::PersistFailed);
                self.fail(ReplicaFailure::Log { reason });
            }
            ReplicaInput::ApplyDone(ApplyDone::Applied(applied)) => self.on_applied(now, applied),
            ReplicaInput::ApplyDone(ApplyDone::Failed { reason }) => {
                self.fail(ReplicaFailure::Apply { reason });
            }
            ReplicaInput::ApplyDone(ApplyDone::Damaged { reason }) => {
                self.fail(ReplicaFailure::Damaged { reason });
            }
            ReplicaInput::Space(space) => self.on_space(now, space),
            ReplicaInput::Quota(space) => self.disk.imposed_limit = space,
            ReplicaInput::Damaged(reason) => self.on_damage(reason),
            ReplicaInput::Fetched(done) => self.on_fetched(now, done),
            ReplicaInput::Snapshot(news) => self.on_snapshot(now, news),
            ReplicaInput::SnapshotMade(made) => self.restore_allowance = made.log_allowance(),
            ReplicaInput::LinkCongested(peer) => self.raft.link_congested(now, peer),
            ReplicaInput::PeerUnreachable(peer) => {
                self.step(now, Input::PeerUnreachable(peer));
            }
            ReplicaInput::PeerDisconnected(peer) => {
                self.step(now, Input::PeerDisconnected(peer));
            }
            ReplicaInput::RaiseLevel { to, programs, waiter } => {
                self.levels.raises.push(upgrade::Raise { to, programs, waiter });
            }
            ReplicaInput::TransferLeader { to, waiter } => {
                let ticket = self.ticket();
                self.changes.push(ticket, None, waiter);
                self.step(now, Input::TransferLeader { ticket, to });
            }
            ReplicaInput::LookUpLease { lease, waiter } => {
                let (leases, listed) = (None, lease..=lease);
                self.queue_lease_request(LeaseRequest { leases, listed, arrived_at: now, waiter });
            }
            ReplicaInput::ChangeMembership { plan, waiter } => {
                let ticket = self.ticket();
                self.changes.push(ticket, Some(plan.change.clone()), waiter);
                if self.failure.is_none() {
                    self.raft.change_membership(now, ticket, &plan.change, plan.attributes);
                }
            }
            ReplicaInput::Repair(report) => self.apply_remedies(now, report),
            ReplicaInput::PurgeLog => self.begin_purge(now),
            ReplicaInput::SlowForwarding(peer) => self.raft.report_slow_forwarding(now, peer),
            ReplicaInput::Compared { faster, is_busy } => {
                self.raft.report_comparison(now, faster, is_busy)
            }
        }
    }

    fn on_applied(&mut self, now: Micros, applied: Applied) {
        if applied.level != self.applied.level {
            upgrade::adopt_level(&mut self.raft, applied.level);
        }
        self.applied = applied;
        self.flush_policy.on_durable(applied.durable);
        self.history.observe(&applied);
        // A snapshot carries stamps from entries that were never in this log.
        self.clock.observe(now, applied.cluster_time_ms);
        self.backlog.on_applied(applied.index);
        self.step(now, Input::Applied { upto: applied.index });
        self.step(now, Input::StateDurable { upto: applied.durable });
    }

    /// Batches the pending work and appends the resulting outputs to `out`.
    pub fn flush(&mut self, now: Micros, out: &mut Outputs<W>) {
        self.now = self.now.max(now);
        out.needs_comparison = self.raft.take_comparison_request();
        if self.failure.is_none() {
            // From the live state, because a client's next write can arrive before the news of the apply that has raised it.
            self.raft.skip_to_term(now, self.state.counter_floors().term);
            self.propose_queued(now);
            self.read_queued(now);
            self.raft.set_restore_allowance(if self.disk.is_short {
                0
            } else {
                self.restore_allowance
            });
            self.leave_full_disk(now);
            self.continue_repair(now, out);
            self.continue_purge(now, out);
            self.raft.flush(now, &mut self.effects);
            let mut effects = std::mem::take(&mut self.effects);
            for effect in effects.drain() {
                self.perform(now, effect, out);
            }
            self.effects = effects;
            if self.proposals.queued.is_empty() {
                self.settle_quota();
            }
            self.respond_to_lease_requests();
            self.report_membership(out);
            self.report_recovered(out);
            self.fail_lost_proposals(out);
            if self.received.take_if(|at| *at <= self.applied.index).is_some() {
                out.snapshot.push(SnapshotJob::Clear);
            }
            if self.failure.is_none() && self.flush_policy.is_due(now) {
                out.apply.push(ApplyJob::Flush);
            }
        }
        if self.failure.is_some() {
            self.stop(out);
        }
        let served = self.served.drain(..).map(|(waiter, it)| (waiter, it.map(Response::Admin)));
        out.answers.extend(served.map(|(waiter, it)| (waiter, it.map(Into::into))));
        out.answers.extend(self.rejected.drain(..).map(|(waiter, error)| (waiter, Err(error))));
    }

    /// Returns when [`ReplicaInput::Timer`] is due.
    #[must_use]
    pub fn deadline(&self) -> Micros {
        if self.failure.is_some() {
            return Micros(u64::MAX);
        }
        [
            self.tick_at(),
            self.proposals.linger.deadline(),
            self.flush_policy.deadline(),
            self.purge_deadline(),
            self.leases.deadline(self.applied.index, &self.backlog),
        ]
        .into_iter()
        .flatten()
        .fold(self.raft.deadline(), Ord::min)
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn leases(&self) -> usize {
        self.leases.count()
    }

    /// Returns the Raft metadata for a snapshot at `index`, or `None` if this node does not have it.
    #[must_use]
    pub fn snapshot_meta(&self, index: LogIndex) -> Option<SnapshotMeta> {
        self.raft.snapshot_meta(index)
    }

    /// Checks the invariants that hold between any two calls. Intended for tests.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        self.raft.check_invariants();
        self.reads.check_count();
    }

    fn step(&mut self, now: Micros, input: Input) {
        if self.failure.is_none() {
            self.raft.step(now, input);
        }
    }

    /// Queues a single write, as [`ReplicaInput::Propose`] does for a batch.
    pub fn queue(&mut self, proposal: Proposal<W>) {
        // An invalid command must not enter the log: every node would halt on applying it.
        let refusal = if self.failure.is_some() {
            None
        } else if let Some(report) = DiskReport::decode(&proposal.command) {
            Some(self.on_disk_report(report))
        } else if let Some(full) = self.space_error_for(&proposal.command) {
            if matches!(full, Fault::Saturated { cause: Overload::Bandwidth, .. }) {
                self.proposals.shed_at = Some(self.now);
            }
            Some(full)
        } else if self.proposals.is_full() {
            Some(self.overloaded(Overload::WriteQueue))
        } else if self.leads_without_state() {
            Some(self.overloaded(Overload::Recovery))
        } else {
            let invalid = command::validate(proposal.command.clone()).err();
            invalid.map(|error| Fault::BadInput { reason: error.to_string() })
        };
        match refusal {
            Some(error) => self.rejected.push((proposal.waiter, error)),
            None => {
                self.disk.quota.admit(proposal.command.len());
                self.proposals.queued.push(proposal);
            }
        }
    }

    fn on_snapshot(&mut self, now: Micros, news: SnapshotNews) {
        let input = match news {
            SnapshotNews::Progress { id, at } => {
                self.received = Some(at);
                self.repair.is_donor_able = true;
                Input::SnapshotProgress { id, at }
            }
            SnapshotNews::Staged { id, meta, .. } => Input::SnapshotStaged { id, meta },
            SnapshotNews::Failed { id, .. } => Input::SnapshotFailed { id },
        };
        self.step(now, input);
    }

    fn on_fetched(&mut self, now: Micros, done: FetchDone) {
        let result = match done.result {
            Ok(entries) => Ok(entries),
            Err(FetchError::Unavailable) => Err(FetchFailed::Unavailable),
            Err(FetchError::Storage { reason }) => {
                self.fail(ReplicaFailure::Fetch { reason });
                return;
            }
            Err(FetchError::Damaged { reason }) => {
                self.fail(ReplicaFailure::Damaged { reason });
                return;
            }
        };
        self.step(now, Input::Fetched { id: done.id, result });
    }

    /// Returns the highest stamp in the log.
    fn logged_time_ms(&self) -> u64 {
        self.backlog.latest_ms().max(self.applied.cluster_time_ms)
    }

    /// Records a fatal failure. Only the first one is kept.
    fn fail(&mut self, failure: ReplicaFailure) {
        self.failure.get_or_insert(failure);
    }

    const fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }
}

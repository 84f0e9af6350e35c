//! [`Consensus`]: raft-core and the callers that wait for it.
//!
//! On top of the core, it assigns tickets to proposals and reads, stamps commands with cluster time, tracks the
//! waiter of each entry, logs ticks, schedules engine flushes, and converts rejections into client errors.
//!
//! Invariants:
//! 1. Every waiter is returned exactly once: in `answers`, in `reads_ready`, or with its entry in an [`ApplyJob`].
//! 2. Queues are bounded: waiters by count, and their bytes by the core. Messages are never retained.
//! 3. The proposals and the reads that arrived since the last flush form one batch each, so a thousand puts cost
//!    one allocation for their entries, one log write and one message per follower.

pub(crate) mod backlog;
mod batches;
mod cluster_clock;
mod disk;
mod errors;
mod flush_policy;
mod history;
mod internal_commands;
mod lease_requests;
mod leases;
mod pending;
mod reconfigure;
mod repair;
mod report;
pub(crate) mod status;
mod upgrade;
mod wall_clock;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use kv_state::{
    command,
    jobs::{Applied, ApplyDone, ApplyJob},
    level::{self, Level},
};
use kv_types::{AdminResponse, Response, WireError};
use raft_core::{
    Body, Effect, Effects, Entry, FetchFailed, Input, LogIndex, LogPos, Membership, Micros, NodeId,
    Outcome, Quarantine, Raft, RoleChange, RoleKind, SnapshotMeta, Ticket, codec,
};
use raft_log::{FetchDone, FetchError, FetchJob, LogDone, LogJob};

use self::{
    backlog::Backlog, cluster_clock::ClusterClock, flush_policy::FlushPolicy,
    history::HistoryPolicy, lease_requests::LeaseRequest, leases::LeaseKeeper, pending::Pending,
    repair::Repair, wall_clock::WallClock,
};
use crate::{
    capacity::{
        quota::Quota,
        space::{DiskReport, Space},
    },
    config::{HistoryConfig, StorageConfig},
    io::{ConsensusInput, Outputs, Proposal, ReadsReady, ReplicaFailure},
    membership::{
        changes::{self, Changes, InForce},
        named::Plan,
    },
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
    /// Proposals beyond this limit are rejected.
    waiting_proposals_max: usize,
    waiting_reads_max: usize,
    clock: ClusterClock,
    wall_clock: WallClock,
    /// The feature level at startup, which the state machine may still be replaying its way up to.
    level_at_start: Level,
    backlog: Backlog,
    flush_policy: FlushPolicy,
    history: HistoryPolicy,
    membership: Arc<Membership>,
    /// `None` until the effective membership is reported; then whether it was reported as committed.
    membership_reported: Option<bool>,
    role: RoleChange,
    role_changes: u64,
    applied: Applied,
    next_ticket: u64,
    /// Proposals that have not been passed to the core.
    queued: Vec<Proposal<W>>,
    queued_reads: Vec<W>,
    /// The time at which lingering proposals are due.
    lingers_until: Option<Micros>,
    linger_max: Duration,
    /// Batches passed to the core, whose outcome arrives with the next flush.
    proposed: VecDeque<(Ticket, Vec<(bool, W)>)>,
    /// Proposals that are in the log but not yet applied.
    pending: Pending<W>,
    reads: BTreeMap<Ticket, Vec<W>>,
    waiting_reads: usize,
    changes: Changes<W>,
    leases: LeaseKeeper,
    /// Lease requests received since the last flush.
    queued_lease_requests: Vec<LeaseRequest<W>>,
    /// Lease requests waiting for a quorum to confirm leadership.
    lease_requests: BTreeMap<Ticket, Vec<LeaseRequest<W>>>,
    confirmed_lease_requests: Vec<(LogIndex, LeaseRequest<W>)>,
    /// The highest feature level that this node supports.
    newest_level: Level,
    /// Feature levels to log, in order. The last level of a request carries its waiter.
    level_raises: Vec<(Level, Option<W>)>,
    /// The latest time passed in.
    now: Micros,
    /// The duration after which a log write counts as stalled.
    persist_stall: Duration,
    /// Set while the disk is too full for new entries.
    space: Option<Space>,
    /// The time at which a leader with a full disk next tries to transfer leadership.
    transfer_at: Option<Micros>,
    /// The last [`ConsensusInput::Quota`].
    imposed_limit: Option<Space>,
    quota: Quota,
    /// Followers with full disks, and when their reports expire.
    full_peers: BTreeMap<NodeId, (Micros, DiskReport)>,
    /// Whether disk space is low, in which case history is compacted early.
    is_short: bool,
    repair: Repair,
    quarantine: Option<Quarantine>,
    is_whole: bool,
    whole_reported: bool,
    /// Callers to fail at the next flush.
    rejected: Vec<(W, WireError)>,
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
    pub(crate) is_whole: bool,
}

impl<W> Consensus<W> {
    pub(crate) fn new(parts: ConsensusParts, now: Micros) -> Self {
        let ConsensusParts { node_id, cluster_id, raft, membership, storage, .. } = parts;
        let applied = parts.applied;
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
            waiting_proposals_max: parts.waiting_proposals_max,
            waiting_reads_max: parts.waiting_reads_max,
            clock: ClusterClock::new(),
            wall_clock: WallClock::default(),
            level_at_start: parts.level,
            backlog: parts.backlog,
            flush_policy,
            history: HistoryPolicy::new(parts.history, &applied),
            membership,
            membership_reported: None,
            role,
            role_changes: 0,
            applied,
            next_ticket: 0,
            queued: Vec::new(),
            queued_reads: Vec::new(),
            lingers_until: None,
            linger_max: parts.linger_max,
            proposed: VecDeque::new(),
            pending: Pending::new(),
            reads: BTreeMap::new(),
            waiting_reads: 0,
            changes: Changes::new(),
            leases: LeaseKeeper::default(),
            queued_lease_requests: Vec::new(),
            lease_requests: BTreeMap::new(),
            confirmed_lease_requests: Vec::new(),
            newest_level: parts.newest_level,
            level_raises: Vec::new(),
            now,
            persist_stall: parts.persist_stall,
            space: None,
            transfer_at: None,
            imposed_limit: None,
            quota: Quota::default(),
            full_peers: BTreeMap::new(),
            is_short: false,
            repair: Repair::default(),
            quarantine,
            is_whole: parts.is_whole,
            whole_reported: parts.is_whole,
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
    /// [`ConsensusInput::Timer`] if [`Consensus::deadline`] has passed. Then call [`Consensus::flush`].
    pub fn handle(&mut self, now: Micros, input: ConsensusInput<W>) {
        self.now = self.now.max(now);
        match input {
            ConsensusInput::Message(envelope) => {
                if self.has_space_for(&envelope) {
                    self.step(now, Input::Message(envelope));
                }
            }
            ConsensusInput::Propose(proposals) => {
                for proposal in proposals {
                    self.queue(proposal);
                }
            }
            ConsensusInput::Read(waiters) => {
                for waiter in waiters {
                    if self.waiting_reads() >= self.waiting_reads_max {
                        let overloaded = self.overloaded();
                        self.rejected.push((waiter, overloaded));
                    } else {
                        self.queued_reads.push(waiter);
                    }
                }
            }
            ConsensusInput::Leases(news) => {
                news.into_iter().for_each(|news| self.leases.learn(now, news));
            }
            ConsensusInput::KeepAlive { leases, waiter } => {
                self.queue_lease_request(LeaseRequest {
                    leases,
                    listed: 0..=u64::MAX,
                    arrived_at: now,
                    waiter,
                });
            }
            ConsensusInput::Timer => self.step(now, Input::Timer),
            ConsensusInput::LogDone(LogDone::Persisted { upto }) => {
                self.step(now, Input::Persisted { upto });
            }
            ConsensusInput::LogDone(LogDone::Failed { reason }) => {
                self.step(now, Input::PersistFailed);
                self.fail(ReplicaFailure::Log { reason });
            }
            ConsensusInput::ApplyDone(ApplyDone::Applied(applied)) => {
                if applied.level != self.applied.level {
                    self.leases.on_level(now, applied.level);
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
            ConsensusInput::ApplyDone(ApplyDone::Failed { reason }) => {
                self.fail(ReplicaFailure::Apply { reason });
            }
            ConsensusInput::ApplyDone(ApplyDone::Damaged { reason }) => {
                self.fail(ReplicaFailure::Damaged { reason });
            }
            ConsensusInput::Space(space) => self.on_space(now, space),
            ConsensusInput::Quota(space) => self.imposed_limit = space,
            ConsensusInput::Damaged(reason) => self.on_damage(reason),
            ConsensusInput::Fetched(done) => self.on_fetched(now, done),
            ConsensusInput::Snapshot(news) => self.on_snapshot(now, news),
            ConsensusInput::SnapshotMade(made) => self.restore_allowance = made.log_allowance(),
            ConsensusInput::LinkCongested(peer) => self.raft.link_congested(now, peer),
            ConsensusInput::PeerUnreachable(peer) => {
                self.step(now, Input::PeerUnreachable(peer));
            }
            ConsensusInput::PeerDisconnected(peer) => {
                self.step(now, Input::PeerDisconnected(peer));
            }
            ConsensusInput::ChangeMembership { change, waiter } => {
                self.change_membership(now, Plan { change, attributes: Vec::new() }, waiter);
            }
            ConsensusInput::RaiseLevel { to, programs, waiter } => {
                self.raise_level(to, &programs, waiter);
            }
            ConsensusInput::TransferLeader { to, waiter } => {
                let ticket = self.ticket();
                self.changes.push(ticket, None, waiter);
                self.step(now, Input::TransferLeader { ticket, to });
            }
        }
    }

    /// Batches the pending work and appends the resulting outputs to `out`.
    pub fn flush(&mut self, now: Micros, out: &mut Outputs<W>) {
        self.now = self.now.max(now);
        if self.failure.is_none() {
            self.propose_queued(now);
            self.read_queued(now);
            self.raft.set_restore_allowance(if self.is_short { 0 } else { self.restore_allowance });
            self.retry_transfer(now);
            self.continue_repair(now, out);
            self.raft.flush(now, &mut self.effects);
            let mut effects = std::mem::take(&mut self.effects);
            for effect in effects.drain() {
                self.perform(now, effect, out);
            }
            self.effects = effects;
            if self.queued.is_empty() {
                self.settle_quota();
            }
            self.respond_to_lease_requests(out);
            self.report_membership(out);
            self.report_whole(out);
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
        out.answers.extend(self.rejected.drain(..).map(|(waiter, error)| (waiter, Err(error))));
    }

    /// Returns when [`ConsensusInput::Timer`] is due.
    #[must_use]
    pub fn deadline(&self) -> Micros {
        if self.failure.is_some() {
            return Micros(u64::MAX);
        }
        [
            self.tick_at(),
            self.lingers_until,
            self.flush_policy.deadline(),
            self.leases.deadline(self.applied.index),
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
        let reads: usize = self.reads.values().map(Vec::len).sum();
        assert!(
            reads == self.waiting_reads,
            "{reads} reads are waiting, but {} are counted",
            self.waiting_reads
        );
    }

    fn step(&mut self, now: Micros, input: Input) {
        if self.failure.is_none() {
            self.raft.step(now, input);
        }
    }

    /// Queues a single write, as [`ConsensusInput::Propose`] does for a batch.
    pub fn queue(&mut self, proposal: Proposal<W>) {
        // An invalid command must not enter the log: every node would halt on applying it.
        let refusal = if self.failure.is_some() {
            None
        } else if let Some(report) = DiskReport::decode(&proposal.command) {
            Some(self.on_disk_report(report))
        } else if let Some(full) = self.space_error_for(&proposal.command) {
            Some(full)
        } else if self.waiting_proposals() >= self.waiting_proposals_max
            || self.leads_without_state()
        {
            Some(self.overloaded())
        } else {
            match command::validate(proposal.command.clone()) {
                Ok(level) => level::check(self.node_id.get(), level, self.applied.level).err(),
                Err(error) => Some(WireError::BadInput { reason: error.to_string() }),
            }
        };
        match refusal {
            Some(error) => self.rejected.push((proposal.waiter, error)),
            None => {
                self.quota.admit(proposal.command.len());
                self.queued.push(proposal);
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

    fn perform(&mut self, now: Micros, effect: Effect, out: &mut Outputs<W>) {
        match effect {
            Effect::Persist(write) => {
                if let Some(from) = write.truncate_from {
                    self.backlog.truncate(from);
                }
                self.backlog.append(&write.append);
                self.backlog.on_committed(write.commit_hint);
                out.log.push(LogJob::Write(write));
            }
            Effect::Send(envelope) => out.send.push(envelope),
            Effect::Apply(entries) => self.apply(now, entries, out),
            Effect::FetchLog { id, purpose, lo, hi, max_bytes } => {
                out.fetch.push(FetchJob { id, purpose, lo, hi, max_bytes });
            }
            Effect::ReadReady { ticket, index } => {
                let requests = self.lease_requests.remove(&ticket).unwrap_or_default();
                self.confirmed_lease_requests.extend(requests.into_iter().map(|it| (index, it)));
                let waiters = self.take_read(ticket);
                if !waiters.is_empty() {
                    out.reads_ready.push(ReadsReady { index, waiters });
                }
            }
            Effect::Reply { ticket, outcome } => self.on_outcome(ticket, outcome, out),
            Effect::Role(change) => self.on_role(now, change, out),
            Effect::MembershipEffective(membership) => {
                self.membership = membership;
                self.membership_reported = None;
            }
            Effect::Removed { at } => self.fail(ReplicaFailure::Removed { at }),
            Effect::Fatal(error) => self.fail(ReplicaFailure::Consensus(error)),
            Effect::CompactLog { upto } => out.log.push(LogJob::Compact { upto }),
            Effect::Quarantine { seq, quarantine } => {
                self.quarantine = quarantine;
                out.log.push(LogJob::Quarantine { seq, quarantine });
            }
            Effect::InstallSnapshot { seq, ballot, meta, .. } => {
                self.pass_over_pending();
                self.backlog.on_snapshot(meta.pos.index);
                out.log.push(LogJob::Install { seq, ballot, meta });
            }
            Effect::FetchSnapshot { id, from, at_least } => {
                out.snapshot.push(SnapshotJob::Fetch { id, from, at_least });
            }
            Effect::DiscardSnapshot { id } => out.snapshot.push(SnapshotJob::Discard { id }),
            Effect::AdoptSnapshot { at } => {
                self.pass_over_pending();
                out.apply.push(ApplyJob::Adopt { at });
            }
        }
    }

    /// Fails the waiters of the pending entries, which a snapshot may keep from being applied individually.
    fn pass_over_pending(&mut self) {
        let unknown = self.outcome_unknown();
        let passed_over = self.pending.take_all();
        self.rejected.extend(passed_over.into_iter().map(|waiter| (waiter, unknown.clone())));
        self.received = None;
    }

    /// Returns the highest stamp in the log.
    fn logged_time_ms(&self) -> u64 {
        self.backlog.latest_ms().max(self.applied.cluster_time_ms)
    }

    fn apply(&mut self, now: Micros, entries: Arc<[Entry]>, out: &mut Outputs<W>) {
        let Some(last) = entries.last() else { return };
        let bytes: usize = entries.iter().map(codec::encoded_len).sum();
        let has_writes = entries.iter().any(|entry| match &entry.body {
            Body::Command(body) => !command::is_tick(body),
            Body::Noop | Body::Config(_) => false,
        });
        self.flush_policy.on_apply(now, last.pos.index, bytes as u64, has_writes);
        let (waiters, superseded) = self.pending.take(&entries);
        for waiter in superseded {
            let error = self.not_leader(self.role.leader);
            self.rejected.push((waiter, error));
        }
        out.apply.push(ApplyJob::Entries { entries, waiters });
    }

    /// Reports a membership when it takes effect, and again when it is committed.
    fn report_membership(&mut self, out: &mut Outputs<W>) {
        if self.membership_reported == Some(true) {
            return;
        }
        let status = self.raft.status();
        let (at, is_committed) = (status.membership_at, status.membership_at <= status.commit);
        if self.membership_reported != Some(is_committed) {
            self.membership_reported = Some(is_committed);
            let membership = Arc::clone(&self.membership);
            out.membership = Some(InForce { membership, at, is_committed });
        }
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, out: &mut Outputs<W>) {
        match outcome {
            Outcome::Appended { first, count } => {
                let Some(waiters) = self.take_proposed(ticket) else { return };
                self.leases.logged(first.index);
                // Internal commands have no waiters.
                assert!(
                    waiters.is_empty() || waiters.len() == count as usize,
                    "{count} entries were appended for {} callers",
                    waiters.len()
                );
                // This node may have appended entries in an earlier term and lost them, all within one flush.
                let error = self.outcome_unknown();
                for waiter in self.pending.take_from(first.index) {
                    self.rejected.push((waiter, error.clone()));
                }
                for (at, (return_previous, waiter)) in (0_u64..).zip(waiters) {
                    let index = LogIndex(first.index.0 + at);
                    let pos = LogPos { term: first.term, index };
                    self.pending.push(pos, return_previous, waiter);
                }
            }
            Outcome::Rejected(reject) => {
                if let Some(requested) = self.changes.take(ticket) {
                    let specific =
                        changes::refusal(requested.change.as_ref(), reject, &self.raft.status());
                    let error = specific.unwrap_or_else(|| self.rejection(reject));
                    self.rejected.push((requested.waiter, error));
                    return;
                }
                self.wall_clock.forget();
                let error = self.rejection(reject);
                for (_previous, waiter) in self.take_proposed(ticket).into_iter().flatten() {
                    self.rejected.push((waiter, error.clone()));
                }
                for waiter in self.take_read(ticket) {
                    self.rejected.push((waiter, error.clone()));
                }
                for request in self.lease_requests.remove(&ticket).unwrap_or_default() {
                    self.rejected.push((request.waiter, error.clone()));
                }
            }
            // `fail_lost_proposals` handles the callers whose entries are in the log.
            Outcome::Unknown => {
                let error = self.outcome_unknown();
                if let Some(requested) = self.changes.take(ticket) {
                    self.rejected.push((requested.waiter, error.clone()));
                }
                for (_previous, waiter) in self.take_proposed(ticket).into_iter().flatten() {
                    self.rejected.push((waiter, error.clone()));
                }
            }
            Outcome::Done => {
                let Some(requested) = self.changes.take(ticket) else { return };
                let status = self.raft.status();
                let response = match requested.change {
                    Some(_complete) => AdminResponse::Members {
                        revision: self.applied.revision,
                        members: changes::members(status.membership),
                    },
                    None => AdminResponse::HandedOver {
                        leader: status.leader.map(NodeId::get),
                        term: status.ballot.term.0,
                    },
                };
                out.answers.push((requested.waiter, Ok(Response::Admin(response))));
            }
        }
    }

    fn on_role(&mut self, now: Micros, change: RoleChange, out: &mut Outputs<W>) {
        let newly_leads = change.role == RoleKind::Leader
            && (self.role.role != RoleKind::Leader || self.role.term != change.term);
        if newly_leads {
            self.wall_clock.forget();
            let leadership = self.clock.start_leading(now, self.logged_time_ms());
            self.leases.lead(leadership, self.applied.level);
        } else if change.role != RoleKind::Leader {
            self.clock.stop_leading();
            self.leases.stop_leading();
        }
        self.role_changes += u64::from(change.role != self.role.role);
        self.role = change;
        out.events.push(change);
    }

    /// Records a fatal failure. Only the first one is kept.
    fn fail(&mut self, failure: ReplicaFailure) {
        self.failure.get_or_insert(failure);
    }

    const fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    fn take_proposed(&mut self, ticket: Ticket) -> Option<Vec<(bool, W)>> {
        let at = self.proposed.iter().position(|(proposed, _waiters)| *proposed == ticket)?;
        self.proposed.remove(at).map(|(_ticket, waiters)| waiters)
    }

    fn take_read(&mut self, ticket: Ticket) -> Vec<W> {
        let waiters = self.reads.remove(&ticket).unwrap_or_default();
        self.waiting_reads -= waiters.len();
        waiters
    }

    fn waiting_proposals(&self) -> usize {
        let proposed: usize = self.proposed.iter().map(|(_ticket, waiters)| waiters.len()).sum();
        self.queued.len() + proposed + self.pending.len()
    }

    const fn waiting_reads(&self) -> usize {
        self.queued_reads.len() + self.waiting_reads
    }
}

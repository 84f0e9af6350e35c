//! A machine that has an id: its replica, its roll call, and its side of discovery.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kv_node::Promotions;
use kv_node::discovery::{Query, Reply, View, changes_for};
use kv_replica::roll_call::{Call, CallOutcome, Marks, RollCall, Verdict};
use kv_replica::{
    HistoryConfig, InForce, Outputs, Parts, Proposal, ReplicaConfig, ReplicaFailure, ReplicaInput,
    ReplicaStatus, StorageConfig, kept, plan_with_attributes,
};
use kv_state::command;
use kv_state::jobs::ApplyJob;
use kv_state::level::Level;
use kv_state::limits::Limits;
use kv_types::{Request, Response};
use lsm_store::Executor;
use raft_core::{
    Envelope, LogIndex, Membership, Message, Micros, NodeId, Quarantine, RoleKind, Term,
};
use raft_log::LogJob;

use super::{DATA_DIR, Event, Fleet, Pid, Process, url};
use crate::sim::{get, put};

/// The key of a write, or `None` for a membership change.
type Waiter = Option<u64>;

/// A process with an id.
#[derive(Debug)]
pub(super) struct Member {
    parts: Parts<Waiter>,
    roll_call: RollCall,
    promotions: Promotions,
    /// The last membership that it knows to be committed, and its index.
    committed: (Arc<Membership>, LogIndex),
    /// The log jobs whose write is in progress.
    unwritten: Vec<LogJob>,
    timer_at: u64,
    /// The time of the next call to each peer.
    calls_at: BTreeMap<NodeId, u64>,
    was_quarantined: bool,
}

impl Member {
    pub(super) fn status(&self) -> ReplicaStatus {
        self.parts.consensus.status()
    }

    pub(super) const fn id(&self) -> NodeId {
        self.parts.identity.node_id
    }

    const fn cluster(&self) -> u128 {
        self.parts.identity.cluster_id
    }

    pub(super) fn knows_removed(&self, id: NodeId) -> bool {
        self.committed.0.is_removed(id)
    }

    /// Returns whether its state has the write of `key`.
    pub(super) fn has(&self, key: u64) -> bool {
        let Request::Get(request) = get(&key.to_string()) else { unreachable!("it is a get") };
        matches!(self.parts.state_reader.get(&request), Ok(Response::Value { found: Some(_), .. }))
    }
}

impl Fleet {
    pub(super) fn open(&mut self, at: usize, cluster_id: u128, node_id: NodeId) {
        let config = ReplicaConfig {
            progress: Arc::default(),
            node_id,
            cluster_id,
            initial_membership: Membership::unknown(),
            raft: raft_core::Config { quarantine: true, ..raft_core::Config::default() },
            limits: Limits::default(),
            history: HistoryConfig::default(),
            newest_level: Level::NEWEST,
            storage: StorageConfig {
                log_segment_bytes: 16 << 10,
                memtable_bytes: 64 << 10,
                block_cache_bytes: 1 << 20,
                ..StorageConfig::default()
            },
        };
        let (disk, dir, now) =
            (self.machines[at].disk.clone(), Path::new(DATA_DIR), Micros(self.now));
        let vfs = Arc::new(disk.clone());
        let parts =
            match kv_replica::open(vfs, dir, &config, Executor::Inline, self.random.any(), now) {
                Ok(parts) => parts,
                Err(error) => return self.fail(format!("machine {at} does not open: {error}")),
            };
        self.log(|| format!("machine {at} starts as node {node_id} with {:?}", parts.report.last));
        self.machines[at].process = Process::Member(Box::new(Member {
            roll_call: RollCall::open(&disk, dir, &parts.consensus, self.random.any(), now),
            promotions: Promotions::default(),
            committed: (Arc::new(Membership::unknown()), LogIndex(0)),
            unwritten: Vec::new(),
            timer_at: 0,
            calls_at: BTreeMap::new(),
            was_quarantined: parts.consensus.status().quarantine == Some(Quarantine::ROLLED_BACK),
            parts,
        }));
        self.drive(at);
    }

    /// Runs one step of the consensus thread, after its inputs.
    pub(super) fn drive(&mut self, at: usize) {
        let (now, pid, mut out) = (Micros(self.now), self.pid(at), Outputs::new());
        let Some(member) = self.member_mut(at) else { return };
        let consensus = &mut member.parts.consensus;
        if now >= consensus.deadline() {
            consensus.handle(now, ReplicaInput::Timer);
        }
        let status = consensus.status();
        if status.role == RoleKind::Leader
            && let Some(change) =
                member.promotions.due(now, &status.membership, || consensus.peers())
        {
            consensus
                .handle(now, ReplicaInput::ChangeMembership { plan: change.into(), waiter: None });
        }
        match member.roll_call.judge(now, consensus, raft_core::Config::default().election_min) {
            Some(Verdict::Keep(reason)) => return self.keep_copy(at, &reason),
            Some(Verdict::Halt(halted)) => return self.halt(at, &halted),
            None => consensus.flush(now, &mut out),
        }
        let (marks, deadline) = (member.roll_call.take_due(now, consensus), consensus.deadline().0);
        if let Some(InForce { membership, at, is_committed: true }) = out.membership.take() {
            member.committed = (membership, at);
        }
        let begins_write = member.unwritten.is_empty() && !out.log.is_empty();
        member.unwritten.append(&mut out.log);
        let is_rolled_back = status.quarantine == Some(Quarantine::ROLLED_BACK);
        let is_detected = is_rolled_back && !member.was_quarantined;
        member.was_quarantined = is_rolled_back;
        if member.timer_at <= now.0 || deadline < member.timer_at {
            member.timer_at = deadline;
            self.schedule(deadline.saturating_sub(now.0).min(u64::MAX / 2), pid, Event::Timer);
        }
        if begins_write {
            self.deliver(pid, Event::LogWritten);
        }
        if let Some(marks) = marks {
            self.schedule(self.delay_max, pid, Event::MarksWritten(marks));
        }
        if is_detected {
            self.log(|| format!("machine {at} finds that it was rolled back"));
            self.counts.rollbacks_detected += 1;
            if !self.machines[at].was_rolled_back {
                self.fail(format!("F5: machine {at} is quarantined, but has lost nothing"));
            }
        }
        self.perform(at, &status, out);
    }

    fn perform(&mut self, at: usize, status: &ReplicaStatus, out: Outputs<Waiter>) {
        let (now, cluster, id) = (Micros(self.now), status.cluster_id, status.node_id);
        for change in out.events.iter().filter(|it| it.role == RoleKind::Leader) {
            self.log(|| format!("machine {at} leads term {}", change.term));
            let checked = self.ledger.leads(cluster, change.term, id);
            self.check(checked);
        }
        for envelope in out.send {
            if let Some(to) = self.host_of(cluster, envelope.to).filter(|to| self.accepts(*to, at))
            {
                self.deliver(self.pid(to), Event::Message(envelope));
            }
        }
        let has_jobs = !out.apply.is_empty() || !out.fetch.is_empty();
        for job in out.apply {
            if let ApplyJob::Entries { entries, .. } = &job {
                let checked =
                    entries.iter().try_for_each(|it| self.ledger.applied(cluster, id, it));
                self.check(checked);
            }
            let Some(Member { parts, .. }) = self.member_mut(at) else { return };
            let (done, answers) = parts.applier.handle(job);
            parts.consensus.handle(now, ReplicaInput::ApplyDone(done));
            self.acknowledged
                .extend(answers.iter().filter_map(|(key, it)| key.filter(|_| it.is_ok())));
        }
        let Some(Member { parts, .. }) = self.member_mut(at) else { return };
        for job in out.fetch {
            parts.consensus.handle(now, ReplicaInput::Fetched(parts.log_reader.handle(job)));
        }
        match out.fatal {
            Some(ReplicaFailure::Removed { .. }) => self.restart_removed(at),
            Some(failure) => self.fail(format!("F4: machine {at} halts: {failure}")),
            None if has_jobs => self.drive(at),
            None => {}
        }
    }

    /// Ends the run. An image that has recovered can look outdated again, to a peer that is restored later.
    fn halt(&mut self, at: usize, halted: &kv_replica::Halted) {
        let images = self.machines.iter().filter(|it| it.was_rolled_back).count();
        if images <= self.listed / 2 {
            self.fail(format!("F4: machine {at}: {halted}"));
        }
        self.has_halted = true;
    }

    /// Restarts a member that keeps a copy of its data, since it cannot tell that its peer's rollback has lost nothing.
    fn keep_copy(&mut self, at: usize, reason: &kept::Reason) {
        self.log(|| format!("machine {at} keeps a copy: {}", reason.text));
        let requested = kept::request_copy(&self.machines[at].disk, Path::new(DATA_DIR), reason);
        self.check(requested.map_err(|error| error.to_string()));
        self.stop(at);
        self.deliver(self.pid(at), Event::Start { is_removed: false });
    }

    fn restart_removed(&mut self, at: usize) {
        self.log(|| format!("machine {at} learns that its node was removed"));
        self.stop(at);
        self.deliver(self.pid(at), Event::Start { is_removed: true });
    }

    /// Lets the member on `at` ask a listed machine whether it was removed, if it knows no members.
    pub(super) fn check_removal(&mut self, at: usize) {
        let member = self.member(at).filter(|it| it.status().membership.nodes().is_empty());
        let Some((cluster, id)) = member.map(|it| (it.cluster(), it.id())) else { return };
        let to = (self.now / super::TICK) as usize % self.listed;
        let is_reached = !self.is_cut(at, to) && !self.is_cut(to, at);
        let reply = self.describe_or_admit(to, &Query::default()).filter(|_| is_reached);
        if reply.is_some_and(|it| it.removal_of(cluster, id).is_some()) {
            self.restart_removed(at);
        }
    }

    /// Returns the machine on which a node runs.
    fn host_of(&self, cluster: u128, id: NodeId) -> Option<usize> {
        let is_host = |it: &Member| (it.cluster(), it.id()) == (cluster, id);
        (0..self.listed).find(|at| self.member(*at).is_some_and(is_host))
    }

    /// Returns whether the member on `to` accepts a connection from the one on `from`.
    pub(super) fn accepts(&self, to: usize, from: usize) -> bool {
        let Some((listener, dialler)) = self.member(to).zip(self.member(from)) else {
            return false;
        };
        listener.cluster() == dialler.cluster()
            && !listener.knows_removed(dialler.id())
            && !dialler.knows_removed(listener.id())
            && !self.is_cut(from, to)
    }

    pub(super) fn on_message(&mut self, at: usize, envelope: Envelope) {
        let now = Micros(self.now);
        let Some(member) = self.member_mut(at) else { return };
        if member.roll_call.admits(now, &mut member.parts.consensus, &envelope) {
            member.parts.consensus.handle(now, ReplicaInput::Message(envelope));
            self.drive(at);
        }
    }

    pub(super) fn on_log_written(&mut self, at: usize) {
        let now = Micros(self.now);
        let Some(member) = self.member_mut(at) else { return };
        let done = member.parts.log_writer.handle(std::mem::take(&mut member.unwritten));
        member.parts.consensus.handle(now, ReplicaInput::LogDone(done));
        self.drive(at);
    }

    pub(super) fn on_marks_written(&mut self, at: usize, marks: &Marks) {
        let written = marks.write(&self.machines[at].disk, Path::new(DATA_DIR));
        self.check(written.map_err(|error| error.to_string()));
    }

    /// Returns the ids that the member on `at` dials, with their machines: those of its membership, and those that dial it.
    fn links(&self, at: usize) -> Vec<(NodeId, usize)> {
        let Some(member) = self.member(at) else { return Vec::new() };
        let membership = member.status().membership;
        let listed = membership.attributes().iter().filter_map(|(id, attributes)| {
            Some((*id, (0..self.listed).find(|to| attributes.peer_urls == [url(*to)])?))
        });
        let inbound = (0..self.listed).filter(|from| self.accepts(at, *from)).filter_map(|from| {
            let peer = self.member(from)?;
            let dials = peer.status().membership.contains(member.id());
            (dials && !membership.contains(peer.id())).then(|| (peer.id(), from))
        });
        listed.chain(inbound).filter(|(id, _)| *id != member.id()).collect()
    }

    /// Dials the peers of the member on `at`, and makes the calls that are due.
    pub(super) fn dial(&mut self, at: usize) {
        let (now, from) = (self.now, self.pid(at));
        for (peer, to) in self.links(at) {
            let is_reached = !self.is_cut(at, to) && !self.is_cut(to, at);
            if let (Process::Seeking(seeking), true) = (&mut self.machines[to].process, is_reached)
            {
                seeking.on_contact(now, at);
            }
            let Some(member) = self.member_mut(at) else { return };
            if member.calls_at.get(&peer).is_none_or(|due| *due <= now) {
                member.calls_at.insert(peer, u64::MAX);
                let call = member.roll_call.call(&member.parts.consensus, peer);
                self.deliver(self.pid(to), Event::Call { from, id: peer, call });
            }
        }
    }

    pub(super) fn on_call(&mut self, to: Pid, from: Pid, id: NodeId, call: Call) {
        let Some(caller) =
            self.member(from.at).map(Member::id).filter(|_| self.pid(from.at) == from)
        else {
            return;
        };
        let (now, is_heard) = (Micros(self.now), !self.is_cut(to.at, from.at));
        let is_accepted = self.pid(to.at) == to && self.accepts(to.at, from.at);
        let mut outcome = CallOutcome::Failed;
        if let Some(member) = self.member_mut(to.at) {
            if is_accepted && member.id() == id {
                let response = member.roll_call.respond(now, &member.parts.consensus, caller, call);
                outcome = if is_heard { CallOutcome::Responded(response) } else { outcome };
                self.drive(to.at);
            } else if member.knows_removed(caller) && is_heard {
                // The refusal in the handshake.
                let msg = Message::Removed { at: member.committed.1 };
                let envelope = Envelope { from: id, to: caller, term: Term(0), msg };
                self.deliver(from, Event::Message(envelope));
            }
        }
        self.deliver(from, Event::CallEnded { id, outcome });
    }

    pub(super) fn on_call_ended(&mut self, at: usize, peer: NodeId, outcome: CallOutcome) {
        let now = Micros(self.now);
        let Some(member) = self.member_mut(at) else { return };
        let pause = member.roll_call.finish_call(now, &mut member.parts.consensus, peer, outcome);
        member.calls_at.insert(peer, now.after(pause).0);
        self.drive(at);
    }

    /// Replies to the query of a machine without an id.
    pub(super) fn describe_or_admit(&mut self, at: usize, query: &Query) -> Option<Reply> {
        let (member, now) = (self.member(at)?, Micros(self.now));
        let (status, (committed, committed_at)) = (member.status(), member.committed.clone());
        let is_running = |id: NodeId| {
            let host = self.host_of(status.cluster_id, id);
            host.is_some_and(|to| to == at || self.accepts(to, at) && !self.is_cut(to, at))
        };
        let Some(application) = &query.application else {
            let is_settled = committed == status.membership && !committed.is_joint();
            return Some(Reply::Member(View {
                cluster_id: status.cluster_id,
                leader: status.leader,
                is_authoritative: status.role == RoleKind::Leader && is_settled,
                membership: (*committed).clone(),
                membership_at: committed_at.0,
                started: committed.nodes().keys().copied().collect(),
                running: committed.nodes().keys().copied().filter(|id| is_running(*id)).collect(),
                admits_standbys: true,
                takeovers: Default::default(),
                is_pristine: status.term == Term(0),
                etcd_import: None,
                etcd_origin: Default::default(),
            }));
        };
        let plan = changes_for(&status.membership, application, is_running).and_then(|changes| {
            plan_with_attributes(&status.membership, &changes).map_err(|it| it.to_string())
        });
        let outcome = plan.map(|plan| {
            if let Some(member) = self.member_mut(at).filter(|_| !plan.change.0.is_empty()) {
                member
                    .parts
                    .consensus
                    .handle(now, ReplicaInput::ChangeMembership { plan, waiter: None });
            }
        });
        self.drive(at);
        Some(Reply::Admitted(outcome))
    }

    /// Proposes the write of a new key at every machine that takes itself to be the leader.
    pub(super) fn write(&mut self) {
        for at in 0..self.listed {
            self.serial += 1;
            let (key, now) = (self.serial, Micros(self.now));
            let leader = self.member_mut(at).filter(|it| it.status().role == RoleKind::Leader);
            let (Some(leader), Request::Write(write)) = (leader, put(&key.to_string(), "")) else {
                continue;
            };
            let (command, waiter) = (command::encode(&write), Some(key));
            let proposal = Proposal { command, return_previous: false, waiter };
            leader.parts.consensus.handle(now, ReplicaInput::Propose(vec![proposal]));
            self.drive(at);
        }
    }
}

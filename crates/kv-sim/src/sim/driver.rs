//! The server's threads as events: consensus, the log writer and the applier of each node.
//!
//! ```text
//!   message, request, report ──► inbox ──(consensus latency)──► Wake: handle*, flush ──► outputs
//!   log jobs ──► queue ──(log latency)──► LogWritten: LogWriter::handle ──(report latency)──► inbox
//!   apply jobs ──► queue ──(apply latency)──► Applied: Applier::handle ──(report latency)──► inbox
//! ```
//!
//! A job is executed atomically once its latency has elapsed, so an earlier crash finds it undone. A crash within a
//! write is simulated by stopping the disk at one of its calls. More time passes before consensus gets the report.
//!
//! The driver keeps the contract in the documentation of `raft-core`, and uses all the freedom that it leaves: inboxes
//! are handled in parts with flushes in between, log jobs are split, and fetches overtake each other.

use kv_replica::{Outputs, ReplicaFailure, ReplicaInput};
use kv_state::command::{self, Operation};
use kv_state::jobs::{ApplyDone, ApplyJob};
use kv_state::level::Level;
use kv_state::limits::Limits;
use kv_types::{Fault, Success};
use lsm_store::vfs::CrashPolicy;
use raft_core::{Body, Entry, RoleKind, Term};
use raft_log::{FetchJob, LogDone, LogJob};

use super::Sabotage;
use super::calls::Caller;
use super::event::Event;
use super::node::{Lifecycle, Node, Token};
use super::plan::Span;
use super::snapshots::SnapshotWork;
use super::tamper::{skip_commands, skip_compares};
use super::world::World;

/// A crash within a log write hits one of this many calls. Most writes make two, and more if they start a segment.
const WRITE_CALLS_MAX: u64 = 4;

/// The retry interval for a full disk or a stalled applier, in microseconds.
const FULL_DISK: u64 = 100_000;

/// How often the log records its durable position on disk, per thousand writes.
const NOTED: u64 = 50;

/// The time for which a compaction counts as freeing space, in microseconds.
const RECLAIM_TIME: u64 = 500_000;

/// The microseconds that a comparison of speeds takes.
const COMPARISON_TIME: u64 = 1_200_000;

impl World {
    /// Schedules a wakeup of consensus for a new input.
    pub(super) fn wake_soon(&mut self, node: usize) {
        let latency = self.plan.consensus_latency.draw(&mut self.random);
        self.wake_within(node, latency);
    }

    fn wake_within(&mut self, node: usize, delay: u64) {
        let at = self.now.saturating_add(delay);
        let boot = self.nodes[node].boot;
        let Some(machine) = &mut self.nodes[node].machine else { return };
        if machine.wake_at.is_none_or(|wake_at| wake_at > at) {
            machine.wake_at = Some(at);
            self.schedule(delay, Event::Wake { node, boot });
        }
    }

    /// Lets consensus handle its inbox, or a part of it, and its timer.
    pub(super) fn wake(&mut self, node: usize, boot: u64) {
        let now = self.now;
        let local = self.local(node);
        let Some(machine) = self.machine(node, boot) else { return };
        // This wakeup was superseded by an earlier one.
        if machine.wake_at.is_none_or(|wake_at| wake_at > now) {
            return;
        }
        machine.wake_at = None;
        let mut left = machine.inbox.len();
        let is_over_quota = self.measure_usage(node);
        self.release_writes(node, boot, is_over_quota);
        if left > 1 && self.random.chance(self.plan.partial_inbox) {
            left = self.random.index(left) + 1;
        }
        for _ in 0..left {
            let Some(machine) = self.machine(node, boot) else { return };
            let Some(input) = machine.inbox.pop_front() else { break };
            if let ReplicaInput::KeepAlive { leases: Some(leases), .. } = &input {
                let is_stalled = now < self.nodes[node].apply_stalled_until;
                self.counts.renewals_in_stall += u64::from(is_stalled && self.checkers.leads(node));
                self.checkers.renewal_arrived(node, leases, local);
            }
            // A leader that is handing over leaves the refusal to the core. Flush before a timer can end the transfer.
            let must_refuse = is_over_quota && self.expect_refusals(node, &input);
            if let ReplicaInput::Propose(proposals) = input {
                self.propose(node, proposals);
            } else if let Some(machine) = self.machine(node, boot) {
                machine.consensus.handle(local, input);
            }
            if self.random.chance(self.plan.flush_between) || must_refuse {
                self.flush(node, boot);
            }
        }
        let Some(machine) = self.machine(node, boot) else { return };
        if machine.inbox.is_empty() && local >= machine.consensus.deadline() {
            machine.consensus.handle(local, ReplicaInput::Timer);
        }
        self.flush(node, boot);
        let Some(machine) = self.machine(node, boot) else { return };
        if machine.inbox.is_empty() {
            let deadline = machine.consensus.deadline();
            let deadline = machine.held.deadline(local).map_or(deadline, |held| held.min(deadline));
            let due = self.nodes[node].clock.when(deadline);
            self.wake_within(node, due.saturating_sub(now));
        } else {
            self.wake_soon(node);
        }
    }

    /// Reports to a slow leader which nodes have much faster links to a quorum. A real node measures that.
    pub(super) fn compare_speeds(&mut self, leader: usize, boot: u64) {
        let (local, count) = (self.local(leader), self.nodes.len());
        let link = |from, to| self.network.bandwidth(from, to).unwrap_or(u64::MAX);
        let bandwidth = |node: usize| {
            let peers = (0..count).filter(|peer| ![node, leader].contains(peer));
            let mut links = Vec::from_iter(peers.map(|it| link(node, it).min(link(it, node))));
            links.sort_unstable();
            links.into_iter().rev().take(count / 2).min().unwrap_or(0)
        };
        let faster = (0..count).filter(|node| bandwidth(*node) / 4 >= bandwidth(leader));
        let faster = faster.map(|node| self.nodes[node].id).collect();
        let Some(machine) = self.machine(leader, boot) else { return };
        machine.consensus.handle(local, ReplicaInput::Compared { faster, is_busy: false });
    }

    pub(super) fn machine(&mut self, node: usize, boot: u64) -> Option<&mut super::node::Machine> {
        let node = &mut self.nodes[node];
        if node.boot == boot { node.machine.as_mut() } else { None }
    }

    pub(super) fn flush(&mut self, node: usize, boot: u64) {
        let local = self.local(node);
        let Some(machine) = self.machine(node, boot) else { return };
        let mut outputs = std::mem::take(&mut machine.outputs);
        // The wall clocks are as different as the local ones, so a new leader's may be far behind.
        machine.consensus.set_wall_clock(
            local,
            std::time::Duration::from_micros(local.0) + std::time::Duration::from_secs(1 << 30),
        );
        machine.consensus.flush(local, &mut outputs);
        machine.consensus.check_invariants();
        let status = machine.consensus.status();
        if outputs.needs_comparison {
            self.schedule(COMPARISON_TIME, Event::Compared { node, boot });
        }
        self.trace.event(&[
            20,
            status.term.0,
            status.last_index.0,
            status.commit_index.0,
            status.applied.index.0,
        ]);
        for change in outputs.events.drain(..) {
            self.trace.line(self.now, || {
                format!("node {node} is {:?} in term {}", change.role, change.term)
            });
            self.counts.elections += u64::from(change.role == RoleKind::Candidate);
            if change.role != RoleKind::Leader && self.checkers.leads(node) {
                self.network.drop_queued(node);
            }
            let checked = self.checkers.role(node, change.role, change.term.0);
            self.check(checked);
        }
        if status.role == RoleKind::Leader {
            self.record_decisions(node, status.term, &outputs.log);
        }
        for job in &outputs.log {
            let checked = match job {
                LogJob::Write(op) => self.checkers.write(node, op, status.applied.index.0),
                LogJob::Install { seq, ballot, meta } => {
                    self.counts.snapshots_installed += 1;
                    self.checkers.install(node, *seq, *ballot, meta)
                }
                LogJob::Compact { upto } => {
                    self.counts.compactions += 1;
                    if let Some(machine) = &mut self.nodes[node].machine {
                        machine.compacted = upto.index;
                    }
                    self.checkers.compact(node, *upto)
                }
                LogJob::Quarantine { seq, .. } => self.checkers.quarantine(node, *seq),
                LogJob::Roll => {
                    self.counts.log_purges += 1;
                    Ok(())
                }
            };
            self.check(checked);
        }
        self.check_bounds(node, &status);
        let committed = self.checkers.committed();
        let checked = self.checkers.status(node, &status);
        self.check(checked);
        self.nodes[node].lease = status.lease_until.map(|until| (status.term, until));
        if self.checkers.committed() > committed {
            self.check_leases(node, status.term);
        }
        self.outputs(node, boot, &mut outputs);
        if let Some(machine) = self.machine(node, boot) {
            machine.outputs = outputs;
        }
    }

    /// Records a leader's decisions to expire leases and to raise the feature level.
    fn record_decisions(&mut self, node: usize, term: Term, jobs: &[LogJob]) {
        for job in jobs {
            let LogJob::Write(op) = job else { continue };
            for Entry { pos, body } in op.append.iter().filter(|entry| entry.pos.term == term) {
                let Body::Command(body) = body else { continue };
                let Ok((_, command)) = command::decode_stamped(body.clone()) else { continue };
                match command.operation {
                    Operation::EndLeases { .. } => {
                        let Node { clock, machine: Some(machine), .. } = &self.nodes[node] else {
                            continue;
                        };
                        let applied = machine.state_reader.applied().index;
                        self.checkers.decided(*pos, applied, self.now, clock);
                    }
                    Operation::RaiseLevel { level, .. } => {
                        let first = self.raised_at.entry(level).or_insert((self.now, u64::MAX));
                        first.1 = first.1.min(pos.index.0);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Checks I17 after `node` has committed in `term`: no leader of an earlier term still holds a read lease.
    fn check_leases(&mut self, node: usize, term: Term) {
        let serves = |it: &Node| {
            it.lease.is_some_and(|(of, until)| of < term && it.clock.read(self.now) < until)
        };
        if let Some(other) = self.nodes.iter().position(serves)
            && self.checkers.enabled()
        {
            self.fail(format!(
                "I17: node {node} commits in term {term} while node {other} has a lease of an earlier one"
            ));
        }
    }

    /// Checks I22: the queues are bounded.
    fn check_bounds(&mut self, node: usize, status: &kv_replica::ReplicaStatus) {
        self.waiting_writes_max = self.waiting_writes_max.max(status.waiting_proposals);
        if status.waiting_proposals > Limits::default().queue
            || status.waiting_reads > self.plan.raft.max_waiting_reads
        {
            self.fail(format!(
                "I22: {} writes and {} reads wait at node {node}",
                status.waiting_proposals, status.waiting_reads
            ));
        }
    }

    fn outputs(&mut self, node: usize, boot: u64, outputs: &mut Outputs<Token>) {
        for mut job in outputs.apply.drain(..) {
            if let ApplyJob::Adopt { at } = &job {
                let checked = self.checkers.adopt(node, *at);
                self.check(checked);
            }
            if let ApplyJob::Entries { entries, waiters } = &mut job {
                let checked = self.checkers.apply(node, entries);
                self.check(checked);
                // Only entries without a waiter, or the applier itself would notice.
                let unwatched = node == 0 && waiters.is_empty();
                match self.sabotage {
                    Sabotage::SkipOneApply if unwatched => skip_commands(entries),
                    Sabotage::SkipCompares => skip_compares(entries),
                    Sabotage::BranchWithoutLevel if self.nodes[node].program > Level::NEWEST => {
                        skip_compares(entries);
                    }
                    _ => {}
                }
                for waiter in waiters {
                    if let Some(waiting) = self.waiting.get_mut(&waiter.waiter) {
                        waiting.applying = Some((waiter.index.0, waiter.return_previous));
                    }
                }
            }
            if let Some(machine) = self.machine(node, boot) {
                machine.apply_queue.push_back(job);
            }
        }
        if let Some(machine) = self.machine(node, boot) {
            machine.log_queue.extend(outputs.log.drain(..));
        }
        for packet in outputs.send.drain(..) {
            self.send(node, packet);
        }
        for job in outputs.fetch.drain(..) {
            self.counts.fetches += 1;
            let delay = self.disk_time(node, self.plan.fetch_latency);
            self.schedule(delay, Event::Fetched { node, boot, job });
        }
        for job in outputs.snapshot.drain(..) {
            self.snapshot_work(node, SnapshotWork::Job(job));
        }
        for ready in outputs.reads_ready.drain(..) {
            for token in ready.waiters {
                let Some(waiting) = self.waiting.get(&token) else {
                    self.fail(format!("I26: {token:?} at node {node} is ready to be read twice"));
                    continue;
                };
                let checked = self.checkers.read_ready(node, ready.index.0, waiting.call.floor);
                self.check(checked);
                if let Some(machine) = self.machine(node, boot) {
                    machine.reads.push((ready.index, token));
                }
            }
        }
        self.serve_reads(node, boot);
        for (token, outcome) in outputs.answers.drain(..) {
            self.answer(node, token, outcome.and_then(Success::into_response));
        }
        self.start_log(node, boot);
        self.start_apply(node, boot);
        if outputs.is_whole.take() == Some(true) {
            self.remove_set_aside(node, boot);
        }
        if let Some(failure) = outputs.fatal.take() {
            self.halted(node, &failure);
        }
    }

    /// Removes the damaged files of a node that has recovered.
    fn remove_set_aside(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        // The next start removes anything that is left.
        let _removed = machine.set_aside.remove().is_ok();
        if self.nodes[node].disk.has_stopped() {
            self.lost_power_in_write(node);
        } else {
            self.is_whole(node);
        }
    }

    /// Handles a node's report that it has recovered. It counts as intact if no corrupted file is left.
    pub(super) fn is_whole(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if it.lifecycle == Lifecycle::Damaged && it.is_healthy() {
            it.lifecycle = Lifecycle::Intact;
            it.healed_in = it.boot;
            it.corrupted.clear();
            self.counts.repairs += u64::from(std::mem::take(&mut it.is_repaired));
        }
    }

    /// Handles a halt, which is legitimate only after a disk fault, a removal or an unsupported feature level.
    fn halted(&mut self, node: usize, why: &ReplicaFailure) {
        self.trace.line(self.now, || format!("node {node} halts: {why}"));
        if let ReplicaFailure::Removed { at } = why {
            let checked = self.checkers.removed(node, *at);
            self.check(checked);
            self.stop(node);
            // Its id is never used again.
            self.nodes[node].lifecycle = Lifecycle::Removed;
            self.counts.removed += 1;
            return;
        }
        if matches!(why, ReplicaFailure::Apply { .. }) && self.is_outdated(node) {
            self.check_stopped_for_level(node);
            self.kill(node);
            self.replace_program(node);
            return;
        }
        if !self.nodes[node].disk_has_failed() {
            self.fail(format!("node {node} halts without a fault of its disk: {why}"));
            return;
        }
        self.counts.damage_found += u64::from(self.nodes[node].lifecycle == Lifecycle::Damaged);
        let policy = *self.random.pick(&CrashPolicy::ALL);
        self.crash(node, policy);
        self.start_later(node);
    }

    pub(super) fn input(&mut self, node: usize, boot: u64, input: ReplicaInput<Token>) {
        if let Some(machine) = self.machine(node, boot) {
            machine.inbox.push_back(input);
            self.wake_soon(node);
        }
    }

    /// Delivers a thread's report to consensus after a delay. The reports of one thread stay in order.
    pub(super) fn report(&mut self, node: usize, input: ReplicaInput<Token>) {
        let delay = self.plan.report_latency.draw(&mut self.random);
        let boot = self.nodes[node].boot;
        let now = self.now;
        let Some(machine) = self.machine(node, boot) else { return };
        let thread = match input {
            ReplicaInput::LogDone(_) | ReplicaInput::Space(_) | ReplicaInput::Quota(_) => 0,
            ReplicaInput::ApplyDone(_) | ReplicaInput::Damaged(_) | ReplicaInput::Leases(_) => 1,
            ReplicaInput::Message(_)
            | ReplicaInput::LookUpLease { .. }
            | ReplicaInput::Repair(_)
            | ReplicaInput::PurgeLog
            | ReplicaInput::SlowForwarding(_)
            | ReplicaInput::Compared { .. }
            | ReplicaInput::Propose(_)
            | ReplicaInput::Read(_)
            | ReplicaInput::KeepAlive { .. }
            | ReplicaInput::Timer
            | ReplicaInput::Fetched(_)
            | ReplicaInput::ChangeMembership { .. }
            | ReplicaInput::TransferLeader { .. }
            | ReplicaInput::RaiseLevel { .. }
            | ReplicaInput::LinkCongested(_)
            | ReplicaInput::PeerUnreachable(_)
            | ReplicaInput::PeerDisconnected(_) => 2,
            ReplicaInput::Snapshot(_) | ReplicaInput::SnapshotMade(_) => 3,
        };
        let at = machine.reported_at[thread].max(now + delay);
        machine.reported_at[thread] = at;
        self.schedule(at - now, Event::Input { node, boot, input: Box::new(input) });
    }

    pub(super) fn disk_time(&mut self, node: usize, latency: Span) -> u64 {
        let stalled = self.nodes[node].disk_stalled_until.saturating_sub(self.now);
        stalled + latency.draw(&mut self.random) * self.nodes[node].disk_slowness
    }

    /// Starts the log writer on its queue, or a part of it.
    fn start_log(&mut self, node: usize, boot: u64) {
        let part = self.random.chance(self.plan.partial_log_batch);
        let drawn = self.random.any();
        let Some(machine) = self.machine(node, boot) else { return };
        if !machine.log_busy.is_empty() || machine.log_queue.is_empty() {
            return;
        }
        let queued = machine.log_queue.len();
        let taken = if part { usize::try_from(drawn).unwrap_or(0) % queued + 1 } else { queued };
        machine.log_busy = machine.log_queue.drain(..taken).collect();
        let delay = self.disk_time(node, self.plan.log_latency) + self.nodes[node].sync_delay;
        self.schedule(delay, Event::LogWritten { node, boot });
    }

    pub(super) fn log_written(&mut self, node: usize, boot: u64) {
        let sabotage = self.sabotage;
        let Some(machine) = self.machine(node, boot) else { return };
        let mut jobs = std::mem::take(&mut machine.log_busy);
        if jobs.is_empty() && !machine.log_writer.lacks_room() {
            self.watch_space(node);
            return;
        }
        let claimed = jobs.iter().rev().find_map(LogJob::seq);
        if sabotage == Sabotage::AcknowledgeWithoutSync {
            std::mem::swap(&mut jobs, &mut machine.log_owed);
        }
        let last = jobs.iter().rev().find_map(LogJob::seq);
        let mut done = LogDone::Failed { reason: "nothing to write".to_owned() };
        if !jobs.is_empty() || machine.log_writer.lacks_room() {
            done = machine.log_writer.handle(jobs);
            if let LogDone::Persisted { upto } = done {
                self.checkers.persisted(node, upto.0);
            }
        }
        if self.nodes[node].disk.has_stopped() {
            self.lost_power_in_write(node);
            return;
        }
        // The remaining jobs are retried later.
        let waits = self.machine(node, boot).is_some_and(|it| it.log_writer.lacks_room());
        if let LogDone::Persisted { upto } = done
            && last.is_some_and(|last| last != upto)
            && !waits
        {
            self.fail(format!("node {node} reports {upto} as durable, its jobs end at {last:?}"));
        }
        if let Some(upto) = claimed
            && sabotage == Sabotage::AcknowledgeWithoutSync
        {
            done = LogDone::Persisted { upto };
        }
        if matches!(done, LogDone::Persisted { .. }) && self.random.chance(NOTED) {
            self.record_durable(node, boot);
        }
        self.report(node, ReplicaInput::LogDone(done));
        self.start_log(node, boot);
        self.watch_space(node);
    }

    /// Measures the free space, as the log thread does after each write, and periodically while the disk is full.
    pub(super) fn watch_space(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let news = machine.space.measure();
        if let Some(space) = news {
            machine.full_disk = space.is_full.then_some(space);
        }
        let waits = machine.space.is_full() || machine.log_writer.lacks_room();
        if waits && !std::mem::replace(&mut machine.is_recheck_scheduled, true) {
            self.schedule(FULL_DISK, Event::DiskFull { node, boot });
        }
        if let Some(space) = news {
            self.report(node, ReplicaInput::Space(space));
        }
    }

    pub(super) fn recheck_space(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        machine.is_recheck_scheduled = false;
        self.log_written(node, boot);
    }

    /// Executes some or all calls of the log write in flight when a process ends, without reporting it.
    pub(super) fn write_in_part(&mut self, node: usize) {
        let calls = self.random.below(WRITE_CALLS_MAX);
        let Node { machine, disk, .. } = &mut self.nodes[node];
        let Some(machine) = machine else { return };
        // A sabotaged driver has skipped earlier writes, which this one depends on.
        let writes = !machine.log_busy.is_empty() && machine.log_owed.is_empty();
        if !writes || disk.has_stopped() {
            return;
        }
        let jobs = std::mem::take(&mut machine.log_busy);
        disk.crash_at(disk.mutating_calls() + calls);
        machine.log_writer.handle(jobs);
        if disk.has_stopped() {
            self.counts.crashes_in_write += 1;
        }
    }

    /// Records the durable position on disk, as an idle log writer does.
    fn record_durable(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        let noted = machine.log_writer.note_durable();
        if self.nodes[node].disk.has_stopped() {
            self.lost_power_in_write(node);
        } else if let Err(error) = noted
            && !self.nodes[node].disk_has_failed()
        {
            self.fail(format!("node {node} cannot record its durable position: {error}"));
        }
    }

    fn start_apply(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        if machine.apply_busy || machine.apply_queue.is_empty() {
            return;
        }
        machine.apply_busy = true;
        let delay = self.disk_time(node, self.plan.apply_latency);
        self.schedule(delay, Event::Applied { node, boot });
    }

    pub(super) fn applied(&mut self, node: usize, boot: u64) {
        let is_stalled = self.now < self.nodes[node].apply_stalled_until;
        let Some(machine) = self.machine(node, boot) else { return };
        let next = (!is_stalled).then(|| machine.applier.next_job(&mut machine.apply_queue));
        let Some(job) = next.flatten() else {
            self.schedule(FULL_DISK, Event::Applied { node, boot });
            return;
        };
        machine.apply_busy = false;
        let identity = self.identity_before(node);
        let reclaims_until = self.now + RECLAIM_TIME;
        let Some(machine) = self.machine(node, boot) else { return };
        let oldest = machine.state_reader.applied().oldest_revision;
        let (done, answers) = machine.applier.handle(job);
        if machine.state_reader.applied().oldest_revision > oldest {
            machine.reclaims_until = reclaims_until;
        }
        let news = machine.applier.take_lease_news();
        self.put_identity_back(node, identity);
        if self.nodes[node].disk.has_stopped() {
            self.lost_power_in_write(node);
            return;
        }
        if let ApplyDone::Applied(applied) = &done {
            self.trace.event(&[21, applied.index.0, applied.state_hash, applied.revision.0]);
            let checked = self.checkers.applied(node, *applied);
            self.check(checked);
            self.check_level(node, applied);
        }
        for (token, answer) in answers {
            let is_lost =
                matches!(answer, Err(Fault::OutcomeUnknown { .. } | Fault::ResponseLost { .. }));
            self.counts.answers_compacted += u64::from(is_lost);
            // The model knows no users.
            let known = self
                .waiting
                .get(&token)
                .filter(|waiting| !matches!(waiting.call.caller, Caller::Admin | Caller::Guest));
            if let Some((index, return_previous)) = known.and_then(|waiting| waiting.applying) {
                let checked = self.checkers.answered(index, return_previous, &answer);
                self.check(checked);
            }
            self.answer(node, token, answer);
        }
        self.report(node, ReplicaInput::Leases(news));
        self.report(node, ReplicaInput::ApplyDone(done));
        self.serve_reads(node, boot);
        self.start_apply(node, boot);
    }

    /// Handles a power loss during a write.
    pub(super) fn lost_power_in_write(&mut self, node: usize) {
        self.counts.crashes_in_write += 1;
        let policy = *self.random.pick(&CrashPolicy::ALL);
        self.crash(node, policy);
        self.start_later(node);
    }

    pub(super) fn fetched(&mut self, node: usize, boot: u64, job: FetchJob) {
        let Some(machine) = self.machine(node, boot) else { return };
        let done = machine.log_reader.handle(job);
        self.report(node, ReplicaInput::Fetched(done));
    }

    /// Schedules the reads whose index has been applied.
    fn serve_reads(&mut self, node: usize, boot: u64) {
        let Some(machine) = self.machine(node, boot) else { return };
        let applied = machine.state_reader.applied().index;
        let (ready, wait) = machine.reads.iter().partition(|(index, _)| *index <= applied);
        machine.reads = wait;
        let ready: Vec<_> = ready;
        for (_, token) in ready {
            let delay = self.plan.consensus_latency.draw(&mut self.random);
            self.schedule(delay, Event::Serve { node, boot, token });
        }
    }
}

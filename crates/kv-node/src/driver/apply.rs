//! [`ApplyDriver`]: feeds committed entries to the state machine, and publishes the results.
//!
//! A few writes of keys that are in memory take less time than waking a thread, so consensus applies them inline. Everything
//! that may wait for the disk runs on the apply thread.
//!
//! # Invariants
//! 1. Applied entries are visible to readers, and lease changes are queued for consensus, before clients get a
//!    response.
//! 2. After a failure, the driver reports it to consensus and stops, and so does the node.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use kv_replica::ReplicaInput;
use kv_runtime::{invariant, thread::preemption_point};
use kv_state::{
    Applier,
    jobs::{Applied, ApplyDone, ApplyJob},
};
use kv_telemetry::{Telemetry, audit::Record};
use kv_types::{Outcome, ROOT, Response, Threshold};
use tokio::time::Instant;

use crate::{
    auth::Auth,
    base::{
        driver_queue::{Driver, DriverQueue, Step},
        events::EventKind,
        local::LocalNode,
    },
    handle::{
        ConsensusHandle,
        pending::{Stage, Waiter, response_of},
    },
    read::{gate::ReadGate, watchers::Watchers},
};

const LOG_TARGET: &str = "kv_server::server::storage_threads";

/// How often entries are retried that wait for disk space or for a repair.
const RETRY: Duration = Duration::from_millis(50);

/// Publishing a job serves the reads that wait for it. More than this many would hold up consensus.
const INLINE_READS_MAX: Threshold = Threshold::new("inline reads", 8);

/// The queue of the applier.
pub(crate) type ApplyQueue = DriverQueue<ApplyDriver>;

/// The applier and the destinations of its output. `base::driver_queue` decides which thread runs it.
pub(crate) struct ApplyDriver {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) gate: Arc<ReadGate>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) applier: Applier,
    pub(crate) jobs: VecDeque<ApplyJob<Waiter>>,
    pub(crate) has_failed: bool,
}

impl Driver for ApplyDriver {
    type Work = ApplyJob<Waiter>;

    fn step(&mut self, work: &mut Vec<Self::Work>) -> Step {
        self.jobs.extend(work.drain(..));
        let is_single = self.jobs.len() == 1;
        self.consensus.scans.begin_step();
        while !self.has_failed
            && let Some(job) = self.applier.next_job(&mut self.jobs)
        {
            self.handle(job, is_single);
        }
        self.consensus.scans.end_step();
        if self.has_failed {
            return Step::Stop;
        }
        Step::Continue((!self.jobs.is_empty()).then(|| Instant::now() + RETRY))
    }

    fn try_step(&mut self, work: &mut Vec<Self::Work>) -> Option<Step> {
        if self.jobs.is_empty()
            && matches!(&work[..], [job] if self.applier.is_quick(job))
            && self.gate.waiting_reads() <= INLINE_READS_MAX.get()
        {
            return Some(self.step(work));
        }
        self.jobs.extend(work.drain(..));
        None
    }
}

impl ApplyDriver {
    /// Runs the apply thread. On exit it flushes the applied state, so that the next start replays little.
    pub(crate) fn run(self, queue: &ApplyQueue) {
        self.publish_counting();
        let Self { local, applier, has_failed, .. } = queue.run(self);
        // The log holds the entries that are still waiting.
        if !has_failed
            && local.lifecycle.failure().is_none()
            && !applier.waits_for_space()
            && let Err(reason) = applier.close()
        {
            tracing::warn!(target: LOG_TARGET, %reason, "the last flush failed; the log holds everything");
        }
    }

    fn handle(&mut self, mut job: ApplyJob<Waiter>, is_single: bool) {
        let (begun, adopts) = (Instant::now(), matches!(job, ApplyJob::Adopt { .. }));
        if let ApplyJob::Entries { entries, waiters } = &mut job {
            self.consensus.writes.observe(entries, self.gate.applied().cluster_time_ms);
            if waiters.is_empty() {
                *waiters = self.consensus.forwarded.waiters(entries, Waiter::Forwarded);
            }
            waiters.iter().for_each(|it| it.waiter.reached(Stage::Agreed, begun));
        }
        self.applier.set_audit_scope(self.telemetry.audit.scope());
        self.watchers.begin_job();
        let (result, answers) = self.applier.handle_with(job, &Waiter::charge);
        self.telemetry.metrics.apply.record(begun.elapsed());
        match &result {
            ApplyDone::Applied(applied) => {
                self.publish(applied);
                if adopts {
                    self.record_snapshot(applied, begun.elapsed());
                }
            }
            ApplyDone::Failed { .. } | ApplyDone::Damaged { .. } => self.has_failed = true,
        }
        let news = self.applier.take_lease_news();
        let is_urgent = self.has_failed || !is_single || !news.is_empty();
        if !news.is_empty() {
            self.consensus.queue.push(ReplicaInput::Leases(news).into());
        }
        for (waiter, answer) in answers {
            invariant!(self.is_visible(&answer), "a write is acknowledged before readers see it");
            waiter.answer(answer);
        }
        // Report each job at once: the next one may hang. A single report need not wake consensus, which dispatches
        // several batches at a time and so never waits for the report of one.
        let done = ReplicaInput::ApplyDone(result).into();
        if is_urgent {
            self.consensus.queue.push(done);
        } else {
            self.consensus.queue.push_lazily(done);
        }
    }

    fn is_visible(&self, outcome: &Outcome) -> bool {
        let Some(
            Response::Written { revision, .. }
            | Response::Deleted { revision, .. }
            | Response::Transaction { revision, .. },
        ) = response_of(outcome)
        else {
            return true;
        };
        *revision <= self.gate.applied().revision
    }

    /// Publishes the result of a job to readers, watches and the audit log.
    fn publish(&mut self, applied: &Applied) {
        preemption_point();
        self.gate.publish(*applied);
        self.consensus
            .level
            .send_if_modified(|level| std::mem::replace(level, applied.level) != applied.level);
        self.publish_counting();
        if self.auth.publish() {
            self.watchers.wake_all();
        }
        self.telemetry.audit.record_applied(self.applier.take_audit(), self.local.log_end.0);
        let checks = self.applier.take_checks();
        if !checks.is_empty() {
            let mut divergence = self.telemetry.divergence.lock();
            checks.into_iter().for_each(|checked| divergence.record(checked));
        }
        preemption_point();
        self.watchers.publish(applied);
    }

    fn publish_counting(&self) {
        let now = self.applier.is_counting_prefixes();
        self.consensus
            .is_counting_prefixes
            .send_if_modified(|it| std::mem::replace(it, now) != now);
    }

    fn record_snapshot(&self, &Applied { index, revision, .. }: &Applied, took: Duration) {
        // The commands that the snapshot covers are never applied here.
        self.telemetry.audit.record(|| {
            Record::new("install_snapshot", ROOT, "the log", "ok").with("index", index.0)
        });
        let text =
            format!("the data was replaced by another node's snapshot of revision {revision}");
        self.local.events.add(EventKind::Snapshot, &text);
        let took_ms = took.as_millis();
        tracing::info!(target: LOG_TARGET, index = index.0, revision = revision.0, took_ms, "snapshot installed");
    }
}

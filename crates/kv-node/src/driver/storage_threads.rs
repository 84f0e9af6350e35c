//! The threads that block on the disk: log, apply and fetch. Each drives one component of the replica.
//!
//! # Invariants
//! 1. Applied entries are visible to readers, and lease changes are queued for consensus, before clients get a
//!    response.
//! 2. After a failure, a thread reports it to consensus and exits, and the node stops.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use kv_replica::{ConsensusInput, SpaceWatch};
use kv_state::{
    Applier, HistoryPin,
    jobs::{Applied, ApplyDone, ApplyJob},
};
use kv_telemetry::{Telemetry, audit::Record, platform::CpuProbe};
use kv_types::ROOT;
use raft_log::{FetchJob, LogDone, LogJob, LogReader, LogWriter};

use crate::{
    auth::Auth,
    base::{
        inbox::{Inbox, Taken},
        local::LocalNode,
    },
    driver::{capacity::Capacity, storage_events::check_space},
    handle::{
        ConsensusHandle,
        pending::{Stage, Waiter},
        work::Work,
    },
    read::{gate::ReadGate, watchers::Watchers},
};

const LOG_TARGET: &str = "kv_server::server::storage_threads";

/// How long the log has to be idle before it records on disk how far it is durable.
const LOG_IDLE: Duration = Duration::from_millis(100);

/// How often the free space is measured during writes. It is below [`LOG_IDLE`], so a measurement follows the last write too.
const SPACE_INTERVAL: Duration = Duration::from_millis(50);

/// How often a full disk is measured again.
const FULL_DISK: Duration = Duration::from_millis(500);

/// How often entries are retried that wait for disk space or for a repair.
const APPLY_RETRY: Duration = Duration::from_millis(50);

/// The handles of the threads that wait for the disk.
pub(crate) struct StorageThreads {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) gate: Arc<ReadGate>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) capacity: Arc<Capacity>,
}

impl StorageThreads {
    /// Runs the log thread, which writes all queued jobs with one append and one sync.
    ///
    /// When idle and on exit, it records the durable position, so that later damage to the last records is not mistaken
    /// for a torn tail. It also measures the free space, while it writes or the disk is full.
    pub(crate) fn run_log(&self, jobs: &Inbox<LogJob>, mut log: LogWriter, mut space: SpaceWatch) {
        let (mut taken, mut cpu) = (Vec::new(), CpuProbe::default());
        let (mut idle_at, mut measure_at, mut purged) = (None, Instant::now(), log.purged());
        // The disk may already be full at startup.
        check_space(self.local.node(), &self.consensus, &self.capacity, &mut space);
        loop {
            let full_at = (space.is_full() || log.lacks_room()).then(|| Instant::now() + FULL_DISK);
            let until = [idle_at, full_at].into_iter().flatten().min();
            if jobs.take(&mut taken, until) == Taken::Closed {
                break;
            }
            if full_at.is_some() || Instant::now() >= measure_at {
                measure_at = Instant::now() + SPACE_INTERVAL;
                check_space(self.local.node(), &self.consensus, &self.capacity, &mut space);
            }
            if taken.is_empty() && !log.lacks_room() {
                if idle_at.is_none_or(|at| at > Instant::now()) {
                    continue;
                }
                idle_at = None;
                if let Err(error) = log.note_durable() {
                    let failed = LogDone::Failed { reason: error.to_string() };
                    self.consensus.queue.push(Work::Input(ConsensusInput::LogDone(failed)));
                    return;
                }
                continue;
            }
            let entries = taken.iter().map(LogJob::entries).sum::<usize>();
            let begun = Instant::now();
            let done = log.handle(std::mem::take(&mut taken));
            self.telemetry.metrics.log_write.record(begun.elapsed());
            self.telemetry.metrics.log_entries.add(entries as u64);
            if log.purged() > purged {
                purged = log.purged();
                self.capacity.purged.send_replace(purged);
            }
            idle_at = Some(Instant::now() + LOG_IDLE);
            let failed = matches!(done, LogDone::Failed { .. });
            self.consensus.queue.push_inline(Work::Input(ConsensusInput::LogDone(done)));
            if failed {
                return;
            }
            if let Some(is_saturated) = cpu.on_writes(entries) {
                self.consensus.queue.push_lazily(Work::CpuSaturated(is_saturated));
            }
        }
        if let Err(error) = log.close() {
            tracing::warn!(target: LOG_TARGET, %error, "cannot record how far the log is durable; everything acknowledged is on disk");
        }
    }

    /// Runs the apply thread. On exit it flushes the applied state, so that the next start replays little.
    pub(crate) fn run_apply(&self, jobs: &Inbox<ApplyJob<Waiter>>, mut applier: Applier) {
        applier.report_revisions();
        let (mut taken, mut queue) = (Vec::new(), VecDeque::new());
        while jobs.take(&mut taken, (!queue.is_empty()).then(|| Instant::now() + APPLY_RETRY))
            == Taken::Open
        {
            queue.extend(taken.drain(..));
            let is_single = queue.len() == 1;
            while let Some(mut job) = applier.next_job(&mut queue) {
                let adopts = matches!(job, ApplyJob::Adopt { .. }).then(Instant::now);
                let begun = Instant::now();
                if let ApplyJob::Entries { entries, waiters } = &mut job {
                    if waiters.is_empty() {
                        *waiters = self.consensus.forwarded.waiters(entries, Waiter::Forwarded);
                    }
                    waiters.iter().for_each(|it| it.waiter.reached(Stage::Agreed, begun));
                }
                applier.set_audit_scope(self.telemetry.audit.scope());
                let pin = self.watchers.pin_history();
                let (result, answers) = applier.handle_with(job, &Waiter::charge);
                self.telemetry.metrics.apply.record(begun.elapsed());
                let failed = match &result {
                    ApplyDone::Applied(applied) => {
                        self.publish(&mut applier, applied, pin);
                        if let Some(since) = adopts {
                            let took_ms = since.elapsed().as_millis();
                            let Applied { index, revision, .. } = *applied;
                            // The commands that the snapshot covers are never applied here.
                            self.telemetry.audit.record(|| {
                                Record::new("install_snapshot", ROOT, "the log", "ok")
                                    .with("index", index.0)
                            });
                            tracing::info!(target: LOG_TARGET, index = index.0, revision, took_ms, "snapshot installed");
                        }
                        false
                    }
                    ApplyDone::Failed { .. } | ApplyDone::Damaged { .. } => true,
                };
                let news = applier.take_lease_news();
                let is_urgent = failed || !is_single || !news.is_empty();
                if !news.is_empty() {
                    self.consensus.queue.push(Work::Input(ConsensusInput::Leases(news)));
                }
                for (waiter, answer) in answers {
                    waiter.answer(answer);
                }
                // Report each job at once: the next one may hang. A single report need not wake consensus, which dispatches
                // several batches at a time and so never waits for the report of one.
                let done = Work::Input(ConsensusInput::ApplyDone(result));
                if is_urgent {
                    self.consensus.queue.push(done);
                } else {
                    self.consensus.queue.push_lazily(done);
                }
                if failed {
                    return;
                }
            }
        }
        // The log holds the entries that are still waiting.
        if self.local.lifecycle.failure().is_none()
            && !applier.waits_for_space()
            && let Err(reason) = applier.close()
        {
            tracing::warn!(target: LOG_TARGET, %reason, "the last flush failed; the log holds everything");
        }
    }

    /// Runs the fetch thread, which reads old entries for slow followers and for the apply thread.
    pub(crate) fn run_fetch(&self, jobs: &Inbox<FetchJob>, reader: &LogReader) {
        let mut taken = Vec::new();
        while jobs.take(&mut taken, None) == Taken::Open {
            for job in taken.drain(..) {
                let done = reader.handle(job);
                self.consensus.queue.push(Work::Input(ConsensusInput::Fetched(done)));
            }
        }
    }

    /// Publishes the result of an apply job to readers, watches and the audit log.
    fn publish(&self, applier: &mut Applier, applied: &Applied, pin: HistoryPin) {
        self.gate.publish(*applied);
        self.consensus
            .level
            .send_if_modified(|level| std::mem::replace(level, applied.level) != applied.level);
        if self.auth.publish() {
            self.watchers.wake_all();
        }
        self.telemetry.audit.record_applied(applier.take_audit(), self.local.log_end.0);
        let checks = applier.take_checks();
        if !checks.is_empty() {
            let mut divergence = self.telemetry.divergence.lock();
            checks.into_iter().for_each(|checked| divergence.record(checked));
        }
        self.watchers.publish(applied, pin);
    }
}

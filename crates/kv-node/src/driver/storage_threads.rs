//! The threads that write and read the log.
//!
//! After a failure, a thread reports it to consensus and exits, and the node stops.

use std::{sync::Arc, time::Duration};

use kv_replica::{ReplicaInput, SpaceWatch};
use kv_telemetry::Telemetry;
use raft_core::LogIndex;
use raft_log::{FetchJob, LogDone, LogJob, LogReader, LogWriter};
use tokio::time::Instant;

use crate::{
    base::{
        inbox::{Inbox, Taken},
        local::LocalNode,
    },
    driver::{capacity::Capacity, storage_events::check_space},
    handle::ConsensusHandle,
    read::gate::ReadGate,
};

const LOG_TARGET: &str = "kv_server::server::storage_threads";

/// How long the log has to be idle before it records on disk how far it is durable.
const LOG_IDLE: Duration = Duration::from_millis(100);

/// The first and the longest pause before an idle log looks for a new commit index. A busy log gets it with the next write.
const COMMIT_POLL_MIN: Duration = Duration::from_millis(1);
const COMMIT_POLL_MAX: Duration = Duration::from_millis(100);

/// How long the log has to be idle before it syncs the commit index. A write that arrives meanwhile would wait for that sync.
const COMMIT_SYNC: Duration = Duration::from_secs(1);

/// How often the free space is measured during writes. It is below [`LOG_IDLE`], so a measurement follows the last write too.
const SPACE_INTERVAL: Duration = Duration::from_millis(50);

/// How often a full disk is measured again.
const FULL_DISK: Duration = Duration::from_millis(500);

/// The work of a log without jobs: it records the commit index, and how far it is durable.
///
/// The commit index keeps a restarted node from giving up an acknowledged write to a leader that images have elected.
#[derive(Default)]
struct Chores {
    /// The end of the last write.
    idle_since: Option<Instant>,
    commit_at: Option<Instant>,
    sync_at: Option<Instant>,
    durable_at: Option<Instant>,
}

impl Chores {
    fn on_write(&mut self, now: Instant) {
        *self = Self {
            idle_since: Some(now),
            commit_at: Some(now + COMMIT_POLL_MIN),
            sync_at: None,
            durable_at: Some(now + LOG_IDLE),
        };
    }

    fn deadline(&self) -> Option<Instant> {
        [self.commit_at, self.sync_at, self.durable_at].into_iter().flatten().min()
    }

    /// Does what is due. Returns the reason if the log has failed.
    fn run(&mut self, log: &mut LogWriter, commit: LogIndex) -> Result<(), String> {
        let now = Instant::now();
        if self.commit_at.take_if(|at| *at <= now).is_some() {
            if log.note_commit(commit).map_err(|error| error.to_string())? {
                self.sync_at = Some(now + COMMIT_SYNC);
            }
            let pause = self.idle_since.map_or(COMMIT_POLL_MAX, |since| (now - since) / 4);
            let pause = pause.clamp(COMMIT_POLL_MIN, COMMIT_POLL_MAX);
            self.commit_at = log.has_unhinted_entries().then(|| now + pause);
        }
        if self.sync_at.take_if(|at| *at <= now).is_some() {
            if let LogDone::Failed { reason } = log.handle(Vec::new()) {
                return Err(reason);
            }
            self.durable_at = Some(now);
        }
        if self.durable_at.take_if(|at| *at <= now).is_some() {
            log.note_durable().map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// The handles of the threads that wait for the disk.
pub(crate) struct StorageThreads {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) gate: Arc<ReadGate>,
    pub(crate) capacity: Arc<Capacity>,
}

impl StorageThreads {
    /// Runs the log thread, which writes all queued jobs with one append and one sync.
    ///
    /// When idle and on exit, it records the commit index, and the durable position, so that later damage to the last records
    /// is not mistaken for a torn tail. It also measures the free space, while it writes or the disk is full.
    pub(crate) fn run_log(&self, jobs: &Inbox<LogJob>, mut log: LogWriter, mut space: SpaceWatch) {
        let mut taken = Vec::new();
        let (mut measure_at, mut purged) = (Instant::now(), log.purged());
        let mut chores = Chores { commit_at: Some(Instant::now()), ..Chores::default() };
        // The disk may already be full at startup.
        check_space(self.local.node(), &self.consensus, &self.capacity, &mut space);
        loop {
            let full_at = (space.is_full() || log.lacks_room()).then(|| Instant::now() + FULL_DISK);
            let until =
                chores.deadline().filter(|_| !log.lacks_room()).into_iter().chain(full_at).min();
            if jobs.take(&mut taken, until) == Taken::Closed {
                break;
            }
            if full_at.is_some() || Instant::now() >= measure_at {
                measure_at = Instant::now() + SPACE_INTERVAL;
                check_space(self.local.node(), &self.consensus, &self.capacity, &mut space);
            }
            if taken.is_empty() && !log.lacks_room() {
                if let Err(reason) = chores.run(&mut log, self.consensus.durable_commit()) {
                    let failed = LogDone::Failed { reason };
                    self.consensus.queue.push(ReplicaInput::LogDone(failed).into());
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
            chores.on_write(Instant::now());
            let failed = matches!(done, LogDone::Failed { .. });
            self.consensus.queue.push_inline(ReplicaInput::LogDone(done).into());
            if failed {
                return;
            }
        }
        if let Err(error) =
            log.note_commit(self.consensus.durable_commit()).and_then(|_| log.close())
        {
            tracing::warn!(target: LOG_TARGET, %error, "cannot record how far the log is durable; everything acknowledged is on disk");
        }
    }

    /// Runs the fetch thread, which reads old entries for slow followers and for the apply thread.
    pub(crate) fn run_fetch(&self, jobs: &Inbox<FetchJob>, reader: &LogReader) {
        let mut taken = Vec::new();
        while jobs.take(&mut taken, None) == Taken::Open {
            for job in taken.drain(..) {
                let done = reader.handle(job);
                self.consensus.queue.push(ReplicaInput::Fetched(done).into());
            }
        }
    }
}

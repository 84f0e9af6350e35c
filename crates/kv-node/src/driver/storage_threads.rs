//! The threads that write and read the log.
//!
//! After a failure, a thread reports it to consensus and exits, and the node stops.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kv_replica::{ConsensusInput, SpaceWatch};
use kv_telemetry::{Telemetry, platform::CpuProbe};
use raft_log::{FetchJob, LogDone, LogJob, LogReader, LogWriter};

use crate::{
    base::{
        inbox::{Inbox, Taken},
        local::LocalNode,
    },
    driver::{capacity::Capacity, storage_events::check_space},
    handle::{ConsensusHandle, work::Work},
    read::gate::ReadGate,
};

const LOG_TARGET: &str = "kv_server::server::storage_threads";

/// How long the log has to be idle before it records on disk how far it is durable.
const LOG_IDLE: Duration = Duration::from_millis(100);

/// How often the free space is measured during writes. It is below [`LOG_IDLE`], so a measurement follows the last write too.
const SPACE_INTERVAL: Duration = Duration::from_millis(50);

/// How often a full disk is measured again.
const FULL_DISK: Duration = Duration::from_millis(500);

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
    /// When idle and on exit, it records the durable position, so that later damage to the last records is not mistaken
    /// for a torn tail. It also measures the free space, while it writes or the disk is full.
    pub(crate) fn run_log(&self, jobs: &Inbox<LogJob>, mut log: LogWriter, mut space: SpaceWatch) {
        let (mut taken, mut cpu) = (Vec::new(), CpuProbe::new(Instant::now()));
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
            if let Some(is_saturated) = cpu.on_writes(Instant::now(), entries) {
                self.consensus.queue.push_lazily(Work::CpuSaturated(is_saturated));
            }
        }
        if let Err(error) = log.close() {
            tracing::warn!(target: LOG_TARGET, %error, "cannot record how far the log is durable; everything acknowledged is on disk");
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
}

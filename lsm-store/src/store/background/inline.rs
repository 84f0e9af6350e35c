//! Background work on the caller's thread, for [`Executor::Inline`](crate::Executor::Inline).
//!
//! Each run compacts in proportion to the bytes written since the previous run, so no single write waits for an entire
//! compaction. The work depends only on byte and call counts, never on a clock, which makes it deterministic.

use lsm_table::error::{Error, Result};

use crate::store::background::compaction::Compaction;
use crate::store::background::flush::STEP_BYTES;
use crate::store::inner::Inner;

/// The minimum number of bytes to compact per byte written.
const EFFORT_MIN: u64 = 4;

/// The number of runs that skip compaction after a failure. Doubles with each further failure, up to `BACKOFF_MAX`.
const BACKOFF_MIN: u64 = 16;
const BACKOFF_MAX: u64 = 1024;

/// The compaction state carried from one run to the next.
#[derive(Debug, Default)]
pub(crate) struct InlineCompaction {
    /// The job that is waiting for its next step.
    job: Option<Compaction>,
    /// Size of the active memtables at the last run.
    last_active_bytes: u64,
    /// Bytes to compact for each byte written.
    effort: u64,
    /// The remaining number of runs that skip compaction after a failure.
    backoff: u64,
    /// The backoff after the next failure.
    backoff_next: u64,
}

impl Inner {
    /// Runs all due background work on this thread. A failed compaction is recorded and retried by a later call.
    ///
    /// # Errors
    /// If a flush fails (a later call retries it) or damage cannot be recorded.
    pub(crate) fn work_inline(&self) -> Result<()> {
        while self.flush_once()? {}
        let paused = self.paused.lock().job.take();
        if paused.is_none_or(|job| self.drive(job).is_ok()) {
            while self.compact_once().is_ok_and(|done| done) {}
        }
        self.settle_damage()
    }

    /// Flushes the frozen memtables and sets the compaction effort until the next flush to twice the effort that would
    /// clear the debt.
    ///
    /// # Errors
    /// If a flush fails or damage cannot be recorded.
    pub(crate) fn flush_inline(&self) -> Result<()> {
        while self.flush_once()? {}
        let debt = self.debt();
        let memtable = (self.options.memtable_bytes as u64).max(1);
        self.paused.lock().effort = (debt.saturating_mul(2) / memtable).max(EFFORT_MIN);
        self.settle_damage()
    }

    /// Compacts in proportion to the bytes written since the last call. Failures are recorded.
    pub(crate) fn compact_for_writes(&self) {
        let active = self.superversion.load().active.bytes() as u64;
        let mut paused = self.paused.lock();
        let written = active.checked_sub(paused.last_active_bytes).unwrap_or(active);
        paused.last_active_bytes = active;
        if paused.backoff > 0 {
            paused.backoff -= 1;
            return;
        }
        let mut credit = written.saturating_mul(paused.effort);
        while credit > 0 {
            let Some(mut job) = paused.job.take().or_else(|| self.begin_compaction()) else {
                return;
            };
            let budget = credit.min(STEP_BYTES);
            credit -= budget;
            match self.step(&mut job, budget) {
                Ok(false) => paused.job = Some(job),
                Ok(true) => {
                    let _ended = self.end_compaction(job, Ok(())).is_ok();
                    paused.backoff_next = 0;
                }
                Err(e) => {
                    let _recorded = self.end_compaction(job, Err(e)).is_err();
                    paused.backoff = paused.backoff_next.clamp(BACKOFF_MIN, BACKOFF_MAX);
                    paused.backoff_next = paused.backoff * 2;
                    return;
                }
            }
        }
    }

    /// Aborts the paused compaction when the store closes.
    pub(crate) fn drop_paused(&self) {
        let job = self.paused.lock().job.take();
        if let Some(job) = job {
            let _closed = self.end_compaction(job, Err(Error::Closed)).is_err();
        }
    }
}

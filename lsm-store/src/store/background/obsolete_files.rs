//! Deletes the files of replaced tables one at a time and at a limited rate: many large unlinks at once stall some file
//! systems, and the resulting discards stall some disks.
//!
//! A file is obsolete once its table has left the version and its last reader is gone. It is not truncated before it
//! is unlinked, because a checkpoint may hold a hard link to it.
//!
//! The same thread flushes the memtables of an idle store that has a WAL, so that a restart has little to replay.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use crate::options::Mode;
use crate::store::background::rate_limiter::RateLimiter;
use crate::store::background::threads::wake;
use crate::store::inner::Inner;

/// Deletion is paced while at most this many files are queued. Beyond that, freeing space matters more than latency.
const PACED_FILES: usize = 8;

/// The longest wait after one file.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Dropping the last handle to a file sends no notification, so the queue is polled for a while after each job.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS: u32 = 60;

/// Runs the deletion thread. Files still queued at shutdown are deleted when the store closes.
pub(super) fn run(inner: &Inner, wakeup: &Receiver<()>) {
    let limiter = RateLimiter::default();
    let idle = inner.options.idle_flush;
    // With an external log, only the caller knows when it is safe to flush and truncate that log.
    let flushes_when_idle = inner.options.mode == Mode::Wal && !idle.is_zero();
    let mut idle_check_at = flushes_when_idle.then(|| Instant::now() + idle);
    let mut delete_at: Option<Instant> = None;
    let (mut last_index, mut polls) = (0, 0_u32);
    loop {
        let poll_at = (polls > 0).then(|| Instant::now() + POLL_INTERVAL);
        let woken = match idle_check_at.into_iter().chain(delete_at).chain(poll_at).min() {
            Some(at) => wakeup.recv_deadline(at),
            None => wakeup.recv().map_err(|_closed| RecvTimeoutError::Disconnected),
        };
        if woken == Err(RecvTimeoutError::Disconnected) || inner.state.lock().closing {
            return;
        }
        polls = if woken.is_ok() { POLLS } else { polls.saturating_sub(1) };
        let now = Instant::now();
        if idle_check_at.is_some_and(|at| at <= now) {
            idle_check_at = Some(now + idle);
            let index = inner.visible.index();
            if index == last_index {
                inner.flush_idle();
            }
            last_index = index;
        }
        let unpaced = inner.space.is_low() || inner.obsolete_files.lock().len() > PACED_FILES;
        if unpaced || delete_at.is_none_or(|at| at <= now) {
            delete_at =
                inner.delete_obsolete_file().map(|bytes| match inner.options.deletion_rate {
                    0 => now,
                    _ if unpaced => now,
                    rate => limiter.charge(now, bytes, rate, WAIT_MAX),
                });
        }
    }
}

impl Inner {
    /// Wakes the deletion thread, or deletes the obsolete files directly if there is none.
    pub(crate) fn delete_obsolete_files(&self) {
        match &self.wakeups {
            Some(wakeups) => wake(&wakeups.obsolete_files),
            None => self.delete_all_obsolete_files(),
        }
    }

    /// Deletes all obsolete files, on this thread.
    pub(crate) fn delete_all_obsolete_files(&self) {
        while self.delete_obsolete_file().is_some() {}
    }

    /// Deletes one obsolete file and returns its size. Failures are counted; the next open removes the file.
    fn delete_obsolete_file(&self) -> Option<u64> {
        let (path, bytes) = self.obsolete_files.lock().pop()?;
        match self.vfs.unlink(&path) {
            Ok(()) => self.counters.tables_removed.add(1),
            // The file of a damaged table may already be missing.
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            Err(_left) => self.counters.files_left.add(1),
        }
        Some(bytes)
    }

    /// Starts a flush of the active memtables unless they are empty.
    fn flush_idle(&self) {
        let mut state = self.state.lock();
        if state.active.entries() == 0 || state.run_open || state.check_writable().is_err() {
            return;
        }
        self.freeze(&mut state);
        drop(state);
        self.counters.idle_flushes.add(1);
        self.schedule_flush();
    }
}

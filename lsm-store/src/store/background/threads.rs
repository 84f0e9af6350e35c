//! The threads that flush, compact, delete obsolete files and scrub.
//!
//! Each thread is woken through a channel of capacity 1. Messages carry no work, which the thread finds in the store's
//! state, so wakeups can be coalesced.

use std::mem::DropGuard;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use lsm_table::error::{Error, Result};

use crate::store::background::obsolete_files;
use crate::store::inner::Inner;
use crate::store::repair::scrub;

/// The backoff after a failed job. Doubles with each further failure, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The sending ends of the wakeup channels.
#[derive(Debug)]
pub(crate) struct Wakeups {
    flush: Sender<()>,
    compaction: Sender<()>,
    pub(super) obsolete_files: Sender<()>,
    pub(crate) scrub: Sender<()>,
}

/// The receiving ends of [`Wakeups`].
#[derive(Debug)]
pub(crate) struct WakeupReceivers {
    flush: Receiver<()>,
    compaction: Receiver<()>,
    obsolete_files: Receiver<()>,
    scrub: Receiver<()>,
}

/// Creates the wakeup channels.
pub(crate) fn wakeups() -> (Wakeups, WakeupReceivers) {
    let (flush, flush_receiver) = bounded(1);
    let (compaction, compaction_receiver) = bounded(1);
    let (obsolete_files, obsolete_files_receiver) = bounded(1);
    let (scrub, scrub_receiver) = bounded(1);
    let receivers = WakeupReceivers {
        flush: flush_receiver,
        compaction: compaction_receiver,
        obsolete_files: obsolete_files_receiver,
        scrub: scrub_receiver,
    };
    (Wakeups { flush, compaction, obsolete_files, scrub }, receivers)
}

/// Wakes a thread, unless a wakeup is already pending.
pub(super) fn wake(thread: &Sender<()>) {
    match thread.try_send(()) {
        Ok(()) | Err(TrySendError::Full(()) | TrySendError::Disconnected(())) => {}
    }
}

impl Inner {
    /// Wakes the flush thread.
    pub(crate) fn schedule_flush(&self) {
        if let Some(wakeups) = &self.wakeups {
            wake(&wakeups.flush);
        }
    }

    /// Wakes a compaction thread.
    pub(crate) fn schedule_compaction(&self) {
        if let Some(wakeups) = &self.wakeups {
            wake(&wakeups.compaction);
        }
    }
}

/// The main function of a thread.
type ThreadMain = fn(&Inner, &Receiver<()>);

/// Starts the threads.
///
/// # Errors
/// `Io` if a thread cannot be spawned; the threads already started are stopped.
pub(crate) fn start(inner: &Arc<Inner>, receivers: WakeupReceivers) -> Result<Vec<JoinHandle<()>>> {
    let flush: ThreadMain = |inner, wakeup| run_jobs(inner, wakeup, Inner::flush_once, true);
    let compact: ThreadMain = |inner, wakeup| run_jobs(inner, wakeup, Inner::compact_once, false);
    let mut mains: Vec<(&str, Receiver<()>, ThreadMain)> = vec![
        ("lsm-flush", receivers.flush, flush),
        ("lsm-delete", receivers.obsolete_files, obsolete_files::run),
        ("lsm-care", receivers.scrub, scrub::run),
    ];
    mains.extend(
        (0..inner.options.compaction_threads)
            .map(|_| ("lsm-compact", receivers.compaction.clone(), compact)),
    );
    let mut threads = Vec::new();
    for (name, wakeup, work) in mains {
        match spawn(name, Arc::clone(inner), wakeup, work) {
            Ok(thread) => threads.push(thread),
            Err(e) => {
                stop(inner, threads);
                return Err(e);
            }
        }
    }
    Ok(threads)
}

/// Stops the threads: a running flush finishes, and running compactions are aborted. Returns false if a thread
/// panicked.
pub(crate) fn stop(inner: &Inner, threads: Vec<JoinHandle<()>>) -> bool {
    inner.begin_closing();
    inner.wake_waiters();
    inner.schedule_flush();
    inner.schedule_compaction();
    if let Some(wakeups) = &inner.wakeups {
        wake(&wakeups.scrub);
    }
    inner.delete_obsolete_files();
    let mut no_panic = true;
    for thread in threads {
        no_panic &= is_current(&thread) || thread.join().is_ok();
    }
    no_panic
}

/// Returns whether `thread` is the current thread, which happens when an event listener drops the last store handle.
/// The thread cannot join itself; it exits after the listener returns.
pub(crate) fn is_current(thread: &JoinHandle<()>) -> bool {
    thread.thread().id() == std::thread::current().id()
}

fn spawn(
    name: &str,
    inner: Arc<Inner>,
    wakeup: Receiver<()>,
    work: ThreadMain,
) -> Result<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // A panic means a broken invariant: stop all writes and wake the threads that are waiting for this one.
        let guard = DropGuard::new(&inner, |inner| {
            let reason = "a background thread panicked: an invariant is broken".to_owned();
            inner.poison(&Error::Poisoned { reason });
        });
        work(&inner, &wakeup);
        DropGuard::dismiss(guard);
    });
    thread.map_err(|source| Error::io("start a thread for", Path::new(name), source))
}

/// Runs `job` after each wakeup until no work is due or it fails.
///
/// A compaction wakes its own threads, also when it fails, so only a job that `is_urgent` lets a wakeup end its backoff.
fn run_jobs(
    inner: &Inner,
    wakeup: &Receiver<()>,
    job: fn(&Inner) -> Result<bool>,
    is_urgent: bool,
) {
    let mut backoff: Option<(Duration, Instant)> = None;
    loop {
        let woken = match backoff {
            None => wakeup.recv().map_err(|_closed| RecvTimeoutError::Disconnected),
            Some((_, until)) => wakeup.recv_deadline(until),
        };
        if woken == Err(RecvTimeoutError::Disconnected) {
            return;
        }
        loop {
            if inner.state.lock().closing {
                // A message wakes only one thread, so pass it on.
                inner.schedule_flush();
                inner.schedule_compaction();
                return;
            }
            if !is_urgent && backoff.is_some_and(|(_, until)| Instant::now() < until) {
                break;
            }
            let ran = job(inner);
            let wait = backoff.map_or(BACKOFF_MIN, |(wait, _)| (wait * 2).min(BACKOFF_MAX));
            backoff = ran.is_err().then(|| (wait, Instant::now() + wait));
            if !matches!(ran, Ok(true)) {
                break;
            }
        }
    }
}

//! Threads, and the calls that block them.
//!
//! In a simulation, a thread is a task with its own stack, and other tasks run whenever it blocks here or in
//! [`crate::block_on`]. It must not hold a lock meanwhile that they could wait for.

use std::{io, time::Duration};

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError};
use parking_lot::MutexGuard;
use tokio::time::Instant;

use crate::is_simulated;
#[cfg(feature = "simulation")]
use {
    crate::{
        block_on,
        simulation::{Process, with_current},
    },
    tokio::{sync::Notify, time},
};

/// Spawns a detached thread.
///
/// # Errors
/// The operating system cannot create it.
pub fn spawn(name: &'static str, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(process) = with_current(Process::clone) {
        drop(process.spawn_thread(name, body));
        return Ok(());
    }
    std::thread::Builder::new().name(name.to_owned()).spawn(body).map(drop)
}

/// Lets other threads run. In a simulation, all that are ready run until they block.
pub fn yield_now() {
    #[cfg(feature = "simulation")]
    if is_simulated() {
        return block_on(time::sleep(Duration::from_millis(1)));
    }
    std::thread::yield_now();
}

/// Marks a point at which other threads can observe unfinished work, so that a simulation sometimes preempts a thread here.
/// It does nothing otherwise.
#[inline]
pub fn preemption_point() {
    #[cfg(feature = "simulation")]
    if crate::simulation::thread_name().is_some() {
        match crate::entropy() % 8 {
            0 => yield_now(),
            1 | 2 => block_on(tokio::task::yield_now()),
            _ => {}
        }
    }
}

/// Runs a long computation in a task, and moves the thread's other tasks to another thread.
///
/// It is not generic, so that the runtime's code is not compiled again for each caller.
pub fn block_in_place(work: &mut dyn FnMut()) {
    if is_simulated() { work() } else { tokio::task::block_in_place(work) }
}

/// Waits for the next message.
///
/// # Errors
/// The channel is empty and has no sender.
pub fn recv<T: Send + 'static>(channel: &Receiver<T>) -> Result<T, RecvError> {
    #[cfg(feature = "simulation")]
    if let Some(message) = with_current(|process| process.receive(channel.clone())) {
        return block_on(message).or(Err(RecvError));
    }
    channel.recv()
}

/// Like [`recv`], for at most `timeout`.
///
/// # Errors
/// No message has arrived.
pub fn recv_timeout<T: Send + 'static>(
    channel: &Receiver<T>,
    timeout: Duration,
) -> Result<T, RecvTimeoutError> {
    #[cfg(feature = "simulation")]
    if let Some(message) = with_current(|process| process.receive(channel.clone())) {
        let message =
            block_on(time::timeout(timeout, message)).or(Err(RecvTimeoutError::Timeout))?;
        return message.or(Err(RecvTimeoutError::Disconnected));
    }
    channel.recv_timeout(timeout)
}

/// A condition variable. It may wake a thread spuriously.
#[derive(Debug, Default)]
pub struct Condvar {
    threads: parking_lot::Condvar,
    #[cfg(feature = "simulation")]
    simulated: Notify,
}

impl Condvar {
    /// Creates a condition variable without waiters.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            threads: parking_lot::Condvar::new(),
            #[cfg(feature = "simulation")]
            simulated: Notify::const_new(),
        }
    }

    /// Wakes one waiting thread.
    #[inline]
    pub fn notify_one(&self) {
        #[cfg(feature = "simulation")]
        if is_simulated() {
            return self.simulated.notify_one();
        }
        self.threads.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        #[cfg(feature = "simulation")]
        if is_simulated() {
            return self.simulated.notify_waiters();
        }
        self.threads.notify_all();
    }

    /// Releases the lock until the thread is woken.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        #[cfg(feature = "simulation")]
        if is_simulated() {
            return MutexGuard::unlocked(guard, || block_on(self.simulated.notified()));
        }
        self.threads.wait(guard);
    }

    /// Like [`wait`](Self::wait), but returns `true` if `deadline` passes first.
    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Instant) -> bool {
        #[cfg(feature = "simulation")]
        if is_simulated() {
            let woken = time::timeout_at(deadline, self.simulated.notified());
            return MutexGuard::unlocked(guard, || block_on(woken)).is_err();
        }
        self.threads.wait_until(guard, deadline.into_std()).timed_out()
    }
}

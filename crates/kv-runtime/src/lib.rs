//! The one source of time, entropy, tasks and threads for the node and the client.
//!
//! In production, each function passes its call to tokio or the operating system. Inside `simulation::run`, the same code runs on
//! one thread and a virtual clock, in an order that a seed determines. Monotonic time is tokio's `Instant`, which needs no wrapper.
//! Lints reject the other sources.
//!
//! This crate is internal, and its API may change in any release.

mod backoff;
mod platform;
#[cfg(feature = "threads")]
mod runtime;
#[cfg(feature = "simulation")]
pub mod simulation;
mod task;
#[cfg(feature = "threads")]
pub mod thread;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use backoff::{Backoff, jittered};
pub use platform::ignores_hangup;
#[cfg(feature = "threads")]
pub use runtime::Runtime;
pub use task::{block_on, scheduled, spawn, spawn_blocking, spawn_in, spawn_on};
#[cfg(not(feature = "simulation"))]
pub use tokio::select;

/// Returns whether the caller runs in a simulation, where it must not measure the real machine.
#[inline]
#[must_use]
pub fn is_simulated() -> bool {
    #[cfg(feature = "simulation")]
    return simulation::with_current(|_| ()).is_some();
    #[cfg(not(feature = "simulation"))]
    false
}

/// Like `assert!`, but only in a simulation. It suits a check that is too costly for production, or not worth stopping a node.
#[macro_export]
macro_rules! invariant {
    ($($assertion:tt)*) => {
        if $crate::is_simulated() {
            assert!($($assertion)*);
        }
    };
}

/// Returns the age of the caller's simulation, if it runs in one.
#[inline]
#[must_use]
pub fn virtual_time() -> Option<Duration> {
    #[cfg(feature = "simulation")]
    return simulation::with_current(simulation::Process::virtual_time);
    #[cfg(not(feature = "simulation"))]
    None
}

/// Returns the time of day, which can jump.
#[must_use]
pub fn wall_clock() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(now) = simulation::with_current(simulation::Process::wall_clock) {
        return now;
    }
    SystemTime::now()
}

/// Returns the [`wall_clock`] as the time since 1970, or zero if it is set earlier.
#[must_use]
pub fn unix_time() -> Duration {
    wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns a random number for ids and jitter, but not for secrets.
///
/// # Panics
/// If the operating system has no source of them.
#[must_use]
pub fn entropy() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(random) = simulation::with_current(simulation::Process::entropy) {
        return random;
    }
    getrandom::u64().expect("the operating system provides random numbers")
}

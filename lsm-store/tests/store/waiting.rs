//! Waits for the threads of a store.

use std::time::{Duration, Instant};

/// Generous enough for the slowest machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `done` returns true, and panics on timeout.
pub(crate) fn wait_until(what: &str, done: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !done() {
        assert!(Instant::now() < deadline, "{what}: not after {TIMEOUT:?}");
        std::thread::yield_now();
    }
}

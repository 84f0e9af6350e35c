//! The pauses between attempts. The first are short, as most failures are elections and restarts that take a few hundred
//! milliseconds.

use std::time::Duration;

use kv_runtime::Backoff;

/// Returns the backoff between attempts of a call. Its maximum is shorter than an election, to find a new leader quickly.
pub(crate) const fn for_attempts() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_millis(100))
}

/// Returns the backoff between connection attempts to one address.
pub(crate) const fn for_connections() -> Backoff {
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500))
}

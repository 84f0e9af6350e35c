//! The clock and key format shared by the single-threaded benchmarks.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns this thread's CPU time, which, unlike wall time, is meaningful on a busy machine.
pub(crate) fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Formats a number as a 16-digit key.
pub(crate) fn key(n: u64) -> [u8; 16] {
    let mut key = [b'0'; 16];
    let mut rest = n;
    for digit in key.iter_mut().rev() {
        *digit = b'0' + u8::try_from(rest % 10).unwrap_or(0);
        rest /= 10;
    }
    key
}

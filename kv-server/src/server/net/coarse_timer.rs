//! [`CoarseTimer`]: lets the keepalive timers of many connections share a wake-up.
//!
//! hyper's timer fires once or twice per interval even on an active connection, and waking the thread costs more than the check.

use std::{
    pin::Pin,
    time::{Duration, Instant},
};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

const TICK_NANOS: u32 = 100_000_000;

/// A timer that is up to a tenth of a second late, and never early.
#[derive(Default)]
pub(super) struct CoarseTimer(TokioTimer);

impl Timer for CoarseTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.0.sleep(round_up(duration))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }

    fn now(&self) -> Instant {
        self.0.now()
    }
}

/// Extends a delay to the next tick. The wall clock only gives all connections the same phase, so it may jump.
fn round_up(delay: Duration) -> Duration {
    let end = kv_runtime::unix_time().saturating_add(delay);
    delay.saturating_add(Duration::new(0, TICK_NANOS - end.subsec_nanos() % TICK_NANOS))
}

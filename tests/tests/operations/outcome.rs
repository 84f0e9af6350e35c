//! The result of a step, and waits with a deadline.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::runtime::Handle;

/// The time within which the cluster must do what the model predicts. It allows for a busy machine.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);

/// The reason why a step did not complete.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The action is impossible in this state, or the manual promises nothing for it. It has changed nothing.
    NotApplicable,
    /// The cluster did not behave as predicted.
    Violation(String),
}

impl From<String> for Stop {
    fn from(violation: String) -> Self {
        Self::Violation(violation)
    }
}

pub(crate) type Outcome<T = ()> = Result<T, Stop>;

/// States a precondition of an action.
pub(crate) fn only_if(condition: bool) -> Outcome {
    if condition { Ok(()) } else { Err(Stop::NotApplicable) }
}

/// Fails with the message of `problem` unless `condition` holds.
pub(crate) fn ensure(condition: bool, problem: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(problem()) }
}

/// Repeats `attempt` until it succeeds, for at most [`RECOVERY_LIMIT`].
pub(crate) fn eventually<T>(what: &str, attempt: impl FnMut() -> Result<T, String>) -> Outcome<T> {
    within(RECOVERY_LIMIT, what, attempt)
}

/// Repeats `attempt` until it succeeds, for at most `limit`.
pub(crate) fn within<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<T, String>,
) -> Outcome<T> {
    let started = Instant::now();
    loop {
        let last = match attempt() {
            Ok(found) => return Ok(found),
            Err(last) => last,
        };
        if started.elapsed() > limit {
            return Err(format!("waited {limit:?} for {what}: {last}").into());
        }
        thread::park_timeout((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX));
    }
}

/// Waits for a future on the runtime of this run, whose worker thread keeps the load and the links going.
pub(crate) fn block_on<F: IntoFuture>(future: F) -> F::Output {
    Handle::current().block_on(future.into_future())
}

//! Runs processes on one thread and a virtual clock, in an order that a seed determines.
//!
//! The clock is tokio's paused one. It has a resolution of a millisecond, and advances only when no task is ready, so computation
//! takes no time. Code between two blocking calls is atomic: races within such a stretch need a model checker or real threads.

pub(crate) mod coroutine;
mod process;
mod scheduled;
mod scheduler;
#[cfg(test)]
mod tests;

use std::{panic::resume_unwind, sync::Arc, time::Duration};

use tokio::runtime::Builder;

pub use self::process::{Pause, Process};
use self::scheduler::Scheduler;
pub(crate) use self::{process::with_current, scheduled::Scheduled};

/// The name of the threads of [`spawn_blocking`](crate::spawn_blocking).
pub const BLOCKING_POOL: &str = "blocking";

/// The lead of the virtual clock. Code without tokio compares deadlines with the real clock, and must never find them expired.
const HEAD_START: Duration = Duration::from_secs(24 * 60 * 60);

/// Runs `main` in a new simulation. Threads that outlive it are leaked.
///
/// # Panics
/// If any task or thread panics, or if tasks keep each other busy so that no time passes.
pub fn run<T>(seed: u64, main: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    let result = runtime.expect("a runtime without I/O needs no resources").block_on(async {
        tokio::time::sleep(HEAD_START).await;
        let scheduler = Arc::new(Scheduler::new(seed));
        let main = Scheduled::new(Process::on(Arc::clone(&scheduler)), None, main);
        tokio::select! {
            biased;
            panic = tokio::spawn(scheduler.run()) => Err(panic.unwrap_or_else(|it| it.into_panic())),
            output = main => Ok(output),
        }
    });
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Returns a digest of every scheduling decision so far, and of its time. Two runs with the same digest have the same history.
#[must_use]
pub fn fingerprint() -> u64 {
    Process::current().scheduler().fingerprint()
}

/// Returns the name of the simulated thread that calls this, or `None` in a task.
#[must_use]
pub fn thread_name() -> Option<&'static str> {
    coroutine::name()
}

/// Like [`tokio::select!`], but takes the branch to start with from [`entropy`](crate::entropy).
///
/// tokio's own generator can be seeded only with `tokio_unstable`. This uses an internal rule of its macro instead, which builds
/// without this feature do not depend on.
#[macro_export]
macro_rules! select {
    (biased; $($branches:tt)*) => { ::tokio::select!(biased; $($branches)*) };
    ($($branches:tt)*) => { ::tokio::select!(@{ start=($crate::entropy() >> 48) as u32; () } $($branches)*) };
}

//! Spawns tasks. In a simulation, a task belongs to the process that has spawned it.

use tokio::{
    runtime::Handle,
    task::{AbortHandle, JoinHandle, JoinSet},
};

#[cfg(feature = "simulation")]
use crate::simulation::{Process, Scheduled, coroutine, with_current};

/// Lets a simulation decide when `future` is polled. Otherwise, this is the future itself.
///
/// Tasks get this when they are spawned. The members of a `FuturesUnordered` need it if several can wait on one `watch` channel,
/// which wakes them in an order that cannot be seeded.
#[inline]
pub fn scheduled<F: Future>(future: F) -> impl Future<Output = F::Output> {
    #[cfg(feature = "simulation")]
    return match with_current(Process::clone) {
        Some(process) => futures::future::Either::Left(Scheduled::new(process, None, future)),
        None => futures::future::Either::Right(future),
    };
    #[cfg(not(feature = "simulation"))]
    future
}

/// Spawns a task on the current runtime.
#[track_caller]
pub fn spawn<F: Future<Output: Send> + Send + 'static>(task: F) -> JoinHandle<F::Output> {
    tokio::spawn(scheduled(task))
}

/// Spawns a task on `runtime`.
pub fn spawn_on<F: Future<Output: Send> + Send + 'static>(
    runtime: &Handle,
    task: F,
) -> JoinHandle<F::Output> {
    runtime.spawn(scheduled(task))
}

/// Spawns a task on the current runtime, as a member of `set`.
#[track_caller]
pub fn spawn_in<F: Future<Output: Send> + Send + 'static>(
    set: &mut JoinSet<F::Output>,
    task: F,
) -> AbortHandle {
    set.spawn(scheduled(task))
}

/// Runs `work` on a thread that may block.
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if let Some(process) = with_current(Process::clone) {
        return process.spawn_thread(crate::simulation::BLOCKING_POOL, work);
    }
    tokio::task::spawn_blocking(work)
}

/// Blocks a thread on a future that needs no runtime, such as that of a channel. A task must not call this.
pub fn block_on<F: Future>(future: F) -> F::Output {
    #[cfg(feature = "simulation")]
    if crate::is_simulated() {
        return coroutine::block_on(future);
    }
    futures::executor::block_on(future)
}

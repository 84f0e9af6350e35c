//! [`Lifecycle`]: the shutdown of a node, on request or after a failure.

use std::{sync::Arc, time::Duration};

use kv_replica::ReplicaFailure;
use kv_runtime::thread::Condvar;
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

const LOG_TARGET: &str = "kv_server::server::failure";

/// The reason why a node stopped by itself. It is displayed on one line, and `kv-server` exits with code 3.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ServerFailure {
    /// The disk, the storage engine or consensus failed.
    #[error(transparent)]
    Replica(#[from] ReplicaFailure),
    /// The node was stopped with `StopHandle::kill`.
    #[error("the node was killed")]
    Killed,
    /// A thread of the node panicked, which is a bug. The panic message has already been printed.
    #[error("thread {name} panicked: this is a bug; the node stopped to keep its data safe")]
    Thread {
        /// The name of the thread.
        name: &'static str,
    },
}

impl ServerFailure {
    /// Returns whether a restart repairs the node: the next start sets a damaged file aside, or completes a takeover.
    ///
    /// A program that embeds a node can start it again while this returns `true`. `kv-server run` does so, and gives up
    /// after repeated failures.
    #[must_use]
    pub const fn is_mended_by_restart(&self) -> bool {
        matches!(self, Self::Replica(ReplicaFailure::Damaged { .. }))
    }
}

/// The shutdown state that the threads, the tasks and the owner of a node share.
#[derive(Debug)]
pub struct Lifecycle {
    /// `true` once connections must drain.
    stopping: watch::Sender<bool>,
    /// `true` once no client's request can still depend on a peer.
    pub(crate) drained: watch::Sender<bool>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    stop: bool,
    /// The reason for a shutdown after which the owner has to start the node again.
    restart: Option<String>,
    failure: Option<ServerFailure>,
    threads: usize,
}

impl Lifecycle {
    /// Creates the lifecycle of a running node.
    pub(crate) fn new() -> Arc<Self> {
        let (stopping, _receiver) = watch::channel(false);
        let state = Mutex::new(State::default());
        Arc::new(Self {
            stopping,
            drained: watch::Sender::new(false),
            state,
            changed: Condvar::new(),
        })
    }

    /// Requests a shutdown.
    pub fn stop(&self) {
        self.state.lock().stop = true;
        self.changed.notify_all();
    }

    /// Requests a shutdown that does not wait for clients, and asks the owner to start the node again.
    pub(crate) fn restart(&self, reason: &str) {
        self.state.lock().restart = Some(reason.to_owned());
        self.stop();
    }

    /// Returns whether the node stops in order to be started again.
    pub fn is_restarting(&self) -> bool {
        self.state.lock().restart.is_some()
    }

    /// Returns what the owner is told once the node has stopped.
    ///
    /// # Errors
    /// The node has failed, or has to be started again.
    pub fn outcome(&self) -> Result<(), ServerFailure> {
        let state = self.state.lock();
        // The only failure after which released programs restart a node.
        let restart = state.restart.clone().map(|reason| ReplicaFailure::Damaged { reason }.into());
        state.failure.clone().or(restart).map_or(Ok(()), Err)
    }

    /// Reports a fatal failure. Only the first one is kept.
    pub fn fail(&self, failure: ServerFailure) {
        let mut state = self.state.lock();
        if state.failure.is_none() {
            tracing::error!(target: LOG_TARGET, reason = %failure, "the node stops");
            state.failure = Some(failure);
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Returns the first failure, if there was one.
    pub fn failure(&self) -> Option<ServerFailure> {
        self.state.lock().failure.clone()
    }

    /// Blocks until a shutdown is requested or the node fails.
    pub fn wait_for_end(&self) {
        let mut state = self.state.lock();
        while !state.stop && state.failure.is_none() {
            self.changed.wait(&mut state);
        }
    }

    /// Like [`wait_for_end`](Self::wait_for_end), but returns `false` after `timeout`.
    pub(crate) fn has_ended_within(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut state = self.state.lock();
        while !state.stop && state.failure.is_none() {
            if self.changed.wait_until(&mut state, deadline) {
                return state.stop || state.failure.is_some();
            }
        }
        true
    }

    /// Returns whether a shutdown was requested or the node has failed.
    pub(crate) fn is_stopping(&self) -> bool {
        let state = self.state.lock();
        state.stop || state.failure.is_some()
    }

    /// Signals connections to drain.
    pub(crate) fn wind_down(&self) {
        self.stopping.send_replace(true);
    }

    /// Returns whether connections are draining.
    pub fn is_winding_down(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Completes when connections must drain.
    pub async fn winding_down(&self) {
        let mut stopping = self.stopping.subscribe();
        // `self` holds the sender, so this cannot fail.
        drop(stopping.wait_for(|stopping| *stopping).await);
    }

    /// Spawns a thread that [`join`](Self::join) waits for. If it panics, the node fails.
    ///
    /// # Errors
    /// The operating system cannot create the thread.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        self.state.lock().threads += 1;
        let guard = Guard { lifecycle: Arc::clone(self), name };
        kv_runtime::thread::spawn(name, move || {
            let _guard = guard;
            body();
        })
    }

    /// Waits until all spawned threads have exited. Returns `false` on timeout.
    pub(crate) fn join(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut state = self.state.lock();
        while state.threads > 0 {
            if self.changed.wait_until(&mut state, deadline) {
                return state.threads == 0;
            }
        }
        true
    }
}

/// Decrements the thread count when a thread returns, panics or fails to spawn.
struct Guard {
    lifecycle: Arc<Lifecycle>,
    name: &'static str,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.lifecycle.state.lock().threads -= 1;
        if std::thread::panicking() {
            self.lifecycle.fail(ServerFailure::Thread { name: self.name });
        }
        self.lifecycle.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_panic_is_kept_as_first_failure() {
        let lifecycle = Lifecycle::new();
        lifecycle.spawn("kv-test", || panic!("on purpose")).expect("spawned");
        lifecycle.wait_for_end();
        lifecycle.fail(ServerFailure::Thread { name: "second" });
        assert_eq!(lifecycle.failure(), Some(ServerFailure::Thread { name: "kv-test" }));
        assert!(lifecycle.join(Duration::from_secs(60)), "the thread has exited");
    }
}

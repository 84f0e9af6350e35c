//! How a node ends: on request, or because it cannot continue.

use std::{sync::Arc, time::Duration};

use kv_replica::ReplicaFailure;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

const LOG_TARGET: &str = "kv_server::server::failure";

/// Why a node stopped by itself. One line; the program's exit code is 3.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ServerFailure {
    /// Disk, storage or consensus.
    #[error(transparent)]
    Replica(#[from] ReplicaFailure),
    /// [`StopHandle::kill`](crate::StopHandle::kill).
    #[error("the node was killed")]
    Killed,
    /// A bug: one of the node's threads ended by a panic. Its message was printed where it happened.
    #[error("thread {name} panicked: this is a bug; the node stopped to keep its data safe")]
    Thread {
        /// Which.
        name: &'static str,
    },
}

impl ServerFailure {
    /// Whether a restart repairs the node: a file is damaged, which the next start sets aside.
    ///
    /// An embedding program that wants that does as `kv-server run` does, which gives up if it happens too often:
    ///
    /// ```no_run
    /// # fn run(config: &kv_server::config::ServerConfig) -> Result<(), Box<dyn std::error::Error>> {
    /// use kv_server::Server;
    /// while Server::start(config)?.wait().is_err_and(|failure| failure.is_mended_by_restart()) {}
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub const fn is_mended_by_restart(&self) -> bool {
        matches!(self, Self::Replica(ReplicaFailure::Damaged { .. }))
    }
}

/// The life of a node, as its threads, tasks and owner see it.
#[derive(Debug)]
pub struct Lifecycle {
    /// `true` once the network shall wind down.
    stopping: watch::Sender<bool>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    stop: bool,
    failure: Option<ServerFailure>,
    threads: usize,
}

impl Lifecycle {
    /// Running.
    pub(crate) fn new() -> Arc<Self> {
        let (stopping, _receiver) = watch::channel(false);
        let state = Mutex::new(State::default());
        Arc::new(Self { stopping, state, changed: Condvar::new() })
    }

    /// Asks for the end.
    pub fn stop(&self) {
        self.state.lock().stop = true;
        self.changed.notify_all();
    }

    /// The node cannot continue. Only the first reason counts.
    pub fn fail(&self, failure: ServerFailure) {
        let mut state = self.state.lock();
        if state.failure.is_none() {
            tracing::error!(target: LOG_TARGET, reason = %failure, "the node stops");
            state.failure = Some(failure);
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Why the node failed, if it did.
    pub fn failure(&self) -> Option<ServerFailure> {
        self.state.lock().failure.clone()
    }

    /// Waits until the node is asked to stop or fails.
    pub fn wait_for_end(&self) {
        let mut state = self.state.lock();
        while !state.stop && state.failure.is_none() {
            self.changed.wait(&mut state);
        }
    }

    /// Waits for so long; `true` as soon as the node is asked to stop or fails.
    pub(crate) fn has_ended_within(&self, patience: Duration) -> bool {
        let deadline = std::time::Instant::now() + patience;
        let mut state = self.state.lock();
        while !state.stop && state.failure.is_none() {
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                return state.stop || state.failure.is_some();
            }
        }
        true
    }

    /// Whether the node was asked to stop, or has to.
    pub(crate) fn is_stopping(&self) -> bool {
        let state = self.state.lock();
        state.stop || state.failure.is_some()
    }

    /// Tells the network to wind down.
    pub(crate) fn wind_down(&self) {
        self.stopping.send_replace(true);
    }

    /// Whether the network winds down.
    pub(crate) fn is_winding_down(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Done once the network shall wind down.
    pub(crate) async fn winding_down(&self) {
        let mut stopping = self.stopping.subscribe();
        // An error would mean that the sender is gone, and `self` holds it.
        drop(stopping.wait_for(|stopping| *stopping).await);
    }

    /// Spawns a thread whose end is counted and whose panic is a failure.
    ///
    /// # Errors
    /// The operating system's.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        self.state.lock().threads += 1;
        let guard = Guard { lifecycle: Arc::clone(self), name };
        let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _guard = guard;
            body();
        });
        spawned.map(drop)
    }

    /// Waits until every spawned thread has ended; `false` if some did not in time.
    pub(crate) fn join(&self, patience: Duration) -> bool {
        let deadline = std::time::Instant::now() + patience;
        let mut state = self.state.lock();
        while state.threads > 0 {
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                return state.threads == 0;
            }
        }
        true
    }
}

/// Counts a thread out, however it ends; also when it could not be spawned.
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
    fn a_panic_in_a_thread_is_a_failure_and_the_first_failure_counts() {
        let lifecycle = Lifecycle::new();
        lifecycle.spawn("kv-test", || panic!("on purpose")).expect("spawned");
        lifecycle.wait_for_end();
        lifecycle.fail(ServerFailure::Thread { name: "second" });
        assert_eq!(lifecycle.failure(), Some(ServerFailure::Thread { name: "kv-test" }));
        assert!(lifecycle.join(Duration::from_secs(60)), "it is counted out");
    }
}

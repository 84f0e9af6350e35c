//! [`Runtime`]: the threads that run the tasks of one node.

use std::{io, time::Duration};

use tokio::runtime::{Builder, Handle};

/// A tokio runtime. In a simulation, all processes share one, and a task ends with its process.
#[derive(Debug)]
pub struct Runtime {
    handle: Handle,
    own: Option<tokio::runtime::Runtime>,
}

impl Runtime {
    /// Starts `threads` worker threads.
    ///
    /// # Errors
    /// The operating system lacks the resources.
    pub fn new(name: &str, threads: usize) -> io::Result<Self> {
        if crate::is_simulated() {
            return Ok(Self { handle: Handle::current(), own: None });
        }
        let own = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name(name)
            .enable_all()
            .build()?;
        Ok(Self { handle: own.handle().clone(), own: Some(own) })
    }

    /// Returns the handle for [`spawn_on`](crate::spawn_on).
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Blocks the calling thread on a future that uses this runtime.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        match &self.own {
            Some(own) => own.block_on(future),
            None => crate::block_on(future),
        }
    }

    /// Drops the tasks, and waits up to `timeout` for blocking work.
    pub fn shut_down(self, timeout: Duration) {
        if let Some(own) = self.own {
            own.shutdown_timeout(timeout);
        }
    }
}

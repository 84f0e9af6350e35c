//! A running node: the threads, sockets and timers around a replica.
//!
//! ```text
//!  clients ──► kv service ──┐                     ┌──► log thread     append, sync
//!  peers   ──► peer service ┼─► inbox ─► consensus ┼──► apply thread   engine, answers
//!  followers ► forward ─────┘     thread          ├──► fetch thread   old entries
//!                                                 ├──► snapshot thread
//!                                                 └──► links ──► peers
//!  network: a small tokio runtime; it never waits for a disk. Reads: a small pool of threads.
//! ```
//!
//! The end, asked for or after a failure, in this order:
//! 0. a leader hands over, if that takes no longer than an election would;
//! 1. the listeners close, connections answer what they were asked (at most [`WIND_DOWN`]);
//! 2. consensus ends; callers that still wait are told that the outcome is unknown;
//! 3. log, apply and fetch finish what was handed to them; apply brings everything into tables;
//! 4. the readers end; all threads are waited for (at most [`THREADS_END`]);
//! 5. the runtime ends, and with it links and forwarders.
//!
//! Nothing here is global to the process: no signal handler, no logger, no panic hook; several nodes can
//! run in one process.

pub(crate) mod http;
pub(crate) mod listen;
pub(crate) mod native;
pub(crate) mod net;
pub(crate) mod start;

#[cfg(feature = "etcd")]
pub(crate) mod etcd;
#[cfg(not(feature = "etcd"))]
#[path = "no_etcd.rs"]
pub(crate) mod etcd;

use std::{
    fmt,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use kv_replica::{Progress, StartReport};
use kv_state::level::Level;
use lsm_store::vfs::{RealVfs, Vfs};
use raft_core::RoleKind;
use raft_rpc::{AdminRequest, Connector, InProcessConnector, TcpConnector};
use tokio::{runtime::Runtime, sync::watch, task::JoinHandle};

use crate::{
    config::{OperationsConfig, ServerConfig},
    node::{
        base::lifecycle::Lifecycle,
        driver::snapshots::Pace,
        handle::{
            pending::Batch,
            shared::{Shared, Work},
        },
    },
};

pub use crate::node::auth::UserPass;
pub use crate::node::base::lifecycle::ServerFailure;
pub(crate) use crate::node::monitor::control::Control;
pub use crate::server::listen::sockets::Listeners;
pub use start::StartError;
pub(crate) use start::keep_private;

/// How long connections may take to answer what they were asked when the node stops.
const WIND_DOWN: Duration = Duration::from_secs(2);
/// How long to wait for the threads: a disk that does not answer must not keep the process running.
const THREADS_END: Duration = Duration::from_secs(10);

/// A running node. Dropping it ends it in order.
///
/// Starting, waiting, stopping and dropping block: not from within an asynchronous task.
pub struct Server {
    lifecycle: Arc<Lifecycle>,
    shared: Arc<Shared>,
    runtime: Option<Runtime>,
    acceptors: Vec<JoinHandle<()>>,
    in_process: InProcessConnector,
    client_addr: SocketAddr,
    peer_addr: SocketAddr,
    report: StartReport,
    /// How long another node may take to take over when this one stops: an election timeout.
    hand_over_patience: Duration,
    /// How fast snapshots are sent.
    pace: Arc<Pace>,
}

/// Asks a [`Server`] to stop. Cheap to clone; may outlive it.
#[derive(Clone, Debug)]
pub struct StopHandle(Arc<Lifecycle>);

impl StopHandle {
    /// Ends the node like a killed process: nothing is handed over or flushed. For tests.
    pub fn kill(&self) {
        self.0.fail(ServerFailure::Killed);
    }

    /// Asks. Returns at once; [`Server::wait`] returns when it is done.
    pub fn stop(&self) {
        self.0.stop();
    }
}

impl Server {
    /// Starts a node over TCP and the real file system.
    ///
    /// Blocks while the data directory opens: the log is read once and what is not in tables applied.
    ///
    /// # Errors
    /// [`StartError`]: every reason not to start, by name.
    pub fn start(config: &ServerConfig) -> Result<Self, StartError> {
        Self::start_with(config, &OperationsConfig::default())
    }

    /// As [`Server::start`], with what a [`ServerConfig`] has no field for.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with(
        config: &ServerConfig,
        operations: &OperationsConfig,
    ) -> Result<Self, StartError> {
        Self::start_observed(config, operations, Arc::default())
    }

    /// As [`Server::start_with`]; `progress` says how far it is.
    pub(crate) fn start_observed(
        config: &ServerConfig,
        operations: &OperationsConfig,
        progress: Arc<Progress>,
    ) -> Result<Self, StartError> {
        let listeners = Listeners::bind(config)?;
        if let Err(error) = keep_private(&config.data_dir) {
            let dir = config.data_dir.display();
            tracing::warn!(%dir, %error, "others on this machine may read the data directory");
        }
        let (connector, vfs) = (Arc::new(TcpConnector), Arc::new(RealVfs));
        start::start(config, listeners, connector, vfs, operations, progress)
    }

    /// Starts a node on sockets that listen already, dialling peers through `connector` and keeping
    /// everything on `vfs`. For tests and for those who embed a node.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_on(
        config: &ServerConfig,
        listeners: Listeners,
        connector: Arc<dyn Connector>,
        vfs: Arc<dyn Vfs>,
    ) -> Result<Self, StartError> {
        Self::start_on_with(config, &OperationsConfig::default(), listeners, connector, vfs)
    }

    /// As [`Server::start_on`], with what a [`ServerConfig`] has no field for.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_on_with(
        config: &ServerConfig,
        operations: &OperationsConfig,
        listeners: Listeners,
        connector: Arc<dyn Connector>,
        vfs: Arc<dyn Vfs>,
    ) -> Result<Self, StartError> {
        start::start(config, listeners, connector, vfs, operations, Arc::default())
    }

    /// Connects clients within the process, past the network: dial [`Server::client_addr`] with it.
    #[must_use]
    pub fn in_process(&self) -> Arc<dyn Connector> {
        Arc::new(self.in_process.clone())
    }

    /// Where clients connect; the port that the system chose, if it was asked to.
    #[must_use]
    pub const fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Where peers connect.
    #[must_use]
    pub const fn peer_addr(&self) -> SocketAddr {
        self.peer_addr
    }

    /// What the start found on disk.
    #[must_use]
    pub const fn report(&self) -> &StartReport {
        &self.report
    }

    /// Asks the node to stop, from anywhere.
    #[must_use]
    pub fn stop_handle(&self) -> StopHandle {
        StopHandle(Arc::clone(&self.lifecycle))
    }

    /// The level of the cluster.
    pub(crate) fn level(&self) -> watch::Receiver<Level> {
        self.shared.level.subscribe()
    }

    /// For the process around it.
    pub(crate) fn control(&self) -> Control {
        Control { shared: Arc::clone(&self.shared), pace: Arc::clone(&self.pace) }
    }

    /// Blocks until the node was asked to stop, or fails.
    pub(crate) fn wait_for_end(&self) {
        self.lifecycle.wait_for_end();
    }

    /// Blocks until the node was asked to stop, or fails; then ends it in order.
    ///
    /// # Errors
    /// Why the node stopped by itself.
    pub fn wait(mut self) -> Result<(), ServerFailure> {
        self.lifecycle.wait_for_end();
        self.end();
        match self.lifecycle.failure() {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// Asks the node to stop, and waits until it has.
    ///
    /// # Errors
    /// Why the node had stopped by itself, or failed while stopping.
    pub fn stop(self) -> Result<(), ServerFailure> {
        self.lifecycle.stop();
        self.wait()
    }

    /// Lets another node lead, unless none can. What clients ask meanwhile is handed on to it.
    fn hand_over(&self, runtime: &Runtime) {
        if self.shared.leadership.borrow().role != RoleKind::Leader {
            return;
        }
        let deadline = Instant::now() + self.hand_over_patience;
        let batch = Batch::new(self.shared.node(), 1);
        let request = AdminRequest::TransferLeader { from: None, to: None };
        self.shared.inbox.push(Work::Administer { request, slot: batch.slot(0), deadline });
        let told = runtime.block_on(batch.wait_until(deadline)).pop().flatten();
        match told {
            Some(Ok(_handed_over)) => tracing::info!("another node leads from now on"),
            Some(Err(error)) => tracing::info!(%error, "leadership was not handed over"),
            None => tracing::info!("leadership was not handed over in time"),
        }
    }

    fn end(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        if self.lifecycle.failure().is_none() {
            self.hand_over(&runtime);
        }
        // A server that is dropped was never asked to stop, and some threads wait for just that.
        self.lifecycle.stop();
        self.lifecycle.wind_down();
        self.shared.watchers.wake_all();
        let acceptors = std::mem::take(&mut self.acceptors);
        let wound_down = runtime.block_on(async {
            tokio::time::timeout(WIND_DOWN, futures::future::join_all(acceptors)).await.is_ok()
        });
        if !wound_down {
            tracing::warn!("some connections were cut: their requests took too long");
        }
        self.shared.inbox.push(Work::Stop);
        self.shared.gate.close();
        if !self.lifecycle.join(THREADS_END) {
            tracing::error!("some threads did not end in time; the disk may not answer");
        }
        runtime.shutdown_timeout(Duration::from_secs(1));
        tracing::info!(node = self.shared.node(), "stopped");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("node", &self.shared.id)
            .field("client_addr", &self.client_addr)
            .field("peer_addr", &self.peer_addr)
            .finish_non_exhaustive()
    }
}

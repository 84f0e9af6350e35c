//! A running node with its listeners and front ends.
//!
//! A node shuts down in this order, on request or after a failure:
//! 1. A leader transfers leadership, unless that takes longer than an election.
//! 2. The listeners accept their backlogs and close. Connections get up to eight seconds to finish their requests.
//! 3. Consensus stops. Requests that still wait for it fail with an unknown outcome.
//! 4. The storage threads finish their jobs, and the engine flushes.
//! 5. The runtime stops, and with it the connections to peers.
//!
//! Nothing here is global to the process (no signal handler, logger or panic hook), so several nodes can run in one.

mod error;
mod http;
mod listen;
mod native;
mod net;
#[cfg(feature = "simulation")]
pub mod simulation;
mod start;

use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::join_all;
use kv_net::{Connector, InProcessConnector, TcpConnector};
use kv_node::{base::lifecycle::Lifecycle, discovery::EtcdSource, start::Node};
use kv_replica::{Progress, StartReport};
use kv_runtime::Runtime;
use kv_service::Service;
use lsm_store::vfs::{RealVfs, Vfs};
use tokio::{
    task::{JoinHandle, JoinSet},
    time::{Instant, timeout_at},
};

use self::{listen::sockets::Sockets, net::drain::DRAIN_TIMEOUT, start::is_foreign_volume};
use crate::config::{OperationsConfig, ServerConfig};

pub(crate) use self::start::keep_private;
pub use self::{error::StartError, listen::sockets::Listeners};
pub(crate) use kv_node::control::Control;
pub use kv_node::{auth::UserPass, base::lifecycle::ServerFailure};

/// The time that connections get to close once they can no longer be served: those of peers, and all after a failure.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for sending the responses that are ready when a takeover restarts the node. No other request can complete.
const RESTART_TIMEOUT: Duration = Duration::from_millis(100);

/// A running node. Dropping it shuts the node down gracefully.
///
/// Starting, waiting, stopping and dropping all block, so they must not happen in an asynchronous task.
pub struct Server {
    service: Arc<Service>,
    node: Node,
    runtime: Option<Runtime>,
    /// The tasks that serve clients, and the one that serves peers.
    acceptors: JoinSet<()>,
    peer_acceptor: Option<JoinHandle<()>>,
    in_process: InProcessConnector,
    client_addr: SocketAddr,
    peer_addr: SocketAddr,
}

/// The network and the file system of a node. The default is TCP and the real file system.
#[derive(Clone, Debug)]
pub struct Host {
    /// The transport to its peers.
    pub connector: Arc<dyn Connector>,
    /// The file system of its data directory.
    pub vfs: Arc<dyn Vfs>,
    /// Whether it poses as the next release, with one more feature level. Such data is only good for tests.
    pub is_next_release: bool,
}

impl Default for Host {
    fn default() -> Self {
        Self { connector: Arc::new(TcpConnector), vfs: Arc::new(RealVfs), is_next_release: false }
    }
}

/// A handle that stops a [`Server`]. It is cheap to clone and may outlive the server.
#[derive(Clone, Debug)]
pub struct StopHandle(Arc<Lifecycle>);

impl StopHandle {
    /// Stops the node as if its process were killed, without transferring leadership or flushing. Intended for tests.
    pub fn kill(&self) {
        self.0.fail(ServerFailure::Killed);
    }

    /// Requests a graceful shutdown and returns immediately. [`Server::wait`] returns once it is complete.
    pub fn stop(&self) {
        self.0.stop();
    }
}

impl Server {
    /// Starts a node over TCP and the real file system.
    ///
    /// Blocks while the data directory is opened: the log is read once, and entries not yet in tables are replayed.
    ///
    /// # Errors
    /// Returns a [`StartError`] that describes why the node cannot start.
    pub fn start(config: &ServerConfig) -> Result<Self, StartError> {
        Self::start_with(config, &OperationsConfig::default())
    }

    /// Like [`Server::start`], with additional operational settings.
    ///
    /// # Errors
    /// See [`Server::start`].
    pub fn start_with(
        config: &ServerConfig,
        operations: &OperationsConfig,
    ) -> Result<Self, StartError> {
        Self::start_observed(config, operations, None, None)
    }

    /// Like [`Server::start_with`], and reports the progress of recovery to `progress`. `etcd` is a database to import.
    pub(crate) fn start_observed(
        config: &ServerConfig,
        operations: &OperationsConfig,
        progress: Option<Arc<Progress>>,
        etcd: Option<Arc<dyn EtcdSource>>,
    ) -> Result<Self, StartError> {
        let sockets = Sockets::bind(config, operations)?;
        if let Err(error) = keep_private(&config.data_dir)
            && !is_foreign_volume(&config.data_dir, &error)
        {
            let dir = config.data_dir.display();
            tracing::warn!(%dir, %error, "cannot restrict the permissions of the data directory; other users may be able to read it");
        }
        start::start(config, operations, sockets, Host::default(), progress, etcd)
    }

    /// Starts a node on bound sockets, with the network and the file system of `host`.
    ///
    /// # Errors
    /// See [`Server::start`].
    pub fn start_on(
        config: &ServerConfig,
        operations: &OperationsConfig,
        listeners: Listeners,
        host: Host,
    ) -> Result<Self, StartError> {
        let sockets = Sockets::adopt(listeners, config, operations)?;
        start::start(config, operations, sockets, host, None, None)
    }

    /// Returns a connector for in-process clients, which bypasses the network. Dial [`Server::client_addr`] with it.
    #[must_use]
    pub fn in_process(&self) -> Arc<dyn Connector> {
        Arc::new(self.in_process.clone())
    }

    /// Returns the address of the client listener, with the assigned port if port 0 was configured.
    #[must_use]
    pub const fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Returns the address of the peer listener.
    #[must_use]
    pub const fn peer_addr(&self) -> SocketAddr {
        self.peer_addr
    }

    /// Returns the report of the recovery at startup.
    #[must_use]
    pub const fn report(&self) -> &StartReport {
        &self.node.report
    }

    /// Returns a handle that stops the node from any thread.
    #[must_use]
    pub fn stop_handle(&self) -> StopHandle {
        StopHandle(Arc::clone(self.node.lifecycle()))
    }

    /// Returns the handle through which the host process controls the node.
    pub(crate) fn control(&self) -> Control {
        self.node.control()
    }

    /// Returns the request pipeline.
    pub(crate) const fn service(&self) -> &Arc<Service> {
        &self.service
    }

    /// Runs a task until it ends or the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (Some(runtime), service) = (&self.runtime, Arc::clone(self.service())) else { return };
        drop(kv_runtime::spawn_on(runtime.handle(), async move {
            kv_runtime::select! {
                () = task => {}
                () = service.view().stopping() => {}
            }
        }));
    }

    /// Blocks until shutdown is requested or the node fails.
    pub(crate) fn wait_for_end(&self) {
        self.node.lifecycle().wait_for_end();
    }

    /// Blocks until shutdown is requested or the node fails, then shuts the node down.
    ///
    /// # Errors
    /// Returns the failure that stopped the node.
    pub fn wait(mut self) -> Result<(), ServerFailure> {
        self.node.lifecycle().wait_for_end();
        self.shut_down();
        self.node.lifecycle().outcome()
    }

    /// Shuts the node down and waits until it has stopped.
    ///
    /// # Errors
    /// Returns the failure that stopped the node earlier or occurred during shutdown.
    pub fn stop(self) -> Result<(), ServerFailure> {
        self.node.lifecycle().stop();
        self.wait()
    }

    fn shut_down(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        let drained = runtime.block_on(async {
            self.node.wind_down().await;
            let deadline = Instant::now()
                + match self.node.lifecycle().failure() {
                    Some(_) => CLOSE_TIMEOUT,
                    None if self.node.lifecycle().is_restarting() => RESTART_TIMEOUT,
                    None => DRAIN_TIMEOUT,
                };
            let clients = async { while self.acceptors.join_next().await.is_some() {} };
            let drained = timeout_at(deadline, clients).await.is_ok();
            self.node.disconnect_peers();
            let deadline = deadline.min(Instant::now() + CLOSE_TIMEOUT);
            timeout_at(deadline, join_all(self.peer_acceptor.take())).await.is_ok() && drained
        });
        if !drained {
            tracing::warn!(
                "closed connections with requests still in flight after the drain timeout"
            );
        }
        self.node.join();
        runtime.shut_down(Duration::from_secs(1));
        tracing::info!(node = self.service.view().id().get(), "stopped");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shut_down();
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("node", &self.service.view().id())
            .field("client_addr", &self.client_addr)
            .field("peer_addr", &self.peer_addr)
            .finish_non_exhaustive()
    }
}

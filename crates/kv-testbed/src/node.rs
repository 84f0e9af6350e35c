//! [`Node`]: one run of the server's process.

use std::sync::Arc;

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use kv_node::parts::NodeParts;
use kv_runtime::simulation::Process;
use kv_server::{
    Host, ServerFailure, StopHandle,
    config::{OperationsConfig, ServerConfig},
    server::simulation,
};
use tokio::sync::oneshot;

use crate::{disk::Disk, network::Interface};

/// Completes when the process has exited.
pub(crate) type Exit = Shared<BoxFuture<'static, Result<(), ServerFailure>>>;

pub(crate) struct Node {
    pub(crate) process: Process,
    pub(crate) parts: Arc<NodeParts>,
    pub(crate) handle: StopHandle,
    pub(crate) exit: Exit,
    interface: Interface,
}

impl Node {
    pub(crate) async fn start(
        process: Process,
        config: ServerConfig,
        operations: OperationsConfig,
        interface: Interface,
        disk: Disk,
        is_next_release: bool,
    ) -> Self {
        let (started, start) = oneshot::channel();
        let (own_process, network) = (process.clone(), Arc::new(interface.clone()));
        let main = process.spawn_thread("main", move || {
            let backlogs = [config.listen_client, config.listen_peer].map(|it| network.listen(it));
            let host = Host { connector: network.clone(), vfs: Arc::new(disk), is_next_release };
            let server = simulation::start(&config, &operations, backlogs, host);
            let server = server
                .unwrap_or_else(|error| panic!("node {} does not start: {error}", config.node_id));
            drop(started.send((Arc::clone(simulation::parts(&server)), server.stop_handle())));
            let result = server.wait();
            network.close();
            own_process.exit();
            result
        });
        let (parts, handle) = start.await.expect("the node starts");
        let exit = main.map(|exit| exit.expect("nothing aborts it")).boxed().shared();
        Self { process, parts, handle, exit, interface }
    }

    /// Cuts the process off at once. Its threads then wind down unobserved, so the caller must take a copy of its disk.
    pub(crate) fn kill(&self) {
        self.interface.close();
        self.process.enter(|| self.handle.kill());
    }
}

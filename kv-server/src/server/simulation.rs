//! Starts a node on a simulated network. Not part of the stable API.

use std::sync::Arc;

use kv_node::parts::NodeParts;

pub use super::listen::socket::Backlog;
use super::{
    Host, Server, StartError,
    listen::{socket::Socket, sockets::Sockets},
};
use crate::config::{OperationsConfig, ServerConfig};

/// Like [`Server::start_on`], with the backlogs of the client port and the peer port in place of sockets.
///
/// # Errors
/// See [`Server::start`].
pub fn start(
    config: &ServerConfig,
    operations: &OperationsConfig,
    [client, peer]: [Backlog; 2],
    host: Host,
) -> Result<Server, StartError> {
    let sockets = Sockets {
        client: vec![Socket::simulated("clients", client, config.listen_client)],
        peer: vec![Socket::simulated("peers", peer, config.listen_peer)],
        probes: Vec::new(),
    };
    super::start::start(config, operations, sockets, host, None, None)
}

/// Returns the components of a node, so that a test can check their accounts.
#[must_use]
pub fn parts(server: &Server) -> &Arc<NodeParts> {
    server.node.parts()
}

//! Binds the listening sockets of a node and spawns their accept loops.

use std::{
    fs::{self, Permissions},
    io,
    net::{SocketAddr, TcpListener},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
};

use futures::{StreamExt as _, stream};
use kv_net::{Io, Port};
use kv_node::cluster::tls::listener::Listener;
use tokio::{runtime::Handle, task::JoinSet};

use crate::{
    config::{ListenAddress, OperationsConfig, ServerConfig},
    server::{
        Server, StartError,
        http::Protocols,
        listen::{
            lobby::{IN_PROCESS, Lobby},
            probe_port,
            socket::{Remote, Socket, bind_tcp},
        },
    },
};

const LOG_TARGET: &str = "kv_server::server::listeners";

/// The two listening sockets of a node.
#[derive(Debug)]
pub struct Listeners {
    /// The listener for clients.
    pub client: TcpListener,
    /// The listener for peers.
    pub peer: TcpListener,
}

impl Listeners {
    /// Binds the addresses in `config`. Call this before opening any data, so that a port conflict is reported at once.
    ///
    /// # Errors
    /// Returns [`StartError::Listen`] if an address cannot be bound.
    pub fn bind(config: &ServerConfig) -> Result<Self, StartError> {
        Ok(Self {
            client: bind_tcp("clients", config.listen_client)?,
            peer: bind_tcp("peers", config.listen_peer)?,
        })
    }
}

/// All sockets of a node.
#[derive(Debug)]
pub(crate) struct Sockets {
    pub(crate) client: Vec<Socket>,
    pub(crate) peer: Vec<Socket>,
    pub(crate) probes: Vec<Socket>,
}

impl Sockets {
    /// Binds every configured listener.
    pub(crate) fn bind(
        config: &ServerConfig,
        operations: &OperationsConfig,
    ) -> Result<Self, StartError> {
        let client = bind_all("clients", &operations.listen.client, Some(config.listen_client))?;
        let peer = bind_all("peers", &operations.listen.peer, Some(config.listen_peer))?;
        Self::complete(client, peer, operations)
    }

    /// Takes over `listeners` for clients and peers, and binds the others.
    pub(crate) fn adopt(
        listeners: Listeners,
        config: &ServerConfig,
        operations: &OperationsConfig,
    ) -> Result<Self, StartError> {
        let client = Socket::of_tcp("clients", listeners.client, config.listen_client)?;
        let peer = Socket::of_tcp("peers", listeners.peer, config.listen_peer)?;
        Self::complete(vec![client], vec![peer], operations)
    }

    /// Returns the TCP listeners that give access to the data.
    pub(crate) fn listeners(&self) -> Vec<Listener> {
        let clients = self.client.iter().filter_map(|it| it.describe(Port::Client));
        clients.chain(self.peer.iter().filter_map(|it| it.describe(Port::Peer))).collect()
    }

    fn complete(
        mut client: Vec<Socket>,
        peer: Vec<Socket>,
        operations: &OperationsConfig,
    ) -> Result<Self, StartError> {
        let mut http = bind_all("HTTP", &operations.listen.http, None)?;
        if !http.is_empty() {
            client.iter_mut().for_each(|socket| socket.protocols = Protocols::Rpc);
            http.iter_mut().for_each(|socket| socket.protocols = Protocols::Http);
            client.append(&mut http);
        }
        let probes = bind_all("HTTP", &operations.listen.probes, operations.http_listen)?;
        Ok(Self { client, peer, probes })
    }
}

/// Binds `list`, or `single` if the list is empty.
fn bind_all(
    what: &'static str,
    list: &[ListenAddress],
    single: Option<SocketAddr>,
) -> Result<Vec<Socket>, StartError> {
    let single = single.filter(|_| list.is_empty()).map(ListenAddress::from);
    list.iter().chain(&single).map(|address| Socket::bind(what, address)).collect()
}

impl Lobby {
    /// Spawns the accept loops for clients and probes. The listeners of a kind share its connection limits.
    pub(crate) fn accept_clients(
        self: &Arc<Self>,
        clients: Vec<Socket>,
        probes: Vec<Socket>,
        runtime: &Handle,
    ) -> Result<JoinSet<()>, StartError> {
        let (incoming, probes) =
            (Socket::incoming(&clients, runtime)?, Socket::incoming(&probes, runtime)?);
        let (mut loops, _entered) = (JoinSet::new(), runtime.enter());
        kv_runtime::spawn_in(&mut loops, Arc::clone(self).run(incoming, clients, Port::Client));
        kv_runtime::spawn_in(&mut loops, probe_port::run(probes, Arc::clone(self)));
        Ok(loops)
    }
}

impl Server {
    /// Spawns the accept loops for peers and for in-process clients.
    pub(crate) fn accept(
        &mut self,
        peers: Vec<Socket>,
        lobby: &Arc<Lobby>,
    ) -> Result<(), StartError> {
        let Some(runtime) = &self.runtime else { return Ok(()) };
        let peers = Socket::incoming(&peers, runtime.handle())?;
        self.peer_acceptor = Some(kv_runtime::spawn_on(
            runtime.handle(),
            Arc::clone(lobby).run(peers, Vec::new(), Port::Peer),
        ));

        let listener = runtime.block_on(self.in_process.listen(&self.client_addr.to_string()));
        let in_process = stream::unfold(listener, |mut listener| async {
            let io = listener.accept().await?;
            Some((Ok((io, Remote::local(IN_PROCESS))), listener))
        });
        let in_process = in_process.chain(stream::pending()).boxed();
        let accepting = Arc::clone(lobby).run(in_process, Vec::new(), Port::Client);
        let _entered = runtime.handle().enter();
        kv_runtime::spawn_in(&mut self.acceptors, accepting);
        Ok(())
    }

    /// Serves the admin socket. It grants all permissions, since a user who can open it can read the data anyway.
    pub(crate) fn accept_admin(&mut self, lobby: &Arc<Lobby>, path: &Path) {
        let Some(runtime) = &self.runtime else { return };
        let _entered = runtime.handle().enter();
        match admin_socket(path) {
            Ok(listener) => {
                let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
                let incoming = accepted.map(|accepted| {
                    let io: Io = Box::new(accepted?.0);
                    Ok((io, Remote::local("the admin socket")))
                });
                kv_runtime::spawn_in(
                    &mut self.acceptors,
                    Arc::clone(lobby).run(incoming.boxed(), Vec::new(), Port::Client),
                );
            }
            Err(error) => {
                let path = path.display();
                tracing::warn!(target: LOG_TARGET, %path, %error, "cannot create the admin socket");
            }
        }
    }
}

/// Binds a Unix socket that only its owner can open, replacing a stale one from an earlier process.
fn admin_socket(path: &Path) -> io::Result<tokio::net::UnixListener> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = tokio::net::UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

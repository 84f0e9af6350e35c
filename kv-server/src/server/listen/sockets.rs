//! Binds the listening sockets of a node and spawns their accept loops.

use std::{
    fs::{self, Permissions},
    io,
    net::{SocketAddr, TcpListener},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
};

use raft_rpc::{Port, widen_backlog};
use tokio::runtime::Runtime;

use crate::{
    config::ServerConfig,
    server::{
        Server, StartError,
        http::HttpService,
        listen::{
            accept::{Acceptor, Listener},
            probe_port,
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
            client: bind("clients", config.listen_client)?,
            peer: bind("peers", config.listen_peer)?,
        })
    }
}

/// Binds one address. `what` names the listener in errors.
pub(crate) fn bind(what: &'static str, address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).map_err(|source| {
        let hint = if source.kind() == io::ErrorKind::AddrInUse {
            "; stop what uses the port, or choose another"
        } else {
            ""
        };
        StartError::Listen { what, address, source, hint }
    })
}

/// Prepares a bound socket for the runtime, and returns it with its local address.
pub(crate) fn prepare(
    listener: TcpListener,
    what: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let failed = |source| StartError::Listen { what, address, source, hint: "" };
    listener.set_nonblocking(true).map_err(failed)?;
    widen_backlog(&listener).map_err(failed)?;
    let local = listener.local_addr().map_err(failed)?;
    Ok((listener, local))
}

impl Server {
    pub(crate) fn accept_tcp(
        &mut self,
        acceptor: &Arc<Acceptor>,
        listener: TcpListener,
        port: Port,
        address: SocketAddr,
    ) -> Result<(), StartError> {
        let Some(runtime) = &self.runtime else { return Ok(()) };
        let what = match port {
            Port::Client => "clients",
            Port::Peer => "peers",
        };
        let listener = Listener::Tcp(listen_in(runtime, listener, what, address)?);
        self.acceptors.push(runtime.spawn(Arc::clone(acceptor).run(listener, port)));
        Ok(())
    }

    pub(crate) fn accept_in_process(&mut self, acceptor: &Arc<Acceptor>) {
        let Some(runtime) = &self.runtime else { return };
        let address = self.client_addr.to_string();
        let listener = Listener::InProcess(runtime.block_on(self.in_process.listen(&address)));
        self.acceptors.push(runtime.spawn(Arc::clone(acceptor).run(listener, Port::Client)));
    }

    /// Serves the admin socket. It grants all permissions, since a user who can open it can read the data anyway.
    pub(crate) fn accept_admin(&mut self, acceptor: &Arc<Acceptor>, path: &Path) {
        let Some(runtime) = &self.runtime else { return };
        let _entered = runtime.enter();
        match admin_socket(path) {
            Ok(listener) => {
                let accepts = Arc::clone(acceptor).run(Listener::Admin(listener), Port::Client);
                self.acceptors.push(runtime.spawn(accepts));
            }
            Err(error) => {
                let path = path.display();
                tracing::warn!(target: LOG_TARGET, %path, %error, "cannot create the admin socket");
            }
        }
    }

    /// Serves health checks and metrics on a separate port.
    pub(crate) fn accept_probes(
        &mut self,
        service: Arc<HttpService>,
        listener: TcpListener,
        address: SocketAddr,
    ) -> Result<(), StartError> {
        let Some(runtime) = &self.runtime else { return Ok(()) };
        let listener = listen_in(runtime, listener, "HTTP", address)?;
        self.acceptors.push(runtime.spawn(probe_port::run(listener, service)));
        Ok(())
    }
}

fn listen_in(
    runtime: &Runtime,
    listener: TcpListener,
    what: &'static str,
    address: SocketAddr,
) -> Result<tokio::net::TcpListener, StartError> {
    let _entered = runtime.enter();
    let listener = tokio::net::TcpListener::from_std(listener);
    listener.map_err(|source| StartError::Listen { what, address, source, hint: "" })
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

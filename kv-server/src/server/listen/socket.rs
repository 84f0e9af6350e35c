//! [`Socket`]: a bound TCP or Unix socket, and the stream of its connections.

use std::{
    fs,
    future::ready,
    io, iter,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _},
    os::unix::{
        fs::FileTypeExt as _,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use kv_config::listen::{ListenAddress, ListenSocket, Scheme};
use kv_net::{Io, Port, tcp_io, widen_backlog};
use kv_node::cluster::tls::{
    NodeTls,
    listener::{self, Arrival},
};
use kv_service::Transport;
use raft_rpc::{HandshakeError, handshake};
use socket2::{Domain, Type};
use tokio::{io::AsyncReadExt as _, time::timeout};

use crate::server::{
    StartError, http::Protocols, listen::error::ConnectionError, net::prefixed_io::replay,
};

const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);

/// The connections that one or more listeners accept. It never ends.
pub(crate) type Incoming = BoxStream<'static, io::Result<(Io, Remote)>>;

/// The other end of a connection, and the listener that accepted it.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) address: Arc<str>,
    pub(crate) transport: Transport,
    pub(crate) scheme: Scheme,
    pub(crate) protocols: Protocols,
    /// See [`Arrival::is_local`].
    is_local: bool,
}

impl Remote {
    /// Returns a client that has all permissions.
    pub(crate) fn local(address: &str) -> Self {
        Self {
            address: address.into(),
            transport: Transport::Local,
            scheme: Scheme::Unspecified,
            protocols: Protocols::All,
            is_local: true,
        }
    }

    fn at(address: SocketAddr, to: SocketAddr, (scheme, protocols): (Scheme, Protocols)) -> Self {
        // A listener on `[::]` sees IPv4 clients at mapped addresses.
        let ip = address.ip().to_canonical();
        let transport = if ip.is_loopback() { Transport::Loopback } else { Transport::Plaintext };
        // The sidecar of a service mesh relays other machines from a loopback address, but to the address that they have dialled.
        let is_local = ip.is_loopback() && to.ip().to_canonical().is_loopback();
        Self { address: ip.to_string().into(), transport, scheme, protocols, is_local }
    }

    pub(crate) const fn arrival(&self, port: Port) -> Arrival {
        Arrival {
            port,
            scheme: self.scheme,
            is_encrypted: !self.lacks_tls(),
            is_local: self.is_local,
        }
    }

    pub(crate) const fn lacks_tls(&self) -> bool {
        matches!(self.transport, Transport::Loopback | Transport::Plaintext)
    }

    /// Performs the TLS handshake if the client starts one and the listener allows it. Returns the connection and its
    /// first bytes.
    pub(super) async fn secure(
        &mut self,
        mut io: Io,
        tls: Option<&NodeTls>,
        port: Port,
    ) -> Result<(Io, [u8; 4]), ConnectionError> {
        let first = handshake::first_bytes(&mut io).await?;
        self.secure_after(first, io, tls, port).await
    }

    /// Like [`secure`](Self::secure), once the `first` bytes have been read.
    pub(super) async fn secure_after(
        &mut self,
        mut first: [u8; 4],
        mut io: Io,
        tls: Option<&NodeTls>,
        port: Port,
    ) -> Result<(Io, [u8; 4]), ConnectionError> {
        let is_allowed = self.lacks_tls() && self.scheme != Scheme::Plaintext;
        if let Some(tls) = tls.filter(|_| is_allowed && NodeTls::begins(first)) {
            let certificate;
            (io, certificate) =
                tls.accept(replay(first, io), port).await.map_err(ConnectionError::Tls)?;
            self.transport = Transport::Tls(certificate);
            first = first_bytes(&mut io).await?;
        }
        Ok((io, first))
    }
}

/// Like [`handshake::first_bytes`], with time for a lost packet or a client on a busy machine, which would only dial again.
pub(super) async fn first_bytes(io: &mut Io) -> Result<[u8; 4], ConnectionError> {
    let mut first = [0; 4];
    match timeout(FIRST_BYTES_TIMEOUT, io.read_exact(&mut first)).await {
        Ok(Ok(_)) => Ok(first),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(HandshakeError::Closed.into())
        }
        Ok(Err(error)) => Err(HandshakeError::from(error).into()),
        Err(_elapsed) => Err(ConnectionError::Silent(FIRST_BYTES_TIMEOUT)),
    }
}

/// A bound socket.
#[derive(Debug)]
pub(crate) struct Socket {
    listener: Listener,
    /// The name of the listener in errors.
    what: &'static str,
    scheme: Scheme,
    pub(crate) protocols: Protocols,
}

#[derive(Debug)]
enum Listener {
    Tcp(TcpListener, SocketAddr),
    Unix(UnixListener, Arc<SocketFile>),
    #[cfg(feature = "simulation")]
    Simulated(Arc<parking_lot::Mutex<Backlog>>, SocketAddr),
}

/// The connections that a simulated network has established, each with its source.
#[cfg(feature = "simulation")]
pub type Backlog = tokio::sync::mpsc::Receiver<(Io, SocketAddr)>;

/// Removes the file of a Unix socket when dropped.
#[derive(Debug)]
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The next start removes a file that is left behind.
        drop(fs::remove_file(&self.0));
    }
}

impl Socket {
    /// Binds `address`. `what` names the listener in errors.
    pub(crate) fn bind(what: &'static str, address: &ListenAddress) -> Result<Self, StartError> {
        let named = |source: io::Error| {
            let stand_in = address.stand_in().unwrap_or(NO_ADDRESS);
            listen_error(what, stand_in, io::Error::other(format!("{address}: {source}")))
        };
        let ip = match &address.socket {
            ListenSocket::Ip(ip) => *ip,
            ListenSocket::Host(name, port) => resolve(name, *port).map_err(named)?,
            ListenSocket::Unix(path) => {
                let listener = bind_unix(path).map_err(named)?;
                return Ok(Self {
                    listener,
                    what,
                    scheme: address.scheme,
                    protocols: Protocols::All,
                });
            }
        };
        // In etcd, as in all Go programs, a URL with 0.0.0.0 also accepts IPv6 connections where IPv6 is available.
        let is_dual_stack =
            ip.ip() == Ipv4Addr::UNSPECIFIED && address.scheme != Scheme::Unspecified;
        let listener = match is_dual_stack.then(|| bind_dual_stack(ip.port())) {
            Some(Ok(listener)) => listener,
            Some(Err(_)) | None => bind_tcp(what, ip)?,
        };
        Ok(Self { scheme: address.scheme, ..Self::of_tcp(what, listener, ip)? })
    }

    /// Takes over a socket that was bound to `address`.
    pub(crate) fn of_tcp(
        what: &'static str,
        listener: TcpListener,
        address: SocketAddr,
    ) -> Result<Self, StartError> {
        let failed = |source| listen_error(what, address, source);
        listener.set_nonblocking(true).map_err(failed)?;
        widen_backlog(&listener).map_err(failed)?;
        let local = listener.local_addr().map_err(failed)?;
        let listener = Listener::Tcp(listener, local);
        Ok(Self { listener, what, scheme: Scheme::Unspecified, protocols: Protocols::All })
    }

    /// Listens at `address` of a simulated network.
    #[cfg(feature = "simulation")]
    pub(crate) fn simulated(what: &'static str, backlog: Backlog, address: SocketAddr) -> Self {
        let listener = Listener::Simulated(Arc::new(backlog.into()), address);
        Self { listener, what, scheme: Scheme::Unspecified, protocols: Protocols::All }
    }

    const fn address(&self) -> Option<SocketAddr> {
        match self.listener {
            Listener::Tcp(_, address) => Some(address),
            Listener::Unix(..) => None,
            #[cfg(feature = "simulation")]
            Listener::Simulated(_, address) => Some(address),
        }
    }

    /// Returns the address of the first TCP socket, or an unspecified one if there is none.
    pub(crate) fn first_address(sockets: &[Self]) -> SocketAddr {
        sockets.iter().find_map(Self::address).unwrap_or(NO_ADDRESS)
    }

    /// Describes this socket as a listener for `port`, unless it is a Unix socket.
    pub(crate) fn describe(&self, port: Port) -> Option<listener::Listener> {
        Some(listener::Listener { port, scheme: self.scheme, address: self.address()? })
    }

    /// Returns the connections of all `sockets`, which stay open as long as either they or the stream exist.
    pub(crate) fn incoming(
        sockets: &[Self],
        runtime: &tokio::runtime::Handle,
    ) -> Result<Incoming, StartError> {
        let _entered = runtime.enter();
        let mut streams = vec![stream::pending().boxed()];
        for socket in sockets {
            let address = Self::first_address(std::slice::from_ref(socket));
            streams
                .push(socket.accept().map_err(|error| listen_error(socket.what, address, error))?);
        }
        Ok(stream::select_all(streams).boxed())
    }

    fn accept(&self) -> io::Result<Incoming> {
        let kind = (self.scheme, self.protocols);
        Ok(match &self.listener {
            Listener::Tcp(listener, _address) => {
                let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
                let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
                let connections = accepted.map(move |accepted| tcp_connection(accepted?, kind));
                // A client that has already left is no reason to report an error and back off.
                connections.filter(|result| ready(!result.as_ref().is_err_and(is_aborted))).boxed()
            }
            Listener::Unix(listener, file) => {
                let listener = tokio::net::UnixListener::from_std(listener.try_clone()?)?;
                let file = Arc::clone(file);
                let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
                accepted.map(move |accepted| Ok(unix_connection(accepted?.0, &file, kind))).boxed()
            }
            #[cfg(feature = "simulation")]
            Listener::Simulated(backlog, address) => {
                let (backlog, to) = (Arc::clone(backlog), *address);
                let accepted = stream::poll_fn(move |cx| backlog.lock().poll_recv(cx));
                accepted.map(move |(io, from)| Ok((io, Remote::at(from, to, kind)))).boxed()
            }
        })
    }

    /// Returns the connections in the listen backlog, which closing the socket would reset. It is closed with the iterator.
    pub(super) fn into_backlog(self) -> impl Iterator<Item = (Io, Remote)> {
        let accepted = iter::repeat_with(move || self.accept_now());
        accepted.filter(|result| !result.as_ref().is_err_and(is_aborted)).map_while(Result::ok)
    }

    /// Asks the kernel directly, since the runtime may not have noticed a connection yet.
    fn accept_now(&self) -> io::Result<(Io, Remote)> {
        let kind = (self.scheme, self.protocols);
        match &self.listener {
            Listener::Tcp(listener, _address) => {
                let (stream, from) = listener.accept()?;
                stream.set_nonblocking(true)?;
                tcp_connection((tokio::net::TcpStream::from_std(stream)?, from), kind)
            }
            Listener::Unix(listener, file) => {
                let (stream, _from) = listener.accept()?;
                stream.set_nonblocking(true)?;
                Ok(unix_connection(tokio::net::UnixStream::from_std(stream)?, file, kind))
            }
            #[cfg(feature = "simulation")]
            Listener::Simulated(backlog, address) => {
                let (io, from) = backlog.lock().try_recv().map_err(io::Error::other)?;
                Ok((io, Remote::at(from, *address, kind)))
            }
        }
    }
}

fn tcp_connection(
    (stream, from): (tokio::net::TcpStream, SocketAddr),
    kind: (Scheme, Protocols),
) -> io::Result<(Io, Remote)> {
    let remote = Remote::at(from, stream.local_addr().map_err(as_aborted)?, kind);
    Ok((tcp_io(stream).map_err(as_aborted)?, remote))
}

fn unix_connection(
    stream: tokio::net::UnixStream,
    file: &SocketFile,
    (scheme, protocols): (Scheme, Protocols),
) -> (Io, Remote) {
    let address = file.0.to_string_lossy().into();
    let transport = Transport::Loopback;
    (Box::new(stream), Remote { address, transport, scheme, protocols, is_local: true })
}

/// Translates an error in setting the options of an accepted socket. macOS returns `EINVAL` after a reset.
fn as_aborted(error: io::Error) -> io::Error {
    match error.kind() == io::ErrorKind::InvalidInput {
        true => io::ErrorKind::ConnectionAborted.into(),
        false => error,
    }
}

fn is_aborted(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}

/// Stands for the address of a Unix socket where an IP address is required.
pub(crate) const NO_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

fn listen_error(what: &'static str, address: SocketAddr, source: io::Error) -> StartError {
    let hint = match source.kind() == io::ErrorKind::AddrInUse {
        true => "; stop what uses the port, or choose another",
        false => "",
    };
    StartError::Listen { what, address, source, hint }
}

pub(crate) fn bind_tcp(what: &'static str, address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).map_err(|source| listen_error(what, address, source))
}

fn bind_dual_stack(port: u16) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    socket.listen(1)?;
    Ok(socket.into())
}

/// Resolves a host name, preferring IPv4.
fn resolve(name: &str, port: u16) -> io::Result<SocketAddr> {
    let address = (name, port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
    address.ok_or_else(|| io::Error::other("the name has no address"))
}

/// Binds a Unix socket, replacing one that no process listens on.
fn bind_unix(path: &Path) -> io::Result<Listener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && UnixStream::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    let file = Arc::new(SocketFile(path.to_owned()));
    listener.set_nonblocking(true)?;
    Ok(Listener::Unix(listener, file))
}

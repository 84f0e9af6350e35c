//! The client side of a connection: a [`Connector`] opens a byte stream, which then carries the handshake and a tarpc
//! client.
//!
//! The connector is the extension point for anything other than plain TCP: in-process streams for tests and embedded
//! nodes, fault-injecting relays, and TLS.
//!
//! This module sets the connect and handshake timeouts and the limits on requests in flight, queued requests and frame
//! size. tarpc sets neither useful limits nor `TCP_NODELAY` by default.

use std::{
    collections::BTreeMap, fmt, future::Future, io, net::SocketAddr, sync::Arc, time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use raft_core::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream},
    net::{TcpStream, UnixStream, lookup_host},
    sync::{Mutex, mpsc},
    time::timeout,
};

use crate::{
    CLIENT_FRAME_BYTES, ClusterId, ForwardClient, FrameError, HandshakeError, Hello, KvClient,
    NoCommonVersion, OLDEST_VERSION, PeerClient, Purpose, Refusal, RepairsClient, SnapshotsClient,
    client_transport,
    codec::pacing::{PACING_SINCE, Paced},
    handshake,
};

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// A boxed byte stream.
pub type Io = Box<dyn ByteStream>;

/// A way to open byte streams to addresses.
pub trait Connector: fmt::Debug + Send + Sync + 'static {
    /// Connects to `address`. The caller enforces a timeout by dropping the future.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>>;

    /// Connects to node `expected` at `address`. A connector that authenticates the remote end verifies the id.
    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let _unchecked = expected;
        self.connect(address)
    }

    /// Returns whether every connection uses TLS. A client accepts `https://` endpoints only if it does.
    fn uses_tls(&self) -> bool {
        false
    }

    /// Resolves the host name in `address`, and returns one connector for each of its IP addresses.
    ///
    /// The kernel of a frozen process still accepts connections, so callers try these connectors until one completes a
    /// handshake. If the list is empty, which is the default, they use this connector. A connector that wraps another
    /// one should wrap each of that one's results.
    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let _unresolved = address;
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// The prefix of a Unix socket address.
pub const UNIX_ADDRESS: &str = "unix:";

/// A connector for TCP (`host:port`, with `TCP_NODELAY`) and Unix sockets (`unix:PATH`). Host names are resolved on
/// every call; if a name has several addresses, the first to connect wins.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let address = address.to_owned();
        Box::pin(async move {
            if let Some(path) = address.strip_prefix(UNIX_ADDRESS) {
                return Ok(Box::new(UnixStream::connect(path).await?) as Io);
            }
            let attempts = lookup_host(address).await?.map(TcpStream::connect).collect();
            let no_address = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
            let stream = first_success(attempts).await;
            tcp_io(stream.map_err(|mut errors| errors.pop().unwrap_or_else(no_address))?)
        })
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let address = address.to_owned();
        Box::pin(async move {
            if address.starts_with(UNIX_ADDRESS) {
                return Ok(Vec::new());
            }
            Ok(lookup_host(address).await?.map(|it| Arc::new(Resolved(it)) as _).collect())
        })
    }
}

/// A connector for one IP address of a host name.
#[derive(Debug)]
struct Resolved(SocketAddr);

impl Connector for Resolved {
    fn connect(&self, _name: &str) -> BoxFuture<'static, io::Result<Io>> {
        let address = self.0;
        Box::pin(async move { tcp_io(TcpStream::connect(address).await?) })
    }
}

/// The delay before the next address of a host name is tried in parallel (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the result of the first attempt that succeeds, and cancels the others. The next attempt starts when one
/// fails, or after 250 ms without a result.
///
/// # Errors
/// Returns the errors of all attempts, in the order in which they failed.
pub async fn first_success<T, E, F: Future<Output = Result<T, E>>>(
    attempts: Vec<F>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next());
        tokio::select! {
            result = running.next() => match result {
                Some(Ok(value)) => return Ok(value),
                Some(Err(error)) => errors.push(error),
                None => return Err(errors),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

/// The idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Enables `TCP_NODELAY` and keepalive on a dialled or accepted stream, and boxes it.
///
/// # Errors
/// Fails if a socket option cannot be set.
pub fn tcp_io(stream: TcpStream) -> io::Result<Io> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(Box::new(stream))
}

/// The listen backlog, which the kernel caps at `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;

/// Raises the listen backlog above the standard library's default, since all clients of a node may dial at once.
///
/// # Errors
/// Returns the error from `listen`.
pub fn widen_backlog(listener: &std::net::TcpListener) -> io::Result<()> {
    // On Linux, calling `listen` again resizes the backlog.
    SockRef::from(listener).listen(BACKLOG)
}

/// An in-process connector. Listeners register an address for diallers to find. Clones share the registry.
#[derive(Clone, Debug, Default)]
pub struct InProcessConnector {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
}

/// A listener on one in-process address.
#[derive(Debug)]
pub struct InProcessListener {
    streams: mpsc::Receiver<DuplexStream>,
}

/// The buffer size in each direction of an in-process stream.
const IN_PROCESS_BUFFER_BYTES: usize = 256 * 1024;
/// The number of streams that can wait to be accepted.
const IN_PROCESS_BACKLOG: usize = 128;

impl InProcessConnector {
    /// Listens on `address`, which can be any string, replacing an earlier listener on it.
    pub async fn listen(&self, address: &str) -> InProcessListener {
        let (sender, streams) = mpsc::channel(IN_PROCESS_BACKLOG);
        self.listeners.lock().await.insert(address.to_owned(), sender);
        InProcessListener { streams }
    }
}

impl Connector for InProcessConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let (listeners, address) = (Arc::clone(&self.listeners), address.to_owned());
        Box::pin(async move {
            let refused =
                || io::Error::new(io::ErrorKind::ConnectionRefused, "no listener in this process");
            let listener = listeners.lock().await.get(&address).cloned().ok_or_else(refused)?;
            let (ours, theirs) = tokio::io::duplex(IN_PROCESS_BUFFER_BYTES);
            listener.send(theirs).await.map_err(|_closed| refused())?;
            Ok(Box::new(ours) as Io)
        })
    }
}

impl InProcessListener {
    /// Accepts the next stream. Returns `None` once no connector can reach this listener any more.
    pub async fn accept(&mut self) -> Option<Io> {
        self.streams.recv().await.map(|stream| Box::new(stream) as Io)
    }
}

/// Limits of a dialled connection.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The timeout for the transport to connect. The handshake has its own timeout of one second.
    pub connect_timeout: Duration,
    /// The limit on requests in flight. Further requests are queued.
    pub in_flight_max: usize,
    /// The limit on queued requests. Further callers wait.
    pub waiting_max: usize,
    /// The largest frame, in both directions, in bytes.
    pub max_frame_bytes: usize,
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(1),
            in_flight_max: 256,
            waiting_max: 256,
            max_frame_bytes: CLIENT_FRAME_BYTES,
        }
    }
}

/// An error in establishing a connection. At most the handshake was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The transport did not connect.
    #[error("cannot connect to {address}: {source}")]
    Io {
        /// The address that was dialled.
        address: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The transport did not connect in time.
    #[error("cannot connect to {address}: no answer within {} ms", waited.as_millis())]
    Timeout {
        /// The address that was dialled.
        address: String,
        /// The timeout.
        waited: Duration,
    },
    /// The handshake failed, or one of the two sides refused.
    #[error("{address}: {source}")]
    Handshake {
        /// The address that was dialled.
        address: String,
        /// The underlying handshake error.
        source: HandshakeError,
    },
}

impl ConnectError {
    /// Ranks how far the attempt got. Of several addresses, the one that got furthest explains a failure best.
    fn progress(&self) -> u8 {
        match self {
            Self::Io { source, .. } if source.raw_os_error().is_some() => 0,
            Self::Timeout { .. } | Self::Handshake { source: HandshakeError::Timeout, .. } => 1,
            // The other end responded: TLS or the handshake failed.
            Self::Io { .. } | Self::Handshake { .. } => 2,
        }
    }

    /// Returns the refusal, if this error is one.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Handshake { source, .. } => match source {
                HandshakeError::Refused(refused) => Some(refused.refusal),
                HandshakeError::NoCommonVersion(error) => Some(error.refusal()),
                HandshakeError::Header { found } => {
                    Some(Refusal::Version { found: *found, supported: OLDEST_VERSION.into() })
                }
                HandshakeError::Io(_)
                | HandshakeError::Timeout
                | HandshakeError::Closed
                | HandshakeError::TooLong { .. }
                | HandshakeError::NotThisProtocol { .. }
                | HandshakeError::Short { .. }
                | HandshakeError::Item { .. }
                | HandshakeError::Purpose { .. } => None,
            },
            Self::Io { .. } | Self::Timeout { .. } => None,
        }
    }

    /// Returns the version mismatch, if this error is one.
    #[must_use]
    pub const fn no_common_version(&self) -> Option<&NoCommonVersion> {
        match self {
            Self::Handshake { source: HandshakeError::NoCommonVersion(error), .. } => Some(error),
            Self::Handshake { .. } | Self::Io { .. } | Self::Timeout { .. } => None,
        }
    }
}

/// The outcome of a connection: `Ok` if either side closed it cleanly.
pub type Ended = Result<(), tarpc::ChannelError<FrameError>>;

/// A connection after its handshake.
pub struct Connection<C> {
    /// The RPC client, which works as long as `dispatch` is polled.
    pub client: C,
    /// The server's `Hello`.
    pub server: Hello,
    /// The negotiated protocol version. A call that needs a later one fails with [`FrameError::TooNew`] without
    /// affecting the connection.
    pub version: u16,
    /// The future that drives the connection. It ends when the connection does, or once all clones of `client` are
    /// dropped and their calls have completed. Spawn it, or poll it alongside the calls.
    pub dispatch: BoxFuture<'static, Ended>,
}

impl<C: fmt::Debug> fmt::Debug for Connection<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("server", &self.server)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

/// Connects to the client port at `address`. If `cluster` is given, both sides verify it.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_client(
    connector: &dyn Connector,
    address: &str,
    cluster: Option<ClusterId>,
    options: &ConnectOptions,
) -> Result<Connection<KvClient>, ConnectError> {
    let ours = Hello::of_client(cluster);
    let (io, server, version) = connect(connector, address, &ours, None, options).await?;
    let new =
        KvClient::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok(Connection { client: new.client, server, version, dispatch: Box::pin(new.dispatch) })
}

/// Connects to the peer port of node `expected` at `address` for consensus messages.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_raft(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: NodeId,
    options: &ConnectOptions,
) -> Result<Connection<PeerClient>, ConnectError> {
    let ours = Hello { purpose: Purpose::Raft, ..ours.clone() };
    let (io, server, version) = connect(connector, address, &ours, Some(expected), options).await?;
    let new =
        PeerClient::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok(Connection { client: new.client, server, version, dispatch: Box::pin(new.dispatch) })
}

/// Connects to the peer port of node `expected` at `address` to forward client writes.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_forward(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: NodeId,
    options: &ConnectOptions,
) -> Result<Connection<ForwardClient>, ConnectError> {
    let ours = Hello { purpose: Purpose::Forward, ..ours.clone() };
    let (io, server, version) = connect(connector, address, &ours, Some(expected), options).await?;
    let new =
        ForwardClient::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok(Connection { client: new.client, server, version, dispatch: Box::pin(new.dispatch) })
}

/// Connects to the peer port of node `expected` at `address` to fetch a snapshot.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_snapshots(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: NodeId,
    options: &ConnectOptions,
) -> Result<Connection<SnapshotsClient>, ConnectError> {
    let ours = Hello { purpose: Purpose::Snapshot, ..ours.clone() };
    let (io, server, version) = connect(connector, address, &ours, Some(expected), options).await?;
    let new = SnapshotsClient::new(
        config(options),
        client_transport(io, version, options.max_frame_bytes),
    );
    Ok(Connection { client: new.client, server, version, dispatch: Box::pin(new.dispatch) })
}

/// Connects to the peer port of node `expected` at `address` to fetch lost data. The node must support version 10.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_repairs(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: NodeId,
    options: &ConnectOptions,
) -> Result<Connection<RepairsClient>, ConnectError> {
    let ours = Hello { purpose: Purpose::Repair, ..ours.clone() };
    let (io, server, version) = connect(connector, address, &ours, Some(expected), options).await?;
    let new =
        RepairsClient::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok(Connection { client: new.client, server, version, dispatch: Box::pin(new.dispatch) })
}

fn config(options: &ConnectOptions) -> tarpc::client::Config {
    let mut config = tarpc::client::Config::default();
    config.max_in_flight_requests = options.in_flight_max;
    config.pending_request_buffer = options.waiting_max;
    config
}

/// Like [`connect_unpaced`], but paces a connection between nodes if its version allows.
async fn connect(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: Option<NodeId>,
    options: &ConnectOptions,
) -> Result<(Io, Hello, u16), ConnectError> {
    let (mut io, server, version) =
        connect_unpaced(connector, address, ours, expected, options).await?;
    if ours.purpose != Purpose::Client && version >= PACING_SINCE {
        io = Box::new(Paced::dialler(io, version, options.max_frame_bytes));
    }
    Ok((io, server, version))
}

/// Connects to the first IP address of `address` that completes the handshake.
pub(crate) async fn connect_unpaced(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: Option<NodeId>,
    options: &ConnectOptions,
) -> Result<(Io, Hello, u16), ConnectError> {
    let resolved = within(options.connect_timeout, address, connector.per_address(address)).await?;
    if resolved.is_empty() {
        return connect_one(connector, address, ours, expected, options).await;
    }
    let attempts =
        resolved.iter().map(|it| connect_one(&**it, address, ours, expected, options)).collect();
    first_success(attempts).await.map_err(|errors| {
        errors.into_iter().max_by_key(ConnectError::progress).expect("there was an attempt")
    })
}

async fn connect_one(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: Option<NodeId>,
    options: &ConnectOptions,
) -> Result<(Io, Hello, u16), ConnectError> {
    let mut io =
        within(options.connect_timeout, address, connector.connect_to(address, expected)).await?;
    let failed = |source| ConnectError::Handshake { address: address.to_owned(), source };
    let (server, version) = handshake::dial(&mut io, ours).await.map_err(failed)?;
    server.check_answer(ours, expected).map_err(|refusal| failed(refusal.into()))?;
    Ok((io, server, version))
}

async fn within<T>(
    limit: Duration,
    address: &str,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, ConnectError> {
    timeout(limit, step)
        .await
        .map_err(|_elapsed| ConnectError::Timeout { address: address.to_owned(), waited: limit })?
        .map_err(|source| ConnectError::Io { address: address.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Simulates dialling: port 1 hangs, port 2 fails, and port 3 connects immediately.
    async fn dial(ports: &[u16]) -> Result<u16, Vec<&'static str>> {
        let attempt = async |port| match port {
            1 => std::future::pending().await,
            2 => Err("refused"),
            port => Ok(port),
        };
        first_success(ports.iter().copied().map(attempt).collect()).await
    }

    #[tokio::test]
    async fn a_resolved_connector_dials_its_own_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let resolved = TcpConnector.per_address(&address).await.unwrap();
        assert_eq!(resolved.len(), 1);
        resolved[0].connect("not resolved again").await.unwrap();
        assert!(TcpConnector.per_address("unix:socket").await.unwrap().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_delays_others_briefly() {
        for (ports, waited) in [(&[3, 1][..], 0), (&[1, 3], 1), (&[2, 2, 3], 0), (&[1, 2, 1, 3], 2)]
        {
            let started = Instant::now();
            assert_eq!(dial(ports).await.unwrap(), 3, "{ports:?}");
            assert_eq!(started.elapsed(), ATTEMPT_DELAY * waited, "{ports:?}");
        }
        assert_eq!(dial(&[2, 2]).await, Err(vec!["refused"; 2]));
        assert_eq!(dial(&[]).await, Err(Vec::new()));
        let still_pending =
            tokio::select! { _ = dial(&[1, 2]) => false, () = sleep(ATTEMPT_DELAY * 9) => true };
        assert!(still_pending, "only the caller times out");
    }
}

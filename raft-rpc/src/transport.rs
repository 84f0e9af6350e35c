//! The dialling side: a [`Connector`] yields a byte stream for an address; on it the handshake is done
//! and a tarpc client placed.
//!
//! The connector is the seam for everything that is not plain TCP: in-process streams for tests and
//! for those who embed a node, a relay that cuts links, encryption.
//!
//! Limits set here: time to connect, time for the handshake, requests in flight, requests waiting in
//! front of the dispatch, bytes of a frame. tarpc sets neither nodelay nor useful limits by itself.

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
    NoCommonVersion, OLDEST_VERSION, PeerClient, Purpose, Refusal, SnapshotsClient,
    client_transport, handshake,
};

/// A byte stream in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// Any byte stream.
pub type Io = Box<dyn ByteStream>;

/// Yields a byte stream for an address.
pub trait Connector: fmt::Debug + Send + Sync + 'static {
    /// Connects to `address`. The caller sets the time limit by dropping the future.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>>;

    /// The same if it is known which node answers there: a connector that can tell checks it.
    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let _unchecked = expected;
        self.connect(address)
    }

    /// Resolves the host name in `address`, and returns one connector for each of its IP addresses.
    ///
    /// The kernel of a frozen process still accepts connections, so callers try these connectors until one completes a
    /// handshake. If the list is empty, which is the default, they use this connector. A connector that wraps another one
    /// should wrap each of that one's results.
    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let _unresolved = address;
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// What an address of a Unix socket begins with, before its path.
pub const UNIX_ADDRESS: &str = "unix:";

/// Connects over TCP, without Nagle's delay, or to a Unix socket: `unix:PATH`. Others are `host:port`; names are resolved at every call, and where one
/// has several addresses, the first that answers is taken.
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

/// How long an address has to itself before the next one of the same name is tried beside it (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the result of the first attempt that succeeds, and cancels the others. The next attempt starts when one fails, or
/// after 250 ms without a result.
///
/// # Errors
/// Those of all attempts, in the order in which they failed.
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
            () = tokio::time::sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

/// The other end of a silent connection is asked for a sign of life after this time, and again after each pause.
const SILENCE: Duration = Duration::from_secs(30);
const SILENCE_AFTER_QUESTION: Duration = Duration::from_secs(10);
const QUESTIONS: u32 = 3;

/// A TCP stream, dialled or accepted, made ready: no delay of small writes, and an end if the other side has vanished.
///
/// # Errors
/// The socket's.
pub fn tcp_io(stream: TcpStream) -> io::Result<Io> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(SILENCE)
        .with_interval(SILENCE_AFTER_QUESTION)
        .with_retries(QUESTIONS);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(Box::new(stream))
}

/// Connections that may wait until they are accepted, if the system allows as many (`net.core.somaxconn`).
const BACKLOG: i32 = 4_096;

/// Lets more connections wait to be accepted than the standard library does: all clients of a node may dial at once.
///
/// # Errors
/// The socket's.
pub fn widen_backlog(listener: &std::net::TcpListener) -> io::Result<()> {
    // Linux changes the length of the queue of a socket that listens already.
    SockRef::from(listener).listen(BACKLOG)
}

/// Connects within the process: listeners register an address, diallers find it. Clones share the addresses.
#[derive(Clone, Debug, Default)]
pub struct InProcessConnector {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
}

/// Receives the streams that were dialled to one in-process address.
#[derive(Debug)]
pub struct InProcessListener {
    streams: mpsc::Receiver<DuplexStream>,
}

/// Bytes under way in each direction of an in-process stream, like a socket's buffer.
const IN_PROCESS_BUFFER_BYTES: usize = 256 * 1024;
/// Streams that wait to be accepted, like a listener's backlog.
const IN_PROCESS_BACKLOG: usize = 128;

impl InProcessConnector {
    /// Listens on `address`, which is any text. A later listener of the same address takes its place.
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
            let refused = || {
                io::Error::new(io::ErrorKind::ConnectionRefused, "nobody listens in this process")
            };
            let listener = listeners.lock().await.get(&address).cloned().ok_or_else(refused)?;
            let (ours, theirs) = tokio::io::duplex(IN_PROCESS_BUFFER_BYTES);
            listener.send(theirs).await.map_err(|_closed| refused())?;
            Ok(Box::new(ours) as Io)
        })
    }
}

impl InProcessListener {
    /// The next dialled stream; `None` once another listener took the address and all connectors are gone.
    pub async fn accept(&mut self) -> Option<Io> {
        self.streams.recv().await.map(|stream| Box::new(stream) as Io)
    }
}

/// Limits of a dialled connection.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// Time for the transport to connect; the handshake has its own second.
    pub connect_timeout: Duration,
    /// Requests without an answer; more wait.
    pub in_flight_max: usize,
    /// Requests that wait in front of those; more make the caller wait.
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

/// Why there is no connection. Nothing was sent but the handshake.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The transport did not connect.
    #[error("cannot connect to {address}: {source}")]
    Io {
        /// Where to.
        address: String,
        /// Why not.
        source: io::Error,
    },
    /// The transport did not connect in time.
    #[error("cannot connect to {address}: no answer within {} ms", waited.as_millis())]
    Timeout {
        /// Where to.
        address: String,
        /// The time limit.
        waited: Duration,
    },
    /// The handshake failed, or one of the two sides refused.
    #[error("{address}: {source}")]
    Handshake {
        /// Where to.
        address: String,
        /// Why.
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

    /// The refusal, if it is one.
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

    /// The two programs, if they have no protocol version in common.
    #[must_use]
    pub const fn no_common_version(&self) -> Option<&NoCommonVersion> {
        match self {
            Self::Handshake { source: HandshakeError::NoCommonVersion(error), .. } => Some(error),
            Self::Handshake { .. } | Self::Io { .. } | Self::Timeout { .. } => None,
        }
    }
}

/// How a connection ended: `Ok` if one side closed it.
pub type Ended = Result<(), tarpc::ChannelError<FrameError>>;

/// A connection after its handshake.
pub struct Connection<C> {
    /// Makes calls, as long as `dispatch` is polled.
    pub client: C,
    /// Who answers.
    pub server: Hello,
    /// The protocol version that both ends speak. A call that needs a later one fails alone, with
    /// [`FrameError::TooNew`].
    pub version: u16,
    /// Moves the bytes; ends with the connection, or once all clones of `client` are gone and
    /// answered. Spawn it, or poll it beside the calls.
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

/// Connects to the client port at `address`. A `cluster` is checked by both sides, `None` by none.
///
/// # Errors
/// Why there is no connection.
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
/// Why there is no connection.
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

/// Connects to the peer port of node `expected` at `address` to hand client writes over.
///
/// # Errors
/// Why there is no connection.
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
/// Why there is no connection.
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

fn config(options: &ConnectOptions) -> tarpc::client::Config {
    let mut config = tarpc::client::Config::default();
    config.max_in_flight_requests = options.in_flight_max;
    config.pending_request_buffer = options.waiting_max;
    config
}

/// Connects to the first IP address of `address` that completes the handshake.
async fn connect(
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

    /// Dials addresses of which each port says how it answers: 1 never, 2 with an error, 3 at once.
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
    async fn an_address_that_does_not_answer_holds_up_the_others_for_a_moment_only() {
        for (ports, waited) in [(&[3, 1][..], 0), (&[1, 3], 1), (&[2, 2, 3], 0), (&[1, 2, 1, 3], 2)]
        {
            let begun = Instant::now();
            assert_eq!(dial(ports).await.unwrap(), 3, "{ports:?}");
            assert_eq!(begun.elapsed(), HEAD_START * waited, "{ports:?}");
        }
        assert_eq!(dial(&[2, 2]).await, Err(vec!["refused"; 2]));
        assert_eq!(dial(&[]).await, Err(Vec::new()));
        let nobody =
            tokio::select! { _ = dial(&[1, 2]) => false, () = sleep(HEAD_START * 9) => true };
        assert!(nobody, "it is the caller who gives up");
    }
}

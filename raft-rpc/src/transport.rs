//! The client side of a connection: a [`Connector`] opens a byte stream, which then carries the handshake and a tarpc
//! client.
//!
//! This module sets the connect and handshake timeouts and the limits on requests in flight, queued requests and frame
//! size. tarpc sets no useful limits by default.

use std::{fmt, future::Future, io, time::Duration};

use futures::future::BoxFuture;
use kv_net::{Connector, Io, first_success};
use kv_types::{CLIENT_FRAME_BYTES, OLDEST_VERSION};
use raft_core::NodeId;
use tarpc::{client::RpcError, context::Context};
use tokio::time::{sleep, timeout};

use crate::{
    ClusterId, FrameError, HandshakeError, Hello, LeaderClient, NativeClient, NoCommonVersion,
    PeerClient, Purpose, Refusal, RepairsClient, SnapshotsClient, client_transport,
    codec::pacing::{Paced, SendBacklog},
    context_for, handshake,
};

/// The age at which a dialled connection ends.
const AGE_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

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
    /// dropped and their calls have completed, or after a year. Spawn it, or poll it alongside the calls.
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
) -> Result<Connection<NativeClient>, ConnectError> {
    let ours = Hello::of_client(cluster);
    let (io, server, version) = connect(connector, address, &ours, None, options).await?;
    let new =
        NativeClient::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok(Connection { client: new.client, server, version, dispatch: until_old(new.dispatch) })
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
        tarpc::client::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok(Connection {
        client: PeerClient(new.client),
        server,
        version,
        dispatch: until_old(new.dispatch),
    })
}

/// Connects to the peer port of node `expected` at `address` to forward requests. Also returns what the connection has yet to send.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn connect_leader(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: NodeId,
    options: &ConnectOptions,
) -> Result<(Connection<LeaderClient>, SendBacklog), ConnectError> {
    let ours = Hello { purpose: Purpose::Forward, ..ours.clone() };
    let backlog = SendBacklog::default();
    let (io, server, version) =
        connect_paced(connector, address, &ours, Some(expected), options, Some(&backlog)).await?;
    let new =
        LeaderClient::new(config(options), client_transport(io, version, options.max_frame_bytes));
    Ok((
        Connection { client: new.client, server, version, dispatch: until_old(new.dispatch) },
        backlog,
    ))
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
    Ok(Connection { client: new.client, server, version, dispatch: until_old(new.dispatch) })
}

/// Connects to the peer port of node `expected` at `address` to fetch lost data.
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
    Ok(Connection { client: new.client, server, version, dispatch: until_old(new.dispatch) })
}

/// Makes a call that fails after `timeout`.
///
/// tarpc measures a deadline on the real clock, so a simulation needs a timer of its own to be repeatable.
///
/// # Errors
/// The call has failed.
pub async fn call_within<T, F: Future<Output = Result<T, RpcError>>>(
    timeout: Duration,
    call: impl FnOnce(Context) -> F,
) -> Result<T, RpcError> {
    if kv_runtime::is_simulated() {
        let call = Box::pin(tokio::time::timeout(timeout, call(context_for(Duration::MAX))));
        return call.await.unwrap_or(Err(RpcError::DeadlineExceeded));
    }
    call(context_for(timeout)).await
}

/// Ends a connection before its age overflows tarpc's queue of deadlines. That advances only when a call times out, and panics
/// after 795 days without one.
fn until_old(dispatch: impl Future<Output = Ended> + Send + 'static) -> BoxFuture<'static, Ended> {
    let old = sleep(AGE_MAX);
    Box::pin(async {
        kv_runtime::select! {
            biased;
            () = old => Ok(()),
            ended = dispatch => ended,
        }
    })
}

fn config(options: &ConnectOptions) -> tarpc::client::Config {
    let mut config = tarpc::client::Config::default();
    config.max_in_flight_requests = options.in_flight_max;
    config.pending_request_buffer = options.waiting_max;
    config
}

async fn connect(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: Option<NodeId>,
    options: &ConnectOptions,
) -> Result<(Io, Hello, u16), ConnectError> {
    connect_paced(connector, address, ours, expected, options, None).await
}

/// Like [`connect_unpaced`], but paces a connection between nodes.
async fn connect_paced(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: Option<NodeId>,
    options: &ConnectOptions,
    backlog: Option<&SendBacklog>,
) -> Result<(Io, Hello, u16), ConnectError> {
    let Established { mut io, server, version } =
        connect_unpaced(connector, address, ours, expected, options).await?;
    if ours.purpose != Purpose::Client {
        io = Box::new(Paced::dialler(io, options.max_frame_bytes).report_to(backlog.cloned()));
    }
    Ok((io, server, version))
}

/// A stream after its handshake.
pub(crate) struct Established {
    pub(crate) io: Io,
    pub(crate) server: Hello,
    pub(crate) version: u16,
}

/// Connects to the first IP address of `address` that completes the handshake.
pub(crate) async fn connect_unpaced(
    connector: &dyn Connector,
    address: &str,
    ours: &Hello,
    expected: Option<NodeId>,
    options: &ConnectOptions,
) -> Result<Established, ConnectError> {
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
) -> Result<Established, ConnectError> {
    let mut io =
        within(options.connect_timeout, address, connector.connect_to(address, expected)).await?;
    let failed = |source| ConnectError::Handshake { address: address.to_owned(), source };
    let (server, version) = handshake::dial(&mut io, ours).await.map_err(failed)?;
    server.check_answer(ours, expected).map_err(|refusal| failed(refusal.into()))?;
    Ok(Established { io, server, version })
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

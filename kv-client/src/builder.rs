//! The settings of a client.

use std::sync::Arc;
use std::time::Duration;

use kv_net::Connector;

use crate::client::{Client, Settings};
use crate::error::Result;
use crate::kv::consistency::Consistency;
use crate::net::addresses::addresses;
use crate::net::credentials::Credentials;
use crate::net::endpoints::{Directory, DirectoryOptions};
use crate::net::transport::Transport;

/// A builder for a [`Client`]. Created by [`Client::builder`].
///
/// ```
/// # kv_server::testing::run_on(3, async |cluster| {
/// # let endpoints = cluster.endpoints();
/// use std::time::Duration;
/// use kv_client::{Client, Consistency};
///
/// let kv = Client::builder()
///     .endpoints(endpoints) // Such as ["10.0.0.1:3331", "10.0.0.2:3331"].
///     .discover(true) // Use all other members, too.
///     .timeout(Duration::from_secs(10))
///     .attempt_timeout(Duration::from_secs(2))
///     .consistency(Consistency::Session)
///     .spread_reads(true)
///     .connections(2)
///     .connect()
///     .await?;
/// kv.put("key-01", "content 01").await?;
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing before connect"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    timeout: Duration,
    attempt_timeout: Option<Duration>,
    consistency: Consistency,
    connections: usize,
    discover: bool,
    spread_reads: bool,
    pub(crate) transport: Transport,
    credentials: Option<Credentials>,
    /// The name of the program, for messages about its release.
    program: &'static str,
}

/// The default timeout of a call.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::DEFAULT_TIMEOUT;
///
/// // Twice the default, for an important call.
/// kv.put("key-01", "content 01").timeout(2 * DEFAULT_TIMEOUT).await?;
/// # Ok(()) });
/// ```
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// With more connections to one node, the batches would only become smaller.
const CONNECTIONS_MAX: usize = 64;

impl ClientBuilder {
    pub(crate) fn new() -> Self {
        Self {
            endpoints: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
            attempt_timeout: None,
            consistency: Consistency::Linearizable,
            connections: 1,
            discover: false,
            spread_reads: false,
            transport: Transport::new(None, false),
            credentials: None,
            program: "kv-client",
        }
    }

    /// Adds client addresses of nodes: `host`, `host:port`, an `http://` or `https://` URL, or `unix:PATH` for the admin socket
    /// of a local node. A string may contain several, separated by commas. The default port is 3331, and `https://` requires a
    /// TLS [connector](Self::connector). With only one address, every request goes to that node, which forwards to the leader
    /// as needed.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # use kv_client::Client;
    /// # let from_environment = cluster.endpoints().join(",");
    /// // Such as "10.0.0.1:3331, 10.0.0.2:3331".
    /// let kv = Client::connect([from_environment]).await?;
    /// # kv.revision().await?;
    /// # Ok(()) });
    /// ```
    pub fn endpoints<I>(mut self, endpoints: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets the timeout of each call, retries included. Calls can override it. The default is [`DEFAULT_TIMEOUT`].
    /// [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(crate::net::retry::TIMEOUT_MAX);
        self
    }

    /// Sets how long to wait for one node before trying another, within the timeout of the call. A write still takes
    /// effect only once. The default is a third of the call's timeout, but at least 1 s; there is no limit with a
    /// single endpoint, or for a write to a node that remains the leader. [Example](Self)
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = Some(timeout);
        self
    }

    /// Sets the consistency of reads. Each read can override it. The default is [`Consistency::Linearizable`].
    /// [Example](Self)
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets the number of connections per node, 1 to 64. The default of 1 carries far more requests than one core can
    /// generate. [Example](Self)
    pub fn connections(mut self, connections: usize) -> Self {
        self.connections = connections.clamp(1, CONNECTIONS_MAX);
        self
    }

    /// Sets whether to also use members that are not among the endpoints. Disabled by default, because their advertised
    /// addresses may be unreachable from this client. [Example](Self)
    pub fn discover(mut self, discover: bool) -> Self {
        self.discover = discover;
        self
    }

    /// Sets whether to spread reads over all endpoints instead of sending them to the leader. For a linearizable read,
    /// a follower gets a read index from the leader, and then reads its own copy. [Example](Self)
    pub fn spread_reads(mut self, spread: bool) -> Self {
        self.spread_reads = spread;
        self
    }

    /// Replaces plain TCP with another transport, such as TLS. The client cannot inspect a connector, and trusts it to protect
    /// passwords, keys and tokens: see [`allow_plaintext_secrets`](Self::allow_plaintext_secrets).
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let endpoints = cluster.endpoints();
    /// use std::{io, sync::Arc};
    /// use futures::future::BoxFuture;
    /// use kv_client::{Client, Connector, Io, TcpConnector};
    ///
    /// /// Logs each connection.
    /// #[derive(Debug)]
    /// struct Logging;
    ///
    /// impl Connector for Logging {
    ///     fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
    ///         println!("connecting to {address}");
    ///         TcpConnector.connect(address)
    ///     }
    /// }
    ///
    /// let kv = Client::builder().endpoints(endpoints).connector(Arc::new(Logging)).connect().await?;
    /// kv.put("key-01", "content 01").await?;
    /// # Ok(()) });
    /// ```
    pub fn connector(mut self, connector: Arc<dyn Connector>) -> Self {
        self.transport.custom = Some(connector);
        self
    }

    /// Sets the credentials to authenticate with. [Example](Credentials)
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Allows passwords, keys and tokens to be sent over plain TCP to other machines, for a network that is protected in
    /// another way. By default, a login or a new password that would leave this machine unencrypted fails with
    /// [`ErrorKind::Denied`](crate::ErrorKind::Denied) before it is sent. Loopback addresses, Unix sockets and custom
    /// [connectors](Self::connector) are always allowed.
    ///
    /// Nodes still reject logins that reach them from another machine without TLS.
    ///
    /// ```
    /// # kv_server::testing::run_on(1, async |cluster| {
    /// # let endpoints = cluster.endpoints();
    /// use kv_client::{Client, admin::Secret};
    ///
    /// // The nodes are only reachable through a VPN.
    /// let kv = Client::builder().endpoints(endpoints).allow_plaintext_secrets(true).connect().await?;
    /// kv.access().add_user("ci", Secret::Password("correct horse".to_owned())).await?;
    /// # Ok(()) });
    /// ```
    pub fn allow_plaintext_secrets(mut self, allow: bool) -> Self {
        self.transport.allow_plaintext_secrets = allow;
        self
    }

    /// Names `kvctl` instead of this library in messages about releases. For [tools](crate::tools).
    #[cfg(feature = "tools")]
    pub fn for_kvctl(mut self) -> Self {
        self.program = "kvctl";
        self
    }

    /// Creates a client, and waits until one of the endpoints responds. [Example](Self)
    ///
    /// # Errors
    /// No endpoint was given or one is malformed ([`ErrorKind::BadInput`]), or none responded within the timeout
    /// ([`ErrorKind::Unavailable`]).
    ///
    /// [`ErrorKind::BadInput`]: crate::ErrorKind::BadInput
    /// [`ErrorKind::Unavailable`]: crate::ErrorKind::Unavailable
    pub async fn connect(self) -> Result<Client> {
        let client = self.connect_lazily()?;
        client.wait_for_any_endpoint().await?;
        Ok(client)
    }

    /// Creates a client that connects on first use. Must be called within a Tokio runtime, which then runs the client's
    /// connections.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    /// use kv_client::{Client, ErrorKind};
    ///
    /// // Nothing listens on this port, but nothing has been sent yet.
    /// let kv = Client::builder().endpoints(["127.0.0.1:1"]).connect_lazily()?;
    /// let error = kv.get("key-01").timeout(Duration::from_millis(100)).await.expect_err("no node");
    /// assert_eq!(error.kind(), ErrorKind::Unavailable);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// No endpoint was given or one is malformed ([`ErrorKind::BadInput`]).
    ///
    /// [`ErrorKind::BadInput`]: crate::ErrorKind::BadInput
    pub fn connect_lazily(self) -> Result<Client> {
        let addresses = addresses(&self.endpoints, self.transport.custom.as_deref())?;
        let options = DirectoryOptions {
            transport: self.transport,
            credentials: self.credentials,
            connections_per_endpoint: self.connections,
            discover: self.discover,
            spread_reads: self.spread_reads,
            program: self.program,
        };
        let directory = Directory::new(addresses, options);
        Ok(Client::new(
            directory,
            Settings {
                timeout: self.timeout,
                attempt_timeout: self.attempt_timeout,
                consistency: self.consistency,
            },
        ))
    }
}

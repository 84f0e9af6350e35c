//! [`ConnInfo`] and [`RequestContext`]: the origin of a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_net::tls::Certificate;
use kv_telemetry::metrics::Counter;
use tokio::sync::watch;

use super::Service;
use kv_node::{
    auth::Principal,
    base::account::{Account, Payer},
    clients::Client,
};

/// The kind of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Transport {
    /// The admin socket, or a connection within the process. Its client can read the node's files anyway.
    Local,
    /// TLS, with the client's verified certificate if there is one.
    Tls(Option<Arc<Certificate>>),
    /// Plain text from the same machine.
    Loopback,
    /// Plain text over the network.
    Plaintext,
}

/// A client's connection.
#[derive(Debug)]
pub struct ConnInfo {
    pub(super) address: Arc<str>,
    pub(super) transport: Transport,
    /// The number of requests from this address.
    pub(super) requests: Arc<Counter>,
    pub(super) client: Arc<Client>,
    has_logged_in: AtomicBool,
}

impl ConnInfo {
    /// Returns the account that the connection's responses are charged to.
    #[must_use]
    pub fn account(&self) -> &Arc<Account> {
        &self.client.account
    }

    /// Returns a flag that is set once the connection has counted as that of some user.
    #[must_use]
    pub fn identified(&self) -> watch::Receiver<bool> {
        self.client.identified()
    }

    /// Returns whether a password or a token has been accepted on the connection.
    #[must_use]
    pub fn has_logged_in(&self) -> bool {
        self.has_logged_in.load(Ordering::Relaxed)
    }

    pub(super) fn record_login(&self) {
        self.has_logged_in.store(true, Ordering::Relaxed);
    }

    /// Returns whether the connection is safe from eavesdropping: it uses TLS, or does not leave the machine.
    #[must_use]
    pub const fn is_secure(&self) -> bool {
        !matches!(self.transport, Transport::Plaintext)
    }

    /// Returns whether the client has presented a certificate.
    #[must_use]
    pub const fn has_certificate(&self) -> bool {
        matches!(self.transport, Transport::Tls(Some(_)))
    }

    /// Returns whether the connection uses TLS.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        matches!(self.transport, Transport::Tls(_))
    }
}

/// The front end that decoded a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// The protocol of `kv-client`.
    Native,
    /// etcd's protocol over gRPC.
    Grpc,
    /// etcd's protocol over HTTP with JSON.
    Json,
    /// The web console and `/metrics`.
    Http,
    /// The node itself.
    Internal,
}

impl Protocol {
    /// Returns the name in the audit log.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Grpc => "grpc",
            Self::Json => "json",
            Self::Http => "http",
            Self::Internal => "internal",
        }
    }

    pub(super) const fn is_etcd(self) -> bool {
        matches!(self, Self::Grpc | Self::Json)
    }

    /// Returns whether the node tags the client's writes, which makes its own retries idempotent.
    pub(super) const fn uses_session_pool(self) -> bool {
        matches!(self, Self::Grpc | Self::Json | Self::Http)
    }

    /// Returns whether the node retries on behalf of the client. Only a native client can do that safely itself.
    pub(super) const fn server_retries(self) -> bool {
        !matches!(self, Self::Native)
    }
}

/// The connection, protocol and principal of a request.
///
/// It holds no permissions. Those are looked up for each operation, so a stream follows changes in both directions.
#[derive(Clone, Debug)]
pub struct RequestContext {
    pub(super) conn: Arc<ConnInfo>,
    pub(super) protocol: Protocol,
    pub(super) principal: Principal,
    /// Whether its call has already been counted against the rates of its user.
    pub(super) is_charged: bool,
}

impl RequestContext {
    /// Returns the terms on which a response is charged.
    pub(super) fn payer(&self) -> Payer {
        let percent = match self.protocol {
            Protocol::Native | Protocol::Grpc | Protocol::Internal => 100,
            // Base64 adds a third, and field names add some more.
            Protocol::Json => 140,
            // A value, its base64 and the JSON text exist at the same time.
            Protocol::Http => 300,
        };
        let shares_frame = self.protocol == Protocol::Native;
        Payer { account: Arc::clone(self.conn.account()), percent, shares_frame, prepaid: 0 }
    }

    /// Like [`payer`](Self::payer), for the events of a watch.
    pub(super) fn payer_of_events(&self) -> Payer {
        let payer = self.payer();
        // A stream keeps the events while it encodes them for each of its watches.
        Payer { percent: payer.percent + if self.protocol.is_etcd() { 100 } else { 0 }, ..payer }
    }

    /// Returns the id of the connection.
    pub(super) fn client_id(&self) -> u64 {
        self.conn.client.id
    }

    /// Records `count` requests for the list of clients.
    pub(super) fn record_requests(&self, count: u64) {
        self.conn.client.record_requests(count, self.principal.id(), self.protocol.name());
    }

    /// Returns the context for the later steps of a call, such as the pages of a listing. They do not count as requests, and so never
    /// wait for a rate while the call holds memory.
    #[must_use]
    pub fn continued(&self) -> Self {
        Self { is_charged: true, ..self.clone() }
    }

    /// Returns the connection.
    #[must_use]
    pub fn conn(&self) -> &ConnInfo {
        &self.conn
    }

    /// Returns whether the client has not authenticated.
    #[must_use]
    pub const fn is_anonymous(&self) -> bool {
        matches!(self.principal, Principal::Anonymous)
    }

    /// Returns the name of the authenticated user.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        matches!(self.principal, Principal::User { .. }).then(|| self.principal.name())
    }
}

impl Service {
    /// Registers a connection from `address`. It counts for the user of its certificate.
    #[must_use]
    pub fn connect(&self, address: Arc<str>, transport: Transport) -> Arc<ConnInfo> {
        let requests = self.telemetry.metrics.clients.of(&address);
        let conn = Arc::new(self.conn_info(address, transport, requests));
        let ctx = self.context(&conn, Protocol::Native);
        if !ctx.is_anonymous() {
            self.identify(&ctx);
        }
        conn
    }

    fn conn_info(
        &self,
        address: Arc<str>,
        transport: Transport,
        requests: Arc<Counter>,
    ) -> ConnInfo {
        let client =
            self.clients.create(Arc::clone(&address), Account::new(Arc::clone(&self.memory)));
        ConnInfo { address, transport, requests, client, has_logged_in: AtomicBool::new(false) }
    }

    /// Shows a connection to operators while the future is polled. It completes when the connection must be closed, because an
    /// operator has asked for that, or its user has too many.
    pub async fn list_until_closed(&self, conn: &ConnInfo) {
        self.clients.list_until_closed(&conn.client).await;
    }

    /// Returns a context with all permissions, for work that the node does on its own authority.
    #[must_use]
    pub fn internal_context(&self) -> RequestContext {
        let conn = self.conn_info("this node".into(), Transport::Local, Arc::default());
        RequestContext {
            conn: Arc::new(conn),
            protocol: Protocol::Internal,
            principal: Principal::Superuser,
            is_charged: false,
        }
    }
}

//! The accept loop of both ports: TLS, protocol detection and the native handshake.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::StreamExt as _;
use kv_net::{Io, Port};
use kv_node::{cluster::tls::NodeTls, peer::PeerPort};
use kv_service::{MemoryUse, Service};
use kv_telemetry::{Telemetry, plaintext::RemoteEnd};
use raft_rpc::{
    FrameError, HandshakeError, Hello, Purpose, Refusal,
    clients::{Accepted, accept_client, serve_client},
    handshake,
};
use tokio::{
    task::{JoinSet, yield_now},
    time::sleep,
};

use crate::server::{
    http::{self, HttpService, Protocols},
    listen::{
        error::ConnectionError,
        seeking::may_claim,
        socket::{Incoming, Remote, first_bytes},
    },
    native::NativeConnection,
    net::{
        connection_limit::ConnectionLimit,
        handshake_limit::{HandshakeLimit, HandshakePermit},
        run_limit::RunLimit,
    },
};

const LOG_TARGET: &str = "kv_server::server::accept";

/// A client connection is evicted only after it has been idle for this long.
const IDLE_MIN: Duration = Duration::from_secs(60);
/// The pause after `accept` has failed, most likely for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The connections of a port that may run ahead of peers on each thread. A step of a TLS handshake takes milliseconds.
const RUNNABLE_HANDSHAKES: usize = 4;
const RUNNABLE_CLIENTS: usize = 32;

/// The limits that the connections of one port share.
#[derive(Clone)]
struct PortLimits {
    connections: ConnectionLimit,
    greeting: RunLimit,
    serving: RunLimit,
}

/// The first message of a connection.
enum Greeting {
    /// A handshake, and the negotiated protocol version.
    Native(Box<Hello>, u16),
    /// The first bytes of an HTTP request.
    Http([u8; 4]),
}

/// Accepts connections and dispatches them to the front ends.
pub(crate) struct Acceptor {
    pub service: Arc<Service>,
    pub peers: Arc<PeerPort>,
    pub telemetry: Arc<Telemetry>,
    /// `None` if the client port speaks only the native protocol.
    pub http: Option<Arc<HttpService>>,
    pub http_limit: ConnectionLimit,
    /// `None` if the node has no certificate.
    pub tls: Option<Arc<NodeTls>>,
    pub client_frame_bytes: usize,
    pub client_connections_max: usize,
    pub peer_connections_max: usize,
    /// The limit on unfinished handshakes, for each port.
    pub handshakes_max: usize,
    pub requests_per_connection: usize,
}

impl Acceptor {
    /// Accepts connections until the node shuts down, then waits for them to finish.
    pub(crate) async fn run(self: Arc<Self>, mut incoming: Incoming, port: Port) {
        let max = match port {
            Port::Client => self.client_connections_max,
            Port::Peer => self.peer_connections_max,
        };
        let limits = PortLimits {
            connections: ConnectionLimit::new(max, IDLE_MIN),
            greeting: RunLimit::per_thread(RUNNABLE_HANDSHAKES),
            serving: RunLimit::per_thread(RUNNABLE_CLIENTS),
        };
        let handshakes = HandshakeLimit::new(self.handshakes_max);
        let mut connections = JoinSet::new();
        let mut is_failing = false;
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.service.view().stopping() => break,
                Some(_ended) = connections.join_next(), if !connections.is_empty() => continue,
                Some(accepted) = incoming.next() => accepted,
            };
            match accepted {
                Ok((io, remote)) => {
                    is_failing = false;
                    let handshake_permit = tokio::select! {
                        biased;
                        () = self.service.view().stopping() => break,
                        handshake_permit = handshakes.admit() => handshake_permit,
                    };
                    let (this, shared) = (Arc::clone(&self), limits.clone());
                    connections.spawn(async move {
                        let from = Arc::clone(&remote.address);
                        if let Err(error) =
                            this.connection(io, remote, port, &shared, handshake_permit).await
                        {
                            this.log_refused(&from, port, &error);
                        }
                    });
                    // A burst waits in the backlog until the handshakes before it have had their turn.
                    limits.greeting.run(pin!(yield_now())).await;
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::error!(target: LOG_TARGET, %port, %error, "cannot accept connections; trying again");
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        drop(incoming);
        while connections.join_next().await.is_some() {}
    }

    async fn connection(
        &self,
        io: Io,
        mut remote: Remote,
        port: Port,
        limits: &PortLimits,
        handshake_permit: HandshakePermit,
    ) -> Result<(), ConnectionError> {
        let (connections, limit) = (&self.telemetry.metrics.connections, &limits.connections);
        let (purpose, traffic, open) = match port {
            Port::Client => (Purpose::Client, &connections.client_traffic, &connections.clients),
            Port::Peer => (Purpose::Raft, &connections.peer_traffic, &connections.peers),
        };
        let ours = self.peers.hello(purpose);
        let (mut io, greeting) = {
            let io = traffic.measure(io);
            let greeted = pin!(self.greet(io, &mut remote, &ours, port, &handshake_permit));
            let delays_shutdown = async {
                self.service.view().stopping().await;
                sleep(handshake::HELLO_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                () = handshake_permit.evicted() => return Err(ConnectionError::Evicted),
                greeted = limits.greeting.run(greeted) => greeted?,
                () = delays_shutdown => return Ok(()),
            }
        };
        if let Greeting::Http(first) = greeting {
            let held = self.hold_http((first, io), &remote, &handshake_permit).await;
            let Some(released) = held.continue_value() else { return Ok(()) };
            io = released;
        }
        let trust = self.trust(&remote, port);
        let (theirs, version) = match greeting {
            Greeting::Native(theirs, version) => (theirs, version),
            Greeting::Http(first) => {
                let served =
                    pin!(self.serve_http((first, io), remote, trust, limit, handshake_permit));
                return limits.serving.run(served).await;
            }
        };
        let permit = limit.acquire().await;
        drop(handshake_permit);
        let mut admitted = match permit {
            Some(_) => self
                .check_trust(trust, port, &theirs, &remote)
                .await
                .and_then(|()| Ok(theirs.check_received(&ours, port)?)),
            None => Err(Refusal::Busy { limit: limit.max as u64 }.into()),
        };
        if let Some(activity) = self.closed_to(&remote).filter(|_| port == Port::Client) {
            let advice = Some(format!("is {activity}"));
            admitted = admitted.and(Err(raft_rpc::Refused { refusal: Refusal::Stopping, advice }));
        }
        if port == Port::Peer && admitted.is_ok() {
            admitted = self.peers.admit(&theirs).await.map_err(ConnectionError::Pins)?;
        }
        let response = Hello { purpose: theirs.purpose, ..ours };
        if let Err(refused) = admitted {
            handshake::answer(&mut io, &response.refusing(refused.clone())).await?;
            return Err(HandshakeError::Refused(refused).into());
        }
        match port {
            Port::Client => accept_client(&mut io, &response).await?,
            Port::Peer => handshake::answer(&mut io, &response).await?,
        }
        let _open = open.hold(1);
        if theirs.purpose == Purpose::Discovery && theirs.node.is_none() {
            let may_claim = |address: &str| may_claim(self.tls.as_deref(), &remote, address);
            return Ok(self.peers.serve_discovery(io, &remote.address, may_claim).await?);
        }
        let who = || {
            theirs
                .node
                .map_or_else(|| RemoteEnd::Client(Arc::clone(&remote.address)), RemoteEnd::Peer)
        };
        let _plaintext = remote.lacks_tls().then(|| self.telemetry.plaintext.connected(who()));
        Ok(match port {
            Port::Client => {
                limits.serving.run(pin!(self.serve_native(io, remote, limit, version))).await
            }
            Port::Peer => self.peers.serve(io, &theirs, version, &remote.address).await,
        }?)
    }

    /// Secures the connection and detects its protocol.
    async fn greet(
        &self,
        mut io: Io,
        remote: &mut Remote,
        ours: &Hello,
        port: Port,
        permit: &HandshakePermit,
    ) -> Result<(Io, Greeting), ConnectionError> {
        let first = first_bytes(&mut io).await?;
        if self.tls.is_some() && NodeTls::begins(first) {
            permit.extend_for_tls();
        }
        let (mut io, first) = remote.secure_after(first, io, self.tls.as_deref(), port).await?;
        let is_http = remote.protocols == Protocols::Http || http::is_http(first);
        if port == Port::Client && self.http.is_some() && is_http {
            return Ok((io, Greeting::Http(first)));
        }
        let (theirs, version) = handshake::receive_after(first, &mut io, ours, port).await?;
        Ok((io, Greeting::Native(Box::new(theirs), version)))
    }

    async fn serve_native(
        &self,
        io: Io,
        remote: Remote,
        limit: &ConnectionLimit,
        version: u16,
    ) -> Result<(), FrameError> {
        let (service, lacks_tls) = (&self.service, remote.lacks_tls());
        let lapsed = self.certificate_lapsed(&remote);
        let conn = service.connect(remote.address, remote.transport);
        let account = Arc::clone(conn.account());
        let connection = NativeConnection::new(Arc::clone(service), Arc::clone(&conn));
        let (io, tracked) = limit.clients.track(account.meter(io));
        let is_revoked =
            || connection.is_logged_out() || lacks_tls && service.view().requires_tls();
        let stop = async {
            tokio::select! {
                () = service.view().stopping() => {}
                () = tracked.evicted() => {}
                () = self.wait_for_access(is_revoked) => {}
            }
        };
        let memory = service.memory().share(MemoryUse::Bodies);
        let accepted = Accepted { io, version, max_frame_bytes: self.client_frame_bytes, memory };
        let reject = |batch: &[_]| connection.reject(batch);
        let served = serve_client(
            accepted,
            connection.clone(),
            connection.watches(),
            self.requests_per_connection,
            reject,
            stop,
        );
        tokio::select! {
            biased;
            () = lapsed => Ok(()),
            () = service.list_until_closed(&conn) => Ok(()),
            served = served => served,
            () = account.stalled() => Ok(()),
        }
    }

    /// Waits until a condition on users, roles or security settings holds.
    pub(crate) async fn wait_for_access(&self, condition: impl Fn() -> bool) {
        // The sender lives as long as the service.
        drop(self.service.view().access_changes().wait_for(|_index| condition()).await);
    }

    fn log_refused(&self, from: &str, port: Port, error: &ConnectionError) {
        let reason = error.to_string();
        let Some(kind) = error.kind(&reason) else {
            tracing::debug!(target: LOG_TARGET, from, %port, %reason, "connection ended");
            return;
        };
        self.telemetry.metrics.connections.refuse(error.label());
        if self.telemetry.refusals.is_new(from, &format!("{port} {kind}")) {
            let refused = self.telemetry.refusals.count();
            tracing::warn!(target: LOG_TARGET, from, %port, %reason, refused, "connection refused or closed");
        }
    }
}

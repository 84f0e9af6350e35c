//! The accept loop of both ports: TLS, protocol detection and the native handshake.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::StreamExt as _;
use kv_net::{Io, Port, when_woken};
use kv_node::{cluster::tls::NodeTls, peer::PeerPort};
use kv_service::{MemoryUse, Service};
use kv_telemetry::{Telemetry, plaintext::RemoteEnd};
use kv_types::Threshold;
use raft_rpc::{
    AcceptedClient, FrameError, HandshakeError, Hello, Purpose, Refusal, Refused, handshake,
    serve_client,
};
use tokio::{
    sync::watch,
    task::{JoinSet, yield_now},
    time::sleep,
};

use super::brief::ACCEPT_BACKOFF;
use crate::server::{
    http::{self, HttpService, Protocols, Trust, handover::HttpConnection},
    listen::{
        error::ConnectionError,
        lobby::Lobby,
        permit::Permit,
        seeking::may_claim,
        socket::{Incoming, Remote, Socket, first_bytes},
    },
    native::NativeConnection,
    net::{
        connection_limit::{ConnectionLimit, Seat},
        handshake_limit::{HandshakeLimit, HandshakePermit},
        http_connection::HttpOptions,
        run_limit::RunLimit,
    },
};

const LOG_TARGET: &str = "kv_server::server::accept";

/// A client connection is evicted only after it has been idle for this long.
const IDLE_MIN: Duration = Duration::from_secs(60);

/// The connections of a port that may run ahead of peers on each thread. A step of a TLS handshake takes milliseconds.
const RUNNABLE_HANDSHAKES: usize = 4;
const RUNNABLE_CLIENTS: Threshold = Threshold::new("runnable clients", 32);

/// The state that the connections of one port share.
pub(super) struct PortState {
    pub(super) connections: ConnectionLimit,
    greeting: RunLimit,
    serving: RunLimit,
    is_closed: watch::Sender<bool>,
}

impl PortState {
    /// Completes once the listeners are closed. A client that was sent away earlier would redial while they close, and be reset.
    pub(super) async fn closed(&self) {
        // The sender is borrowed, so it outlives the wait.
        drop(self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await);
    }
}

/// The first message of a connection.
enum Greeting {
    /// A handshake, and the negotiated protocol version.
    Native(Box<Hello>, u16),
    /// The first bytes of an HTTP request, and the limits of its connection.
    Http([u8; 4], HttpOptions),
}

/// Dispatches connections to the front ends of a started node.
pub(crate) struct Acceptor {
    pub service: Arc<Service>,
    pub peers: Arc<PeerPort>,
    pub telemetry: Arc<Telemetry>,
    pub http: Arc<HttpService>,
    pub http_limit: ConnectionLimit,
    /// `None` if the node has no certificate.
    pub tls: Option<Arc<NodeTls>>,
    pub client_frame_bytes: usize,
    pub requests_per_connection: usize,
}

impl Lobby {
    /// Accepts connections until the node shuts down, adds those in the backlogs of `sockets`, and waits for all to finish.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut incoming: Incoming,
        sockets: Vec<Socket>,
        port: Port,
    ) {
        let max = match port {
            Port::Client => self.client_connections_max,
            Port::Peer => self.peer_connections_max,
        };
        let state = Arc::new(PortState {
            connections: ConnectionLimit::new(max, IDLE_MIN),
            greeting: RunLimit::per_thread(RUNNABLE_HANDSHAKES),
            serving: RunLimit::per_thread(RUNNABLE_CLIENTS.get()),
            is_closed: watch::Sender::new(false),
        });
        let handshakes = HandshakeLimit::new(self.handshakes_max);
        let mut connections = JoinSet::new();
        let serve = |(io, remote): (Io, Remote), permit| {
            let (this, state) = (Arc::clone(&self), Arc::clone(&state));
            async move {
                let from = Arc::clone(&remote.address);
                let served = this.connection(io, remote, port, &state, permit).await;
                if let (Err(error), Some(node)) = (served, this.node.get()) {
                    node.log_refused(&from, port, &error);
                }
            }
        };
        let (mut is_failing, mut backlog) = (false, Vec::new());
        loop {
            let accepted = kv_runtime::select! {
                biased;
                () = self.stopping() => break,
                Some(_ended) = connections.join_next(), if !connections.is_empty() => continue,
                Some(accepted) = incoming.next() => accepted,
            };
            match accepted {
                Ok(connection) => {
                    is_failing = false;
                    let handshake_permit = kv_runtime::select! {
                        biased;
                        () = self.stopping() => {
                            backlog.push(connection);
                            break;
                        }
                        handshake_permit = handshakes.admit() => handshake_permit,
                    };
                    kv_runtime::spawn_in(&mut connections, serve(connection, handshake_permit));
                    // A burst waits in the backlog until the handshakes before it have had their turn.
                    state.greeting.run(pin!(yield_now())).await;
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::error!(target: LOG_TARGET, %port, %error, "cannot accept connections; trying again");
                    }
                    self.record_accept_error(&error);
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        drop(incoming);
        // The node needs its other file descriptors to flush.
        let room = (max + self.handshakes_max).saturating_sub(connections.len());
        backlog.extend(sockets.into_iter().flat_map(Socket::into_backlog).take(room));
        state.is_closed.send_replace(true);
        for connection in backlog {
            let handshake_permit = handshakes.admit().await;
            kv_runtime::spawn_in(&mut connections, serve(connection, handshake_permit));
        }
        while connections.join_next().await.is_some() {}
    }

    async fn connection(
        self: &Arc<Self>,
        mut io: Io,
        mut remote: Remote,
        port: Port,
        state: &PortState,
        handshake_permit: HandshakePermit,
    ) -> Result<(), ConnectionError> {
        let started = self.node.get();
        if let Some(node) = started {
            io = node.measure(io, port);
        }
        let measure_late =
            |node: &Acceptor, io| if started.is_none() { node.measure(io, port) } else { io };
        let (io, greeting) = {
            let greeted = pin!(self.greet(io, &mut remote, port, &handshake_permit));
            let delays_shutdown = async {
                state.closed().await;
                sleep(handshake::HELLO_TIMEOUT).await;
            };
            kv_runtime::select! {
                biased;
                () = handshake_permit.evicted() => return Err(ConnectionError::Evicted),
                greeted = state.greeting.run(greeted) => greeted?,
                () = delays_shutdown => return Ok(()),
            }
        };
        let closed = self.closed_to(&remote).filter(|_| port == Port::Client);
        let (mut connection, permit) = match greeting {
            Greeting::Native(theirs, version) => {
                let node = self.node.wait().await;
                let greeted = (measure_late(node, io), theirs, version);
                return node
                    .admit_native(greeted, remote, port, closed, state, handshake_permit)
                    .await;
            }
            Greeting::Http(first, options) if closed.is_some() => {
                // Boxed to keep the futures of all other connections small.
                let mut held =
                    Box::pin(self.hold((first, io), options, &remote, state, handshake_permit));
                let Some(released) = state.serving.run(held.as_mut()).await else { return Ok(()) };
                released
            }
            Greeting::Http(first, _options) => {
                (HttpConnection::new(first, io), Permit::Handshake(handshake_permit))
            }
        };
        let node = self.node.wait().await;
        connection.io = measure_late(node, connection.io);
        state.serving.run(pin!(node.serve_http(connection, remote, state, permit))).await
    }

    /// Secures the connection and detects its protocol.
    async fn greet(
        &self,
        mut io: Io,
        remote: &mut Remote,
        port: Port,
        permit: &HandshakePermit,
    ) -> Result<(Io, Greeting), ConnectionError> {
        let first = first_bytes(&mut io).await?;
        if self.tls.is_some() && NodeTls::begins(first) {
            permit.extend_for_tls();
        }
        let (mut io, first) = remote.secure_after(first, io, self.tls.as_deref(), port).await?;
        let is_http = remote.protocols == Protocols::Http || http::is_http(first);
        if let Some(options) = self.http.filter(|_| port == Port::Client && is_http) {
            return Ok((io, Greeting::Http(first, options)));
        }
        // The node's identity is unknown until the data directory is open, but a refusal does not need it.
        let node = self.node.get();
        let ours = node.map_or_else(|| Hello::of_client(None), |node| node.hello(port));
        let (theirs, version) = handshake::receive_after(first, &mut io, &ours, port).await?;
        if node.is_none() {
            let refused = not_serving(&self.progress.to_string());
            let response = Hello { purpose: theirs.purpose, ..ours }.refusing(refused.clone());
            handshake::answer(&mut io, &response).await?;
            return Err(HandshakeError::Refused(refused).into());
        }
        Ok((io, Greeting::Native(Box::new(theirs), version)))
    }
}

/// Returns the refusal upon which a native client tries its other endpoints, and then this one again until its deadline.
fn not_serving(activity: &str) -> Refused {
    Refused { refusal: Refusal::Stopping, advice: Some(format!("is {activity}")) }
}

impl Acceptor {
    fn hello(&self, port: Port) -> Hello {
        self.peers.hello(match port {
            Port::Client => Purpose::Client,
            Port::Peer => Purpose::Raft,
        })
    }

    fn measure(&self, io: Io, port: Port) -> Io {
        let connections = &self.telemetry.metrics.connections;
        match port {
            Port::Client => connections.client_traffic.measure(io),
            Port::Peer => connections.peer_traffic.measure(io),
        }
    }

    /// Answers a native handshake, and serves the connection. `closed` is the activity that keeps the node from serving it.
    async fn admit_native(
        &self,
        (mut io, theirs, version): (Io, Box<Hello>, u16),
        remote: Remote,
        port: Port,
        closed: Option<String>,
        state: &PortState,
        handshake_permit: HandshakePermit,
    ) -> Result<(), ConnectionError> {
        let (connections, limit) = (&self.telemetry.metrics.connections, &state.connections);
        let open = match port {
            Port::Client => &connections.clients,
            Port::Peer => &connections.peers,
        };
        let (ours, trust) = (self.hello(port), self.trust(&remote, port));
        let seat = limit.seat(handshake_permit).await;
        let mut admitted = match &seat {
            Some(_) => self.check_trust(trust, port, &theirs, &remote).await,
            None => Err(Refusal::Busy { limit: limit.max as u64 }.into()),
        };
        if admitted.is_ok() {
            admitted = match port {
                Port::Client => theirs.check_received(&ours, port).map_err(Refused::from),
                Port::Peer => self.peers.admit(&theirs).await.map_err(ConnectionError::Pins)?,
            };
        }
        // A stopping node would read no request, and the client could not tell whether it had.
        let is_stopping = port == Port::Client && self.service.view().is_stopping();
        if let Some(activity) = closed.as_deref().or(is_stopping.then_some("stopping")) {
            let superseded = self.service.view().client_gate().superseded_refusal(&theirs);
            admitted = admitted.and(Err(superseded.unwrap_or_else(|| not_serving(activity))));
        }
        let response = Hello { purpose: theirs.purpose, ..ours };
        if let Err(refused) = admitted {
            handshake::answer(&mut io, &response.refusing(refused.clone())).await?;
            return Err(HandshakeError::Refused(refused).into());
        }
        handshake::answer(&mut io, &response).await?;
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
        let Some(seat) = seat else { return Ok(()) };
        Ok(match port {
            Port::Client => {
                state.serving.run(pin!(self.serve_native(io, remote, (limit, seat)))).await
            }
            Port::Peer => kv_runtime::select! {
                biased;
                () = when_woken(self.wait_for_access(|| self.trust(&remote, port) != Trust::Sufficient)) => Ok(()),
                served = self.peers.serve(io, &theirs, version, &remote.address) => served,
            },
        }?)
    }

    async fn serve_native(
        &self,
        io: Io,
        remote: Remote,
        (limit, seat): (&ConnectionLimit, Seat),
    ) -> Result<(), FrameError> {
        let service = &self.service;
        let lapsed = self.certificate_lapsed(&remote);
        let conn = service.connect(Arc::clone(&remote.address), remote.transport.clone());
        let account = Arc::clone(conn.account());
        let connection = NativeConnection::new(Arc::clone(service), Arc::clone(&conn));
        let (io, tracked) = limit.clients.track(account.meter(io));
        let is_withdrawn = self.withdrawal(&remote, &conn);
        let is_revoked = || connection.is_logged_out() || is_withdrawn();
        let stop = async {
            kv_runtime::select! {
                () = service.view().stopping() => {}
                () = tracked.evicted() => {}
                () = self.wait_for_access(is_revoked) => {}
            }
        };
        let memory = service.memory().share(MemoryUse::Bodies);
        let accepted = AcceptedClient { io, max_frame_bytes: self.client_frame_bytes, memory };
        let reject = |batch: &mut dyn Iterator<Item = &_>| connection.reject(batch);
        let served = serve_client(
            accepted,
            connection.clone(),
            connection.watches(),
            self.requests_per_connection,
            reject,
            stop,
        );
        kv_runtime::select! {
            biased;
            () = seat.keep(limit, &tracked, conn.identified()) => Ok(()),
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

//! The two listeners: accept, handshake, serve. A refused caller is told why, and the log says it once.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use kv_replica::{PeerPins, PeerRefused};
use kv_state::level::Level;
use raft_core::{NodeId, RoleKind};
use raft_rpc::{
    DELIVER_ANSWER_DELAY, Forward as _, FrameError, HandshakeError, Hello, InProcessListener, Io,
    Kv as _, Levels, Peer as _, Port, Purpose, Refusal, Refused, RequestMemory, Snapshots as _,
    handshake, kv_transport_within, serve, serve_with_delay, server_transport, tcp_io, tls::Holder,
};
use tokio::{
    net::{TcpListener, UnixListener},
    task::JoinSet,
    time::sleep,
};

use crate::{
    node::{
        auth::{Caller, Identity},
        cluster::tls::NodeTls,
        dispatch::dispatcher::Router,
        driver::snapshots::{QUESTIONS_MAX, SnapshotDoor},
        handle::shared::{Shared, Work},
        monitor::{exposition::Exposition, status::StatusSource},
        peer::{
            incarnations::PeerProcesses,
            services::{ForwardService, PeerService, overloaded_forward, overloaded_peer},
        },
        telemetry::plaintext::{Plain, Who},
    },
    server::{
        http::{self, HttpService, Trust, credentials::Visitor},
        native::{KvService, overloaded_client},
        net::{
            connection_limit::Places,
            handshake_limit::{Stranger, Strangers},
            prefixed_io::replay,
        },
    },
};

const LOG_TARGET: &str = "kv_server::server::accept";

/// Connections of clients that have carried anything within this time stay open.
const IDLE_MIN: Duration = Duration::from_secs(60);
/// Batches of one peer between two looks at the connection. `deliver` never waits, so this is never reached.
const DELIVERIES_MAX: usize = 1_024;
/// The pause after the system refused to accept, for want of file descriptors most likely.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Instead of an address.
const THIS_PROCESS: &str = "this process";
const ADMIN_SOCKET: &str = "the admin socket";

/// Where connections come from.
pub(crate) enum Listener {
    /// The network.
    Tcp(TcpListener),
    /// This process.
    InProcess(InProcessListener),
    /// Whoever can open a file in the data directory.
    Admin(UnixListener),
}

impl Listener {
    /// The next connection, and who made it.
    async fn accept(&mut self) -> io::Result<(Io, String)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((tcp_io(stream)?, from.ip().to_string()))
            }
            Self::Admin(listener) => {
                let (stream, _from) = listener.accept().await?;
                Ok((Box::new(stream), ADMIN_SOCKET.to_owned()))
            }
            Self::InProcess(listener) => match listener.accept().await {
                Some(io) => Ok((io, THIS_PROCESS.to_owned())),
                None => std::future::pending().await,
            },
        }
    }
}

/// Everything a connection needs.
pub(crate) struct Acceptor {
    pub shared: Arc<Shared>,
    pub router: Arc<Router>,
    pub status: Arc<StatusSource>,
    pub exposition: Arc<Exposition>,
    /// `None` if the port speaks only the native protocol.
    pub http: Option<Arc<HttpService>>,
    pub http_places: Places,
    /// `None` if the node has no certificate.
    pub tls: Option<Arc<NodeTls>>,
    pub pins: PeerPins,
    pub snapshots: SnapshotDoor,
    pub client_frame_bytes: usize,
    /// For the large requests of clients.
    pub client_memory: RequestMemory,
    pub peer_frame_bytes: usize,
    pub client_connections_max: usize,
    pub peer_connections_max: usize,
    /// Connections of each port that have not said yet who they are.
    pub strangers_max: usize,
    pub requests_per_connection: usize,
    pub processes: PeerProcesses,
}

impl Acceptor {
    /// Accepts on `listener` until the node winds down, then waits until every connection has answered
    /// what it was asked.
    pub(crate) async fn run(self: Arc<Self>, mut listener: Listener, port: Port) {
        let limit = match port {
            Port::Client => self.client_connections_max,
            Port::Peer => self.peer_connections_max,
        };
        let places = Places::new(limit, IDLE_MIN);
        let strangers = Strangers::new(self.strangers_max);
        let mut connections = JoinSet::new();
        let mut pausing = false;
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.shared.lifecycle.winding_down() => break,
                Some(_ended) = connections.join_next(), if !connections.is_empty() => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((io, from)) => {
                    pausing = false;
                    let stranger = tokio::select! {
                        biased;
                        () = self.shared.lifecycle.winding_down() => break,
                        stranger = strangers.admit() => stranger,
                    };
                    let (this, places) = (Arc::clone(&self), places.clone());
                    connections.spawn(async move {
                        let from: Arc<str> = from.into();
                        let served = this.connection(io, &from, port, &places, stranger).await;
                        if let Err(error) = served {
                            this.log_refused(&from, port, &error);
                        }
                    });
                }
                Err(error) => {
                    if !pausing {
                        tracing::error!(target: LOG_TARGET, %port, %error, "cannot accept connections; trying again");
                    }
                    pausing = true;
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    async fn connection(
        &self,
        io: Io,
        from: &Arc<str>,
        port: Port,
        places: &Places,
        stranger: Stranger,
    ) -> Result<(), ConnectionError> {
        let connections = &self.shared.metrics.connections;
        let (purpose, traffic, open) = match port {
            Port::Client => (Purpose::Client, &connections.client_traffic, &connections.clients),
            Port::Peer => (Purpose::Raft, &connections.peer_traffic, &connections.peers),
        };
        let (mut io, ours) = (traffic.measure(io), self.shared.hello(purpose));
        // Who is within the process, or can read the node's files, can do everything anyway.
        let is_local = [THIS_PROCESS, ADMIN_SOCKET].contains(&&**from);
        let is_on_this_machine =
            is_local || from.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        let http = self.http.as_ref().filter(|_| port == Port::Client);
        let greeting = async {
            let mut first = handshake::first_bytes(&mut io).await?;
            let mut holder = None;
            let tls = self.tls.as_ref().filter(|_| !is_local);
            let is_secured = NodeTls::begins(first);
            if let Some(tls) = tls.filter(|_| is_secured) {
                (io, holder) = tls.accept(replay(first, io), port).await?;
                first = handshake::first_bytes(&mut io).await?;
            }
            let trust = match tls {
                Some(_) if !is_secured && self.needs_tls() => Trust::Plain,
                Some(tls)
                    if tls.wants_client_cert() && port == Port::Client && holder.is_none() =>
                {
                    Trust::Nameless
                }
                Some(_) | None => Trust::Enough,
            };
            if http.is_some() && http::begins(first) {
                return Ok((io, trust, Greeting::Http(first, is_secured.then_some(holder))));
            }
            let received = handshake::receive_after(first, &mut io, &ours, port).await;
            let (theirs, version) = received?;
            Ok::<_, ConnectionError>((
                io,
                trust,
                Greeting::Native(Box::new(theirs), version, is_secured.then_some(holder)),
            ))
        };
        let (mut io, trust, greeting) = tokio::select! {
            biased;
            () = stranger.turned_away() => return Err(ConnectionError::Silent),
            greeting = greeting => greeting?,
        };
        let (theirs, version, shown) = match greeting {
            Greeting::Native(theirs, version, shown) => (theirs, version, shown),
            Greeting::Http(first, shown) => {
                let visitor = Visitor {
                    caller: self.caller(is_local, shown.as_ref()),
                    from: Arc::clone(from),
                    is_private: is_on_this_machine || shown.is_some(),
                    is_encrypted: shown.is_some(),
                };
                return self.serve_http((first, io), (trust, visitor), places, stranger).await;
            }
        };
        let place = places.take().await;
        drop(stranger);
        let full = place.is_none().then_some(Refusal::Busy { limit: places.limit as u64 });
        let refused = match full {
            Some(full) => Some(full.into()),
            None => match check_trust(trust, port, &theirs, shown.as_ref()) {
                Ok(()) => self.admit(&theirs, &ours, port).await?.err(),
                Err(refused) => Some(refused),
            },
        };
        let answer = Hello { purpose: theirs.purpose, ..ours };
        if let Some(refused) = refused {
            handshake::answer(&mut io, &answer.refusing(refused.clone())).await?;
            return Err(HandshakeError::Refused(refused).into());
        }
        handshake::answer(&mut io, &answer).await?;
        let _open = open.hold(1);
        let identity = Identity::new(&self.shared.access, self.caller(is_local, shown.as_ref()));
        let guest = Guest {
            from,
            identity: Arc::new(identity),
            is_private: is_on_this_machine || shown.is_some(),
            plain: (!is_local && shown.is_none()).then(|| {
                let who = theirs.node.map_or_else(|| Who::Client(Arc::clone(from)), Who::Peer);
                self.shared.plain_text.connected(who)
            }),
        };
        self.serve(io, &guest, places, &theirs, version).await?;
        Ok(())
    }

    /// Who is at the other end, as far as is known without a login.
    fn caller(&self, is_local: bool, shown: Option<&Option<Holder>>) -> Caller {
        if is_local {
            return Caller::Superuser;
        }
        Caller::of(shown.and_then(Option::as_ref), &self.shared.access.now())
    }

    /// Whether a caller that says `theirs` is served.
    async fn admit(
        &self,
        theirs: &Hello,
        ours: &Hello,
        port: Port,
    ) -> Result<Result<(), Refused>, ConnectionError> {
        if let Err(refusal) = theirs.check_received(ours, port) {
            return Ok(Err(refusal.into()));
        }
        match (port, theirs.node) {
            (Port::Peer, Some(node)) if self.is_stranger(node) => {
                Ok(Err(Refusal::UnknownNode { node: node.get() }.into()))
            }
            (Port::Peer, Some(node)) => {
                let checked = check_peer(&self.shared, &self.pins, node, theirs).await?;
                if checked.is_ok()
                    && let Some(start) = theirs.start
                    && self.processes.another_runs(node, start).await
                {
                    return Ok(Err(Refusal::COPY.into()));
                }
                Ok(checked)
            }
            (Port::Peer, None) => Ok(Err(Refusal::UnknownNode { node: 0 }.into())),
            (Port::Client, _) => Ok(Ok(())),
        }
    }

    /// Whether `node` cannot be a member. Only a leader is certain: another node may not know yet that one was added, and
    /// that one may even lead.
    fn is_stranger(&self, node: NodeId) -> bool {
        let cluster = self.shared.cluster.borrow();
        let leads = self.shared.leadership.borrow().role == RoleKind::Leader;
        leads && cluster.peer(node).is_none() && cluster.check_removed(node).is_ok()
    }

    async fn serve(
        &self,
        io: Io,
        guest: &Guest<'_>,
        places: &Places,
        theirs: &Hello,
        version: u16,
    ) -> Result<(), FrameError> {
        let (io, client) = match theirs.purpose {
            Purpose::Client => {
                let (io, client) = places.clients.track(io);
                (io, Some(client))
            }
            Purpose::Raft | Purpose::Forward | Purpose::Snapshot => (io, None),
        };
        let stop = async {
            match (&client, theirs.node) {
                (None, None) => self.shared.lifecycle.winding_down().await,
                (Some(client), _) => tokio::select! {
                    () = self.shared.lifecycle.winding_down() => {}
                    () = client.evicted() => {}
                    () = self.shut_out(guest) => {}
                },
                // A node that is removed dials again, and is then told so.
                (None, Some(peer)) => tokio::select! {
                    () = self.shared.lifecycle.winding_down() => {}
                    () = self.shared.removed(peer) => {}
                },
            }
        };
        let node = self.shared.node();
        match (theirs.purpose, theirs.node) {
            (Purpose::Client, _) => {
                let memory = &self.client_memory;
                let transport = kv_transport_within(io, version, self.client_frame_bytes, memory);
                let overloaded = |request: &_| overloaded_client(node, request);
                let limit = self.requests_per_connection;
                let parts = (Arc::clone(&self.router), Arc::clone(&self.status));
                let parts = (parts.0, parts.1, Arc::clone(&self.exposition));
                let (from, identity) = (Arc::clone(guest.from), Arc::clone(&guest.identity));
                let service = KvService::new(parts, from, identity, guest.is_private);
                serve(transport, service.serve(), limit, overloaded, stop).await
            }
            (Purpose::Raft, Some(from)) => {
                let address = theirs.address.clone();
                self.shared.inbox.push(Work::Connected { peer: from, address });
                // The peer lives: a link that waits to redial it need not wait.
                if let Some(peer) = self.shared.cluster.borrow().peer(from) {
                    peer.link.nudge();
                }
                let transport = server_transport(io, version, self.peer_frame_bytes);
                let (process, predecessor) =
                    theirs.start.map(|start| self.processes.connected(from, start)).unzip();
                let stop = async {
                    let Some(predecessor) = predecessor else { return stop.await };
                    tokio::select! {
                        () = stop => {}
                        () = self.processes.speaks_again(from, predecessor) => {}
                    }
                };
                let service = PeerService::new(Arc::clone(&self.shared), from, process);
                let delay = Some(DELIVER_ANSWER_DELAY);
                let served = serve_with_delay(
                    transport,
                    service.serve(),
                    DELIVERIES_MAX,
                    overloaded_peer,
                    delay,
                    stop,
                )
                .await;
                // A node that stops closes its connections itself, and learns nothing from that.
                if !self.shared.lifecycle.is_winding_down() {
                    self.shared.inbox.push(Work::Disconnected(from));
                }
                served
            }
            (Purpose::Forward, Some(from)) => {
                let transport = server_transport(io, version, self.client_frame_bytes);
                let service = ForwardService::new(
                    Arc::clone(&self.router),
                    Arc::clone(&self.status),
                    from,
                    node,
                );
                let overloaded = |request: &_| overloaded_forward(node, request);
                let limit = self.requests_per_connection;
                serve(transport, service.serve(), limit, overloaded, stop).await
            }
            (Purpose::Snapshot, Some(from)) => {
                let transport = server_transport(io, version, self.peer_frame_bytes);
                let service = self.snapshots.service(from);
                serve(transport, service.serve(), QUESTIONS_MAX, |_ask| None, stop).await
            }
            // Refused by `check_received`.
            (Purpose::Raft | Purpose::Forward | Purpose::Snapshot, None) => Ok(()),
        }
    }

    /// Whether connections without TLS are refused.
    fn needs_tls(&self) -> bool {
        let required =
            |tls: &Arc<NodeTls>| tls.is_required() || self.shared.access.now().requires_tls();
        self.tls.as_ref().is_some_and(required)
    }

    /// Done once a connection cannot go on: its login has ended, or it is not encrypted and has to be.
    async fn shut_out(&self, guest: &Guest<'_>) {
        let mut epoch = self.shared.access_epoch.subscribe();
        let is_over = |_epoch: &u64| {
            guest.identity.is_logged_out() || guest.plain.is_some() && self.needs_tls()
        };
        // An error would mean that the sender is gone, and `self` holds it.
        drop(epoch.wait_for(is_over).await);
    }

    fn log_refused(&self, from: &str, port: Port, error: &ConnectionError) {
        let reason = error.to_string();
        let Some(kind) = error.kind(&reason) else {
            tracing::debug!(target: LOG_TARGET, from, %port, %reason, "connection ended");
            return;
        };
        self.shared.metrics.connections.refuse(error.label());
        if self.shared.refused.is_new(from, &format!("{port} {kind}")) {
            let refused = self.shared.refused.count();
            tracing::warn!(target: LOG_TARGET, from, %port, %reason, refused, "connection refused or closed");
        }
    }
}

/// Whether a connection is as secure as the settings ask for, and a node is the one that its certificate names: the authority
/// may have signed for others than nodes.
fn check_trust(
    trust: Trust,
    port: Port,
    theirs: &Hello,
    shown: Option<&Option<Holder>>,
) -> Result<(), Refused> {
    if let Some(reason) = trust.missing() {
        return Err(Refused { refusal: Refusal::TLS_REQUIRED, advice: Some(reason.to_owned()) });
    }
    let (Port::Peer, Some(shown), Some(node)) = (port, shown, theirs.node) else { return Ok(()) };
    if *shown == Some(Holder::Node(node)) {
        return Ok(());
    }
    let whose = shown.as_ref().map_or("nobody".to_owned(), ToString::to_string);
    let reason = format!("its certificate is that of {whose}, but it says that it is node {node}");
    Err(Refused { refusal: Refusal::TLS_REQUIRED, advice: Some(reason) })
}

/// The other side of a native connection.
struct Guest<'a> {
    from: &'a Arc<str>,
    identity: Arc<Identity>,
    /// Whether nobody can read along.
    is_private: bool,
    /// It is there if the connection is not encrypted.
    plain: Option<Plain>,
}

/// What a connection begins with.
enum Greeting {
    /// The last is there with TLS alone: whom the certificate names, if there is one that names anybody.
    Native(Box<Hello>, u16, Option<Option<Holder>>),
    Http([u8; 4], Option<Option<Holder>>),
}

pub(crate) fn full(limit: usize) -> ConnectionError {
    HandshakeError::Refused(Refusal::Busy { limit: limit as u64 }.into()).into()
}

/// Whether `node` may take part: it was not removed, it can apply what the log may hold, and its storage is the one
/// that the membership names, or else the one pinned. The first time this writes and syncs a small file, so it runs where
/// blocking is allowed.
///
/// # Errors
/// [`ConnectionError::Pins`] if the pin cannot be stored.
pub(crate) async fn check_peer(
    shared: &Shared,
    pins: &PeerPins,
    node: NodeId,
    theirs: &Hello,
) -> Result<Result<(), Refused>, ConnectionError> {
    let shown = theirs.storage.map_or(0, |storage| storage.0);
    let cluster = Arc::clone(&shared.cluster.borrow());
    if let Err(refusal) = cluster.check_removed(node) {
        return Ok(Err(refusal.into()));
    }
    if let Err(refused) = check_level(node, theirs, shared.gate.applied().level) {
        return Ok(Err(refused));
    }
    match cluster.storage_id(node) {
        // The pin no longer matters: another node may have been the first to use this id.
        Some(expected) if expected == shown => return Ok(Ok(())),
        Some(expected) => return Ok(Err(Refusal::Storage { found: shown, expected }.into())),
        None => {}
    }
    let (pins, is_member) = (pins.clone(), cluster.membership().nodes().contains_key(&node));
    let checked = tokio::task::spawn_blocking(move || match is_member {
        true => pins.check_peer(node, shown),
        false => pins.check_stranger(node, shown),
    });
    let checked = checked.await;
    match checked {
        Ok(Ok(())) => Ok(Ok(())),
        Ok(Err(PeerRefused::OtherStorage { shown, pinned, .. })) => {
            Ok(Err(Refusal::Storage { found: shown, expected: pinned }.into()))
        }
        Ok(Err(error @ PeerRefused::File(_))) => Err(ConnectionError::Pins(error)),
        Err(_panicked_or_stopping) => Ok(Err(Refusal::Stopping.into())),
    }
}

/// Whether `node`, which says `theirs`, can apply what the log may hold where `in_force` is the level.
fn check_level(node: NodeId, theirs: &Hello, in_force: Level) -> Result<(), Refused> {
    if theirs.levels.unwrap_or(Levels::UNNAMED).highest >= in_force.get() {
        return Ok(());
    }
    // Release 0.1.0 shows its users the versions; later ones the advice.
    let (found, supported) = (theirs.versions.highest, in_force.protocol_version());
    Err(Refused {
        refusal: Refusal::Version { found: found.into(), supported: supported.into() },
        advice: Some(format!(
            "this cluster is at level {in_force}: install release {} or newer on node {node}",
            in_force.release()
        )),
    })
}

/// Why a connection ended before its time.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("closed to make room for others: it had not said yet who it is")]
    Silent,
    #[error("the storage id of a peer cannot be kept: {0}")]
    Pins(PeerRefused),
}

impl ConnectionError {
    /// Equal for all errors that are logged only once; `None` for an everyday one: the other side has closed the
    /// connection.
    fn kind<'a>(&self, reason: &'a str) -> Option<&'a str> {
        match self {
            Self::Socket(_)
            | Self::Http(_)
            | Self::Frame(FrameError::Io(_))
            | Self::Handshake(HandshakeError::Io(_)) => None,
            Self::Frame(FrameError::TooLong { .. })
            | Self::Handshake(HandshakeError::TooLong { .. }) => Some("too long"),
            Self::Frame(FrameError::Malformed { .. })
            | Self::Handshake(
                HandshakeError::NotThisProtocol { .. } | HandshakeError::Item { .. },
            ) => Some("malformed"),
            Self::Frame(FrameError::DoesNotFit { .. } | FrameError::TooNew { .. })
            | Self::Handshake(
                HandshakeError::Timeout
                | HandshakeError::Closed
                | HandshakeError::Short { .. }
                | HandshakeError::Header { .. }
                | HandshakeError::NoCommonVersion(_)
                | HandshakeError::Purpose { .. }
                | HandshakeError::Refused(_),
            )
            | Self::Pins(_) => Some(reason),
            Self::Silent => Some("silent"),
        }
    }

    /// Of how many kinds there are few, for metrics.
    const fn label(&self) -> &'static str {
        match self {
            Self::Socket(_)
            | Self::Http(_)
            | Self::Frame(FrameError::Io(_))
            | Self::Handshake(HandshakeError::Io(_) | HandshakeError::Closed) => "broken",
            Self::Silent | Self::Handshake(HandshakeError::Timeout) => "silent",
            Self::Handshake(HandshakeError::Refused(Refused {
                refusal: Refusal::Busy { .. },
                ..
            })) => "full",
            Self::Handshake(HandshakeError::Refused(_) | HandshakeError::NoCommonVersion(_)) => {
                "refused"
            }
            Self::Frame(_) | Self::Handshake(_) => "malformed",
            Self::Pins(_) => "storage",
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_rpc::{ClusterId, StorageId, Versions};

    use super::*;
    use kv_state::level;

    #[test]
    fn with_tls_a_node_has_to_be_the_one_that_its_certificate_names() {
        let node = NodeId::new(3).unwrap();
        let hello = Hello::of_node(node, ClusterId(1), 0, StorageId(3), Purpose::Raft);
        let check = |shown: Option<Option<Holder>>| {
            check_trust(Trust::Enough, Port::Peer, &hello, shown.as_ref()).is_ok()
        };
        assert!(check(Some(Some(Holder::Node(node)))), "its own");
        assert!(!check(Some(Some(Holder::Node(NodeId::new(4).unwrap())))), "another node's");
        assert!(!check(Some(Some(Holder::User("alice".to_owned())))), "a client's");
        assert!(!check(Some(None)), "one of the same authority for something else");
        assert!(check(None), "plain text, where that is still accepted");
        let refused = check_trust(Trust::Plain, Port::Peer, &hello, None);
        assert_eq!(refused.unwrap_err().refusal, Refusal::TLS_REQUIRED);
    }

    #[test]
    fn a_peer_that_does_not_know_the_level_is_refused_in_words_that_its_release_can_show() {
        let node = NodeId::new(3).unwrap();
        let new = Hello::of_node(node, ClusterId(1), 0, StorageId(3), Purpose::Raft);
        let new = Hello { levels: Some(level::told(Level::TWO, Level::ONE)), ..new };
        let old = Hello { versions: Versions::UNNAMED, levels: None, ..new.clone() };
        assert_eq!(check_level(node, &old, Level::ONE), Ok(()));
        assert_eq!(check_level(node, &new, Level::TWO), Ok(()));
        let refused = check_level(node, &old, Level::TWO).unwrap_err();
        assert_eq!(refused.refusal.to_string(), "speaks protocol version 6, supported is 7");
        assert_eq!(
            refused.to_string(),
            "this cluster is at level 2: install release 0.2.0 or newer on node 3"
        );
    }
}

//! [`Link`]: a connection to one peer that is redialled whenever it breaks.
//!
//! Consensus submits batches with [`Link::send`], which never blocks. While the link is broken or its queue is full,
//! the batch is dropped and an error is returned, so that consensus can treat the peer as unreachable. This is safe
//! because Raft retransmits.
//!
//! ```text
//! broken ── dialled, handshake done, admitted ──► connected
//!   ▲                                                │
//!   └── socket closed · response timeout · error ────┘      redialled with backoff and jitter
//! ```
//!
//! Invariants:
//! 1. Messages reach the peer's queue in the order they were sent, except that all others may overtake the
//!    [ordered](Message::is_ordered) ones. Within one connection, only redundant or stale appends are lost.
//! 2. A batch queued for one connection is never sent on a later one.
//! 3. Each state change is counted and logged once with its reason. A repeated refusal is logged only once.
//! 4. A connection on which data still moves is never closed for being slow.
//!
//! A link's queue, calls and socket are all served by one task, so a batch costs a single wakeup.

mod backlog;
mod session;

use std::{
    fmt,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use kv_net::{Connector, Io, first_success};
use kv_runtime::{Backoff, jittered};
use kv_types::{Levels, UNNAMED_RELEASE};
use raft_core::{Envelope, Message, NodeId, Term};
use tokio::sync::{mpsc, watch};

use self::session::Session;
use crate::{
    ConnectError, ConnectOptions, Hello, Purpose, Refusal, Refused,
    codec::pacing::Paced,
    transport::{Established, connect_unpaced},
};

/// The limit on concurrent dials, of which each nudge starts one.
const DIALS_MAX: usize = 4;
/// The part of the backoff after a refusal that a nudge does not skip.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// Options for a [`Link`]. The defaults suit a local network.
#[derive(Clone, Debug)]
pub struct LinkOptions {
    /// The capacity of the send queue, in batches.
    pub queue_batches: usize,
    /// The limit on `deliver` calls in flight. Further batches stay in the queue.
    pub in_flight_max: usize,
    /// A call carries at most this many bytes of messages, but at least one message.
    pub batch_bytes_max: usize,
    /// The time for which the peer may be silent while a call is in flight, before the connection counts as broken.
    pub answer_timeout: Duration,
    /// The initial delay between dials.
    pub backoff_min: Duration,
    /// The maximum delay between dials.
    pub backoff_max: Duration,
    /// Limits of the connection itself.
    pub connect: ConnectOptions,
}

impl LinkOptions {
    /// Returns the default options for a frame limit of `max_frame_bytes`.
    #[must_use]
    pub fn new(max_frame_bytes: usize) -> Self {
        Self {
            queue_batches: 64,
            in_flight_max: 128,
            batch_bytes_max: max_frame_bytes / 2,
            answer_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(500),
            connect: ConnectOptions { max_frame_bytes, ..ConnectOptions::default() },
        }
    }
}

/// Callbacks through which a link consults and notifies its owner.
pub trait LinkOwner: Send + Sync + 'static {
    /// Returns the `Hello` to send when dialling. The link sets the purpose.
    fn hello(&self) -> Hello;

    /// Completes once this node's `Hello` differs from `sent_hello`, above all in its address, which makes the link reconnect.
    /// A peer whose log does not list this node yet has no other way to reach it.
    fn outdated<'a>(&'a self, sent_hello: &'a Hello) -> BoxFuture<'a, ()> {
        let _unused = sent_hello;
        Box::pin(std::future::pending())
    }

    /// Verifies the storage id of the node that responded. Called after the cluster and node ids have been checked,
    /// before the link counts as connected.
    fn admit<'a>(&'a self, answer: &'a Hello) -> BoxFuture<'a, Result<(), Refused>>;

    /// Called when the connection breaks. Messages in flight may be lost.
    fn broken(&self, peer: NodeId);

    /// Called periodically while messages to the peer are late, although the data ahead of them is moving.
    fn congested(&self, peer: NodeId) {
        let _unused = peer;
    }

    /// Called with the round-trip time of up to three calls per second. It excludes the peer's handling of the messages.
    fn round_trip(&self, peer: NodeId, took: Duration) {
        let _unused = (peer, took);
    }

    /// Returns whether this node has stopped leading in `term`, so that its entries need not be sent any further.
    fn is_past(&self, term: Term) -> bool {
        let _unused = term;
        false
    }

    /// Called when the peer refuses this node. The link keeps dialling.
    fn refused(&self, peer: NodeId, refusal: Refusal);
}

/// The status of a [`Link`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    /// The peer.
    pub peer: NodeId,
    /// The address dialled last.
    pub address: String,
    /// Whether the link is connected.
    pub connected: bool,
    /// The number of times that `connected` has changed.
    pub changes: u64,
    /// The most recent connection error.
    pub last_error: Option<String>,
    /// The peer's release, as of the last connection.
    pub release: String,
    /// The peer's feature levels, as of the last connection.
    pub levels: Levels,
    /// The protocol version of the last connection, or 0 before the first.
    pub version: u16,
}

/// The error for a batch that was dropped because the link is broken or its queue is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the batch was dropped: the link is broken or its queue is full")]
pub struct Dropped;

/// The sending end of a link. Clones share it, and the link's task ends when the last one is dropped.
#[derive(Clone, Debug)]
pub struct Link {
    queue: mpsc::Sender<Vec<Envelope>>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The peer's candidate addresses, most likely first.
    addresses: watch::Sender<Vec<String>>,
    connected: AtomicBool,
    status: watch::Sender<LinkStatus>,
    nudge: watch::Sender<()>,
    /// The start id of the peer's process that has last connected to this node.
    process: watch::Sender<Option<u64>>,
}

impl Link {
    /// Creates a link to `peer` at `address`, and the task that the caller must spawn. `seed` seeds the jitter.
    pub fn new(
        peer: NodeId,
        address: String,
        connector: Arc<dyn Connector>,
        owner: Arc<dyn LinkOwner>,
        options: LinkOptions,
        seed: u64,
    ) -> (Self, LinkTask) {
        let (sender, queue) = mpsc::channel(options.queue_batches);
        let (status, _receiver) = watch::channel(LinkStatus {
            version: 0,
            peer,
            address: address.clone(),
            connected: false,
            changes: 0,
            last_error: None,
            release: UNNAMED_RELEASE.to_owned(),
            levels: Levels::UNNAMED,
        });
        let shared = Arc::new(Shared {
            addresses: watch::Sender::new(vec![address.clone()]),
            connected: AtomicBool::new(false),
            status,
            nudge: watch::Sender::new(()),
            process: watch::Sender::new(None),
        });
        let task = LinkTask {
            peer,
            address,
            connector,
            owner,
            options,
            queue,
            shared: Arc::clone(&shared),
            seed,
        };
        (Self { queue: sender, shared }, task)
    }

    /// Queues a batch without blocking.
    ///
    /// # Errors
    /// Returns [`Dropped`] if the link is broken or its queue is full.
    pub fn send(&self, batch: Vec<Envelope>) -> Result<(), Dropped> {
        if !self.shared.connected.load(Ordering::Acquire) {
            return Err(Dropped);
        }
        self.queue.try_send(batch).map_err(|_full_or_closed| Dropped)
    }

    /// Dials at once if the link is broken, without waiting for the backoff or for a dial that hangs. Call it when the peer
    /// shows signs of life.
    pub fn nudge(&self) {
        self.shared.nudge.send_replace(());
    }

    /// Reconnects if the link leads to another process of the peer than the one with this [`Hello::start`]. A host that has
    /// vanished closes no connection, so the link would otherwise wait for a timeout.
    pub fn expect_process(&self, start: u64) {
        self.shared.process.send_replace(Some(start));
    }

    /// Sets the peer's candidate addresses, which are dialled in this order. An established connection is kept, since
    /// its remote end has already proven to be the peer.
    pub fn redirect(&self, addresses: Vec<String>) {
        let known = self.shared.addresses.send_replace(addresses);
        if self.shared.addresses.borrow().iter().any(|address| !known.contains(address)) {
            self.nudge();
        }
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> LinkStatus {
        self.shared.status.borrow().clone()
    }

    /// Subscribes to status changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<LinkStatus> {
        self.shared.status.subscribe()
    }
}

/// The task behind a [`Link`].
pub struct LinkTask {
    peer: NodeId,
    /// The address dialled last.
    address: String,
    connector: Arc<dyn Connector>,
    owner: Arc<dyn LinkOwner>,
    options: LinkOptions,
    queue: mpsc::Receiver<Vec<Envelope>>,
    shared: Arc<Shared>,
    seed: u64,
}

impl fmt::Debug for LinkTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkTask")
            .field("peer", &self.peer)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl LinkTask {
    /// Runs the link until every [`Link`] handle is dropped.
    pub async fn run(mut self) {
        let LinkOptions { backoff_min, backoff_max, .. } = self.options;
        let mut backoff = Backoff::new(backoff_min, backoff_max).with_seed(self.seed);
        let mut nudges = self.shared.nudge.subscribe();
        let mut logged: Option<String> = None;
        while !self.queue.is_closed() {
            let (hello, mut is_refused) = (self.owner.hello(), false);
            match self.dial_when_nudged(&hello, &mut nudges).await {
                Ok((address, connection)) => {
                    self.set_address(address);
                    backoff.reset();
                    logged = None;
                    let end = self.session(connection, &hello).await;
                    let reason =
                        if let End::Broken(reason) = &end { Some(reason.clone()) } else { None };
                    self.change(false, reason);
                    let (peer, address) = (self.peer.get(), &self.address);
                    match end {
                        End::Released => return,
                        End::Outdated => {
                            tracing::info!(peer, %address, "reconnecting to announce a new address to the peer");
                        }
                        End::Broken(reason) => {
                            tracing::warn!(peer, %address, %reason, "connection to peer broken");
                        }
                    }
                    self.owner.broken(self.peer);
                }
                Err(errors) => {
                    let first = self.shared.addresses.borrow().first().cloned();
                    self.set_address(first.unwrap_or_else(|| self.address.clone()));
                    is_refused = errors.iter().any(|error| error.refusal().is_some());
                    let mut reasons: Vec<_> = errors.iter().map(ToString::to_string).collect();
                    // The order of the failures varies, which must not make the reason look new.
                    reasons.sort();
                    let reason = reasons.join("; ");
                    if logged.as_ref() != Some(&reason) {
                        // A peer that is starting, stopping or superseded is no cause for alarm.
                        let mut refusals = errors.iter().filter_map(ConnectError::refusal);
                        if refusals
                            .any(|it| !matches!(it, Refusal::Stopping | Refusal::Superseded(_)))
                        {
                            tracing::error!(peer = self.peer.get(), address = %self.address, %reason, "peer refused the connection or has an unexpected identity; redialling");
                        } else {
                            tracing::info!(peer = self.peer.get(), address = %self.address, %reason, "peer cannot be reached; redialling");
                        }
                    }
                    logged = Some(reason.clone());
                    self.shared.status.send_modify(|status| status.last_error = Some(reason));
                }
            }
            // Members that dial each other's former addresses would otherwise nudge each other in a circle.
            let (wait, pause) = match is_refused {
                true => (jittered(backoff_max), REFUSED_PAUSE),
                false => (backoff.next_delay(), Duration::ZERO),
            };
            let nudged = async {
                tokio::time::sleep(pause).await;
                nudges.changed().await
            };
            kv_runtime::select! {
                () = tokio::time::sleep(wait) => {}
                _nudged = nudged => {}
            }
        }
    }

    fn set_address(&mut self, address: String) {
        if address != self.address {
            self.shared.status.send_modify(|status| status.address.clone_from(&address));
            self.address = address;
        }
    }

    /// Dials the peer, and again in parallel after each nudge, since the peer may have turned up elsewhere.
    async fn dial_when_nudged(
        &self,
        hello: &Hello,
        nudges: &mut watch::Receiver<()>,
    ) -> Result<(String, Dialled), Vec<ConnectError>> {
        nudges.mark_unchanged();
        let mut dials = FuturesUnordered::from_iter([self.dial_any(hello)]);
        loop {
            kv_runtime::select! {
                biased;
                Some(dialled) = dials.next() => {
                    if dialled.is_ok() || dials.is_empty() {
                        return dialled;
                    }
                }
                Ok(()) = nudges.changed(), if dials.len() < DIALS_MAX => dials.push(self.dial_any(hello)),
            }
        }
    }

    /// Returns a connection to the first candidate address at which the peer responds.
    async fn dial_any(&self, hello: &Hello) -> Result<(String, Dialled), Vec<ConnectError>> {
        let mut addresses = self.shared.addresses.borrow().clone();
        if addresses.is_empty() {
            addresses.push(self.address.clone());
        }
        let attempt = |address: String| async move {
            let dialled = self.dial(&address, hello).await;
            if let Some(refusal) = dialled.as_ref().err().and_then(ConnectError::refusal) {
                self.owner.refused(self.peer, refusal);
            }
            Ok((address, dialled?))
        };
        first_success(addresses.into_iter().map(attempt).collect()).await
    }

    async fn dial(&self, address: &str, hello: &Hello) -> Result<Dialled, ConnectError> {
        let ours = Hello { purpose: Purpose::Raft, ..hello.clone() };
        let (connector, options) = (&*self.connector, &self.options.connect);
        let Established { io, server, version } =
            connect_unpaced(connector, address, &ours, Some(self.peer), options).await?;
        self.owner.admit(&server).await.map_err(|refused| ConnectError::Handshake {
            address: address.to_owned(),
            source: refused.into(),
        })?;
        Ok((io, server, version))
    }

    /// Serves one connection, which was opened with the `Hello` in `sent_hello`.
    async fn session(&mut self, connection: Dialled, sent_hello: &Hello) -> End {
        let (io, server, version) = connection;
        let (start, mut process) = (server.start, self.shared.process.subscribe());
        let replaced = async {
            while process.changed().await.is_ok() && *process.borrow_and_update() == start {}
        };
        self.shared.status.send_modify(|status| {
            (status.release, status.version) = (server.release, version);
            status.levels = server.levels.unwrap_or(Levels::UNNAMED);
        });
        // Invariant 2: a sender may have seen "connected" just before the last connection broke.
        while self.queue.try_recv().is_ok() {}
        self.change(true, None);
        tracing::info!(peer = self.peer.get(), address = %self.address, changes = self.shared.status.borrow().changes, "connected to peer");

        let (owner, peer) = (Arc::clone(&self.owner), self.peer);
        let stream = Paced::dialler(io, self.options.connect.max_frame_bytes)
            .on_congestion(move || owner.congested(peer));
        let mut session = Session::new(stream, peer, version, &self.options, &*self.owner);
        kv_runtime::select! {
            biased;
            end = poll_fn(|cx| session.poll(&mut self.queue, cx)) => end,
            () = self.owner.outdated(sent_hello) => End::Outdated,
            () = replaced => End::Broken("the peer has restarted".to_owned()),
        }
    }

    fn change(&self, connected: bool, reason: Option<String>) {
        self.shared.connected.store(connected, Ordering::Release);
        self.shared.status.send_modify(|status| {
            status.connected = connected;
            status.changes += 1;
            if reason.is_some() {
                status.last_error = reason;
            }
        });
    }
}

/// A stream after its handshake, with the peer's `Hello` and the protocol version.
type Dialled = (Io, Hello, u16);

/// The reason that a connection ended.
enum End {
    /// All handles were dropped.
    Released,
    /// This node's `Hello` has changed.
    Outdated,
    Broken(String),
}

/// Returns an upper bound on a message's encoded size, ignoring memberships, which are small.
#[must_use]
pub fn wire_bytes(envelope: &Envelope) -> usize {
    /// The size of an append's fields if each takes the longest varint.
    const FIXED_BYTES: usize = 128;
    let Message::Append { entries, .. } = &envelope.msg else { return FIXED_BYTES };
    FIXED_BYTES + entries.iter().map(raft_core::codec::encoded_len).sum::<usize>()
}

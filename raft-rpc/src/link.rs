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
//! 1. Batches reach the peer's queue in the order they were sent, with no gaps within one connection.
//! 2. A batch queued for one connection is never sent on a later one.
//! 3. A message that is too new for the peer's protocol version is dropped, as if the network had lost it. Essential
//!    messages are gated by a feature level instead, which every member supports.
//! 4. Each state change is counted and logged once with its reason. A repeated refusal is logged only once.
//!
//! A link's dispatch, calls and queue all run in one task, so a batch costs a single wakeup.

use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use raft_core::{Envelope, Message, NodeId};
use tokio::sync::{Notify, mpsc, watch};

use crate::{
    ConnectError, ConnectOptions, Connection, Connector, Hello, Levels, NEWEST_VERSION, PeerClient,
    Refusal, Refused, Since, UNNAMED_RELEASE, connect_raft, context_for,
};

/// Options for a [`Link`]. The defaults suit a local network.
#[derive(Clone, Debug)]
pub struct LinkOptions {
    /// The capacity of the send queue, in batches.
    pub queue_batches: usize,
    /// The limit on `deliver` calls in flight. Further batches stay in the queue.
    pub in_flight_max: usize,
    /// A call carries at most this many bytes of messages, but at least one message.
    pub batch_bytes_max: usize,
    /// The response timeout, after which the connection counts as broken. The peer only has to enqueue a batch.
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
            in_flight_max: 32,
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
    nudge: Notify,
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
            nudge: Notify::new(),
        });
        let task = LinkTask {
            peer,
            address,
            connector,
            owner,
            options,
            queue,
            shared: Arc::clone(&shared),
            jitter: Jitter(seed | 1),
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

    /// Skips the current backoff, if any. Call it when the peer shows signs of life.
    pub fn nudge(&self) {
        self.shared.nudge.notify_waiters();
    }

    /// Sets the peer's candidate addresses, which are dialled in rotation. An established connection is kept, since its
    /// remote end has already proven to be the peer.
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
    jitter: Jitter,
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
        let mut failures: u32 = 0;
        let mut attempt = 0;
        let mut logged: Option<String> = None;
        while !self.queue.is_closed() {
            self.select_address(attempt);
            let hello = self.owner.hello();
            match self.dial(&hello).await {
                Ok(connection) => {
                    (failures, logged) = (0, None);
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
                Err(error) => {
                    attempt += 1;
                    if let Some(refusal) = error.refusal() {
                        self.owner.refused(self.peer, refusal);
                    }
                    let reason = error.to_string();
                    if logged.as_ref() != Some(&reason) {
                        if error.refusal().is_some() {
                            tracing::error!(peer = self.peer.get(), address = %self.address, %reason, "peer refused the connection or has an unexpected identity; redialling");
                        } else {
                            tracing::info!(peer = self.peer.get(), address = %self.address, %reason, "peer cannot be reached; redialling");
                        }
                    }
                    logged = Some(reason.clone());
                    self.shared.status.send_modify(|status| status.last_error = Some(reason));
                    failures = if error.refusal().is_some() {
                        u32::MAX
                    } else {
                        failures.saturating_add(1)
                    };
                }
            }
            let wait = self.jitter.backoff(&self.options, failures);
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.shared.nudge.notified() => {}
            }
        }
    }

    /// Chooses the address of the next dial.
    fn select_address(&mut self, attempt: usize) {
        let address = {
            let addresses = self.shared.addresses.borrow();
            addresses.get(attempt % addresses.len().max(1)).cloned()
        };
        if let Some(address) = address.filter(|address| *address != self.address) {
            self.shared.status.send_modify(|status| status.address.clone_from(&address));
            self.address = address;
        }
    }

    async fn dial(&self, hello: &Hello) -> Result<Connection<PeerClient>, ConnectError> {
        let connection =
            connect_raft(&*self.connector, &self.address, hello, self.peer, &self.options.connect)
                .await?;
        self.owner.admit(&connection.server).await.map_err(|refused| ConnectError::Handshake {
            address: self.address.clone(),
            source: refused.into(),
        })?;
        Ok(connection)
    }

    /// Serves one connection, which was opened with the `Hello` in `sent_hello`.
    async fn session(&mut self, connection: Connection<PeerClient>, sent_hello: &Hello) -> End {
        let owner = Arc::clone(&self.owner);
        let mut outdated = owner.outdated(sent_hello);
        let Connection { client, server, version, mut dispatch } = connection;
        self.shared.status.send_modify(|status| {
            status.release = server.release;
            status.levels = server.levels.unwrap_or(Levels::UNNAMED);
        });
        // Invariant 2: a sender may have seen "connected" just before the last connection broke.
        while self.queue.try_recv().is_ok() {}
        self.change(true, None);
        tracing::info!(peer = self.peer.get(), address = %self.address, changes = self.shared.status.borrow().changes, "connected to peer");

        let mut calls = FuturesUnordered::new();
        let mut batches = Vec::with_capacity(self.options.queue_batches);
        let mut messages = VecDeque::new();
        let mut released = false;
        loop {
            if released && calls.is_empty() {
                return End::Released;
            }
            // Calls first, then the dispatch that sends them: one poll of this task does both.
            tokio::select! {
                biased;
                Some(result) = calls.next(), if !calls.is_empty() => {
                    if let Err(error) = result {
                        return End::Broken(reason_of(&error, self.options.answer_timeout));
                    }
                }
                ended = &mut dispatch => return End::Broken(match ended {
                    Ok(()) => "closed by the peer".to_owned(),
                    Err(error) => error_chain(&error),
                }),
                () = &mut outdated => return End::Outdated,
                count = self.queue.recv_many(&mut batches, self.options.queue_batches),
                    if !released && calls.len() < self.options.in_flight_max =>
                {
                    // All handles are gone, but the last messages must still arrive: they may notify the peer of its
                    // removal.
                    released = count == 0;
                    let known = |message: &Envelope| is_supported(message, version);
                    messages.extend(batches.drain(..).flatten().filter(known));
                    while let Some(batch) = next_batch(&mut messages, self.options.batch_bytes_max) {
                        let client = client.clone();
                        let context = context_for(self.options.answer_timeout);
                        calls.push(async move { client.deliver(context, batch).await });
                    }
                }
            }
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

/// The reason that a connection ended.
enum End {
    /// All handles were dropped.
    Released,
    /// This node's `Hello` has changed.
    Outdated,
    Broken(String),
}

/// Returns whether protocol `version` supports the message.
fn is_supported(message: &Envelope, version: u16) -> bool {
    version >= NEWEST_VERSION || message.msg.since() <= version
}

/// Removes as many leading messages as fit in `bytes_max`, but at least one.
fn next_batch(messages: &mut VecDeque<Envelope>, bytes_max: usize) -> Option<Vec<Envelope>> {
    let mut bytes = 0_usize;
    let mut count = 0_usize;
    for message in messages.iter() {
        bytes = bytes.saturating_add(wire_bytes(message));
        if count > 0 && bytes > bytes_max {
            break;
        }
        count += 1;
    }
    (count > 0).then(|| messages.drain(..count).collect())
}

/// Returns an upper bound on a message's encoded size, ignoring memberships, which are small.
#[must_use]
pub fn wire_bytes(envelope: &Envelope) -> usize {
    /// The size of an append's fields if each takes the longest varint.
    const FIXED_BYTES: usize = 128;
    match &envelope.msg {
        Message::Append { entries, .. } => {
            FIXED_BYTES + entries.iter().map(raft_core::codec::encoded_len).sum::<usize>()
        }
        Message::AppendOk { .. }
        | Message::AppendReject { .. }
        | Message::Vote { .. }
        | Message::VoteReply { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexReply { .. }
        | Message::TimeoutNow { .. }
        | Message::Removed { .. }
        | Message::Regressed { .. }
        | Message::SnapshotOffer { .. }
        | Message::SnapshotUnderWay { .. } => FIXED_BYTES,
    }
}

fn reason_of(error: &tarpc::client::RpcError, waited: Duration) -> String {
    if matches!(error, tarpc::client::RpcError::DeadlineExceeded) {
        format!("no answer within {} ms", waited.as_millis())
    } else {
        error_chain(error)
    }
}

/// Formats an error with its sources, because tarpc's own messages only name the failed step.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

/// A small random number generator for backoff. It only has to differ between nodes.
struct Jitter(u64);

impl Jitter {
    /// Returns a random delay between half and all of the exponential backoff after `failures` failures.
    fn backoff(&mut self, options: &LinkOptions, failures: u32) -> Duration {
        // xorshift64 (Marsaglia 2003)
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        let factor = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        let full = options.backoff_min.saturating_mul(factor.max(1)).min(options.backoff_max);
        let half = full / 2;
        let micros = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        half + Duration::from_micros(self.0 % micros.max(1))
    }
}

//! [`ConnectionLimit`]: bounds the open connections by evicting the one that has been idle longest.
//!
//! Closing an idle connection is harmless: the client reconnects for its next request. A watcher's connection carries a
//! response at least once a minute.
//!
//! A *stranger* is a connection that counts for no user: it has never identified itself, or exceeds its user's limit. A leaked gRPC
//! client keeps such a connection busy with pings, and redials at once if it is closed. If any newcomer could evict a stranger, leaked
//! clients would evict each other without end. So a newcomer gets a provisional [`Seat`], and evicts one only once it has identified
//! itself.

use std::{
    collections::BTreeMap,
    future::{Future, pending},
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use kv_net::Io;
use kv_service::STRANGER_GRACE;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep, timeout},
};

use super::handshake_limit::HandshakePermit;

/// The time that a new connection waits for an evicted one to close.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The limit on the connections of a port.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimit {
    free: Arc<Semaphore>,
    pub(crate) max: usize,
    pub(crate) clients: Arc<IdleClients>,
}

impl ConnectionLimit {
    /// Creates a limit of `max` connections. Those that were active within `idle_min` are never evicted.
    pub(crate) fn new(max: usize, idle_min: Duration) -> Self {
        let clients = Arc::new(IdleClients { idle_min, connections: Mutex::default() });
        Self { free: Arc::new(Semaphore::new(max)), max, clients }
    }

    /// Acquires a permit, evicting an idle connection if necessary. Returns `None` if no permit becomes available.
    pub(crate) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.acquire_by(|| self.clients.evict()).await
    }

    /// Finds a seat for a connection that has completed its handshake.
    pub(crate) async fn seat(&self, handshake: HandshakePermit) -> Option<Seat> {
        match self.acquire().await {
            Some(permit) => Some(Seat::Taken(permit)),
            None => self.clients.oldest_stranger().map(|_id| Seat::Provisional(handshake)),
        }
    }

    /// Waits until a connection has identified itself, and a permit is free or can be taken from a stranger.
    pub(crate) async fn displace(
        &self,
        mut identified: watch::Receiver<bool>,
    ) -> OwnedSemaphorePermit {
        drop(identified.wait_for(|is_identified| *is_identified).await);
        let evict =
            || self.clients.oldest_stranger().is_some_and(|id| self.clients.evict_by_id(id));
        loop {
            match self.acquire_by(evict).await {
                Some(permit) => return permit,
                None => sleep(STRANGER_GRACE).await,
            }
        }
    }

    async fn acquire_by(&self, evict: impl FnOnce() -> bool) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(permit);
        }
        if !evict() {
            return None;
        }
        let freed = timeout(EVICTION_TIMEOUT, Arc::clone(&self.free).acquire_owned()).await;
        freed.ok()?.ok()
    }
}

/// The right of a connection to stay open.
pub(crate) enum Seat {
    Taken(OwnedSemaphorePermit),
    /// The port is full, but has strangers. The connection is served on the permit of its handshake.
    Provisional(HandshakePermit),
}

impl Seat {
    /// Holds the seat of a connection. Completes if it is provisional, and must make room for another handshake.
    pub(crate) async fn keep(
        self,
        limit: &ConnectionLimit,
        tracked: &ClientConnection,
        identified: watch::Receiver<bool>,
    ) {
        let _permit = match self {
            Self::Taken(permit) => permit,
            Self::Provisional(handshake) => {
                // Evicting it would free no permit.
                let entry = limit.clients.connections.lock().all.remove(&tracked.id);
                let permit = kv_runtime::select! {
                    () = handshake.evicted() => return,
                    permit = Box::pin(limit.displace(identified.clone())) => permit,
                };
                limit.clients.connections.lock().all.extend(entry.map(|it| (tracked.id, it)));
                permit
            }
        };
        tracked.suspect(identified);
        pending().await
    }
}

/// The connections that are candidates for eviction.
#[derive(Debug)]
pub(crate) struct IdleClients {
    idle_min: Duration,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    last_id: u64,
    all: BTreeMap<u64, Arc<Connection>>,
}

#[derive(Debug)]
struct Connection {
    active_at: Mutex<Instant>,
    evicted: Notify,
    /// The time since which it may have been a stranger, and whether it has identified itself.
    identity: OnceLock<(Instant, watch::Receiver<bool>)>,
}

impl IdleClients {
    /// Tracks the activity on `io` until the [`ClientConnection`] is dropped.
    pub(crate) fn track(self: &Arc<Self>, io: Io) -> (Io, ClientConnection) {
        let connection = Arc::new(Connection {
            active_at: Mutex::new(Instant::now()),
            evicted: Notify::new(),
            identity: OnceLock::new(),
        });
        let tracked = self.admit(Arc::clone(&connection));
        (Box::new(TrackedIo { io, connection }), tracked)
    }

    fn admit(self: &Arc<Self>, connection: Arc<Connection>) -> ClientConnection {
        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        connections.all.insert(id, Arc::clone(&connection));
        ClientConnection { clients: Arc::clone(self), id, connection }
    }

    /// Closes the connection that has been idle for longest. Returns whether there was one to close.
    pub(crate) fn evict(&self) -> bool {
        let active_at = |connection: &Connection| *connection.active_at.lock();
        let connections = self.connections.lock();
        let oldest = connections.all.iter().min_by_key(|(_id, connection)| active_at(connection));
        let idle =
            oldest.filter(|(_, it)| active_at(it).elapsed() >= self.idle_min).map(|it| *it.0);
        drop(connections);
        idle.is_some_and(|id| self.evict_by_id(id))
    }

    /// Returns the first connection that has had time to identify itself, and has not.
    fn oldest_stranger(&self) -> Option<u64> {
        let is_stranger = |(since, identified): &(Instant, watch::Receiver<bool>)| {
            !*identified.borrow() && since.elapsed() >= STRANGER_GRACE
        };
        let connections = self.connections.lock();
        connections
            .all
            .iter()
            .find(|(_, it)| it.identity.get().is_some_and(is_stranger))
            .map(|it| *it.0)
    }

    fn evict_by_id(&self, id: u64) -> bool {
        // Remove the entry now, so that the next eviction picks another connection.
        let connection = self.connections.lock().all.remove(&id);
        connection.inspect(|it| it.evicted.notify_one()).is_some()
    }
}

/// A tracked connection.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    clients: Arc<IdleClients>,
    id: u64,
    connection: Arc<Connection>,
}

impl ClientConnection {
    /// Completes when the connection has been evicted and must close.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> {
        self.connection.evicted.notified()
    }

    /// Treats the connection as a stranger until it has `identified` itself.
    pub(crate) fn suspect(&self, identified: watch::Receiver<bool>) {
        self.connection.identity.get_or_init(|| (Instant::now(), identified));
    }

    /// Transfers the connection to `clients`, which tracks it until the returned handle is dropped.
    pub(crate) fn move_to(&self, clients: &Arc<IdleClients>) -> Self {
        self.clients.connections.lock().all.remove(&self.id);
        clients.admit(Arc::clone(&self.connection))
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        self.clients.connections.lock().all.remove(&self.id);
    }
}

/// A stream that records the time of its last read or write.
struct TrackedIo {
    io: Io,
    connection: Arc<Connection>,
}

impl TrackedIo {
    fn io(&mut self) -> Pin<&mut Io> {
        Pin::new(&mut self.io)
    }

    fn record_activity<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Ok(_)) = &result {
            *self.connection.active_at.lock() = Instant::now();
        }
        result
    }
}

impl AsyncRead for TrackedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = self.io().poll_read(cx, buf);
        self.record_activity(result)
    }
}

impl AsyncWrite for TrackedIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self.io().poll_write(cx, buf);
        self.record_activity(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    const IDLE_MIN: Duration = Duration::from_secs(60);

    fn connect(clients: &Arc<IdleClients>) -> (DuplexStream, Io, ClientConnection) {
        let (client, node) = tokio::io::duplex(64);
        let (io, tracked) = clients.track(Box::new(node));
        (client, io, tracked)
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_longest_idle_after_minimum() {
        let clients = ConnectionLimit::new(3, IDLE_MIN).clients;
        let (mut client, mut io, first) = connect(&clients);
        let (_client, mut second_io, second) = connect(&clients);
        tokio::time::advance(IDLE_MIN / 2).await;
        let (_client, _io, third) = connect(&clients);
        tokio::time::advance(IDLE_MIN / 2 - Duration::from_millis(1)).await;
        assert!(!clients.evict(), "none has been idle for a minute");
        client.write_all(b"?").await.unwrap();
        assert_eq!(io.read_u8().await.unwrap(), b'?', "the first connection is active");
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(clients.evict(), "the second has been idle for a minute");
        assert!(second.evicted().now_or_never().is_some(), "the second is notified");
        assert!(!clients.evict(), "the others are not idle long enough");
        second_io.write_all(b"!").await.unwrap();
        tokio::time::advance(IDLE_MIN / 2).await;
        assert!(clients.evict(), "the third has been idle for a minute");
        assert!(first.evicted().now_or_never().is_none(), "the first was active later");
        drop(first);
        assert!(third.evicted().now_or_never().is_some(), "the third is notified");
        tokio::time::advance(IDLE_MIN).await;
        assert!(!clients.evict(), "no connection is left");
    }

    #[tokio::test(start_paused = true)]
    async fn moved_connection_is_evicted_from_new_set() {
        let [probes, clients] = [(); 2].map(|()| ConnectionLimit::new(1, IDLE_MIN).clients);
        let (_client, _io, probe) = connect(&probes);
        let moved = probe.move_to(&clients);
        tokio::time::advance(IDLE_MIN).await;
        assert!(!probes.evict());
        assert!(clients.evict());
        assert!(moved.evicted().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn acquire_evicts_idle_connection() {
        let connections = ConnectionLimit::new(1, IDLE_MIN);
        let first = connections.acquire().await.unwrap();
        let (_client, _io, tracked) = connect(&connections.clients);
        assert!(connections.acquire().await.is_none(), "the first is not idle yet");
        tokio::time::advance(IDLE_MIN).await;
        drop(kv_runtime::spawn(async move {
            tracked.evicted().await;
            drop(first);
        }));
        assert!(connections.acquire().await.is_some());
    }
}

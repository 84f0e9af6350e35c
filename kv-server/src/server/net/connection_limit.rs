//! [`ConnectionLimit`]: bounds the open connections by evicting the one that has been idle longest.
//!
//! Closing an idle connection is harmless: the client reconnects for its next request. A watcher's connection carries a
//! response at least once a minute.

use std::{
    collections::BTreeMap,
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use kv_net::Io;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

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
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(permit);
        }
        if !self.clients.evict() {
            return None;
        }
        let freed = timeout(EVICTION_TIMEOUT, Arc::clone(&self.free).acquire_owned()).await;
        freed.ok()?.ok()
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
}

impl IdleClients {
    /// Tracks the activity on `io` until the [`ClientConnection`] is dropped.
    pub(crate) fn track(self: &Arc<Self>, io: Io) -> (Io, ClientConnection) {
        let connection =
            Arc::new(Connection { active_at: Mutex::new(Instant::now()), evicted: Notify::new() });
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
        let mut connections = self.connections.lock();
        let active_at = |connection: &Connection| *connection.active_at.lock();
        let oldest = connections.all.iter().min_by_key(|(_id, connection)| active_at(connection));
        let Some((&id, _)) = oldest.filter(|(_, it)| active_at(it).elapsed() >= self.idle_min)
        else {
            return false;
        };
        // Remove the entry now, so that the next eviction picks another connection.
        if let Some(connection) = connections.all.remove(&id) {
            connection.evicted.notify_one();
        }
        true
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

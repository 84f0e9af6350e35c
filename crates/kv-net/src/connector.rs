//! [`Connector`]: opens byte streams.
//!
//! It is the extension point for anything other than plain TCP: in-process streams for tests and embedded nodes,
//! fault-injecting relays, and TLS.

use std::{fmt, future::Future, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use raft_core::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream, lookup_host},
};

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// A boxed byte stream.
pub type Io = Box<dyn ByteStream>;

/// A way to open byte streams to addresses.
pub trait Connector: fmt::Debug + Send + Sync + 'static {
    /// Connects to `address`. The caller enforces a timeout by dropping the future.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>>;

    /// Connects to node `expected` at `address`. A connector that authenticates the remote end verifies the id.
    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let _unchecked = expected;
        self.connect(address)
    }

    /// Returns whether every connection uses TLS. A client accepts `https://` endpoints only if it does.
    fn uses_tls(&self) -> bool {
        false
    }

    /// Resolves the host name in `address`, and returns one connector for each of its IP addresses.
    ///
    /// The kernel of a frozen process still accepts connections, so callers try these connectors until one completes a
    /// handshake. If the list is empty, which is the default, they use this connector. A connector that wraps another
    /// one should wrap each of that one's results.
    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let _unresolved = address;
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns the address that a result of [`per_address`](Self::per_address) dials, if it is known.
    fn socket_address(&self) -> Option<SocketAddr> {
        None
    }
}

/// The prefix of a Unix socket address.
pub const UNIX_ADDRESS: &str = "unix:";

/// A connector for TCP (`host:port`, with `TCP_NODELAY`) and Unix sockets (`unix:PATH`). Host names are resolved on
/// every call; if a name has several addresses, the first to connect wins.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let address = address.to_owned();
        Box::pin(async move {
            if let Some(path) = address.strip_prefix(UNIX_ADDRESS) {
                return Ok(Box::new(UnixStream::connect(path).await?) as Io);
            }
            let attempts = lookup_host(address).await?.map(TcpStream::connect).collect();
            let no_address = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
            let stream = first_success(attempts).await;
            tcp_io(stream.map_err(|mut errors| errors.pop().unwrap_or_else(no_address))?)
        })
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let address = address.to_owned();
        Box::pin(async move {
            if address.starts_with(UNIX_ADDRESS) {
                return Ok(Vec::new());
            }
            Ok(lookup_host(address).await?.map(|it| Arc::new(Resolved(it)) as _).collect())
        })
    }
}

/// A connector for one IP address of a host name.
#[derive(Debug)]
struct Resolved(SocketAddr);

impl Connector for Resolved {
    fn connect(&self, _name: &str) -> BoxFuture<'static, io::Result<Io>> {
        let address = self.0;
        Box::pin(async move { tcp_io(TcpStream::connect(address).await?) })
    }

    fn socket_address(&self) -> Option<SocketAddr> {
        Some(self.0)
    }
}

/// The delay before the next address of a host name is tried in parallel (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the result of the first attempt that succeeds, and cancels the others. The next attempt starts when one
/// fails, or after 250 ms without a result.
///
/// # Errors
/// Returns the errors of all attempts, in the order in which they failed.
pub async fn first_success<T, E, F: Future<Output = Result<T, E>>>(
    attempts: Vec<F>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next());
        kv_runtime::select! {
            result = running.next() => match result {
                Some(Ok(value)) => return Ok(value),
                Some(Err(error)) => errors.push(error),
                None => return Err(errors),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

/// The idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Enables `TCP_NODELAY` and keepalive on a dialled or accepted stream, and boxes it.
///
/// # Errors
/// Fails if a socket option cannot be set.
pub fn tcp_io(stream: TcpStream) -> io::Result<Io> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(Box::new(stream))
}

/// The listen backlog, which the kernel caps at `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;

/// Raises the listen backlog above the standard library's default, since all clients of a node may dial at once.
///
/// # Errors
/// Returns the error from `listen`.
pub fn widen_backlog(listener: &std::net::TcpListener) -> io::Result<()> {
    // On Linux, calling `listen` again resizes the backlog.
    SockRef::from(listener).listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Simulates dialling: port 1 hangs, port 2 fails, and port 3 connects immediately.
    async fn dial(ports: &[u16]) -> Result<u16, Vec<&'static str>> {
        let attempt = async |port| match port {
            1 => std::future::pending().await,
            2 => Err("refused"),
            port => Ok(port),
        };
        first_success(ports.iter().copied().map(attempt).collect()).await
    }

    #[tokio::test]
    async fn a_resolved_connector_dials_its_own_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let resolved = TcpConnector.per_address(&address).await.unwrap();
        assert_eq!(resolved.len(), 1);
        resolved[0].connect("not resolved again").await.unwrap();
        assert!(TcpConnector.per_address("unix:socket").await.unwrap().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_delays_others_briefly() {
        for (ports, waited) in [(&[3, 1][..], 0), (&[1, 3], 1), (&[2, 2, 3], 0), (&[1, 2, 1, 3], 2)]
        {
            let started = Instant::now();
            assert_eq!(dial(ports).await.unwrap(), 3, "{ports:?}");
            assert_eq!(started.elapsed(), ATTEMPT_DELAY * waited, "{ports:?}");
        }
        assert_eq!(dial(&[2, 2]).await, Err(vec!["refused"; 2]));
        assert_eq!(dial(&[]).await, Err(Vec::new()));
        let still_pending = kv_runtime::select! { _ = dial(&[1, 2]) => false, () = sleep(ATTEMPT_DELAY * 9) => true };
        assert!(still_pending, "only the caller times out");
    }
}

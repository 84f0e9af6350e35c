//! A TCP relay in front of a node's peer port, whose bandwidth can be limited without privileges.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpSocket, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    time::{Instant, sleep_until},
};

/// The size of the relay's socket buffers. Large ones would hide the limit from the sender.
const BUFFER_BYTES: u32 = 64 << 10;
const CHUNK_BYTES: usize = 8 << 10;

/// The link over which peers dial a node. All their connections share its bandwidth.
#[derive(Debug)]
pub(crate) struct Link {
    /// Zero for no limit.
    megabits: AtomicU32,
    /// For each direction, the time at which the bytes so far have passed.
    busy_until: [Mutex<Instant>; 2],
}

impl Link {
    /// Relays connections from one port to another, until the runtime ends.
    pub(crate) fn open(from: u16, to: u16) -> io::Result<Arc<Self>> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        socket.bind(loopback(from))?;
        let listener = socket.listen(64)?;
        let busy_until = [(); 2].map(|()| Mutex::new(Instant::now()));
        let link = Arc::new(Self { megabits: AtomicU32::new(0), busy_until });
        let shared = Arc::clone(&link);
        tokio::spawn(async move {
            loop {
                let (peer, _) = listener.accept().await.unwrap();
                tokio::spawn(Arc::clone(&shared).relay(peer, to));
            }
        });
        Ok(link)
    }

    /// Sets the bandwidth in Mbit/s, or lifts the limit.
    pub(crate) fn limit(&self, megabits: Option<u32>) {
        self.megabits.store(megabits.unwrap_or(0), Ordering::Relaxed);
    }

    async fn relay(self: Arc<Self>, mut peer: TcpStream, to: u16) -> io::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        let mut node = socket.connect(loopback(to)).await?;
        peer.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let ((from_peer, to_peer), (from_node, to_node)) = (peer.split(), node.split());
        tokio::try_join!(self.copy(0, from_peer, to_node), self.copy(1, from_node, to_peer))?;
        Ok(())
    }

    async fn copy(
        &self,
        direction: usize,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = from.read(&mut chunk).await?;
            if length == 0 {
                return to.shutdown().await;
            }
            if let Some(passed) = self.reserve(direction, length) {
                sleep_until(passed).await;
            }
            to.write_all(&chunk[..length]).await?;
        }
    }

    /// Queues `bytes`, and returns the time at which they have passed, if there is a limit.
    fn reserve(&self, direction: usize, bytes: usize) -> Option<Instant> {
        let megabits = self.megabits.load(Ordering::Relaxed);
        let duration = Duration::from_micros(8 * bytes as u64).checked_div(megabits)?;
        let mut busy_until = self.busy_until[direction].lock();
        *busy_until = Instant::now().max(*busy_until) + duration;
        Some(*busy_until)
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

//! TCP relays in front of the nodes' peer ports, which slow down or cut a machine's link without privileges.
//!
//! Each machine has its own loopback [`address`]. A node that runs under the [shim](crate::shim) connects from it, so a
//! relay knows the machines at both ends of a connection.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpSocket, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep_until},
};

/// The size of a relay's socket buffers. Large ones would hide the limit from the sender.
const BUFFER_BYTES: u32 = 64 << 10;
const CHUNK_BYTES: usize = 8 << 10;
/// The idle time that a link may make up for, so that a relay that wakes up late loses no bandwidth.
const BURST: Duration = Duration::from_millis(100);

/// Returns one of the two addresses of a machine. Machines are numbered from 0.
///
/// # Panics
/// If there are too many machines for one subnet.
#[must_use]
pub fn address(machine: usize, is_alternate: bool) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1 + u8::from(is_alternate), u8::try_from(machine + 1).unwrap())
}

/// The bandwidth of one direction of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rate {
    /// That of the loopback interface.
    #[default]
    Unlimited,
    /// This many Mbit/s, shared by all connections.
    Megabits(u32),
    /// Nothing passes, and connections stay open.
    Blocked,
}

/// One direction of a link.
#[derive(Debug)]
pub struct Lane {
    rate: watch::Sender<Rate>,
    /// The time at which the bytes so far have passed.
    busy_until: Mutex<Instant>,
}

impl Lane {
    fn new() -> Self {
        Self { rate: watch::Sender::default(), busy_until: Mutex::new(Instant::now()) }
    }

    /// Sets the bandwidth, also for the connections that are open.
    pub fn set(&self, rate: Rate) {
        self.rate.send_replace(rate);
    }

    /// Waits until `bytes` have passed.
    async fn pass(&self, bytes: usize) {
        let rate = *self.rate.subscribe().wait_for(|it| *it != Rate::Blocked).await.unwrap();
        let Rate::Megabits(megabits) = rate else { return };
        let passed = {
            let mut busy_until = self.busy_until.lock();
            let duration = Duration::from_micros(8 * bytes as u64) / megabits;
            *busy_until = (Instant::now() - BURST).max(*busy_until) + duration;
            *busy_until
        };
        sleep_until(passed).await;
    }
}

/// The link between a machine and its peers.
#[derive(Debug)]
pub struct Link {
    /// The traffic to the machine.
    pub incoming: Lane,
    /// The traffic from the machine.
    pub outgoing: Lane,
}

impl Link {
    /// Lifts all limits.
    pub fn restore(&self) {
        self.incoming.set(Rate::Unlimited);
        self.outgoing.set(Rate::Unlimited);
    }
}

/// The links of all machines. Clones share them.
#[derive(Clone, Debug)]
pub struct Network(Arc<[Link]>);

/// A listening relay. Dropping it closes its port and its connections.
#[derive(Debug)]
pub struct Relay {
    _task: JoinSet<()>,
}

impl Network {
    /// Creates links without limits.
    #[must_use]
    pub fn new(machines: usize) -> Self {
        Self((0..machines).map(|_| Link { incoming: Lane::new(), outgoing: Lane::new() }).collect())
    }

    /// Returns the link of a machine.
    #[must_use]
    pub fn link(&self, machine: usize) -> &Link {
        &self.0[machine]
    }

    fn link_at(&self, ip: IpAddr) -> Option<&Link> {
        let is_at = |machine: &usize| [false, true].iter().any(|it| address(*machine, *it) == ip);
        (0..self.0.len()).find(is_at).map(|machine| self.link(machine))
    }

    /// Relays connections from a port at a machine's [`address`] to its node, and preserves their source addresses.
    ///
    /// # Errors
    /// If the port is taken.
    pub fn relay(&self, from: SocketAddr, to: SocketAddr) -> io::Result<Relay> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        socket.bind(from)?;
        let (listener, network, mut task) = (socket.listen(64)?, self.clone(), JoinSet::new());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (peer, _) = listener.accept().await.unwrap();
                while connections.try_join_next().is_some() {}
                connections.spawn(network.clone().carry(peer, to));
            }
        });
        Ok(Relay { _task: task })
    }

    async fn carry(self, mut peer: TcpStream, to: SocketAddr) -> io::Result<()> {
        let source = peer.peer_addr()?.ip();
        let (dialler, dialled) = (self.link_at(source), self.link_at(peer.local_addr()?.ip()));
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        socket.bind((source, 0).into())?;
        let mut node = socket.connect(to).await?;
        peer.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let ((from_peer, to_peer), (from_node, to_node)) = (peer.split(), node.split());
        tokio::try_join!(
            copy(from_peer, dialler, dialled, to_node),
            copy(from_node, dialled, dialler, to_peer)
        )?;
        Ok(())
    }
}

async fn copy(
    mut from: ReadHalf<'_>,
    sender: Option<&Link>,
    receiver: Option<&Link>,
    mut to: WriteHalf<'_>,
) -> io::Result<()> {
    let lanes = [sender.map(|it| &it.outgoing), receiver.map(|it| &it.incoming)];
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = from.read(&mut chunk).await?;
        for lane in lanes.into_iter().flatten() {
            lane.pass(length).await;
        }
        if length == 0 {
            return to.shutdown().await;
        }
        to.write_all(&chunk[..length]).await?;
    }
}

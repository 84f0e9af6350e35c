//! [`Network`]: hosts whose links have a latency and a bandwidth, and can be cut.
//!
//! A node usually runs on the host with its id. All clients run on host 0.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::BoxFuture;
use kv_net::{Connector, Io};
use kv_server::server::simulation::Backlog;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use crate::stream::{Pipe, Route, Socket, Stream};

pub(crate) const CLIENTS: u64 = 0;
const CLIENT_LATENCY: Duration = Duration::from_millis(1);
const BACKLOG: usize = 1_024;
/// The interval at which a connection attempt is repeated over a cut link.
const SYN_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the address of the client port on `host`.
#[must_use]
pub fn client_addr(host: u64) -> SocketAddr {
    address(host, 2379)
}

/// Returns the address of the peer port on `host`.
#[must_use]
pub fn peer_addr(host: u64) -> SocketAddr {
    address(host, 2380)
}

/// No real socket is opened. The addresses are on loopback so that passwords need no TLS.
fn address(host: u64, port: u16) -> SocketAddr {
    ([127, 0, 1, host.try_into().expect("few hosts")], port).into()
}

/// The quality of the links between nodes.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    /// The delay in each direction.
    pub latency: Duration,
    /// The rate at which a node can send to all its peers together.
    pub bytes_per_second: Option<u32>,
    /// The unread bytes of a new connection, also of a client, at which its writer blocks.
    pub window: usize,
}

impl Default for Links {
    fn default() -> Self {
        Self { latency: Duration::from_millis(1), bytes_per_second: None, window: 1 << 20 }
    }
}

/// A handle to the network.
#[derive(Clone, Debug, Default)]
pub struct Network(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    links: Links,
    /// Each pair is a sender and a receiver.
    cut: BTreeSet<(u64, u64)>,
    /// The time at which each host has sent everything.
    idle_at: BTreeMap<u64, Instant>,
    bottleneck: Option<Bottleneck>,
    /// The sockets of each process that is alive.
    sockets: BTreeMap<Owner, Vec<Weak<Socket>>>,
    listeners: BTreeMap<SocketAddr, (Owner, mpsc::Sender<(Io, SocketAddr)>)>,
    processes: u64,
}

/// A slow hop with an unlimited buffer, which all traffic from `senders` to `receivers` shares.
#[derive(Debug)]
struct Bottleneck {
    senders: Vec<u64>,
    receivers: Vec<u64>,
    bytes_per_second: u32,
    idle_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Owner {
    host: u64,
    process: u64,
}

impl Network {
    /// Changes the quality of all links.
    pub fn set_links(&self, links: Links) {
        self.0.lock().links = links;
    }

    /// Limits the total rate from some hosts to others.
    pub fn throttle(&self, senders: &[u64], receivers: &[u64], bytes_per_second: u32) {
        let (senders, receivers) = (senders.to_vec(), receivers.to_vec());
        self.0.lock().bottleneck =
            Some(Bottleneck { senders, receivers, bytes_per_second, idle_at: Instant::now() });
    }

    /// Holds back everything that host `from` sends to host `to`.
    pub fn cut(&self, from: u64, to: u64) {
        self.0.lock().cut.insert((from, to));
    }

    /// Undoes every [`cut`](Self::cut).
    pub fn heal(&self) {
        self.0.lock().cut.clear();
        for socket in self.sockets(|_| true) {
            socket.incoming.wake();
            socket.outgoing.wake();
        }
    }

    /// Breaks all connections of a host.
    pub fn reset(&self, host: u64) {
        self.sockets(|owner| owner.host == host).iter().for_each(|socket| socket.close());
    }

    /// Attaches a new process on `host`.
    pub(crate) fn attach(&self, host: u64) -> Interface {
        let mut state = self.0.lock();
        state.processes += 1;
        let owner = Owner { host, process: state.processes };
        state.sockets.insert(owner, Vec::new());
        Interface { network: self.clone(), owner }
    }

    fn sockets(&self, is_wanted: impl Fn(Owner) -> bool) -> Vec<Arc<Socket>> {
        let state = self.0.lock();
        let wanted = state.sockets.iter().filter(|(owner, _)| is_wanted(**owner));
        wanted.flat_map(|(_, sockets)| sockets).filter_map(Weak::upgrade).collect()
    }

    /// Returns `None` if the owner is dead.
    fn open(&self, owner: Owner, incoming: &Arc<Pipe>, outgoing: &Arc<Pipe>) -> Option<Io> {
        let socket =
            Arc::new(Socket { incoming: Arc::clone(incoming), outgoing: Arc::clone(outgoing) });
        self.0.lock().sockets.get_mut(&owner)?.push(Arc::downgrade(&socket));
        Some(Box::new(Stream::new(socket)))
    }
}

struct Link {
    network: Network,
    from: u64,
    to: u64,
}

impl Route for Link {
    fn transmit(&self, bytes: usize) -> Instant {
        let (state, now) = (&mut *self.network.0.lock(), Instant::now());
        if self.from == CLIENTS || self.to == CLIENTS {
            return now + CLIENT_LATENCY;
        }
        let takes =
            state.links.bytes_per_second.map(|rate| Duration::from_secs(bytes as u64) / rate);
        let idle_at = state.idle_at.entry(self.from).or_insert(now);
        *idle_at = now.max(*idle_at) + takes.unwrap_or_default();
        let mut sent_at = *idle_at;
        if let Some(hop) = &mut state.bottleneck
            && hop.senders.contains(&self.from)
            && hop.receivers.contains(&self.to)
        {
            sent_at =
                sent_at.max(hop.idle_at) + Duration::from_secs(bytes as u64) / hop.bytes_per_second;
            hop.idle_at = sent_at;
        }
        sent_at + state.links.latency
    }

    fn is_cut(&self) -> bool {
        self.network.0.lock().cut.contains(&(self.from, self.to))
    }
}

/// The access of one process to the network.
#[derive(Clone, Debug)]
pub(crate) struct Interface {
    network: Network,
    owner: Owner,
}

impl Interface {
    pub(crate) fn listen(&self, address: SocketAddr) -> Backlog {
        let (sender, backlog) = mpsc::channel(BACKLOG);
        self.network.0.lock().listeners.insert(address, (self.owner, sender));
        backlog
    }

    /// Closes all sockets for good, as the death of the process does.
    pub(crate) fn close(&self) {
        self.network.sockets(|owner| owner == self.owner).iter().for_each(|socket| socket.close());
        self.network.0.lock().sockets.remove(&self.owner);
    }

    async fn dial(self, to: SocketAddr) -> Option<Io> {
        let Self { network, owner } = self;
        let listener = || network.0.lock().listeners.get(&to).cloned();
        let host = listener()?.0.host;
        let [there, back] = [(owner.host, host), (host, owner.host)].map(|(from, to)| Link {
            network: network.clone(),
            from,
            to,
        });
        while there.is_cut() || back.is_cut() {
            sleep(SYN_INTERVAL).await;
        }
        sleep(2 * (there.transmit(0) - Instant::now())).await;
        let ((acceptor, backlog), window) = (listener()?, network.0.lock().links.window);
        let (there, back) = (Pipe::new(there, window), Pipe::new(back, window));
        let (ours, theirs) =
            (network.open(owner, &back, &there)?, network.open(acceptor, &there, &back)?);
        backlog.try_send((theirs, address(owner.host, 0))).ok().map(|()| ours)
    }
}

impl Connector for Interface {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let (this, address) = (self.clone(), address.parse().map_err(io::Error::other));
        Box::pin(async move { this.dial(address?).await.ok_or(Errno::CONNREFUSED.into()) })
    }
}

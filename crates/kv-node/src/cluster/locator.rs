//! [`Locator`]: finds a member whose host name is stale, does not resolve, or waits for a resolver that hangs.
//!
//! A member that connects to this node reveals its IP address. The locator adds that address to the resolver's answers for the
//! member's name. It sits below TLS and the handshake, so every kind of connection benefits, and each still verifies the
//! registered name and the member's ids.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use kv_net::{Connector, Io, UNIX_ADDRESS};
use kv_types::units::Address;
use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::time::{Instant, timeout};

const LOG_TARGET: &str = "kv_server::server::addresses";

/// How long the resolver may delay the addresses that are already known.
const RESOLVER_WAIT: Duration = Duration::from_millis(100);
/// How long an address is kept after the member's last connection has closed. It may soon belong to another host.
const RETENTION: Duration = Duration::from_secs(5);
/// The limit on the IP addresses of one name.
const IPS_MAX: usize = 4;

/// Returns the port of `address` if its host is a name.
pub(crate) fn port_of_name(address: &str) -> Option<u16> {
    let parsed = address.parse::<Address>().ok().filter(|_| !address.starts_with(UNIX_ADDRESS))?;
    parsed.ip().is_none().then(|| parsed.port())
}

/// A connector that also tries the IP addresses at which members have been seen.
#[derive(Debug)]
pub(crate) struct Locator {
    connector: Arc<dyn Connector>,
    /// By registered address.
    names: Mutex<BTreeMap<String, Arc<Mutex<Whereabouts>>>>,
}

/// The IP addresses of one process of a member.
#[derive(Debug)]
struct Whereabouts {
    /// The random id of the process.
    start: Option<u64>,
    /// The latest first.
    ips: Vec<IpAddr>,
    /// The address that has accepted the last connection, unless the resolver supplied it.
    preferred: Option<SocketAddr>,
    connections: usize,
    last_closed: Instant,
}

/// An incoming connection, which keeps the addresses of its member alive.
#[derive(Debug)]
pub(crate) struct Sighting {
    whereabouts: Arc<Mutex<Whereabouts>>,
    /// Whether it has revealed an address.
    pub(crate) is_new: bool,
}

impl Drop for Sighting {
    fn drop(&mut self) {
        let mut whereabouts = self.whereabouts.lock();
        whereabouts.connections -= 1;
        whereabouts.last_closed = Instant::now();
    }
}

impl Whereabouts {
    fn new(start: Option<u64>) -> Arc<Mutex<Self>> {
        let (ips, last_closed) = (Vec::new(), Instant::now());
        Arc::new(Mutex::new(Self { start, ips, preferred: None, connections: 0, last_closed }))
    }

    fn is_current(&self) -> bool {
        self.connections > 0 || self.last_closed.elapsed() < RETENTION
    }
}

impl Locator {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self { connector, names: Mutex::default() }
    }

    /// Records that the process `start` of the member at `address` has connected, and may listen on `ips`, the most likely last.
    /// The connection must have been admitted. Returns `None` unless `address` has a host name.
    pub(crate) fn record(
        &self,
        address: &str,
        start: Option<u64>,
        ips: &[IpAddr],
    ) -> Option<Sighting> {
        port_of_name(address)?;
        let mut names = self.names.lock();
        names.retain(|_, it| it.lock().is_current());
        let entry = names.entry(address.to_owned()).or_insert_with(|| Whereabouts::new(start));
        if entry.lock().start != start {
            *entry = Whereabouts::new(start);
        }
        let (mut whereabouts, mut is_new) = (entry.lock(), false);
        for ip in ips {
            if !whereabouts.ips.contains(ip) {
                whereabouts.ips.insert(0, *ip);
                is_new = true;
            }
        }
        whereabouts.ips.truncate(IPS_MAX);
        whereabouts.connections += 1;
        Some(Sighting { whereabouts: Arc::clone(entry), is_new })
    }

    /// Returns whether the process `start` of the member at `address` has been seen at `ip`.
    pub(crate) fn has_seen(&self, address: &str, start: Option<u64>, ip: IpAddr) -> bool {
        self.find(address).is_some_and(|whereabouts| {
            let whereabouts = whereabouts.lock();
            whereabouts.start == start && whereabouts.ips.contains(&ip)
        })
    }

    fn find(&self, address: &str) -> Option<Arc<Mutex<Whereabouts>>> {
        self.names.lock().get(address).filter(|it| it.lock().is_current()).cloned()
    }
}

impl Connector for Locator {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.connector.connect(address)
    }

    fn connect_to(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        self.connector.connect_to(address, expected)
    }

    fn uses_tls(&self) -> bool {
        self.connector.uses_tls()
    }

    /// Puts the resolver's answers first, since the source of a connection may be a NAT gateway or a proxy. Once another address
    /// has worked, further connections do not wait for the stale ones again.
    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let resolved = self.connector.per_address(address);
        let Some((whereabouts, port)) = self.find(address).zip(port_of_name(address)) else {
            return resolved;
        };
        let (preferred, ips) = {
            let whereabouts = whereabouts.lock();
            (whereabouts.preferred, whereabouts.ips.clone())
        };
        let connector = Arc::clone(&self.connector);
        Box::pin(async move {
            let route = |connector: &Arc<dyn Connector>, seen_at| -> Arc<dyn Connector> {
                let (connector, whereabouts) = (Arc::clone(connector), Arc::clone(&whereabouts));
                Arc::new(Route { connector, seen_at, whereabouts })
            };
            let resolved = match preferred {
                Some(_) => None,
                None => timeout(RESOLVER_WAIT, resolved).await.ok().and_then(Result::ok),
            };
            let resolved = resolved.unwrap_or_default();
            let is_listed = |seen: &SocketAddr| {
                preferred == Some(*seen)
                    || resolved.iter().any(|it| it.socket_address() == Some(*seen))
            };
            let seen = ips.into_iter().map(|ip| SocketAddr::new(ip, port));
            let seen = preferred.into_iter().chain(seen.filter(|it| !is_listed(it)));
            let mut routes: Vec<_> = resolved.iter().map(|it| route(it, None)).collect();
            routes.extend(seen.map(|seen| route(&connector, Some(seen))));
            // The resolver may only be slow, so the name remains the last resort.
            routes.extend(resolved.is_empty().then(|| route(&connector, None)));
            Ok(routes)
        })
    }
}

/// One way to a member, which records that it has worked.
#[derive(Debug)]
struct Route {
    connector: Arc<dyn Connector>,
    /// The address to dial in place of the name.
    seen_at: Option<SocketAddr>,
    whereabouts: Arc<Mutex<Whereabouts>>,
}

impl Connector for Route {
    fn connect(&self, name: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.connect_to(name, None)
    }

    fn connect_to(
        &self,
        name: &str,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, io::Result<Io>> {
        let (name, seen_at) = (name.to_owned(), self.seen_at);
        let address = seen_at.map_or_else(|| name.clone(), |it| it.to_string());
        let connecting = self.connector.connect_to(&address, expected);
        let whereabouts = Arc::clone(&self.whereabouts);
        Box::pin(async move {
            let io = connecting.await?;
            // If the handshake fails, the next route that connects takes over.
            let previous = std::mem::replace(&mut whereabouts.lock().preferred, seen_at);
            if seen_at.is_some() && previous.is_none() {
                tracing::debug!(target: LOG_TARGET, name, address, "dialling a peer where it was seen, instead of by its name");
            }
            Ok(io)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;
    use kv_net::first_success;

    use super::*;

    const NAME: &str = "kv-3:4331";
    const OLD: &str = "10.0.0.3:4331";
    const NEW: &str = "[fd00::23]:4331";

    #[derive(Clone, Copy, Debug)]
    enum Answer {
        Address(&'static str),
        Error,
        Never,
    }

    /// A network in which only `NEW` accepts connections, and all other addresses are black holes.
    #[derive(Clone, Debug)]
    struct Network {
        answer: Answer,
        dialled: Arc<Mutex<Vec<String>>>,
    }

    impl Connector for Network {
        fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
            let address = match self.answer {
                Answer::Address(resolved) if address == NAME => resolved,
                Answer::Address(_) | Answer::Error | Answer::Never => address,
            };
            self.dialled.lock().push(address.to_owned());
            match address {
                NEW => ready(Ok(Box::new(tokio::io::empty()) as Io)).boxed(),
                _ => pending().boxed(),
            }
        }

        fn per_address(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
            match self.answer {
                Answer::Address(_) => ready(Ok(vec![Arc::new(self.clone()) as _])).boxed(),
                Answer::Error => ready(Err(io::ErrorKind::NotFound.into())).boxed(),
                Answer::Never => pending().boxed(),
            }
        }

        fn socket_address(&self) -> Option<SocketAddr> {
            let Answer::Address(address) = self.answer else { return None };
            address.parse().ok()
        }
    }

    fn locator(answer: Answer) -> (Locator, Arc<Mutex<Vec<String>>>) {
        let dialled = Arc::default();
        (Locator::new(Arc::new(Network { answer, dialled: Arc::clone(&dialled) })), dialled)
    }

    fn ip(address: &str) -> IpAddr {
        address.parse::<SocketAddr>().unwrap().ip()
    }

    /// Returns the milliseconds that it takes to connect.
    async fn dial(locator: &Locator) -> u128 {
        let (started, routes) = (Instant::now(), locator.per_address(NAME).await.unwrap());
        let attempts = routes.iter().map(|route| async { route.connect(NAME).await });
        assert!(first_success(attempts.collect()).await.is_ok(), "no route works");
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn bad_resolver_delays_only_the_first_connection() {
        for (answer, delay) in
            [(Answer::Address(OLD), 250), (Answer::Error, 0), (Answer::Never, 100)]
        {
            let (locator, _dialled) = locator(answer);
            let _sighting = locator.record(NAME, Some(1), &[ip(NEW)]);
            assert_eq!([dial(&locator).await, dial(&locator).await], [delay, 0], "{answer:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn working_name_is_not_bypassed() {
        let (locator, dialled) = locator(Answer::Address(NEW));
        let _sighting = locator.record(NAME, Some(1), &[ip(OLD), ip(NEW)]);
        assert_eq!(locator.per_address(NAME).await.unwrap().len(), 2, "no address is tried twice");
        assert_eq!([dial(&locator).await, dial(&locator).await], [0, 0]);
        assert_eq!(*dialled.lock(), [NEW, NEW]);
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_end_with_their_process() {
        let (locator, _dialled) = locator(Answer::Error);
        assert!(locator.record(OLD, Some(1), &[ip(NEW)]).is_none(), "an IP address is never stale");
        let _old = locator.record(NAME, Some(1), &[ip(OLD)]);
        let new = locator.record(NAME, Some(2), &[ip(NEW)]).unwrap();
        assert!(new.is_new && !locator.record(NAME, Some(2), &[ip(NEW)]).unwrap().is_new);
        assert!(!locator.has_seen(NAME, Some(2), ip(OLD)));
        tokio::time::advance(RETENTION * 2).await;
        drop(new);
        assert!(locator.has_seen(NAME, Some(2), ip(NEW)), "it has only just disconnected");
        tokio::time::advance(RETENTION).await;
        assert!(!locator.has_seen(NAME, Some(2), ip(NEW)));
    }
}

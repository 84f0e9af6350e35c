//! [`Clients`]: the connections of this node's clients, and what each user consumes through them.

mod meter;
mod rates;
mod refusal;
mod usage;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kv_runtime::entropy;
use kv_state::{
    UserId,
    access::{Access, NOBODY, SUPERUSER},
};
use kv_telemetry::advice::Strangers;
use kv_types::{ANONYMOUS, ClientReport, LeaseId, ROOT, Resource, show_name};
use parking_lot::Mutex;
use raft_core::Micros;
use tokio::{sync::watch, time::sleep};

use self::meter::Meter;
pub use self::{
    rates::{Delay, Rates},
    refusal::Refusal,
    usage::{Counted, UserUsage},
};
use crate::base::{account::Account, clock::Clock};

/// The time that a connection beyond its user's limit stays open, for the response that says so.
const REFUSED_LINGER: Duration = Duration::from_secs(1);

/// The time that a connection has to identify itself, before it can be evicted or counts as leaked.
pub const STRANGER_GRACE: Duration = Duration::from_secs(1);

/// A routine renewal follows at least this pause on its connection, and its lease has at least this time left.
const ROUTINE_PAUSE: Duration = Duration::from_secs(1);
const ROUTINE_TIME_LEFT: Duration = Duration::from_secs(2);

/// The clients of one node.
#[derive(Debug)]
pub struct Clients {
    clock: Clock,
    next_id: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
    users: Mutex<BTreeMap<UserId, Arc<UserUsage>>>,
    ticked_at: Mutex<Micros>,
    /// The address and the user of the last connection that exceeded a limit.
    last_surplus: Mutex<Option<(Arc<str>, UserId)>>,
}

/// A client's connection.
#[derive(Debug)]
pub struct Client {
    /// Identifies it within this process.
    pub id: u64,
    /// The client's address.
    pub address: Arc<str>,
    /// The account that its responses are charged to.
    pub account: Arc<Account>,
    opened_at: Micros,
    requests: Meter,
    bytes: Meter,
    watches: Arc<AtomicU64>,
    state: Mutex<State>,
    /// Set once the connection must be closed, to the time that it may stay open.
    closing: watch::Sender<Option<Duration>>,
    /// Set once it has counted as the connection of some user.
    is_identified: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    /// The user and the protocol of the latest request.
    latest: Option<(UserId, &'static str)>,
    /// The user whose connection it counts as.
    owner: Option<(UserId, Arc<UserUsage>, Counted)>,
    /// The leases that it has granted or renewed, and when they would expire.
    leases: BTreeMap<LeaseId, Micros>,
    /// The time of the latest such grant or renewal.
    renewed_at: Micros,
}

impl Client {
    /// Records `count` requests, and who has made them.
    pub fn record_requests(&self, count: u64, user: UserId, protocol: &'static str) {
        self.requests.add(count);
        self.state.lock().latest = Some((user, protocol));
    }

    /// Records the bytes of a request and its response.
    pub fn record_bytes(&self, bytes: usize) {
        self.bytes.add(bytes as u64);
    }

    /// Records the time that a lease has left at `now`, which is 0 if it has ended.
    pub fn record_lease(&self, now: Micros, lease: LeaseId, ttl_ms: u64) {
        let State { leases, renewed_at, .. } = &mut *self.state.lock();
        *renewed_at = now;
        match ttl_ms {
            0 => leases.remove(&lease),
            _ => leases.insert(lease, now.after(Duration::from_millis(ttl_ms))),
        };
    }

    /// Returns whether a renewal is routine: the client renews on a timer rather than back to back, and well before the expiry.
    pub fn is_routine_renewal(&self, now: Micros, lease: LeaseId) -> bool {
        let state = self.state.lock();
        state.renewed_at.after(ROUTINE_PAUSE) <= now
            && state
                .leases
                .get(&lease)
                .is_some_and(|expiry| now.after(ROUTINE_TIME_LEFT) <= *expiry)
    }

    /// Returns whether the connection counts as one of `user`.
    pub fn is_owned_by(&self, user: UserId) -> bool {
        self.state.lock().owner.as_ref().is_some_and(|(owner, ..)| *owner == user)
    }

    /// Returns a flag that is set once the connection has counted as that of some user.
    pub fn identified(&self) -> watch::Receiver<bool> {
        self.is_identified.subscribe()
    }

    /// Closes a connection beyond its user's limit, once it has had time for the response that says so.
    pub fn refuse(&self) {
        self.closing.send_replace(Some(REFUSED_LINGER));
    }

    /// Counts a watch for this connection and for `user`, who may have `max`.
    ///
    /// # Errors
    /// The user has that many already.
    pub fn count_watch(&self, user: &UserUsage, max: Option<u64>) -> Result<[Counted; 2], Refusal> {
        let refusal = |used| refusal(Resource::Watches, max, used);
        Ok([
            Counted::add(&user.watches, 1, max).map_err(refusal)?,
            Counted::add(&self.watches, 1, None).map_err(refusal)?,
        ])
    }

    fn report(&self, now: Micros, access: &Access) -> ClientReport {
        let state = self.state.lock();
        let (user, protocol) = state.latest.unwrap_or((NOBODY, ""));
        let user = match access.user_by_id(user) {
            Some((name, _)) => name,
            None if user == SUPERUSER => ROOT,
            None => ANONYMOUS,
        };
        ClientReport {
            id: self.id,
            user: user.to_owned(),
            address: self.address.to_string(),
            protocol: protocol.to_owned(),
            age_s: now.since(self.opened_at).as_secs(),
            requests: self.requests.rate(),
            bytes: self.bytes.rate(),
            watches: self.watches.load(Relaxed),
            leases: state.leases.len() as u64,
            unsent_bytes: self.account.unsent_bytes() as u64,
        }
    }
}

fn refusal(resource: Resource, max: Option<u64>, used: u64) -> Refusal {
    Refusal { resource, max: max.unwrap_or(u64::MAX), used, retry_after: Duration::ZERO }
}

impl Clients {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            // An id that was listed before a restart is then unlikely to name another connection.
            next_id: AtomicU64::new(100_000 + entropy() % 800_000),
            open: Mutex::default(),
            users: Mutex::default(),
            ticked_at: Mutex::new(clock.now()),
            last_surplus: Mutex::default(),
        }
    }

    /// Creates a connection, which is not listed yet.
    pub fn create(&self, address: Arc<str>, account: Arc<Account>) -> Arc<Client> {
        Arc::new(Client {
            id: self.next_id.fetch_add(1, Relaxed),
            address,
            account,
            opened_at: self.clock.now(),
            requests: Meter::default(),
            bytes: Meter::default(),
            watches: Arc::default(),
            state: Mutex::default(),
            closing: watch::Sender::new(None),
            is_identified: watch::Sender::new(false),
        })
    }

    /// Lists a connection while the future is polled. It completes when the connection must be closed.
    pub async fn list_until_closed(&self, client: &Arc<Client>) {
        struct Listed<'a>(&'a Clients, &'a Client);
        impl Drop for Listed<'_> {
            fn drop(&mut self) {
                self.0.open.lock().remove(&self.1.id);
                // Its last requests may outlive the socket.
                self.1.state.lock().owner = None;
            }
        }
        self.open.lock().insert(client.id, Arc::clone(client));
        let (_listed, mut closing) = (Listed(self, client), client.closing.subscribe());
        let linger = closing.wait_for(Option::is_some).await.ok().and_then(|linger| *linger);
        sleep(linger.unwrap_or_default()).await;
    }

    /// Counts a connection for `user`, unless it does already, and returns the user's usage. `max` returns the user's limit.
    ///
    /// # Errors
    /// The user has that many connections already.
    pub fn claim(
        &self,
        client: &Client,
        user: UserId,
        max: impl FnOnce() -> Option<u64>,
    ) -> Result<Arc<UserUsage>, Refusal> {
        let mut state = client.state.lock();
        if let Some((_, usage, _)) = state.owner.as_ref().filter(|(owner, ..)| *owner == user) {
            return Ok(Arc::clone(usage));
        }
        state.latest.get_or_insert((user, ""));
        let new = || Arc::new(UserUsage::new(self.clock));
        let (usage, max) = (Arc::clone(self.users.lock().entry(user).or_insert_with(new)), max());
        let counted = Counted::add(&usage.connections, 1, max).map_err(|used| {
            *self.last_surplus.lock() = Some((Arc::clone(&client.address), user));
            refusal(Resource::Connections, max, used)
        })?;
        state.owner = Some((user, Arc::clone(&usage), counted));
        client.is_identified.send_replace(true);
        Ok(usage)
    }

    /// Closes a connection, and returns whether it was open.
    pub(crate) fn disconnect(&self, id: u64) -> bool {
        let client = self.open.lock().get(&id).cloned();
        client.map(|it| it.closing.send_replace(Some(Duration::ZERO))).is_some()
    }

    /// Describes the connections, the busiest first.
    pub(crate) fn report(&self, access: &Access) -> Vec<ClientReport> {
        let (now, open) = (self.clock.now(), Vec::from_iter(self.open.lock().values().cloned()));
        let mut reports = Vec::from_iter(open.iter().map(|client| client.report(now, access)));
        reports.sort_by_key(|it| Reverse((it.requests, it.unsent_bytes, it.watches)));
        reports
    }

    /// Returns the address and the user of a connection, if it is open.
    pub(crate) fn origin(&self, id: u64, access: &Access) -> Option<(String, String)> {
        let client = self.open.lock().get(&id).cloned()?;
        let ClientReport { address, user, .. } = client.report(self.clock.now(), access);
        Some((address, show_name(&user).into_owned()))
    }

    /// Returns the address with the most connections that count for no user.
    pub(crate) fn strangers(&self, access: &Access) -> Option<Strangers> {
        let (now, mut counts) = (self.clock.now(), BTreeMap::<Arc<str>, usize>::new());
        for client in self.open.lock().values() {
            if !*client.is_identified.borrow() && now.since(client.opened_at) >= STRANGER_GRACE {
                *counts.entry(Arc::clone(&client.address)).or_default() += 1;
            }
        }
        let (address, count) = counts.into_iter().max_by_key(|(_address, count)| *count)?;
        let surplus = self.last_surplus.lock().clone().filter(|(from, _user)| *from == address);
        let user = surplus.and_then(|(_from, user)| access.limited_name(user));
        Some(Strangers { address, count, user: user.map(|name| show_name(name).into_owned()) })
    }

    /// Returns the users who have connected since the node started.
    pub(crate) fn users(&self) -> BTreeMap<UserId, Arc<UserUsage>> {
        self.users.lock().clone()
    }

    /// Updates the rates, and forgets expired leases and removed users. Call it about once a second.
    pub(crate) fn tick(&self, access: &Access) {
        let now = self.clock.now();
        let seconds =
            now.since(std::mem::replace(&mut *self.ticked_at.lock(), now)).as_secs_f64().max(1.0);
        let open = Vec::from_iter(self.open.lock().values().cloned());
        for client in open {
            client.requests.tick(seconds);
            client.bytes.tick(seconds);
            client.state.lock().leases.retain(|_, expiry| now < *expiry);
        }
        // A user without connections stays, or reconnecting would cancel a debt.
        self.users.lock().retain(|user, usage| {
            usage.tick(seconds);
            [NOBODY, SUPERUSER].contains(user) || access.user_by_id(*user).is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;
    use crate::base::memory::MemoryBudget;

    #[test]
    fn only_a_periodic_and_timely_renewal_is_routine() {
        let account =
            Account::new(Arc::new(MemoryBudget::new(NodeId::new(1).unwrap(), 1 << 20, None)));
        let client = Clients::new(Clock::start()).create("client".into(), account);
        let second = |seconds: u64| Micros(seconds * 1_000_000);
        client.record_lease(second(10), LeaseId(1), 15_000);
        let is_routine = |at, lease| client.is_routine_renewal(second(at), lease);
        assert_eq!(
            [10, 15, 24, 30].map(|at| is_routine(at, LeaseId(1))),
            [false, true, false, false]
        );
        assert!(!is_routine(15, LeaseId(2)), "after a reconnection, it may be about to expire");
        client.record_lease(second(15), LeaseId(2), 15_000);
        assert!(!is_routine(15, LeaseId(1)), "the client renews one lease after another");
    }
}

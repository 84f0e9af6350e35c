//! The endpoints of a client: tracks the leader, and routes each attempt of a call.
//!
//! `retry` gets a node from it, and reports the outcome of each attempt; connections report every status they receive.
//!
//! Invariants
//! 1. Only the given addresses are used, and with discovery those of all members. Otherwise, a leader that is not among the
//!    endpoints is reached through one of them, which forwards requests. With discovery, former members are only used if no other
//!    node responds.
//! 2. With one endpoint every request goes there.
//! 3. The remembered leader is only a guess, which saves a hop if it is right, and costs one if not. While it is in use, it is
//!    checked at most once per second.
//! 4. Nodes without a common protocol version, or of another cluster, are not used. Requests that a node is too old for are not
//!    sent to it.
//! 5. If another cluster replaces the one in use, everything known about the old one is forgotten: see `incompatible`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use kv_types::takeover::HistoryEnd;
use kv_types::{NodeStatus, first_release};
use parking_lot::{Mutex, RwLock};
use raft_rpc::{ClusterId, Hello, StorageId};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Effect, Error, ErrorKind};
use crate::net::background::Background;
use crate::net::connection::Link;
use crate::net::credentials::Credentials;
use crate::net::incompatible::Incompatible;
use crate::net::job::{ControlJob, Lane, NodeInfo};
use crate::net::transport::Transport;

/// How often to verify a known leader.
const LEADER_CHECK: Duration = Duration::from_secs(1);
/// How often to look for the leader while none is known.
const LEADER_SEARCH: Duration = Duration::from_millis(50);
/// If a leader has not responded for this long, the client checks with the other nodes whether it was replaced.
const SLOW: Duration = Duration::from_millis(100);
/// The interval between those checks, shared by all calls.
const LEADER_POLL: Duration = Duration::from_millis(50);
/// The time that a node gets to complete a handshake before the others are dialled too, as in RFC 8305.
const HEAD_START: Duration = Duration::from_millis(250);
/// How often a call then looks for a connection.
const CONNECTION_POLL: Duration = Duration::from_millis(10);
/// The position that stands for no endpoint.
const NONE: usize = usize::MAX;

/// A node's client port and the connections to it.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) address: String,
    links: Vec<Link>,
    next_link: AtomicUsize,
    /// True if the members are known, and none of them is at this address.
    gone: AtomicBool,
}

impl Endpoint {
    /// Requests the status of its node, without a deadline.
    pub(crate) async fn request_status(&self) -> Result<NodeInfo, String> {
        let (reply, response) = oneshot::channel();
        let link = self.link();
        if !link.control(ControlJob::Status { reply: Some(reply) }) {
            return Err("too many status requests are waiting".to_owned());
        }
        response.await.map_err(|_dropped| link.failure())
    }

    /// Returns the connection for the next request, in round-robin order.
    pub(crate) fn link(&self) -> &Link {
        self.link_for(None)
    }

    /// Like [`link`](Self::link), but the same `affinity` always gets the same connection.
    pub(crate) fn link_for(&self, affinity: Option<u16>) -> &Link {
        match self.links.as_slice() {
            [only] => only,
            several => {
                let turn = || self.next_link.fetch_add(1, Ordering::Relaxed);
                let turn = affinity.map_or_else(turn, usize::from);
                &several[turn % several.len()]
            }
        }
    }

    pub(crate) fn node(&self) -> Option<u64> {
        self.links.iter().find_map(Link::node)
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.links.iter().any(Link::is_connected)
    }

    pub(crate) fn superseded_at(&self) -> Option<HistoryEnd> {
        self.links.iter().find_map(Link::superseded_at).filter(|_| !self.is_connected())
    }

    fn is_broken(&self) -> bool {
        self.links.iter().all(Link::is_broken)
    }

    /// Returns whether the node may support a request introduced by protocol version `needed`.
    fn may_support(&self, needed: u16) -> bool {
        !self.links.iter().any(|link| link.is_incompatible() || link.is_older_than(needed))
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Relaxed)
    }

    /// Returns the node's name for messages, with its id once that is known.
    pub(crate) fn name(&self) -> String {
        match self.node() {
            Some(node) => format!("node {node} ({})", self.address),
            None => self.address.clone(),
        }
    }
}

/// All endpoints, and the client's view of the cluster.
#[derive(Debug)]
pub struct Directory {
    this: Weak<Self>,
    pub(crate) background: Background,
    transport: Transport,
    credentials: Option<Credentials>,
    cluster: Arc<OnceLock<ClusterId>>,
    connections_per_endpoint: usize,
    discover: bool,
    spread_reads: bool,
    /// The name of this program.
    program: &'static str,
    /// Endpoints are only added, so that positions stay valid.
    endpoints: RwLock<Vec<Arc<Endpoint>>>,
    /// Position of the endpoint that is probably the leader, or [`NONE`].
    leader: AtomicUsize,
    /// Position of the endpoint to use while no leader is known.
    preferred: AtomicUsize,
    /// Position of the next read, if reads are spread.
    turn: AtomicUsize,
    /// The turn of each watch by its affinity, if reads are spread. It is random, so that equal watches of different clients go
    /// to different nodes.
    watch_turns: Mutex<BTreeMap<u16, u8>>,
    /// Number of voters, 0 if unknown.
    voters: AtomicUsize,
    started: Instant,
    /// The time of the last leader check, in milliseconds after `started`, plus one.
    checked_ms: AtomicU64,
    /// The time at which all nodes were last queried for the leader, in the same unit.
    polled_ms: AtomicU64,
    /// The highest term of any leader so far; reports about earlier terms are outdated.
    leader_term: AtomicU64,
    /// Notified when another endpoint is believed to be the leader.
    leader_changed: Notify,
    /// The highest commit index of any list of members so far; earlier lists are outdated.
    members_at: AtomicU64,
    /// Held while endpoints are added, so that none is added twice.
    adding: Mutex<()>,
    /// The storage id of each node that has responded.
    storages: Mutex<BTreeMap<u64, StorageId>>,
    /// The number of times that the cluster was replaced by another one.
    cluster_number: AtomicU64,
    /// The reason for the current outage, if any. `has_outage` mirrors it, and is cheaper to check.
    outage: watch::Sender<Option<String>>,
    has_outage: AtomicBool,
}

/// The settings of a [`Directory`].
pub(crate) struct DirectoryOptions {
    pub(crate) transport: Transport,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) connections_per_endpoint: usize,
    pub(crate) discover: bool,
    pub(crate) spread_reads: bool,
    pub(crate) program: &'static str,
}

impl Directory {
    pub(crate) fn new(addresses: Vec<String>, options: DirectoryOptions) -> Arc<Self> {
        let directory = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            background: Background::new(),
            transport: options.transport,
            credentials: options.credentials,
            cluster: Arc::new(OnceLock::new()),
            connections_per_endpoint: options.connections_per_endpoint,
            discover: options.discover,
            spread_reads: options.spread_reads,
            program: options.program,
            endpoints: RwLock::new(Vec::new()),
            leader: AtomicUsize::new(NONE),
            preferred: AtomicUsize::new(0),
            turn: AtomicUsize::new(0),
            watch_turns: Mutex::default(),
            voters: AtomicUsize::new(0),
            started: Instant::now(),
            checked_ms: AtomicU64::new(0),
            polled_ms: AtomicU64::new(0),
            leader_term: AtomicU64::new(0),
            leader_changed: Notify::new(),
            members_at: AtomicU64::new(0),
            adding: Mutex::new(()),
            storages: Mutex::default(),
            cluster_number: AtomicU64::new(0),
            outage: watch::Sender::new(None),
            has_outage: AtomicBool::new(false),
        });
        for address in addresses {
            directory.add(address);
        }
        directory
    }

    fn add(&self, address: String) {
        let guard = self.adding.lock();
        if self.endpoints.read().iter().all(|endpoint| endpoint.address != address) {
            let links = (0..self.connections_per_endpoint)
                .map(|_| {
                    Link::spawn(
                        &self.background,
                        address.clone(),
                        self.transport.clone(),
                        Arc::clone(&self.cluster),
                        self.this.clone(),
                        self.credentials.clone(),
                    )
                })
                .collect();
            let (next_link, gone) = (AtomicUsize::new(0), AtomicBool::new(false));
            let endpoint = Endpoint { address, links, next_link, gone };
            self.endpoints.write().push(Arc::new(endpoint));
        }
        drop(guard);
    }

    /// Returns the cluster of the first node that responded.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Returns a counter that increases whenever another cluster replaces this one.
    pub fn cluster_number(&self) -> u64 {
        self.cluster_number.load(Ordering::Acquire)
    }

    /// Records a completed handshake. Returns whether the cluster was recreated since this node's previous one.
    pub(crate) fn record_handshake(&self, server: &Hello) -> bool {
        self.record_response();
        self.record_storage(server)
    }

    fn record_storage(&self, server: &Hello) -> bool {
        let (Some(node), Some(storage)) = (server.node, server.storage) else { return false };
        let mut storages = self.storages.lock();
        let before = storages.insert(node.get(), storage);
        if before.is_none_or(|before| before == storage) {
            return false;
        }
        storages.retain(|known, _storage| *known == node.get());
        self.leader.store(NONE, Ordering::Release);
        self.leader_term.store(0, Ordering::Release);
        self.members_at.store(0, Ordering::Relaxed);
        self.cluster_number.fetch_add(1, Ordering::AcqRel);
        tracing::warn!(node = node.get(), "the cluster was recreated");
        true
    }

    /// Records that no node is serving a call, and why.
    pub(crate) fn record_outage(&self, reason: String) {
        self.has_outage.store(true, Ordering::Relaxed);
        self.outage.send_replace(Some(reason));
    }

    /// Records that a node has responded.
    pub(crate) fn record_response(&self) {
        if self.has_outage.load(Ordering::Relaxed) {
            self.has_outage.store(false, Ordering::Relaxed);
            self.outage.send_replace(None);
        }
    }

    /// Subscribes to the reason for the current outage.
    pub fn outage(&self) -> watch::Receiver<Option<String>> {
        self.outage.subscribe()
    }

    /// Returns whether the client logs in again after its login has ended.
    pub(crate) fn can_log_in_again(&self) -> bool {
        self.credentials.as_ref().is_some_and(Credentials::has_secret)
    }

    /// Returns the end of their history, if the only nodes that respond have been superseded by a takeover.
    pub fn superseded_at(&self) -> Option<HistoryEnd> {
        let endpoints = self.endpoints();
        let end = endpoints.iter().filter_map(|it| it.superseded_at()).max_by_key(|it| it.revision);
        end.filter(|_| !endpoints.iter().any(|it| it.is_connected()))
    }

    pub(crate) fn endpoints(&self) -> Vec<Arc<Endpoint>> {
        self.background.revive();
        self.endpoints.read().clone()
    }

    pub(crate) fn len(&self) -> usize {
        self.endpoints.read().len()
    }

    /// Returns whether there is more than one endpoint, or may be later.
    pub(crate) fn has_alternatives(&self) -> bool {
        self.discover || self.len() > 1
    }

    /// Chooses the endpoint for an attempt. `avoid` has just failed; `needed` is the protocol version that introduced the
    /// request.
    pub(crate) fn route(
        &self,
        lane: Lane,
        avoid: Option<usize>,
        needed: u16,
        affinity: Option<u16>,
    ) -> (usize, Arc<Endpoint>) {
        self.background.revive();
        let endpoints = self.endpoints.read();
        let count = endpoints.len();
        if count == 1 {
            return (0, Arc::clone(&endpoints[0]));
        }
        let may_serve =
            |position: usize| avoid != Some(position) && endpoints[position].may_support(needed);
        let usable = |position: usize| {
            let endpoint = &endpoints[position];
            !endpoint.is_broken() && !endpoint.is_gone() && may_serve(position)
        };
        let leader = self.leader.load(Ordering::Acquire);
        let first = match lane {
            Lane::Read | Lane::Stale | Lane::Watch if self.spread_reads => {
                let turn = || self.turn.fetch_add(1, Ordering::Relaxed);
                affinity.map_or_else(turn, |it| self.watch_turn(it)) % count
            }
            Lane::Write | Lane::Read | Lane::Renewal | Lane::Release if leader != NONE => leader,
            Lane::Write
            | Lane::Read
            | Lane::Stale
            | Lane::Watch
            | Lane::Renewal
            | Lane::Release => self.preferred.load(Ordering::Relaxed) % count,
        };
        let round_robin = |first: usize| (0..count).map(move |step| (first + step) % count);
        let next = avoid.map_or(first, |avoid| (avoid + 1) % count);
        let chosen = round_robin(first)
            .find(|position| usable(*position))
            // All of them have failed recently: continue in turn, as one may be back.
            .or_else(|| round_robin(next).find(|position| may_serve(*position)))
            .unwrap_or(next);
        (chosen, Arc::clone(&endpoints[chosen]))
    }

    /// Queries `endpoint` for the leader, unless that was checked recently.
    pub(crate) fn check_leader(&self, endpoint: &Endpoint) {
        let pause = match self.leader.load(Ordering::Relaxed) {
            NONE => LEADER_SEARCH,
            // If only one endpoint is known, learn about new members while it is still up.
            _known if self.len() == 1 => LEADER_SEARCH,
            _known => LEADER_CHECK,
        };
        if self.is_due(&self.checked_ms, pause) {
            endpoint.link().control(ControlJob::Status { reply: None });
        }
    }

    /// Returns whether `pause` has passed since `last_ms`, and resets it. Only one of several concurrent callers gets
    /// true.
    fn is_due(&self, last_ms: &AtomicU64, pause: Duration) -> bool {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX) + 1;
        let last = last_ms.load(Ordering::Relaxed);
        let due = last == 0
            || now_ms.saturating_sub(last) >= u64::try_from(pause.as_millis()).unwrap_or(0);
        let (done, failed) = (Ordering::Relaxed, Ordering::Relaxed);
        due && last_ms.compare_exchange(last, now_ms, done, failed).is_ok()
    }

    /// Returns whether the endpoint at `position` is probably the leader, and another one could replace it.
    pub(crate) fn may_be_overtaken(&self, position: usize) -> bool {
        self.leader.load(Ordering::Acquire) == position && self.len() > 1
    }

    fn watch_turn(&self, affinity: u16) -> usize {
        let draw = || kv_runtime::entropy().to_le_bytes()[0];
        (*self.watch_turns.lock().entry(affinity).or_insert_with(draw)).into()
    }

    /// Lets a watch that has not advanced try another node: one that is cut off responds like one of an idle cluster. The other
    /// watches stay where their history is held.
    pub(crate) fn move_watch(&self, affinity: u16) {
        self.watch_turns.lock().remove(&affinity);
    }

    /// Returns the time at which a call without a response starts looking for a new leader.
    pub(crate) fn slow_at() -> Instant {
        Instant::now() + SLOW
    }

    /// Polls the other nodes until the leader is no longer `position`. A hung leader keeps its connections open, so a
    /// call would otherwise wait for it in vain.
    pub(crate) async fn overtaken(&self, position: usize) {
        loop {
            let changed = self.leader_changed.notified();
            let leader = self.leader.load(Ordering::Acquire);
            if leader != NONE && leader != position {
                return;
            }
            self.poll_others(position);
            // Check again in either case.
            drop(timeout(LEADER_POLL, changed).await);
        }
    }

    /// Completes if another endpoint connects while `link`, of the one at `position`, is still dialling. All calls then
    /// prefer the former. A hung node accepts connections, so a call would otherwise wait for the handshake to time out.
    pub(crate) async fn outpaced(&self, position: usize, link: &Link) {
        sleep(HEAD_START).await;
        while link.is_dialling() {
            let is_ready = |it: &Arc<Endpoint>| it.is_connected() && !it.is_gone();
            if let Some(ready) = self.endpoints().iter().position(is_ready) {
                self.no_leader(position);
                self.preferred.store(ready, Ordering::Relaxed);
                return;
            }
            self.poll_others(position);
            sleep(CONNECTION_POLL).await;
        }
        std::future::pending().await
    }

    /// Queries all endpoints but the one at `position`, unless that was done recently.
    fn poll_others(&self, position: usize) {
        if self.is_due(&self.polled_ms, LEADER_POLL) {
            for (at, endpoint) in self.endpoints().iter().enumerate() {
                if at != position && !endpoint.is_broken() && !endpoint.is_gone() {
                    endpoint.link().control(ControlJob::Status { reply: None });
                }
            }
        }
    }

    fn lead(&self, position: usize) {
        if self.leader.swap(position, Ordering::AcqRel) != position {
            self.leader_changed.notify_waiters();
        }
    }

    /// Records that the endpoint at `position` failed: all calls continue with another one.
    pub(crate) fn failed(&self, position: usize) {
        // Another call may have noticed first, and moved on already.
        self.no_leader(position);
        if self.preferred.load(Ordering::Relaxed) == position {
            self.preferred.store((position + 1) % self.len(), Ordering::Relaxed);
        }
    }

    /// Records that the node at `position` is not the leader, and which one may be. Returns whether that is a different endpoint.
    pub(crate) fn redirected(
        &self,
        position: usize,
        node: Option<u64>,
        address: Option<&str>,
    ) -> bool {
        let found = node.and_then(|node| self.find(node, address));
        match found {
            Some(found) if found != position => {
                self.lead(found);
                true
            }
            Some(_) | None => {
                self.no_leader(position);
                false
            }
        }
    }

    /// Records that the node at `position` knows of no leader.
    pub(crate) fn no_leader(&self, position: usize) {
        if self.leader.load(Ordering::Acquire) == position {
            self.leader.store(NONE, Ordering::Release);
        }
    }

    /// Learns the leader and the members from the status of a node.
    pub(crate) fn learn(&self, status: &NodeStatus) {
        let voters = status.members.iter().filter(|member| member.voter).count();
        if voters > 0 {
            self.voters.store(voters, Ordering::Relaxed);
        }
        if self.discover {
            self.follow_members(status);
        }
        let Some(leader) = status.leader else { return };
        if self.leader_term.fetch_max(status.term, Ordering::AcqRel) > status.term {
            return;
        }
        let address = status
            .members
            .iter()
            .find(|member| member.id == leader)
            .map(|member| member.client_addr.as_str())
            .filter(|address| !address.is_empty());
        match self.find(leader, address) {
            Some(position) => self.lead(position),
            None => {
                // The leader may be an endpoint under another address: query those that have not responded yet.
                for endpoint in self.endpoints() {
                    if endpoint.node().is_none() && !endpoint.is_broken() {
                        endpoint.link().control(ControlJob::Status { reply: None });
                    }
                }
            }
        }
    }

    /// Adds new members, and marks former ones. Outdated lists are ignored.
    fn follow_members(&self, status: &NodeStatus) {
        let known_at = self.members_at.fetch_max(status.commit_index, Ordering::Relaxed);
        if status.members.is_empty() || status.commit_index < known_at {
            return;
        }
        // A member that has not started may have no client address yet.
        for member in status.members.iter().filter(|member| !member.client_addr.is_empty()) {
            self.add(member.client_addr.clone());
        }
        for endpoint in self.endpoints() {
            // An endpoint that never responded may be a member under another address.
            let Some(node) = endpoint.node() else { continue };
            let is_member = status
                .members
                .iter()
                .any(|member| member.id == node || member.client_addr == endpoint.address);
            endpoint.gone.store(!is_member, Ordering::Relaxed);
        }
    }

    fn find(&self, node: u64, address: Option<&str>) -> Option<usize> {
        let endpoints = self.endpoints.read();
        endpoints.iter().position(|endpoint| endpoint.node() == Some(node)).or_else(|| {
            let address = address?;
            endpoints.iter().position(|endpoint| {
                endpoint.address == address && endpoint.node().is_none_or(|known| known == node)
            })
        })
    }

    /// Returns an error if no endpoint can serve a request introduced by protocol version `needed`, because each is too
    /// old or incompatible. Returns `None` if a disconnected endpoint might.
    pub(crate) fn unsupported_error(&self, needed: u16) -> Option<Error> {
        let mut endpoints = self.endpoints();
        endpoints.retain(|endpoint| !endpoint.is_gone());
        if endpoints.iter().any(|endpoint| endpoint.may_support(needed)) {
            return None;
        }
        self.too_old(needed).or_else(|| self.incompatible())
    }

    /// Returns an error for a connected node that is too old for protocol version `needed`, if there is one.
    pub(crate) fn too_old(&self, needed: u16) -> Option<Error> {
        let endpoints = self.endpoints();
        let mut links = endpoints
            .iter()
            .flat_map(|endpoint| endpoint.links.iter().map(move |link| (endpoint, link)));
        let (endpoint, link) = links.find(|(_, link)| link.is_older_than(needed))?;
        Some(Error::new(
            ErrorKind::Unsupported,
            Effect::None,
            format!("{} runs release {}, which cannot do this", endpoint.name(), link.release()),
            format!("install release {} or newer on it", first_release(needed)),
        ))
    }

    /// Returns an error for an incompatible node, if there is one.
    pub fn incompatible(&self) -> Option<Error> {
        let endpoints = self.endpoints();
        endpoints.iter().find_map(|endpoint| {
            let incompatible: Incompatible = endpoint.links.iter().find_map(Link::incompatible)?;
            Some(incompatible.error(&endpoint.address, self.program))
        })
    }

    /// Abbreviates the endpoints for messages: `127.0.0.1:3331 (+3)`.
    pub(crate) fn summary(&self) -> String {
        let endpoints = self.endpoints.read();
        match endpoints.as_slice() {
            [] => "no endpoints".to_owned(),
            [only] => only.address.clone(),
            [first, rest @ ..] => format!("{} (+{})", first.address, rest.len()),
        }
    }

    /// Counts the endpoints, those that are connected, and the voters if known.
    pub(crate) fn reach(&self) -> Reach {
        let mut endpoints = self.endpoints();
        endpoints.retain(|endpoint| !endpoint.is_gone());
        let voters = match self.voters.load(Ordering::Relaxed) {
            0 => None,
            voters => Some(voters),
        };
        Reach {
            connected: endpoints.iter().filter(|endpoint| endpoint.is_connected()).count(),
            endpoints: endpoints.len(),
            voters,
        }
    }
}

/// The part of the cluster that this client can reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reach {
    pub(crate) connected: usize,
    pub(crate) endpoints: usize,
    pub(crate) voters: Option<usize>,
}

//! A fake cluster: the client service over one shared in-memory store, without consensus, with scripted faults.
//!
//! Real nodes forward requests to the leader, so any node responds unless its script says otherwise. Scripts never
//! sleep: they hold requests until the test releases them.

#![expect(dead_code, reason = "unit tests and integration tests use different parts of the fake")]

mod store;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures::future::join_all;
use kv_types::{
    AdminRequest, AdminResponse, BackupRequest, CLIENT_FRAME_BYTES, Fault, Growing, KeyValue,
    LoggedIn, Login, ManageRequest, ManageResponse, MemberChange, MemberStatus, NodeDescription,
    NodeStatus, OLDEST_VERSION, Outcome, Projection, Request, Response, Revision, Role, SessionTag,
    StorageState, TimedRequest, WatchRequest, WriteOperation, WriteRequest, ttl::Ttls,
};
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_rpc::{
    ClusterId, Hello, InProcessConnector, Io, Levels, Native, NativeRequest, NativeResponse, Port,
    Program, Purpose, StorageId, Versions, handshake, serve, server_transport, tcp_io,
};
use tarpc::context::Context;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};

/// Transactions, leases and watches are tested with real nodes.
const NEEDS_REAL_NODE: &str = "the fake does not support this request";

/// A scripted fault for one request.
#[derive(Clone, Debug)]
pub(crate) enum Act {
    /// Returns this error without applying the request.
    Fail(Fault),
    /// Cuts the connection without applying the request.
    Cut,
    /// Applies the request, then cuts the connection, so that the response is lost.
    ApplyAndCut,
    /// Applies the request, responds, and immediately closes the connection.
    ApplyAndClose,
    /// Accepts a login, and immediately closes the connection.
    LogInAndClose,
    /// Applies the request, then returns this error.
    ApplyAndFail(Fault),
    /// Proceeds normally.
    Apply,
    /// Waits for a permit, then acts.
    After(Arc<Semaphore>, Box<Self>),
    /// Acknowledges a write without storing it.
    Lie,
    /// Never responds.
    Never,
}

impl Act {
    /// Waits for a permit, then proceeds normally.
    pub(crate) fn hold(gate: Arc<Semaphore>) -> Self {
        Self::After(gate, Box::new(Self::Apply))
    }
}

/// A request that a node received.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) node: u64,
    pub(crate) request: TimedRequest,
}

/// A handle to the fake cluster.
#[derive(Clone, Debug)]
pub(crate) struct Fake {
    pub(crate) cluster: Arc<Cluster>,
}

#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) store: Mutex<Store>,
    pub(crate) leader: AtomicU64,
    nodes: BTreeMap<u64, Node>,
    /// The number of writes and reads in each batch, in order of arrival.
    pub(crate) batches: Mutex<Vec<(usize, usize)>>,
    pub(crate) seen: Mutex<Vec<Seen>>,
    logins: AtomicU64,
    pub(crate) value_limit: usize,
    pub(crate) page_items: usize,
    /// Membership changes: added or modified members, and `None` for removed ones.
    changed: Mutex<BTreeMap<u64, Option<MemberStatus>>>,
    /// The cluster id, and the base of the nodes' storage ids.
    identity: Mutex<(ClusterId, u128)>,
}

#[derive(Debug)]
struct Node {
    address: Mutex<String>,
    /// Faults for the next requests, one each. Session registrations are exempt.
    script: Mutex<VecDeque<Act>>,
    /// The fault for all requests once the script is exhausted.
    always: Mutex<Option<Act>>,
    cut: Notify,
    close: Notify,
    down: AtomicBool,
    /// Accepts connections and requests, but never responds.
    frozen: AtomicBool,
    /// The release and protocol versions that the node reports.
    program: Mutex<Program>,
}

/// The stored keys, with their full history.
#[derive(Debug, Default)]
pub(crate) struct Store {
    pub(crate) revision: Revision,
    versions: BTreeMap<Bytes, Vec<(u64, Option<KeyValue>)>>,
    sessions: BTreeMap<u64, BTreeMap<u64, Response>>,
    next_session: u64,
    /// The number of writes that were applied or refused by their condition, excluding retries.
    pub(crate) applied: u64,
    pub(crate) registered: u64,
}

impl Fake {
    pub(crate) fn new(nodes: u64) -> Self {
        Self::with_limits(nodes, 1 << 20, 1000)
    }

    pub(crate) fn with_limits(nodes: u64, value_limit: usize, page_items: usize) -> Self {
        let nodes = (1..=nodes)
            .map(|id| {
                let node = Node {
                    address: Mutex::new(format!("node-{id}:3330")),
                    script: Mutex::default(),
                    always: Mutex::default(),
                    cut: Notify::new(),
                    close: Notify::new(),
                    down: AtomicBool::new(false),
                    frozen: AtomicBool::new(false),
                    program: Mutex::new(Program {
                        release: env!("CARGO_PKG_VERSION").to_owned(),
                        versions: Versions::OURS,
                    }),
                };
                (id, node)
            })
            .collect();
        Self {
            cluster: Arc::new(Cluster {
                store: Mutex::new(Store::new()),
                leader: AtomicU64::new(1),
                nodes,
                batches: Mutex::default(),
                seen: Mutex::default(),
                logins: AtomicU64::new(0),
                value_limit,
                page_items,
                changed: Mutex::default(),
                identity: Mutex::new((ClusterId(7), 0)),
            }),
        }
    }

    /// Returns the members by id, with all changes applied.
    pub(crate) fn members(&self) -> Vec<MemberStatus> {
        let nodes = self.cluster.nodes.iter().map(|(id, node)| {
            let member = MemberStatus {
                id: *id,
                peer_addr: format!("peer-{id}:4330"),
                client_addr: node.address.lock().clone(),
                voter: true,
            };
            (*id, Some(member))
        });
        let mut members: BTreeMap<_, _> = nodes.collect();
        members.extend(self.cluster.changed.lock().clone());
        members.into_values().flatten().collect()
    }

    /// Applies membership changes and leadership transfers without validation.
    fn administer(
        &self,
        request: AdminRequest,
        revision: Revision,
    ) -> Result<AdminResponse, Fault> {
        let changes = match request {
            AdminRequest::Members => Vec::new(),
            AdminRequest::ChangeMembers { changes } => changes,
            AdminRequest::TransferLeader { to, .. } => {
                let leader = self.cluster.leader.load(Ordering::SeqCst);
                self.lead(to.unwrap_or(leader + 1));
                return Ok(AdminResponse::HandedOver { leader: None, term: 5 });
            }
            AdminRequest::RaiseLevel { to } => {
                return Ok(AdminResponse::LevelRaised { level: to });
            }
            AdminRequest::LockKeys { .. } => return Ok(AdminResponse::LockKeys(Vec::new())),
            AdminRequest::Stamps { changes } => {
                return Ok(AdminResponse::Stamps(vec![Default::default(); changes.len()]));
            }
            AdminRequest::Backup(BackupRequest::List) => {
                return Ok(AdminResponse::Backups(Growing::default()));
            }
            AdminRequest::Backup(_)
            | AdminRequest::RevisionAt { .. }
            | AdminRequest::RecordBackup { .. }
            | AdminRequest::Defragment
            | AdminRequest::Space(_)
            | AdminRequest::Inspect { .. }
            | AdminRequest::AnnounceMisaddressed { .. }
            | AdminRequest::KeepAlive { .. }
            | AdminRequest::Leases
            | AdminRequest::Lease { .. }
            | AdminRequest::Access
            | AdminRequest::AccessBackup => unreachable!("{NEEDS_REAL_NODE}"),
        };
        for change in changes {
            let mut members = self.members();
            let next = members.last().map_or(1, |member| member.id + 1);
            let mut changed = self.cluster.changed.lock();
            let mut vote = |id: u64, voter: bool| {
                let found = members.iter_mut().find(|member| member.id == id);
                let member = found.expect("a member");
                member.voter = voter;
                changed.insert(id, Some(member.clone()));
            };
            match change {
                MemberChange::Add { peer_addr, client_addr } => {
                    let member = MemberStatus { id: next, peer_addr, client_addr, voter: false };
                    changed.insert(next, Some(member));
                }
                MemberChange::Move { id, peer_addr, client_addr } => {
                    changed
                        .insert(id, Some(MemberStatus { id, peer_addr, client_addr, voter: true }));
                }
                MemberChange::Promote { id } => vote(id, true),
                MemberChange::Demote { id } => vote(id, false),
                MemberChange::AddByUrls(_) | MemberChange::Update(_) => {
                    unreachable!("{NEEDS_REAL_NODE}")
                }
                MemberChange::Remove { id } => drop(changed.insert(id, None)),
                MemberChange::Replace { remove, promote } => {
                    vote(promote, true);
                    changed.insert(remove, None);
                }
            }
        }
        Ok(AdminResponse::Members { revision, members: self.members() })
    }

    /// Serves all nodes within this process; their addresses are `node-N:3330`.
    pub(crate) async fn connector(&self) -> Arc<InProcessConnector> {
        let connector = InProcessConnector::default();
        for id in self.cluster.nodes.keys().copied() {
            let mut listener = connector.listen(&self.address(id)).await;
            let fake = self.clone();
            drop(kv_runtime::spawn(async move {
                while let Some(io) = listener.accept().await {
                    drop(kv_runtime::spawn(fake.clone().connection(id, io)));
                }
            }));
        }
        Arc::new(connector)
    }

    /// Serves all nodes on free ports of the loopback interface.
    pub(crate) async fn listen(&self) -> Vec<String> {
        for (id, node) in &self.cluster.nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            *node.address.lock() = listener.local_addr().expect("bound").to_string();
            let (fake, id) = (self.clone(), *id);
            drop(kv_runtime::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let io = tcp_io(stream).expect("a fresh socket");
                    drop(kv_runtime::spawn(fake.clone().connection(id, io)));
                }
            }));
        }
        self.addresses()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.cluster.nodes.keys().map(|id| self.address(*id)).collect()
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.node(id).address.lock().clone()
    }

    fn node(&self, id: u64) -> &Node {
        self.cluster.nodes.get(&id).expect("a node of this cluster")
    }

    /// Queues faults for the next requests to `node`, one each.
    pub(crate) fn script(&self, node: u64, acts: impl IntoIterator<Item = Act>) {
        self.node(node).script.lock().extend(acts);
    }

    /// Sets or clears the fault for all requests to `node`.
    pub(crate) fn always(&self, node: u64, act: Option<Act>) {
        *self.node(node).always.lock() = act;
    }

    /// Kills the node: its connections close, and new ones are refused.
    pub(crate) fn kill(&self, node: u64) {
        self.node(node).down.store(true, Ordering::SeqCst);
        self.node(node).cut.notify_waiters();
    }

    /// Replaces the cluster with an empty one at the same addresses.
    pub(crate) fn recreate(&self, cluster: ClusterId) {
        *self.cluster.store.lock() = Store::new();
        let mut identity = self.cluster.identity.lock();
        *identity = (cluster, identity.1 + 1000);
        drop(identity);
        self.cluster.nodes.values().for_each(|node| node.cut.notify_waiters());
    }

    pub(crate) fn revive(&self, node: u64) {
        self.node(node).down.store(false, Ordering::SeqCst);
    }

    /// Freezes the node: it accepts connections and requests, but does not even respond to pings.
    pub(crate) fn freeze(&self, node: u64) {
        self.node(node).frozen.store(true, Ordering::SeqCst);
    }

    /// Sets the release and protocol versions of the node, from its next connection on.
    pub(crate) fn install(&self, node: u64, release: &str, (lowest, highest): (u16, u16)) {
        let versions = Versions { lowest, highest };
        *self.node(node).program.lock() = Program { release: release.to_owned(), versions };
    }

    pub(crate) fn lead(&self, node: u64) {
        self.cluster.leader.store(node, Ordering::SeqCst);
    }

    /// Returns the node and tag of every tagged write, in order of arrival.
    pub(crate) fn tags(&self) -> Vec<(u64, SessionTag)> {
        self.cluster
            .seen
            .lock()
            .iter()
            .filter_map(|seen| match &seen.request.request {
                Request::Write(write) => write.tag.map(|tag| (seen.node, tag)),
                Request::Get(_) | Request::Range(_) | Request::Admin(_) | Request::Watch(_) => None,
            })
            .collect()
    }

    /// Returns the node that received each request, in order, excluding session registrations.
    pub(crate) fn contacted(&self) -> Vec<u64> {
        self.cluster
            .seen
            .lock()
            .iter()
            .filter(|seen| !is_registration(&seen.request.request))
            .map(|seen| seen.node)
            .collect()
    }

    pub(crate) fn logins(&self) -> u64 {
        self.cluster.logins.load(Ordering::SeqCst)
    }

    pub(crate) fn applied(&self) -> u64 {
        self.cluster.store.lock().applied
    }

    /// Forgets all sessions, as if all had expired.
    pub(crate) fn expire_sessions(&self) {
        self.cluster.store.lock().sessions.clear();
    }

    /// Returns the current value of `key`.
    pub(crate) fn value(&self, key: &str) -> Option<Bytes> {
        let store = self.cluster.store.lock();
        store.get(key.as_bytes(), store.revision).map(|found| found.value)
    }

    /// Returns all live keys and values.
    pub(crate) fn contents(&self) -> BTreeMap<Bytes, Bytes> {
        let store = self.cluster.store.lock();
        store
            .versions
            .keys()
            .filter_map(|key| store.get(key, store.revision))
            .map(|item| (item.key, item.value))
            .collect()
    }

    async fn connection(self, id: u64, mut io: Io) {
        let node = self.node(id);
        if node.down.load(Ordering::SeqCst) {
            return;
        }
        let cut = node.cut.notified();
        let node_id = node_id(id);
        let Program { release, versions } = node.program.lock().clone();
        let (cluster, storages) = *self.cluster.identity.lock();
        let storage = StorageId(storages + u128::from(id));
        let ours = Hello::of_node(node_id, cluster, 0, storage, Purpose::Client);
        let ours = Hello { release, versions, ..ours };
        let Ok((_, version)) = handshake::receive(&mut io, &ours, Port::Client).await else {
            return;
        };
        if handshake::answer(&mut io, &ours).await.is_err() {
            return;
        }
        let transport =
            server_transport::<NativeRequest, NativeResponse>(io, version, CLIENT_FRAME_BYTES);
        let handler = Handler { fake: self.clone(), id };
        let overloaded = |_: &NativeRequest| Some(NativeResponse::Ping(()));
        let close = node.close.notified();
        let mut serving = pin!(serve(transport, handler.serve(), 4096, overloaded, close));
        // The second poll sees a handler's request to close, before the client can read the last response.
        let serving = poll_fn(|cx| match serving.as_mut().poll(cx) {
            Poll::Pending => serving.as_mut().poll(cx),
            ended @ Poll::Ready(_) => ended,
        });
        tokio::select! {
            ended = serving => drop(ended),
            () = cut => {}
        }
    }
}

fn is_put(request: &Request) -> bool {
    matches!(request, Request::Write(WriteRequest { operation: WriteOperation::Put { .. }, .. }))
}

fn is_registration(request: &Request) -> bool {
    matches!(
        request,
        Request::Write(WriteRequest { operation: WriteOperation::RegisterSession, .. })
    )
}

#[derive(Clone)]
struct Handler {
    fake: Fake,
    id: u64,
}

impl Native for Handler {
    async fn execute(
        self,
        _context: Context,
        batch: Vec<TimedRequest>,
    ) -> Vec<Result<Response, Fault>> {
        self.block_if_frozen().await;
        let writes =
            batch.iter().filter(|timed| matches!(timed.request, Request::Write(_))).count();
        self.fake.cluster.batches.lock().push((writes, batch.len() - writes));
        join_all(batch.into_iter().map(|request| self.handle(request))).await
    }

    async fn status(self, _context: Context) -> NodeStatus {
        self.block_if_frozen().await;
        let cluster = &self.fake.cluster;
        let leader = cluster.leader.load(Ordering::SeqCst);
        let members = self.fake.members();
        NodeStatus {
            id: self.id,
            cluster_id: "00000000000000000000000000000007".to_owned(),
            version: self.fake.node(self.id).program.lock().release.clone(),
            role: if leader == self.id { Role::Leader } else { Role::Follower },
            voter: true,
            term: 5,
            leader: (leader != 0).then_some(leader),
            revision: cluster.store.lock().revision,
            last_index: 9,
            commit_index: 9,
            applied_index: 9,
            state_hash: "0123456789abcdef".to_owned(),
            storage: StorageState::Ok,
            alarms: Vec::new(),
            elections: 1,
            role_changes: 2,
            connection_changes: 3,
            forwarded: 4,
            members,
            peers: Vec::new(),
        }
    }

    async fn describe(self, _context: Context) -> Growing<NodeDescription> {
        let Program { release, versions } = self.fake.node(self.id).program.lock().clone();
        // In the fake, each protocol version comes with a level.
        let levels = Levels {
            lowest: 1,
            highest: 1 + u16::from(versions.highest > OLDEST_VERSION),
            in_force: 1,
        };
        Growing(NodeDescription { release, levels, ..NodeDescription::default() })
    }

    async fn ping(self, _context: Context) {
        self.block_if_frozen().await;
    }

    async fn login(self, _: Context, _: Growing<Login>) -> Result<Growing<LoggedIn>, Fault> {
        self.fake.cluster.logins.fetch_add(1, Ordering::SeqCst);
        let node = self.fake.node(self.id);
        if node.script.lock().pop_front_if(|act| matches!(act, Act::LogInAndClose)).is_some() {
            node.close.notify_waiters();
        }
        Ok(Growing(LoggedIn::default()))
    }

    async fn metrics(self, _: Context, _: bool) -> Result<String, Fault> {
        unreachable!("not called here")
    }

    /// Returns the node's id as its digest, which shows who has responded.
    async fn manage(self, _: Context, request: ManageRequest, _: u32) -> Outcome<ManageResponse> {
        if matches!(request, ManageRequest::AccessDigest) {
            return Ok(ManageResponse::AccessDigest(self.id));
        }
        let (reason, advice) = (NEEDS_REAL_NODE.to_owned(), String::new());
        Err(Fault::Unsupported { node: node_id(self.id), reason, advice })
    }

    async fn execute_with_ttls(
        self,
        _: Context,
        _: Vec<(TimedRequest, Ttls)>,
    ) -> Vec<Outcome<Response>> {
        unreachable!("{NEEDS_REAL_NODE}")
    }

    async fn resume_watch(
        self,
        context: Context,
        watch: WatchRequest,
        timeout_ms: u32,
    ) -> Vec<Outcome<Response>> {
        self.execute(context, vec![TimedRequest { timeout_ms, request: Request::Watch(watch) }])
            .await
    }
}

impl Handler {
    /// Blocks for ever if the node is frozen.
    async fn block_if_frozen(&self) {
        if self.fake.node(self.id).frozen.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
    }

    async fn handle(&self, request: TimedRequest) -> Result<Response, Fault> {
        if let Request::Admin(AdminRequest::Inspect { .. }) = request.request {
            return Err(Fault::Timeout { node: node_id(self.id) });
        }
        let node = self.fake.node(self.id);
        self.fake.cluster.seen.lock().push(Seen { node: self.id, request: request.clone() });
        let act =
            if is_registration(&request.request) { None } else { node.script.lock().pop_front() };
        let always = node.always.lock().clone();
        let act = act.or(always.filter(|act| match act {
            Act::Lie => is_put(&request.request),
            Act::Fail(Fault::SessionExpired { .. }) => !is_registration(&request.request),
            Act::Fail(_)
            | Act::Cut
            | Act::ApplyAndCut
            | Act::ApplyAndClose
            | Act::LogInAndClose
            | Act::ApplyAndFail(_)
            | Act::Apply
            | Act::After(..)
            | Act::Never => true,
        }));
        self.act(act.unwrap_or(Act::Apply), request.request).await
    }

    async fn act(&self, act: Act, request: Request) -> Result<Response, Fault> {
        match act {
            Act::Apply => self.perform(request),
            Act::Fail(error) => Err(error),
            Act::Cut => self.cut().await,
            Act::ApplyAndCut => {
                drop(self.perform(request));
                self.cut().await
            }
            Act::ApplyAndClose => {
                self.fake.node(self.id).close.notify_waiters();
                self.perform(request)
            }
            Act::LogInAndClose => unreachable!("the client has not logged in"),
            Act::ApplyAndFail(error) => {
                drop(self.perform(request));
                Err(error)
            }
            Act::After(gate, then) => {
                gate.acquire().await.expect("never closed").forget();
                Box::pin(self.act(*then, request)).await
            }
            Act::Lie => Ok(Response::Written { revision: Revision(2), previous: None }),
            Act::Never => std::future::pending().await,
        }
    }

    async fn cut(&self) -> Result<Response, Fault> {
        self.fake.node(self.id).cut.notify_waiters();
        std::future::pending().await
    }

    fn perform(&self, request: Request) -> Result<Response, Fault> {
        let cluster = &self.fake.cluster;
        let mut store = cluster.store.lock();
        match request {
            Request::Write(write) => store.write(write, node_id(self.id), cluster.value_limit),
            Request::Get(get) => {
                let revision =
                    store.read_revision(get.revision.map(|it| it.0), node_id(self.id))?;
                Ok(Response::Value {
                    revision: store.revision,
                    found: store.get(&get.key, revision),
                })
            }
            Request::Range(range) => {
                let revision =
                    store.read_revision(range.revision.map(|it| it.0), node_id(self.id))?;
                let mut items = store.range(&range.range, revision);
                if range.projection == Projection::Count {
                    return Ok(Response::Count { revision, count: items.len() as u64 });
                }
                if range.reverse {
                    items.reverse();
                }
                if range.projection == Projection::KeysOnly {
                    for item in &mut items {
                        item.value = Bytes::new();
                    }
                }
                let limit = usize::try_from(range.limit.unwrap_or(u64::MAX))
                    .unwrap_or(usize::MAX)
                    .min(cluster.page_items);
                let more = items.len() > limit;
                items.truncate(limit);
                Ok(Response::Page { revision, items, more })
            }
            Request::Admin(request) => {
                let revision = store.revision;
                drop(store);
                self.fake.administer(request, revision).map(Response::Admin)
            }
            Request::Watch(_) => unreachable!("{NEEDS_REAL_NODE}"),
        }
    }
}

pub(crate) fn node_id(id: u64) -> NodeId {
    NodeId::new(id).expect("ids begin at 1")
}

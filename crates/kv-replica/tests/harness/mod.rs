//! A single-threaded cluster of replicas on simulated disks and a simulated network.
//!
//! Time advances in steps of a millisecond, and a message is delivered one step after it was sent. Each request is
//! identified by a token, under which its response is stored.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use kv_replica::{
    HistoryConfig, InForce, OpenError, OpenOptions, Outputs, Parts, Proposal, RepairPeers,
    RepairSource, Repairer, ReplicaConfig, ReplicaFailure, ReplicaInput, ReplicaStatus,
    SnapshotNews, StorageConfig, snapshot::SnapshotQuestion,
};
use kv_state::{command, identity, jobs::ApplyJob, level::Level, limits::Limits};
use kv_types::{
    Condition, Consistency, Fault, GetRequest, KeyRange, KeyValue, Outcome, Projection,
    RangeRequest, RepairRequest, RepairResponse, Response, SessionTag, WriteOperation,
    WriteRequest,
};
use lsm_store::{
    Executor,
    vfs::{CrashPolicy, MemVfs, Vfs},
};
use raft_core::{
    Envelope, LogIndex, Membership, MembershipChange, Message, Micros, NodeId, NodeInfo, RoleKind,
};
use raft_log::LogJob;

pub(crate) const DIR: &str = "/data";

pub(crate) fn node_id(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

pub(crate) fn info(id: u64) -> NodeInfo {
    NodeInfo {
        peer_addr: format!("127.0.0.1:{}", 4330 + id),
        client_addr: format!("127.0.0.1:{}", 3330 + id),
        storage_id: None,
    }
}

pub(crate) fn membership(nodes: u64) -> Membership {
    let nodes = (1..=nodes).map(|id| (node_id(id), info(id)));
    Membership::of_voters(nodes.collect::<BTreeMap<_, _>>()).unwrap()
}

pub(crate) fn config(id: u64, nodes: u64) -> ReplicaConfig {
    let initial_membership = membership(nodes);
    ReplicaConfig {
        progress: Arc::default(),
        node_id: node_id(id),
        cluster_id: identity::cluster_id(&initial_membership),
        initial_membership,
        raft: raft_core::Config::default(),
        limits: Limits::default(),
        history: HistoryConfig::default(),
        newest_level: Level::NEWEST,
        storage: StorageConfig {
            log_segment_bytes: 64 << 10,
            memtable_bytes: 8 << 10,
            block_cache_bytes: 1 << 20,
            replay_chunk_bytes: 2 << 10,
            ..StorageConfig::default()
        },
    }
}

pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) vfs: MemVfs,
    pub(crate) config: ReplicaConfig,
    pub(crate) parts: Option<Parts<u64>>,
    pub(crate) boots: u64,
    pub(crate) failure: Option<ReplicaFailure>,
    /// Every membership that the node reported, in order.
    pub(crate) memberships: Vec<InForce>,
    /// Every change of the node's recovery state, in order. `true` means that it has all data it once had.
    pub(crate) whole: Vec<bool>,
    /// While set, log writes do not complete.
    pub(crate) stalls: bool,
    /// While set, no entries are applied.
    pub(crate) applies_nothing: bool,
    /// The repair of a node in a [repairing](Cluster::repairing) cluster, and the time of its next round.
    repair: Option<(Repairer, Option<u64>)>,
    log: Vec<LogJob>,
    apply: VecDeque<ApplyJob<u64>>,
    /// Reads that have a read index and wait for it to be applied.
    ready: Vec<(LogIndex, u64)>,
}

pub(crate) struct Cluster {
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) now_ms: u64,
    pub(crate) responses: BTreeMap<u64, Outcome<Response>>,
    /// The tokens of reads that can be served, and the serving node.
    pub(crate) served: BTreeMap<u64, u64>,
    /// Links that drop all messages, as (from, to).
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// While set, read index responses are collected here instead of being delivered.
    pub(crate) held_read_replies: Option<Vec<Envelope>>,
    /// Pending snapshot requests, with the requesting node.
    pub(crate) snapshot_requests: Vec<(u64, SnapshotQuestion)>,
    /// The interval at which snapshot requests are served.
    pub(crate) snapshot_interval_ms: u64,
    /// The results of snapshot transfers, with the receiving node.
    pub(crate) snapshot_events: Vec<(u64, SnapshotNews)>,
    /// Whether nodes keep damaged tables and repair them, as in the server.
    repairs: bool,
    wire: VecDeque<Envelope>,
    next_token: u64,
    seed: u64,
}

impl Cluster {
    pub(crate) fn new(nodes: u64, seed: u64) -> Self {
        Self::with(nodes, seed, |_config| {})
    }

    pub(crate) fn with(nodes: u64, seed: u64, tune: impl Fn(&mut ReplicaConfig)) -> Self {
        Self::build(nodes, seed, false, tune)
    }

    /// Creates a cluster whose nodes run a [`Repairer`].
    pub(crate) fn repairing(nodes: u64, seed: u64, tune: impl Fn(&mut ReplicaConfig)) -> Self {
        Self::build(nodes, seed, true, tune)
    }

    fn build(nodes: u64, seed: u64, repairs: bool, tune: impl Fn(&mut ReplicaConfig)) -> Self {
        let mut cluster = Self {
            repairs,
            nodes: BTreeMap::new(),
            now_ms: 1,
            responses: BTreeMap::new(),
            served: BTreeMap::new(),
            cut: BTreeSet::new(),
            held_read_replies: None,
            snapshot_requests: Vec::new(),
            snapshot_interval_ms: 1,
            snapshot_events: Vec::new(),
            wire: VecDeque::new(),
            next_token: 0,
            seed,
        };
        for id in 1..=nodes {
            let mut config = config(id, nodes);
            tune(&mut config);
            cluster.add(id, config);
        }
        cluster
    }

    fn add(&mut self, id: u64, config: ReplicaConfig) {
        let node = Node {
            id,
            vfs: MemVfs::new(self.seed ^ id),
            config,
            parts: None,
            boots: 0,
            failure: None,
            memberships: Vec::new(),
            whole: Vec::new(),
            stalls: false,
            applies_nothing: false,
            repair: None,
            log: Vec::new(),
            apply: VecDeque::new(),
            ready: Vec::new(),
        };
        self.nodes.insert(id, node);
        self.start(id).unwrap();
    }

    /// Starts a joining node, which knows only the cluster id.
    pub(crate) fn join(&mut self, id: u64) {
        let any = self.nodes.values().next().expect("a cluster has a node").config.clone();
        let config = ReplicaConfig {
            node_id: node_id(id),
            initial_membership: Membership::unknown(),
            ..any
        };
        self.add(id, config);
    }

    pub(crate) fn now(&self) -> Micros {
        Micros(self.now_ms * 1000)
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(crate) fn parts(&mut self, id: u64) -> &mut Parts<u64> {
        self.node(id).parts.as_mut().unwrap()
    }

    pub(crate) fn start(&mut self, id: u64) -> Result<(), OpenError> {
        let now = self.now();
        let (seed, repairs) = (self.seed, self.repairs);
        let node = self.node(id);
        node.boots += 1;
        let vfs: Arc<dyn Vfs> = Arc::new(node.vfs.clone());
        let seed = seed * 1000 + node.boots;
        let (dir, inline) = (Path::new(DIR), Executor::Inline);
        if repairs {
            let options = OpenOptions::plain(inline, seed, now);
            let (parts, repairer) = kv_replica::open_repairable(vfs, dir, &node.config, options)?;
            (node.parts, node.repair) = (Some(parts), Some((repairer, Some(0))));
        } else {
            node.parts = Some(kv_replica::open(vfs, dir, &node.config, inline, seed, now)?);
        }
        node.failure = None;
        node.ready.clear();
        node.log.clear();
        node.apply.clear();
        Ok(())
    }

    pub(crate) fn crash(&mut self, id: u64, policy: CrashPolicy) {
        let seed = self.now_ms;
        let node = self.node(id);
        (node.parts, node.repair) = (None, None);
        node.vfs.crash(policy, seed);
        self.wire.retain(|envelope| envelope.to.get() != id);
        self.snapshot_requests.retain(|(requester, _question)| *requester != id);
    }

    pub(crate) fn status(&self, id: u64) -> ReplicaStatus {
        self.nodes[&id].parts.as_ref().unwrap().consensus.status()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let running = self.nodes.values().filter(|node| node.parts.is_some());
        let leaders = running
            .map(|node| self.status(node.id))
            .filter(|status| status.role == RoleKind::Leader);
        leaders.max_by_key(|status| status.term).map(|status| status.node_id.get())
    }

    pub(crate) fn await_leader(&mut self) -> u64 {
        assert!(self.run_until(5_000, |cluster| cluster.leader().is_some()), "no leader in 5 s");
        self.leader().unwrap()
    }

    pub(crate) fn run(&mut self, ms: u64) {
        self.run_until(ms, |_cluster| false);
    }

    /// Advances time until `done` returns true, for at most `ms`. Returns whether it did.
    pub(crate) fn run_until(&mut self, ms: u64, mut done: impl FnMut(&Self) -> bool) -> bool {
        for _ in 0..ms {
            if done(self) {
                return true;
            }
            self.now_ms += 1;
            for envelope in std::mem::take(&mut self.wire) {
                let link = (envelope.from.get(), envelope.to.get());
                if let (Some(held), Message::ReadIndexReply { .. } | Message::AppliedReply { .. }) =
                    (&mut self.held_read_replies, &envelope.msg)
                {
                    held.push(envelope);
                    continue;
                }
                let running = self.nodes.get(&link.1).is_some_and(|node| node.parts.is_some());
                if !self.cut.contains(&link) && running {
                    self.input(link.1, ReplicaInput::Message(envelope));
                }
            }
            self.deliver_snapshots();
            let ids: Vec<u64> = self.nodes.keys().copied().collect();
            for id in ids {
                self.repair(id);
                self.pump(id);
            }
        }
        done(self)
    }

    /// Fast-forwards an idle cluster by jumping from deadline to deadline.
    pub(crate) fn idle(&mut self, seconds: u64) {
        let end = self.now_ms + seconds * 1000;
        while self.now_ms < end {
            self.run(1);
            if self.wire.is_empty() {
                let next = self.nodes.values().filter_map(|node| {
                    node.parts.as_ref().map(|parts| parts.consensus.deadline().0.div_ceil(1000))
                });
                let next = next.min().unwrap_or(end).min(end);
                self.now_ms = self.now_ms.max(next.saturating_sub(1));
            }
        }
    }

    pub(crate) fn input(&mut self, id: u64, input: ReplicaInput<u64>) {
        let now = self.now();
        self.parts(id).consensus.handle(now, input);
    }

    /// Runs a round of repair, if one is due.
    fn repair(&mut self, id: u64) {
        let (now, now_ms) = (self.now(), self.now_ms);
        let Node { parts: Some(parts), repair: Some((_, due)), .. } = &self.nodes[&id] else {
            return;
        };
        if !due.map_or_else(|| parts.state_reader.is_damaged(), |due| due <= now_ms) {
            return;
        }
        let linked = self.nodes.values().filter(|other| !self.cut.contains(&(id, other.id)));
        let sources = linked.filter_map(|it| Some((it.id, it.repair.as_ref()?.0.source())));
        let mut peers = Peers(sources.collect());
        let Node { parts: Some(parts), repair: Some((repairer, due)), .. } = self.node(id) else {
            return;
        };
        let report = repairer.round(&parts.consensus.repair_status(), &mut peers);
        *due = report.pause().map(|pause| now_ms + u64::try_from(pause.as_millis()).unwrap());
        parts.consensus.handle(now, ReplicaInput::Repair(report));
    }

    /// Processes the outputs of a node until it is idle.
    fn pump(&mut self, id: u64) {
        let now = self.now();
        if self.node(id).parts.is_none() {
            return;
        }
        if self.parts(id).consensus.deadline() <= now {
            self.input(id, ReplicaInput::Timer);
        }
        if let Some(space) = self.parts(id).space.measure() {
            self.input(id, ReplicaInput::Space(space));
        }
        let mut waits = self.parts(id).log_writer.lacks_room();
        let mut has_written = false;
        loop {
            let mut out = Outputs::new();
            let node = self.nodes.get_mut(&id).unwrap();
            let parts = node.parts.as_mut().unwrap();
            parts.consensus.flush(now, &mut out);
            node.log.append(&mut out.log);
            node.apply.extend(out.apply.drain(..));
            let mut is_idle = out.is_empty();
            if !node.stalls && (!node.log.is_empty() || std::mem::take(&mut waits)) {
                is_idle = false;
                has_written = true;
                let done = parts.log_writer.handle(std::mem::take(&mut node.log));
                parts.consensus.handle(now, ReplicaInput::LogDone(done));
            }
            while !node.applies_nothing
                && !parts.applier.waits_for_space()
                && let Some(job) = match node.repair {
                    Some(_) => parts.applier.next_job(&mut node.apply),
                    None => node.apply.pop_front(),
                }
            {
                is_idle = false;
                let (done, responses) = parts.applier.handle(job);
                record_responses(&mut self.responses, responses);
                let news = parts.applier.take_lease_news();
                parts.consensus.handle(now, ReplicaInput::Leases(news));
                parts.consensus.handle(now, ReplicaInput::ApplyDone(done));
            }
            if is_idle {
                break;
            }
            for job in out.fetch.drain(..) {
                let done = parts.log_reader.handle(job);
                parts.consensus.handle(now, ReplicaInput::Fetched(done));
            }
            for job in out.snapshot.drain(..) {
                let question = parts.snapshot_receiver.handle(job).question;
                self.snapshot_requests.extend(question.map(|question| (id, question)));
            }
            self.wire.extend(out.send);
            let answers = out
                .answers
                .into_iter()
                .map(|(waiter, it)| (waiter, it.and_then(kv_types::Success::into_response)));
            record_responses(&mut self.responses, answers.collect::<Vec<_>>());
            node.memberships.extend(out.membership);
            if let Some(is_whole) = out.is_whole {
                node.whole.push(is_whole);
                if is_whole {
                    parts.set_aside.remove().unwrap();
                }
            }
            for ready in out.reads_ready {
                node.ready.extend(ready.waiters.into_iter().map(|w| (ready.index, w)));
            }
            if out.fatal.is_some() {
                node.failure = out.fatal;
            }
        }
        // Check only after a write, because the check scans the whole in-memory log.
        if has_written {
            self.parts(id).consensus.check_invariants();
        }
        let applied = self.parts(id).applier.applied().index;
        let node = self.node(id);
        let (now_served, waiting): (Vec<_>, Vec<_>) =
            node.ready.drain(..).partition(|(index, _)| *index <= applied);
        node.ready = waiting;
        self.served.extend(now_served.into_iter().map(|(_, token)| (token, id)));
    }

    /// Applies the next job, and returns the input that tells consensus so.
    pub(crate) fn apply_unnoticed(&mut self, id: u64) -> ReplicaInput<u64> {
        let job = self.node(id).apply.pop_front().unwrap();
        let (done, responses) = self.parts(id).applier.handle(job);
        record_responses(&mut self.responses, responses);
        ReplicaInput::ApplyDone(done)
    }

    pub(crate) fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Proposes a write without waiting, and returns its token.
    pub(crate) fn propose(&mut self, id: u64, request: &WriteRequest) -> u64 {
        let waiter = self.token();
        let proposal = Proposal {
            command: command::encode(request),
            return_previous: command::returns_previous(request),
            waiter,
        };
        self.input(id, ReplicaInput::Propose(vec![proposal]));
        waiter
    }

    /// Requests a read index without waiting, and returns its token.
    pub(crate) fn request_read(&mut self, id: u64) -> u64 {
        let token = self.token();
        self.input(id, ReplicaInput::Read(vec![token]));
        token
    }

    pub(crate) fn write(&mut self, id: u64, request: &WriteRequest) -> Outcome<Response> {
        let token = self.propose(id, request);
        self.await_response(token)
    }

    /// Waits for the response to a request.
    pub(crate) fn await_response(&mut self, token: u64) -> Outcome<Response> {
        let answered = self.run_until(3_000, |cluster| cluster.responses.contains_key(&token));
        assert!(answered, "no response in 3 s");
        self.responses.remove(&token).unwrap()
    }

    /// Proposes a membership change without waiting, and returns its token.
    pub(crate) fn propose_change(&mut self, id: u64, change: impl Into<MembershipChange>) -> u64 {
        let waiter = self.token();
        self.input(id, ReplicaInput::ChangeMembership { plan: change.into().into(), waiter });
        waiter
    }

    pub(crate) fn change(
        &mut self,
        id: u64,
        change: impl Into<MembershipChange>,
    ) -> Outcome<Response> {
        let token = self.propose_change(id, change);
        self.await_response(token)
    }

    pub(crate) fn transfer(&mut self, id: u64, to: Option<u64>) -> Outcome<Response> {
        let waiter = self.token();
        let to = to.map(node_id);
        self.input(id, ReplicaInput::TransferLeader { to, waiter });
        self.await_response(waiter)
    }

    /// Performs a linearizable read of one key on node `id`.
    pub(crate) fn read(&mut self, id: u64, key: &str) -> Result<Option<KeyValue>, Fault> {
        let token = self.request_read(id);
        let done = self.run_until(3_000, |cluster| {
            cluster.served.contains_key(&token) || cluster.responses.contains_key(&token)
        });
        assert!(done, "no response in 3 s");
        if let Some(response) = self.responses.remove(&token) {
            return Err(response.unwrap_err());
        }
        match self.parts(id).state_reader.get(&get(key))? {
            Response::Value { found, .. } => Ok(found),
            other => unexpected(&other),
        }
    }

    /// Returns all keys and values that a node has applied.
    pub(crate) fn content(&mut self, id: u64) -> BTreeMap<Bytes, Bytes> {
        self.try_content(id).unwrap()
    }

    pub(crate) fn try_content(&mut self, id: u64) -> Result<BTreeMap<Bytes, Bytes>, Fault> {
        let request = RangeRequest {
            range: KeyRange { start: Bytes::new(), end: None },
            limit: None,
            reverse: false,
            projection: Projection::KeyValues,
            revision: None,
            consistency: Consistency::Stale { max_age_ms: None },
        };
        match self.parts(id).state_reader.range_until(&request, None)? {
            Response::Page { items, more: false, .. } => {
                Ok(items.into_iter().map(|item| (item.key, item.value)).collect())
            }
            other => unexpected(&other),
        }
    }
}

/// The repair sources that a node can reach.
struct Peers(BTreeMap<u64, RepairSource>);

impl RepairPeers for Peers {
    fn request(&mut self, to: NodeId, request: RepairRequest) -> Option<RepairResponse> {
        Some(self.0.get(&to.get())?.serve(request))
    }
}

/// Stores responses, asserting that no request gets two.
fn record_responses(
    recorded: &mut BTreeMap<u64, Outcome<Response>>,
    responses: impl IntoIterator<Item = (u64, Outcome<Response>)>,
) {
    for (token, response) in responses {
        let before = recorded.insert(token, response);
        assert!(before.is_none(), "caller {token} was answered before: {before:?}");
    }
}

fn unexpected<T>(response: &Response) -> T {
    panic!("{response:?}")
}

pub(crate) fn get(key: &str) -> GetRequest {
    GetRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        revision: None,
        consistency: Consistency::Linearizable,
    }
}

pub(crate) fn put(key: &str, value: &str) -> WriteRequest {
    let operation = WriteOperation::Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        condition: Condition::Always,
        return_previous: true,
    };
    WriteRequest { tag: None, operation }
}

pub(crate) fn tagged(mut request: WriteRequest, session: u64, sequence: u64) -> WriteRequest {
    request.tag = Some(SessionTag { session, sequence, lowest_unacknowledged: 1 });
    request
}

pub(crate) fn register() -> WriteRequest {
    WriteRequest { tag: None, operation: WriteOperation::RegisterSession }
}

//! [`ConsensusHandle`]: the queue into consensus, and the state that consensus publishes.

pub(crate) mod commit_delay;
pub mod data_age;
pub(crate) mod forwarded;
pub mod leader_state;
pub mod pending;
pub mod replica;
mod scan_gate;
pub mod work;
pub mod write_queue;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use kv_state::level::Level;
use raft_core::{LogIndex, Micros, NodeId, RoleChange, RoleKind, Term};
use tokio::sync::{Notify, oneshot, watch};

use self::{
    data_age::DataAge,
    forwarded::ForwardedWrites,
    scan_gate::ScanGate,
    work::{RollCallWork, Work},
    write_queue::WriteQueue,
};
use crate::base::{
    clock::Clock,
    driver_queue::{Driver, DriverQueue},
    inbox::Load,
};

/// The bytes of client requests that may wait for consensus.
const CLIENT_BYTES_MAX: usize = 64 << 20;
/// The messages of peers that may wait for consensus: the full windows of a few peers.
const PEER_LOAD_MAX: Load = Load { items: 65_536, bytes: 64 << 20 };

/// The queue of consensus. The driver is boxed because it belongs to a higher layer.
pub(crate) type Queue = DriverQueue<Box<dyn Driver<Work = Work> + Send>>;

/// The interface between consensus and the rest of the node. No method waits.
#[derive(Debug)]
pub struct ConsensusHandle {
    pub(crate) queue: Arc<Queue>,
    /// The role of this node, and the leader that it knows of.
    pub leadership: watch::Sender<RoleChange>,
    /// The applied feature level.
    pub level: watch::Sender<Level>,
    /// Whether a prefix has a limit, but its keys have yet to be counted.
    pub(crate) is_counting_prefixes: watch::Sender<bool>,
    /// The writes that wait for their turn.
    pub writes: Arc<WriteQueue>,
    pub(crate) scans: ScanGate,
    /// The forwarded writes that this node may apply before the leader responds.
    pub(crate) forwarded: Arc<ForwardedWrites>,
    pub(crate) data_age: DataAge,
    /// The leader's state, as far as forwarded reads have shown it.
    pub leader_state: leader_state::LeaderState,
    /// Notified when this leader is slow, and needs to know whether the others are faster.
    pub(crate) comparison_requested: Notify,
    clock: Clock,
    leader_term: AtomicU64,
    leads_since: AtomicU64,
    /// The time at which this node has started, or last forgotten a leader.
    leaderless_since: AtomicU64,
    last_step: AtomicU64,
    is_recovered: AtomicBool,
    durable_commit: AtomicU64,
}

impl ConsensusHandle {
    /// Starts to remove all current entries from the log.
    pub fn purge_log(&self) {
        self.queue.push(kv_replica::ReplicaInput::PurgeLog.into());
    }

    /// Runs a step of the roll call with `peer`. Returns `None` if consensus has stopped.
    pub(crate) fn roll_call<T>(
        &self,
        peer: NodeId,
        work: impl FnOnce(oneshot::Sender<T>) -> RollCallWork,
    ) -> impl Future<Output = Option<T>> {
        let (reply, result) = oneshot::channel();
        self.queue.push(Work::RollCall(peer, work(reply)));
        async { result.await.ok() }
    }

    /// Publishes the last index that is committed and durable.
    pub(crate) fn set_durable_commit(&self, index: LogIndex) {
        self.durable_commit.store(index.0, Ordering::Relaxed);
    }

    /// Returns the last index that is committed and durable.
    pub(crate) fn durable_commit(&self) -> LogIndex {
        LogIndex(self.durable_commit.load(Ordering::Relaxed))
    }

    /// Creates a handle whose queue takes up to `queue_max` client requests.
    pub(crate) fn new(clock: Clock, queue_max: usize, level: Level, is_recovered: bool) -> Self {
        let clients = Load { items: queue_max, bytes: CLIENT_BYTES_MAX };
        let no_leader = RoleChange { role: RoleKind::Follower, term: Term(0), leader: None };
        Self {
            queue: Arc::new(Queue::new(clients, PEER_LOAD_MAX)),
            leadership: watch::Sender::new(no_leader),
            level: watch::Sender::new(level),
            is_counting_prefixes: watch::Sender::new(false),
            writes: Arc::new(WriteQueue::new(clock)),
            scans: ScanGate::default(),
            forwarded: Arc::default(),
            data_age: DataAge::new(clock),
            leader_state: leader_state::LeaderState::default(),
            comparison_requested: Notify::new(),
            clock,
            leader_term: AtomicU64::new(0),
            leads_since: AtomicU64::new(0),
            leaderless_since: AtomicU64::new(clock.now().0),
            last_step: AtomicU64::new(0),
            durable_commit: AtomicU64::new(0),
            is_recovered: AtomicBool::new(is_recovered),
        }
    }

    /// Returns the role, the term and the known leader.
    pub fn role(&self) -> RoleChange {
        *self.leadership.borrow()
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.role().role == RoleKind::Leader
    }

    pub(crate) fn publish_role(&self, change: RoleChange) {
        let before = self.role();
        if change.role == RoleKind::Leader
            && (before.role, before.term) != (change.role, change.term)
        {
            self.leads_since.store(self.clock.now().0, Ordering::Relaxed);
        }
        if change.leader.is_some() {
            self.record_leader_term(change.term);
        } else if before.leader.is_some() {
            self.leaderless_since.store(self.clock.now().0, Ordering::Relaxed);
        }
        self.leadership.send_replace(change);
    }

    /// Returns for how long this node has known no leader.
    pub(crate) fn leaderless_for(&self) -> Duration {
        let is_leaderless = self.role().leader.is_none();
        let since = Micros(self.leaderless_since.load(Ordering::Relaxed));
        if is_leaderless { self.clock.now().since(since) } else { Duration::ZERO }
    }

    /// Records a term in which a leader was elected.
    pub(crate) fn record_leader_term(&self, term: Term) {
        self.leader_term.fetch_max(term.0, Ordering::Release);
    }

    /// Returns the latest term in which a leader is known to have been elected.
    pub fn leader_term(&self) -> Term {
        Term(self.leader_term.load(Ordering::Acquire))
    }

    /// Returns for how many milliseconds this node has been the leader: at least 1 if it is, and otherwise 0.
    pub(crate) fn leads_for_ms(&self) -> u64 {
        if !self.is_leader() {
            return 0;
        }
        u64::try_from(self.since(&self.leads_since).as_millis()).map_or(u64::MAX, |ms| ms.max(1))
    }

    /// Records that consensus has run.
    pub(crate) fn record_step(&self, now: Micros) {
        self.last_step.store(now.0, Ordering::Relaxed);
    }

    /// Returns the time since consensus last ran.
    pub(crate) fn idle_for(&self) -> Duration {
        self.since(&self.last_step)
    }

    /// Returns whether the node has recovered all data that it lost. Until then, its state may be older than its earlier
    /// responses.
    pub fn is_recovered(&self) -> bool {
        self.is_recovered.load(Ordering::Acquire)
    }

    pub(crate) fn set_recovered(&self, is_recovered: bool) {
        self.is_recovered.store(is_recovered, Ordering::Release);
    }

    fn since(&self, time: &AtomicU64) -> Duration {
        self.clock.now().since(Micros(time.load(Ordering::Relaxed)))
    }
}

//! What the tasks and threads of one node share.
//!
//! Consensus itself is owned by its thread; here is only what it publishes, the queue in front of it, and
//! counters. Nothing here waits.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use kv_replica::{ConsensusInput, Proposal};
use kv_state::{
    access::{LiveAccess, NOBODY, SUPERUSER, UserId},
    level::{self, Level},
    limits::Limits,
};
use parking_lot::Mutex;
use raft_core::{Envelope, LogIndex, Micros, NodeId, RoleChange, RoleKind, SnapshotMeta, Term};
use raft_rpc::{ANONYMOUS, AccessChange, AdminRequest, Hello, Levels, Purpose, ROOT};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{oneshot, watch};

use crate::{
    config::LiveOperations,
    node::{
        auth::Logins,
        base::{consensus_queue::ConsensusQueue, lifecycle::Lifecycle},
        cluster::peers::Cluster,
        dispatch::preflight::Preflight,
        driver::{capacity::Capacity, consensus::ConsensusDriver},
        handle::pending::{ReadJob, Slot, Waiter},
        monitor::{addresses::Addresses, status::Replica, summary::Figures},
        read::{gate::ReadGate, watchers::Watchers},
        telemetry::{
            alarms::Alarms,
            audit::{Audit, Event},
            divergence::StateChecks,
            metrics::Metrics,
            plaintext::PlainText,
            slow_requests::SlowRequests,
        },
    },
};

/// Everything that can wake the consensus thread.
#[derive(Debug)]
pub(crate) enum Work {
    /// For the replica, as it is.
    Input(ConsensusInput<Waiter>),
    /// A batch of a peer, checked to come from it.
    Messages(Vec<Envelope>),
    /// Writes of one call; after `deadline` nobody waits for them.
    Propose {
        /// The writes.
        proposals: Vec<Proposal<Waiter>>,
        /// When their callers give up.
        deadline: Instant,
    },
    /// A change of the cluster itself; after `deadline` nobody waits for it.
    Administer {
        /// What is asked.
        request: AdminRequest,
        /// Where the answer goes.
        slot: Slot,
        /// When its caller gives up.
        deadline: Instant,
    },
    /// Linearizable reads of one call.
    Read(ReadJob),
    /// A peer has connected to this node; before all that comes over the connection.
    Connected {
        /// Who.
        peer: NodeId,
        /// Where it says it is.
        address: Option<String>,
    },
    /// A connection of a peer to this node has ended; after all that came over it.
    Disconnected(NodeId),
    /// A request for the status.
    Status(oneshot::Sender<Replica>),
    /// A request for the metadata of a snapshot at `index`.
    SnapshotMeta {
        /// The last index it covers.
        index: LogIndex,
        /// Where the answer goes.
        reply: oneshot::Sender<Option<SnapshotMeta>>,
    },
    /// End the thread.
    Stop,
}

/// The state that every part of the node sees.
#[derive(Debug)]
pub(crate) struct Shared {
    /// This node.
    pub id: NodeId,
    /// Its part of a handshake; the purpose is replaced.
    pub hello: Hello,
    /// Who belongs to the cluster, and the connections to them.
    pub cluster: watch::Sender<Arc<Cluster>>,
    /// Whether this node may be one that founds the cluster: it began with an empty directory, and joined nobody.
    pub may_found: bool,
    /// The last index of its log when it started.
    pub log_end: LogIndex,
    /// Limits on requests.
    pub limits: Limits,
    /// The newest level that this node applies.
    pub newest_level: Level,
    /// The queue of consensus.
    pub inbox: Arc<ConsensusQueue<ConsensusDriver>>,
    /// Holds reads back until they can be served.
    pub gate: ReadGate,
    /// Measures expensive writes before they are proposed.
    pub preflight: Preflight,
    /// How full the node is.
    pub capacity: Capacity,
    /// The level of the cluster.
    pub level: watch::Sender<Level>,
    /// Users and roles.
    pub access: LiveAccess,
    /// When they changed last, in the log.
    pub access_epoch: watch::Sender<u64>,
    /// Lets users in.
    pub logins: Logins,
    /// What users did.
    pub audit: Audit,
    /// The clients that wait for changes.
    pub watchers: Arc<Watchers>,
    /// Who leads, as far as this node knows.
    pub leadership: watch::Sender<RoleChange>,
    /// When this node last became the leader, by its clock.
    pub leads_since: AtomicU64,
    /// When a leader was heard of.
    pub contact: Contact,
    /// The node's clock.
    pub clock: Clock,
    /// Running, stopping, failed.
    pub lifecycle: Arc<Lifecycle>,
    /// Client requests handed to the leader since the start.
    pub forwarded: AtomicU64,
    /// Batches of peers that were dropped because the queue was full.
    pub dropped_batches: AtomicU64,
    /// Whether the node has recovered everything that it had lost. Until then its state may be older than its answers were.
    pub is_whole: AtomicBool,
    /// What is counted and measured.
    pub metrics: Arc<Metrics>,
    /// What happened within the last second.
    pub figures: ArcSwap<Figures>,
    /// What an operator has to look at.
    pub alarms: Mutex<Alarms>,
    /// Requests that took long.
    pub slow_requests: SlowRequests,
    /// When consensus took its last turn, by the node's clock.
    pub last_turn: AtomicU64,
    /// Refused connections, each reason logged once.
    pub refused: RefusedLog,
    /// Who connects without TLS.
    pub plain_text: Arc<PlainText>,
    /// Whether this node has the same data as the others.
    pub state_checks: Mutex<StateChecks>,
    /// Nodes that are unreachable at their registered addresses.
    pub addresses: Addresses,
    /// What could be better about this node.
    pub advice: ArcSwap<Vec<String>>,
    /// Settings that should be the same on all nodes.
    pub comparable: Vec<(String, String)>,
    /// The settings that may change.
    pub operations: LiveOperations,
}

impl Shared {
    /// The id as it is on the wire.
    pub(crate) const fn node(&self) -> u64 {
        self.id.get()
    }

    /// This node's `Hello` for a connection of `purpose`.
    pub(crate) fn hello(&self, purpose: Purpose) -> Hello {
        Hello { purpose, levels: Some(self.levels()), ..self.hello.clone() }
    }

    /// The levels that this node applies, and the one in force.
    pub(crate) fn levels(&self) -> Levels {
        level::told(self.newest_level, self.gate.applied().level)
    }

    /// The level that a new cluster is raised to.
    pub(crate) fn first_level(&self) -> Level {
        let first = Level::new(self.operations.load().first_level).unwrap_or_default();
        first.min(self.newest_level)
    }

    /// Done once `peer` is known to be removed from the cluster.
    pub(crate) async fn removed(&self, peer: NodeId) {
        let mut cluster = self.cluster.subscribe();
        // An error would mean that the sender is gone, and `self` holds it.
        drop(cluster.wait_for(|cluster| cluster.check_removed(peer).is_err()).await);
    }

    /// Users and roles may have changed: whoever waits has to be looked at again. `news` are the changes, as far as they came
    /// one by one.
    pub(crate) fn access_changed(&self, news: &[(UserId, AccessChange)]) {
        let epoch = self.access.epoch();
        let is_new = self.access_epoch.send_if_modified(|known| {
            let is_new = *known != epoch;
            *known = epoch;
            is_new
        });
        if is_new {
            self.watchers.wake_all();
        }
        let access = self.access.now();
        for (user, change) in news {
            let user = match *user {
                NOBODY => ANONYMOUS,
                SUPERUSER => ROOT,
                id => access.user_by_id(id).map_or("?", |(name, _user)| name),
            };
            // Secrets are not in it.
            let action = format!("{change:?}");
            let (from, outcome) = ("the log", "ok");
            self.audit.note(&Event {
                user,
                from,
                action: &action,
                key: None,
                revision: None,
                outcome,
            });
        }
    }

    /// How long ago this node heard from a leader; zero while it leads.
    pub(crate) fn leader_age(&self) -> Duration {
        if self.leadership.borrow().role == RoleKind::Leader {
            return Duration::ZERO;
        }
        self.clock.now().since(self.contact.last())
    }

    /// For how many milliseconds this node has led, at least 1; 0 if it does not lead.
    pub(crate) fn leads_for_ms(&self) -> u64 {
        if self.leadership.borrow().role != RoleKind::Leader {
            return 0;
        }
        let since = Micros(self.leads_since.load(Ordering::Relaxed));
        u64::try_from(self.clock.now().since(since).as_millis()).map_or(u64::MAX, |ms| ms.max(1))
    }
}

/// Monotonic time since the node's start, including the time that the machine was suspended: the other nodes ran on, and
/// their promises to this one have expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Duration,
}

impl Clock {
    /// A clock that begins now.
    pub(crate) fn start() -> Self {
        Self { start: since_boot() }
    }

    /// The time on it.
    pub(crate) fn now(self) -> Micros {
        let elapsed = since_boot().saturating_sub(self.start);
        Micros(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }

    /// When it will show `time`; `None` if that is beyond what a wait can express.
    pub(crate) fn instant(self, time: Micros) -> Option<Instant> {
        let left = time.since(self.now());
        Instant::now().checked_add(left)
    }
}

/// `CLOCK_MONOTONIC`, and with it `Instant`, stands still while a Linux machine is suspended (`clock_gettime(2)`).
fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}

/// When a leader of the current term was last heard of. At the start: never, which counts from the start.
#[derive(Debug, Default)]
pub(crate) struct Contact(AtomicU64);

impl Contact {
    /// A leader's message was taken at `now`.
    pub(crate) fn heard(&self, now: Micros) {
        self.0.store(now.0, Ordering::Relaxed);
    }

    fn last(&self) -> Micros {
        Micros(self.0.load(Ordering::Relaxed))
    }
}

/// What is known before the first election.
pub(crate) const NO_LEADER: RoleChange =
    RoleChange { role: RoleKind::Follower, term: Term(0), leader: None };

/// Remembers which refusals were logged, so that a stranger that keeps dialling causes one line.
#[derive(Debug, Default)]
pub(crate) struct RefusedLog {
    seen: Mutex<BTreeSet<(String, String)>>,
    count: AtomicU64,
}

/// The most refusals that are remembered. Beyond that all are forgotten, and a line may appear again.
const REFUSALS_REMEMBERED: usize = 1_024;

impl RefusedLog {
    /// Whether this refusal is new and has to be logged. Counts it in any case.
    pub(crate) fn is_new(&self, who: &str, reason: &str) -> bool {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut seen = self.seen.lock();
        if seen.len() >= REFUSALS_REMEMBERED {
            seen.clear();
        }
        seen.insert((who.to_owned(), reason.to_owned()))
    }

    /// Refusals since the start.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

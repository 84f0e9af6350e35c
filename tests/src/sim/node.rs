//! A simulated node: a disk, a clock, and the machines of a replica while it is up.
//!
//! The machines are the server's own; what stands in for threads are queues and "busy until": the log
//! writer and the applier each do one job at a time, consensus handles its inbox when it is woken.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_replica::pipeline::HeldWrites;
use kv_server::identity;
use kv_server::level::Level;
use kv_server::limits::Limits;
use kv_server::replica::{
    self, Applier, ApplyJob, Consensus, ConsensusInput, FetchJob, LogJob, LogReader, LogWriter,
    OpenError, Outputs, Parts, ReplicaConfig, SetAside, SnapshotReceiver, SnapshotSource,
    SpaceWatch, StateReader, StorageConfig,
};
use lsm_store::Executor;
use lsm_store::events::{Event as EngineEvent, EventSink, Listener};
use lsm_store::vfs::MemVfs;
use parking_lot::Mutex;
use raft_core::{
    Compaction, Entry, FetchFor, FetchId, LogIndex, Membership, Micros, NodeId, NodeInfo, Term,
};

use super::etcd::Gateway;
use super::plan::Plan;
use super::snapshots::SnapshotWork;
use super::wait_list::Watches;
use super::world::Event;

/// Where every node keeps its data, each on its own disk.
const DATA_DIR: &str = "/data";

/// New entries are taken only while so much of a disk is free, in bytes: as in the server, several segments of a log.
pub(super) const SPACE_RESERVE: u64 = 16 << 20;

/// Names a caller who waits for a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token(pub u64);

/// A clock that runs at its own rate.
#[derive(Clone, Debug)]
pub struct Clock {
    now: Pace,
    /// How it ran before, since it was set.
    before: Vec<Pace>,
}

/// It showed `local` at the true time `global`, and ran evenly from then on.
#[derive(Clone, Copy, Debug)]
struct Pace {
    rate_permille: u64,
    global: u64,
    local: u64,
}

impl Pace {
    const fn read(&self, now: u64) -> u64 {
        self.local + now.saturating_sub(self.global) * self.rate_permille / 1000
    }
}

impl Clock {
    /// A clock that shows `local` now and runs at `rate_permille` thousandths of true time.
    #[must_use]
    pub const fn new(now: u64, local: u64, rate_permille: u64) -> Self {
        Self { now: Pace { rate_permille, global: now, local }, before: Vec::new() }
    }

    /// What it shows.
    #[must_use]
    pub const fn read(&self, now: u64) -> Micros {
        Micros(self.now.read(now))
    }

    /// The first true time at which it shows at least `local`.
    #[must_use]
    pub fn when(&self, local: Micros) -> u64 {
        let Pace { rate_permille, global, local: shown } = self.now;
        let ahead = local.0.saturating_sub(shown);
        global.saturating_add(ahead.saturating_mul(1000).div_ceil(rate_permille))
    }

    /// Its rate, in thousandths of true time.
    #[must_use]
    pub const fn rate_permille(&self) -> u64 {
        self.now.rate_permille
    }

    /// How much more it showed at one time than at an earlier one; what was before it was set does not count.
    #[must_use]
    pub fn passed(&self, since: u64, upto: u64) -> u64 {
        let paces = || self.before.iter().chain([&self.now]);
        let read = |at: u64| {
            let pace = paces().rev().find(|pace| pace.global <= at).or(paces().next());
            pace.map_or(0, |pace| pace.read(at))
        };
        read(upto).saturating_sub(read(since))
    }

    fn go_on(&mut self, now: u64, local: u64, rate_permille: u64) {
        self.before.push(self.now);
        self.now = Pace { rate_permille, global: now, local };
    }

    /// Shows so much more from now on.
    pub fn jump(&mut self, now: u64, by: u64) {
        self.go_on(now, self.read(now).0 + by, self.now.rate_permille);
    }

    /// Runs at another rate from now on.
    pub fn set_rate(&mut self, now: u64, rate_permille: u64) {
        self.go_on(now, self.read(now).0, rate_permille);
    }
}

/// The machines of a node that is up.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) consensus: Consensus<Token>,
    pub(super) log_writer: LogWriter,
    pub(super) applier: Applier,
    pub(super) log_reader: LogReader,
    pub(super) state_reader: StateReader,
    pub(super) snapshot_source: SnapshotSource,
    pub(super) snapshot_receiver: SnapshotReceiver,
    pub(super) space: SpaceWatch,
    /// It is planned that a full disk is looked at again.
    pub(super) looks_again: bool,
    /// What was damaged, until the node has everything again.
    pub(super) set_aside: SetAside,
    pub(super) damage: DamageHeard,
    pub(super) outputs: Outputs<Token>,
    pub(super) inbox: VecDeque<ConsensusInput<Token>>,
    /// When consensus is to be woken next, if it is.
    pub(super) wake_at: Option<u64>,
    /// When the last report of each of its threads arrives: log writer, applier, log reader, snapshots.
    pub(super) reported_at: [u64; 4],
    pub(super) log_queue: VecDeque<LogJob>,
    pub(super) log_busy: Vec<LogJob>,
    /// Jobs reported as durable that are not: only with a sabotaged driver.
    pub(super) log_owed: Vec<LogJob>,
    pub(super) apply_queue: VecDeque<ApplyJob<Token>>,
    pub(super) apply_busy: Option<ApplyJob<Token>>,
    pub(super) snapshot_queue: VecDeque<SnapshotWork>,
    pub(super) snapshot_busy: bool,
    /// Questions to others about their snapshots, and the last one that is over.
    pub(super) snapshot_questions: u64,
    pub(super) snapshot_answered: u64,
    /// Reads that wait for an index to be applied.
    pub(super) reads: Vec<(LogIndex, Token)>,
    pub(super) watches: Watches,
    pub(super) gateway: Gateway,
    pub(super) held: HeldWrites<Token>,
    /// The time until which the last compaction may still free space.
    pub(super) reclaims_until: u64,
    /// The newest revision it served.
    pub(super) served: u64,
}

/// What an engine says of damaged files, until consensus is told.
#[derive(Clone, Debug, Default)]
pub(super) struct DamageHeard(Arc<Mutex<Vec<String>>>);

impl DamageHeard {
    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Listener for DamageHeard {
    fn on_event(&self, event: &EngineEvent) {
        if let EngineEvent::Damaged { file, offset, detail } = event {
            let reason = format!("{} is damaged at byte {offset}: {detail}", file.display());
            self.0.lock().push(reason);
        }
    }
}

/// What a start found.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) machine: Machine,
    /// The log, from where it begins.
    pub(super) entries: Vec<Entry>,
    /// What was damaged and set aside.
    pub(super) mended: Vec<String>,
}

/// What became of a node, and of what it had synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// An empty disk and an id that was never used: for who joins later.
    Spare,
    /// It is all there.
    Intact,
    /// Something was changed on its disk: perhaps nothing has met it yet, perhaps the node gets it from others.
    Damaged,
    /// The node is out of service for good: what it had synced is lost, or not to be trusted.
    Gone,
    /// It was told that it no longer belongs to the cluster.
    Removed,
}

impl Fate {
    /// Whether the node runs, or may be started.
    pub(super) const fn is_in_service(self) -> bool {
        matches!(self, Self::Intact | Self::Damaged)
    }
}

/// A node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) disk: MemVfs,
    pub(super) clock: Clock,
    /// Rises with every start: what was meant for an earlier one is dropped.
    pub(super) boot: u64,
    pub(super) machine: Option<Machine>,
    /// While it is stopped: what came in meanwhile.
    pub(super) paused: Option<Vec<Event>>,
    /// Times the ordinary latency of the disk.
    pub(super) disk_slowness: u64,
    /// Nothing its disk is asked to do is finished before.
    pub(super) disk_stalled_until: u64,
    /// Added to each sync of its log.
    pub(super) sync_delay: u64,
    /// Its applier finishes nothing before this time.
    pub(super) apply_stalled_until: u64,
    /// In bytes; 0 for none.
    pub(super) quota: u64,
    pub(super) fate: Fate,
    /// The newest level that its program applies.
    pub(super) program: Level,
    /// The level of its state.
    pub(super) level: Level,
    /// Up to where its log was applied when that was seen first.
    pub(super) raised_at: LogIndex,
    /// When its process started.
    pub(super) started_at: u64,
    /// What files that were damaged hold since.
    pub(super) harmed: Vec<Vec<u8>>,
    /// It has set something aside, and may not have everything again.
    pub(super) is_mended: bool,
    /// The start since which it has everything again.
    pub(super) healed_in: u64,
    /// Its disk is an older copy of itself, and it was not started since.
    pub(super) is_old_copy: bool,
    /// In which term it serves reads by lease, and until when by its own clock.
    pub(super) lease: Option<(Term, Micros)>,
    /// Why it did not start, when that was for damage.
    pub(super) refusal: Option<String>,
    /// Calls of its disk that were made to fail before it was started.
    pub(super) faults_at_start: u64,
}

impl Node {
    /// A node with an empty disk that was never started; `fate` says whether it founds the cluster.
    #[must_use]
    pub(super) fn new(position: usize, fate: Fate, seed: u64) -> Self {
        Self {
            id: node_id(position),
            disk: MemVfs::new(seed),
            clock: Clock::new(0, 0, 1000),
            boot: 0,
            machine: None,
            paused: None,
            disk_slowness: 1,
            disk_stalled_until: 0,
            sync_delay: 0,
            apply_stalled_until: 0,
            quota: 0,
            fate,
            program: Level::NEWEST,
            level: Level::ONE,
            raised_at: LogIndex(0),
            started_at: 0,
            harmed: Vec::new(),
            is_mended: false,
            healed_in: 0,
            is_old_copy: false,
            lease: None,
            refusal: None,
            faults_at_start: 0,
        }
    }

    /// Restores the speed and the capacity of the disk.
    pub(super) fn heal_disk(&mut self) {
        (self.disk_slowness, self.sync_delay, self.quota) = (1, 0, 0);
        self.disk.set_capacity(None);
    }

    /// Heals the disk and ends all stalls.
    pub(super) fn heal_storage(&mut self) {
        self.heal_disk();
        (self.disk_stalled_until, self.apply_stalled_until) = (0, 0);
    }

    /// Whether no damaged file is left, under whatever name, but for what was set aside.
    pub(super) fn is_sound(&self) -> bool {
        let set_aside = Path::new(DATA_DIR).join("damaged");
        let is_harmed = |path: &PathBuf| {
            !path.starts_with(&set_aside)
                && self.disk.content(path).is_ok_and(|there| self.harmed.contains(&there))
        };
        self.harmed.is_empty() || !self.disk.files().iter().any(is_harmed)
    }

    /// Whether a call of its disk was made to fail since it was started, or its disk is or was damaged: it may stop
    /// then, and say that it cannot read or write. A read of a damaged file may end after that file was replaced.
    pub(super) fn disk_has_failed(&self) -> bool {
        self.has_fired() || self.fate != Fate::Intact || self.healed_in == self.boot
    }

    /// Whether a call of its disk was made to fail since it was started.
    pub(super) fn has_fired(&self) -> bool {
        self.disk.faults_fired() > self.faults_at_start
    }

    /// Opens the replica on the node's disk.
    ///
    /// # Errors
    /// Why it does not start.
    pub(super) fn open(&self, plan: &Plan, seed: u64, now: u64) -> Result<Opened, OpenError> {
        let vfs = Arc::new(self.disk.clone());
        let damage = DamageHeard::default();
        let events = EventSink::new(Arc::new(damage.clone()));
        let config = config(self.id, plan, self.program, events);
        let (dir, inline) = (Path::new(DATA_DIR), Executor::Inline);
        let parts = replica::open(vfs, dir, &config, inline, seed, self.clock.read(now))?;
        let Parts { consensus, log_writer, applier, log_reader, state_reader, .. } = parts;
        let Parts { snapshot_source, snapshot_receiver, space, set_aside, report, .. } = parts;
        if !report.mended.is_empty() {
            // It was said of what is set aside.
            damage.take();
        }
        let last = consensus.status().last_index;
        let entries = read_log(&log_reader, last);
        let watches = Watches::new(state_reader.applied().revision);
        let machine = Machine {
            consensus,
            log_writer,
            applier,
            log_reader,
            state_reader,
            snapshot_source,
            snapshot_receiver,
            space,
            looks_again: false,
            set_aside,
            damage,
            outputs: Outputs::new(),
            inbox: VecDeque::new(),
            wake_at: None,
            reported_at: [0; 4],
            log_queue: VecDeque::new(),
            log_busy: Vec::new(),
            log_owed: Vec::new(),
            apply_queue: VecDeque::new(),
            apply_busy: None,
            snapshot_queue: VecDeque::new(),
            snapshot_busy: false,
            snapshot_questions: 0,
            snapshot_answered: 0,
            reads: Vec::new(),
            watches,
            gateway: Gateway::default(),
            held: HeldWrites::default(),
            reclaims_until: 0,
            served: 0,
        };
        Ok(Opened { machine, entries, mended: report.mended })
    }
}

/// The id of the node at a position.
///
/// # Panics
/// Never: positions are counted from 0, ids from 1.
#[must_use]
pub fn node_id(position: usize) -> NodeId {
    NodeId::new(position as u64 + 1).expect("a position plus one is not 0")
}

/// The position of a node.
#[must_use]
pub fn position(id: NodeId) -> usize {
    usize::try_from(id.get() - 1).unwrap_or(usize::MAX)
}

/// Who does not found the cluster joins it, and knows nobody at first.
fn config(node_id: NodeId, plan: &Plan, program: Level, events: EventSink) -> ReplicaConfig {
    let founding = founding(plan.nodes);
    ReplicaConfig {
        progress: Arc::default(),
        node_id,
        cluster_id: identity::cluster_id(&founding),
        initial_membership: match founding.contains(node_id) {
            true => founding,
            false => Membership::unknown(),
        },
        // As the server has it: what is damaged comes again from the others, in tables if need be. The usual window is
        // longer than any log here.
        raft: raft_core::Config {
            quarantine: true,
            compaction: plan.raft.compaction.or_else(|| Some(Compaction::default())),
            ..plan.raft.clone()
        },
        limits: Limits::default(),
        history: plan.history,
        newest_level: program,
        storage: StorageConfig {
            log_segment_bytes: plan.log_segment_bytes,
            memtable_bytes: plan.memtable_bytes,
            block_cache_bytes: 1 << 20,
            replay_chunk_bytes: 4 << 10,
            flush_log_bytes: plan.flush_log_bytes,
            space_reserve_bytes: SPACE_RESERVE,
            events,
            ..StorageConfig::default()
        },
    }
}

/// Where a node is reached; it may move.
pub(super) fn node_info(id: NodeId, moves: u64) -> NodeInfo {
    NodeInfo {
        peer_addr: format!("node-{id}-{moves}:4331"),
        client_addr: format!("node-{id}-{moves}:3331"),
        storage_id: None,
    }
}

/// The membership that a cluster of so many nodes begins with.
pub(super) fn founding(nodes: usize) -> Membership {
    let founder = |position| (node_id(position), node_info(node_id(position), 0));
    Membership::of_voters((0..nodes).map(founder).collect()).expect("a plan has at least one node")
}

/// The whole log as it is on disk, for the checkers: from where it begins.
fn read_log(reader: &LogReader, last: LogIndex) -> Vec<Entry> {
    let read = |lo: u64, max_bytes| {
        let (id, purpose, lo) = (FetchId(0), FetchFor::Apply, LogIndex(lo));
        reader.handle(FetchJob { id, purpose, lo, hi: last, max_bytes }).result
    };
    // What is there has no gaps.
    let (mut next, mut first_known) = (1, last.0 + 1);
    while next < first_known {
        let middle = next.midpoint(first_known);
        match read(middle, 0) {
            Ok(_) => first_known = middle,
            Err(_) => next = middle + 1,
        }
    }
    let mut entries: Vec<Entry> = Vec::new();
    while next <= last.0 {
        match read(next, usize::MAX) {
            Ok(fetched) if !fetched.is_empty() => entries.extend(fetched.iter().cloned()),
            Ok(_) | Err(_) => break,
        }
        next = entries.last().map_or(next, |entry| entry.pos.index.0 + 1);
    }
    entries
}

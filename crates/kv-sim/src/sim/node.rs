//! A simulated node: a disk, a clock and, while it runs, the components of a replica.
//!
//! The components are the server's own. Queues and latencies stand in for threads: the log writer and the applier each
//! execute one job at a time, and consensus handles its inbox when it is woken.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_replica::pipeline::HeldWrites;
use kv_replica::{
    Consensus, OpenError, OpenOptions, Outputs, Parts, Repairer, ReplicaConfig, ReplicaInput,
    SetAside, SnapshotReceiver, SnapshotSource, Space, SpaceWatch, StorageConfig, open_repairable,
};
use kv_state::jobs::ApplyJob;
use kv_state::level::Level;
use kv_state::limits::Limits;
use kv_state::{Applier, StateReader, identity};
use kv_types::Revision;
use lsm_store::Executor;
use lsm_store::vfs::MemVfs;
use raft_core::{
    Compaction, Entry, FetchFor, FetchId, LogIndex, Membership, Micros, NodeId, NodeInfo, Term,
};
use raft_log::{FetchDone, FetchJob, LogJob, LogReader, LogWriter};

use super::event::Event;
use super::plan::Plan;
use super::snapshots::SnapshotWork;

/// The data directory of every node, each on its own disk.
const DATA_DIR: &str = "/data";

/// The free bytes that a disk needs to accept new entries: several log segments, as in the server.
pub(super) const SPACE_RESERVE: u64 = 16 << 20;

/// The identifier of a request that waits at a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token(pub u64);

/// A clock that runs at its own rate.
#[derive(Clone, Debug)]
pub struct Clock {
    now: Segment,
    /// The earlier segments, since the clock was created.
    before: Vec<Segment>,
}

/// A linear segment of a clock, which showed `local` at the true time `global`.
#[derive(Clone, Copy, Debug)]
struct Segment {
    rate_permille: u64,
    global: u64,
    local: u64,
}

impl Segment {
    const fn read(&self, now: u64) -> u64 {
        self.local + now.saturating_sub(self.global) * self.rate_permille / 1000
    }
}

impl Clock {
    /// Creates a clock that shows `local` now and runs at `rate_permille` thousandths of true time.
    #[must_use]
    pub const fn new(now: u64, local: u64, rate_permille: u64) -> Self {
        Self { now: Segment { rate_permille, global: now, local }, before: Vec::new() }
    }

    /// Returns the local time.
    #[must_use]
    pub const fn read(&self, now: u64) -> Micros {
        Micros(self.now.read(now))
    }

    /// Returns the first true time at which the clock shows at least `local`.
    #[must_use]
    pub fn when(&self, local: Micros) -> u64 {
        let Segment { rate_permille, global, local: shown } = self.now;
        let ahead = local.0.saturating_sub(shown);
        global.saturating_add(ahead.saturating_mul(1000).div_ceil(rate_permille))
    }

    /// Returns the rate, in thousandths of true time.
    #[must_use]
    pub const fn rate_permille(&self) -> u64 {
        self.now.rate_permille
    }

    /// Returns the local time that elapsed between two true times. Time before the clock was created does not count.
    #[must_use]
    pub fn passed(&self, since: u64, upto: u64) -> u64 {
        let segments = || self.before.iter().chain([&self.now]);
        let read = |at: u64| {
            let pace = segments().rev().find(|pace| pace.global <= at).or(segments().next());
            pace.map_or(0, |pace| pace.read(at))
        };
        read(upto).saturating_sub(read(since))
    }

    fn start_segment(&mut self, now: u64, local: u64, rate_permille: u64) {
        self.before.push(self.now);
        self.now = Segment { rate_permille, global: now, local };
    }

    /// Moves the clock forward.
    pub fn jump(&mut self, now: u64, by: u64) {
        self.start_segment(now, self.read(now).0 + by, self.now.rate_permille);
    }

    /// Changes the rate from now on.
    pub fn set_rate(&mut self, now: u64, rate_permille: u64) {
        self.start_segment(now, self.read(now).0, rate_permille);
    }
}

/// The components of a running node.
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
    /// The last measurement, if the disk was full.
    pub(super) full_disk: Option<Space>,
    /// Whether another measurement of a full disk is scheduled.
    pub(super) is_recheck_scheduled: bool,
    /// The damaged files, kept until the node has recovered.
    pub(super) set_aside: SetAside,
    pub(super) repairer: Repairer,
    pub(super) is_repair_scheduled: bool,
    /// The index up to which consensus has given up its entries. The disk keeps them until their whole segment can go.
    pub(super) compacted: LogIndex,
    pub(super) outputs: Outputs<Token>,
    pub(super) inbox: VecDeque<ReplicaInput<Token>>,
    /// The time of the next wakeup of consensus.
    pub(super) wake_at: Option<u64>,
    /// The arrival time of the last report of each thread: log writer, applier, log reader, snapshots.
    pub(super) reported_at: [u64; 4],
    pub(super) log_queue: VecDeque<LogJob>,
    pub(super) log_busy: Vec<LogJob>,
    /// Jobs that a sabotaged driver has reported as durable but not written.
    pub(super) log_owed: Vec<LogJob>,
    pub(super) apply_queue: VecDeque<ApplyJob<Token>>,
    pub(super) apply_busy: bool,
    pub(super) snapshot_queue: VecDeque<SnapshotWork>,
    pub(super) snapshot_busy: bool,
    /// The number of snapshot requests sent, and the last one that has completed.
    pub(super) snapshot_requests: u64,
    pub(super) snapshot_answered: u64,
    /// Reads that wait for an index to be applied.
    pub(super) reads: Vec<(LogIndex, Token)>,
    pub(super) held: HeldWrites<Token>,
    /// The time until which the last compaction may still free space.
    pub(super) reclaims_until: u64,
    /// The newest revision it served.
    pub(super) served: Revision,
}

impl Machine {
    /// Returns the index before the first entry that this node would send to another.
    pub(super) fn log_base(&self) -> LogIndex {
        first_index(&self.log_reader, self.consensus.status().durable_index)
            .prev()
            .max(self.compacted)
    }
}

/// The result of starting a node.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) machine: Machine,
    /// The log, from its first retained entry.
    pub(super) entries: Vec<Entry>,
    /// The damage that was found and set aside.
    pub(super) repaired: Vec<String>,
}

/// The condition of a node and of its synced data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lifecycle {
    /// An empty disk and an unused id, for a node that joins later.
    Spare,
    /// All synced data is present.
    Intact,
    /// The disk was corrupted. The node may not have noticed yet, or may be repairing it from its peers.
    Damaged,
    /// Permanently out of service: the synced data is lost or untrustworthy.
    Gone,
    /// Removed from the cluster, and aware of it.
    Removed,
}

impl Lifecycle {
    /// Returns whether the node runs or may be started.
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
    /// Incremented on every start and stop, so that events for an earlier process are dropped.
    pub(super) boot: u64,
    pub(super) machine: Option<Machine>,
    /// The events that are deferred while the node is paused.
    pub(super) paused: Option<Vec<Event>>,
    /// The factor on the latency of the disk.
    pub(super) disk_slowness: u64,
    /// The disk completes nothing before this time.
    pub(super) disk_stalled_until: u64,
    /// Added to each sync of its log.
    pub(super) sync_delay: u64,
    /// Its applier finishes nothing before this time.
    pub(super) apply_stalled_until: u64,
    /// In bytes; 0 for none.
    pub(super) quota: u64,
    pub(super) lifecycle: Lifecycle,
    /// The newest feature level that its release supports.
    pub(super) program: Level,
    /// The feature level of its state.
    pub(super) level: Level,
    /// The applied index at which that level was first seen.
    pub(super) raised_at: LogIndex,
    /// The start time of its process.
    pub(super) started_at: u64,
    /// The contents of the files that were corrupted.
    pub(super) corrupted: Vec<Vec<u8>>,
    /// The contents of the tables that were corrupted. They leave its log and its vote intact.
    pub(super) rotten: Vec<Vec<u8>>,
    /// Whether it has set damaged files aside and may not have recovered yet.
    pub(super) is_repaired: bool,
    /// The boot in which it recovered.
    pub(super) healed_in: u64,
    /// Whether its disk was replaced with an older copy since its last start.
    pub(super) is_old_copy: bool,
    /// The term and the local expiry time of its read lease.
    pub(super) lease: Option<(Term, Micros)>,
    /// The damage for which it refused to start.
    pub(super) refusal: Option<String>,
    /// The number of disk faults injected before its last start.
    pub(super) faults_at_start: u64,
}

impl Node {
    /// Creates a node with an empty disk. `lifecycle` determines whether it is a bootstrap member.
    #[must_use]
    pub(super) fn new(position: usize, lifecycle: Lifecycle, seed: u64) -> Self {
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
            lifecycle,
            program: Level::NEWEST,
            level: Level::ONE,
            raised_at: LogIndex(0),
            started_at: 0,
            corrupted: Vec::new(),
            rotten: Vec::new(),
            is_repaired: false,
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

    /// Returns whether no corrupted file is left under any name, except those set aside.
    pub(super) fn is_healthy(&self) -> bool {
        !self.has_file(&self.corrupted, |path| {
            !path.starts_with(Path::new(DATA_DIR).join("damaged"))
        })
    }

    /// Records that the table at `path` was corrupted.
    pub(super) fn record_rot(&mut self, path: &Path) {
        self.rotten.extend(self.disk.content(path));
    }

    /// Returns whether a corrupted table is left anywhere on the disk.
    pub(super) fn is_rotten(&self) -> bool {
        self.has_file(&self.rotten, |_path| true)
    }

    /// Returns whether a corrupted table is left in the engine.
    pub(super) fn has_rotten_table(&self) -> bool {
        self.has_file(&self.rotten, is_table)
    }

    fn has_file(&self, contents: &[Vec<u8>], is_counted: impl Fn(&Path) -> bool) -> bool {
        let has_one = |path: &PathBuf| {
            is_counted(path) && self.disk.content(path).is_ok_and(|there| contents.contains(&there))
        };
        !contents.is_empty() && self.disk.files().iter().any(has_one)
    }

    /// Returns whether the node may halt with a storage error: a disk fault was injected since its start, or its disk
    /// is or was damaged. A read of a damaged file may complete after that file was replaced.
    pub(super) fn disk_has_failed(&self) -> bool {
        self.has_fired()
            || self.lifecycle != Lifecycle::Intact
            || self.healed_in == self.boot
            || !self.rotten.is_empty()
    }

    /// Returns whether a disk fault was injected since the node started.
    pub(super) fn has_fired(&self) -> bool {
        self.disk.faults_fired() > self.faults_at_start
    }

    /// Opens the replica on the node's disk.
    ///
    /// # Errors
    /// Returns the reason why it cannot start.
    pub(super) fn open(&self, plan: &Plan, seed: u64, now: u64) -> Result<Opened, OpenError> {
        let vfs = Arc::new(self.disk.clone());
        let config = config(self.id, plan, self.program);
        let options = OpenOptions::plain(Executor::Inline, seed, self.clock.read(now));
        let (parts, repairer) = open_repairable(vfs, Path::new(DATA_DIR), &config, options)?;
        let Parts { consensus, log_writer, applier, log_reader, state_reader, .. } = parts;
        let Parts { snapshot_source, snapshot_receiver, space, set_aside, report, .. } = parts;
        let last = consensus.status().last_index;
        let entries = read_log(&log_reader, last);
        let machine = Machine {
            consensus,
            log_writer,
            applier,
            log_reader,
            state_reader,
            snapshot_source,
            snapshot_receiver,
            space,
            full_disk: None,
            is_recheck_scheduled: false,
            set_aside,
            repairer,
            is_repair_scheduled: false,
            compacted: LogIndex(0),
            outputs: Outputs::new(),
            inbox: VecDeque::new(),
            wake_at: None,
            reported_at: [0; 4],
            log_queue: VecDeque::new(),
            log_busy: Vec::new(),
            log_owed: Vec::new(),
            apply_queue: VecDeque::new(),
            apply_busy: false,
            snapshot_queue: VecDeque::new(),
            snapshot_busy: false,
            snapshot_requests: 0,
            snapshot_answered: 0,
            reads: Vec::new(),
            held: HeldWrites::default(),
            reclaims_until: 0,
            served: Revision::ZERO,
        };
        Ok(Opened { machine, entries, repaired: report.mended })
    }
}

/// Returns whether `path` is a table or blob file of a node's engine.
pub(super) fn is_table(path: &Path) -> bool {
    path.parent() == Some(&Path::new(DATA_DIR).join("store/sst"))
}

/// Returns the id of the node at a position.
///
/// # Panics
/// Never: positions are counted from 0, ids from 1.
#[must_use]
pub fn node_id(position: usize) -> NodeId {
    NodeId::new(position as u64 + 1).expect("a position plus one is not 0")
}

/// Returns the position of a node.
#[must_use]
pub fn position(id: NodeId) -> usize {
    usize::try_from(id.get() - 1).unwrap_or(usize::MAX)
}

/// Returns a node's configuration. A node that joins later starts without a membership.
fn config(node_id: NodeId, plan: &Plan, program: Level) -> ReplicaConfig {
    let bootstrap = bootstrap(plan.nodes);
    ReplicaConfig {
        progress: Arc::default(),
        node_id,
        cluster_id: identity::cluster_id(&bootstrap),
        initial_membership: match bootstrap.contains(node_id) {
            true => bootstrap,
            false => Membership::unknown(),
        },
        // As in the server, damaged data is restored from peers, by snapshot if necessary. The default compaction
        // window is longer than any simulated log.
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
            ..StorageConfig::default()
        },
    }
}

/// Returns the addresses of a node after `moves` address changes.
pub(super) fn node_info(id: NodeId, moves: u64) -> NodeInfo {
    NodeInfo {
        peer_addr: format!("node-{id}-{moves}:4331"),
        client_addr: format!("node-{id}-{moves}:3331"),
        storage_id: None,
    }
}

/// Returns the bootstrap membership.
pub(super) fn bootstrap(nodes: usize) -> Membership {
    let initial_member = |position| (node_id(position), node_info(node_id(position), 0));
    Membership::of_voters((0..nodes).map(initial_member).collect())
        .expect("a plan has at least one node")
}

fn fetch(reader: &LogReader, lo: u64, hi: LogIndex, max_bytes: usize) -> FetchDone {
    let (id, purpose, lo) = (FetchId(0), FetchFor::Apply, LogIndex(lo));
    reader.handle(FetchJob { id, purpose, lo, hi, max_bytes })
}

/// Returns the first index of a log that ends at `last`. The log has no gaps, so it can be bisected.
fn first_index(reader: &LogReader, last: LogIndex) -> LogIndex {
    let (mut next, mut first_known) = (1, last.0 + 1);
    while next < first_known {
        let middle = next.midpoint(first_known);
        match fetch(reader, middle, last, 0).result {
            Ok(_) => first_known = middle,
            Err(_) => next = middle + 1,
        }
    }
    LogIndex(next)
}

/// Reads all retained entries from disk, for the checkers.
fn read_log(reader: &LogReader, last: LogIndex) -> Vec<Entry> {
    let mut next = first_index(reader, last).0;
    let mut entries: Vec<Entry> = Vec::new();
    while next <= last.0 {
        match fetch(reader, next, last, usize::MAX).result {
            Ok(fetched) if !fetched.is_empty() => entries.extend(fetched.iter().cloned()),
            Ok(_) | Err(_) => break,
        }
        next = entries.last().map_or(next, |entry| entry.pos.index.0 + 1);
    }
    entries
}

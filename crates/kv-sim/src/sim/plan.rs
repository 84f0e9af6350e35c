//! The plan of a run: everything that a seed decides in advance.
//!
//! Each run enables only some kinds of faults, and has its own sizes, latencies and workload (swarm testing, Groce et
//! al. 2012): enabling everything at once hides the bugs that need calm periods.

use std::time::Duration;

use kv_replica::HistoryConfig;
use kv_state::level::Level;

use super::decisions::{Feature, Withheld, fault_number, task_number};
use super::network::{LinkQuality, Spread};
use super::random::Random;
use super::storage::Drill;

/// Kinds of faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultKind {
    /// A node loses power: unsynced data may be lost, torn or reordered.
    Crash,
    /// A node loses power in the middle of a later write to its disk.
    CrashInWrite,
    /// All nodes lose power at once.
    CrashAll,
    /// The leader loses power.
    CrashLeader,
    /// A node is paused for a while; its queues are kept and its clock keeps running.
    Pause,
    /// The leader is paused for a while.
    PauseLeader,
    /// The nodes are split into two groups.
    Partition,
    /// The leader is cut off from all other nodes.
    IsolateLeader,
    /// One link is cut in one direction.
    CutOneWay,
    /// All links from one node, or to it, are cut.
    Deaf,
    /// Messages are lost and late for a while, on all links or on those of one node.
    BadNetwork,
    /// Links buffer their messages for a while, then deliver all of them.
    Clog,
    /// A sync or a write fails; the node halts and restarts.
    SyncFails,
    /// A disk is slow for a while.
    SlowDisk,
    /// A disk is almost full for a while.
    FullDisk,
    /// A disk completes nothing for a while.
    DiskStalls,
    /// The leader's disk completes nothing for a while.
    LeaderDiskStalls,
    /// A clock runs faster or slower.
    ClockRate,
    /// A clock jumps ahead, as after a suspension.
    ClockJump,
    /// All clocks jump ahead.
    AllClocksJump,
    /// Bits flip in synced data.
    BitsFlip,
    /// A sector of one file is written over a sector of another.
    MisdirectedWrite,
    /// A disk is lost with everything on it.
    Wipe,
    /// Bits flip in the tables of one or several nodes.
    TablesRot,
    /// Responses to the leader are delayed while its own messages are lost.
    AnswersHeld,
    /// The leader's messages are lost, and its connections close.
    LeaderUnheard,
    /// A node receives a message from a non-member.
    NonMember,
    /// A node applies nothing for a while, but still writes its log.
    ApplyStalls,
    /// The leader applies nothing for a while.
    LeaderApplyStalls,
    /// No node applies anything for a while, as during a large delete.
    AllAppliesStall,
    /// Log syncs are equally slow on all nodes for a while.
    AllDisksSlow,
    /// All nodes are at or over their quota for a while.
    Quota,
}

impl FaultKind {
    /// The faults that preserve synced data.
    pub const RECOVERABLE: [Self; 20] = [
        Self::Crash,
        Self::CrashInWrite,
        Self::CrashAll,
        Self::CrashLeader,
        Self::Pause,
        Self::PauseLeader,
        Self::Partition,
        Self::IsolateLeader,
        Self::CutOneWay,
        Self::Deaf,
        Self::BadNetwork,
        Self::Clog,
        Self::SyncFails,
        Self::SlowDisk,
        Self::FullDisk,
        Self::DiskStalls,
        Self::LeaderDiskStalls,
        Self::ClockRate,
        Self::ClockJump,
        Self::AllClocksJump,
    ];

    /// The faults that destroy synced data.
    pub const DESTRUCTIVE: [Self; 4] =
        [Self::BitsFlip, Self::MisdirectedWrite, Self::Wipe, Self::TablesRot];
}

/// A scheduled fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannedFault {
    /// The time in microseconds after faults begin.
    pub at: u64,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The seed for its target, duration and other details.
    pub seed: u64,
}

/// The kind of an operator task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskKind {
    /// A learner, or else a new node, is promoted to voter.
    Join,
    /// A new node joins as a learner.
    Learn,
    /// A voter becomes a learner.
    Demote,
    /// A member leaves.
    Leave,
    /// A new node replaces a member, preferably a lost one.
    Replace,
    /// Several of these at once.
    Several,
    /// A member changes its address.
    Move,
    /// Leadership is transferred to a given node, or to any.
    Transfer,
    /// The feature level is raised.
    Raise,
}

impl TaskKind {
    /// The kinds for single-release runs. Those that add voters appear twice, to make them more likely.
    pub const ALL: [Self; 11] = [
        Self::Join,
        Self::Join,
        Self::Learn,
        Self::Demote,
        Self::Leave,
        Self::Replace,
        Self::Replace,
        Self::Several,
        Self::Several,
        Self::Move,
        Self::Transfer,
    ];
}

/// A scheduled operator task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannedTask {
    /// The time in microseconds after faults begin.
    pub at: u64,
    /// The kind of task.
    pub kind: TaskKind,
    /// The seed for its targets and its timeout.
    pub seed: u64,
}

/// The bounds on the total number of client operations.
const OPERATIONS_MIN: u64 = 650;
const OPERATIONS_MAX: u64 = 1_100;

/// The retention settings: the whole history of a run, or a short one by count or by time.
const HISTORIES: [HistoryConfig; 4] = [
    HistoryConfig { revisions: 100_000, time: Duration::ZERO },
    HistoryConfig { revisions: 100_000, time: Duration::ZERO },
    HistoryConfig { revisions: 30, time: Duration::ZERO },
    HistoryConfig { revisions: 30, time: Duration::from_secs(1) },
];

/// The maximum clock drift, per thousand.
pub const CLOCK_DRIFT_MAX: u32 = 100;

/// A span of durations in microseconds, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// The shortest.
    pub min: u64,
    /// The longest.
    pub max: u64,
}

impl Span {
    /// Draws a duration from the span.
    pub fn draw(self, random: &mut Random) -> u64 {
        random.between(self.min, self.max)
    }
}

/// The weights of the kinds of client operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mix {
    /// Plain puts.
    pub put: u64,
    /// Puts with a condition.
    pub put_if: u64,
    /// Deletes, some with a condition.
    pub delete: u64,
    /// Deletes of a range.
    pub delete_range: u64,
    /// Linearizable reads of a key.
    pub get: u64,
    /// Stale reads of a key.
    pub get_stale: u64,
    /// Reads of a key at an older revision.
    pub get_old: u64,
    /// Linearizable reads of a range.
    pub range: u64,
    /// Transactions.
    pub transaction: u64,
    /// Compactions of history.
    pub compact: u64,
    /// Leases: granted, kept alive, revoked.
    pub lease: u64,
    /// Puts that can keep a value or a lease.
    pub update: u64,
    /// Ordered transactions.
    pub ordered: u64,
    /// Imports and raised revisions.
    pub migration: u64,
    /// Whether two further clients use leases with chosen ids, to which the others attach keys.
    pub chosen_leases: bool,
}

/// Everything that a seed decides in advance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The number of bootstrap members.
    pub nodes: usize,
    /// Nodes that may join it later.
    pub spares: usize,
    /// The operator never reduces the voters below this number.
    pub voters_min: usize,
    /// Clients.
    pub clients: usize,
    /// Additional clients that take a lock.
    pub lockers: usize,
    /// The number of watchers.
    pub watchers: usize,
    /// The maximum number of operations in flight per client.
    pub lanes: usize,
    /// Operations of each client.
    pub operations: u64,
    /// The number of keys, small so that clients conflict.
    pub keys: u64,
    /// The mix of operations.
    pub mix: Mix,
    /// Clients without a session, per thousand.
    pub without_session: u64,
    /// The maximum size of a value in bytes.
    pub value_bytes_max: u64,
    /// The pause between two operations of a lane.
    pub think: Span,
    /// The timeout of one attempt.
    pub attempt_timeout: Span,
    /// The timeout of an operation, including retries.
    pub operation_timeout: Span,
    /// The quality of a link without a fault.
    pub network: LinkQuality,
    /// Links with their own quality: sender, receiver, quality.
    pub odd_links: Vec<(usize, usize, LinkQuality)>,
    /// A node whose links are limited, and their bandwidth in bytes per second.
    pub slow_link: Option<(usize, u64)>,
    /// The quality of a link during [`FaultKind::BadNetwork`].
    pub bad_network: LinkQuality,
    /// One append and sync of the log.
    pub log_latency: Span,
    /// One run of the applier.
    pub apply_latency: Span,
    /// One fetch of old entries.
    pub fetch_latency: Span,
    /// The maximum size of a snapshot chunk in bytes.
    pub snapshot_piece: u32,
    /// The delay from the end of a job to its report to consensus.
    pub report_latency: Span,
    /// The delay from a new input to the wakeup of consensus.
    pub consensus_latency: Span,
    /// Consensus handles only a part of its inbox, per thousand.
    pub partial_inbox: u64,
    /// `flush` is called between two inputs, per thousand.
    pub flush_between: u64,
    /// The log writer takes only a part of its queue, per thousand.
    pub partial_log_batch: u64,
    /// The length of the fault phase, in microseconds.
    pub fault_time: u64,
    /// The duration of a fault.
    pub fault_length: Span,
    /// The faults, in chronological order.
    pub faults: Vec<PlannedFault>,
    /// The operator tasks, in chronological order.
    pub tasks: Vec<PlannedTask>,
    /// The feature levels of the releases that nodes may run. If empty, all run the current release.
    pub releases: Vec<Level>,
    /// Whether a user's permissions are granted and revoked.
    pub has_guests: bool,
    /// Whether the commands of the divergence check are proposed.
    pub has_audits: bool,
    /// The fault that is injected at the end of the quiet phase.
    pub drill: Option<Drill>,
    /// How often a node notices a broken connection to a peer, per thousand.
    pub breaks_noticed: u64,
    /// Limits of consensus.
    pub raft: raft_core::Config,
    /// The retention of history.
    pub history: HistoryConfig,
    /// Size of a segment of the log in bytes.
    pub log_segment_bytes: u64,
    /// Size of a memtable in bytes.
    pub memtable_bytes: usize,
    /// The engine is flushed when the unflushed log reaches this many bytes.
    pub flush_log_bytes: u64,
}

impl Plan {
    /// Returns a plan without faults, with a good network and ordinary disks.
    #[must_use]
    pub fn calm(nodes: usize) -> Self {
        Self {
            nodes,
            spares: 0,
            voters_min: 1,
            clients: 2,
            lockers: 0,
            watchers: 1,
            lanes: 1,
            operations: 30,
            keys: 3,
            mix: Mix {
                put: 4,
                put_if: 2,
                delete: 1,
                delete_range: 0,
                get: 4,
                get_stale: 1,
                get_old: 0,
                range: 1,
                transaction: 1,
                compact: 0,
                lease: 0,
                update: 0,
                ordered: 0,
                migration: 0,
                chosen_leases: false,
            },
            without_session: 0,
            value_bytes_max: 64,
            think: Span { min: 100, max: 20_000 },
            attempt_timeout: Span { min: 400_000, max: 400_000 },
            operation_timeout: Span { min: 5_000_000, max: 5_000_000 },
            network: LinkQuality::CALM,
            odd_links: Vec::new(),
            bad_network: LinkQuality::CALM,
            log_latency: Span { min: 200, max: 2_000 },
            apply_latency: Span { min: 10, max: 200 },
            fetch_latency: Span { min: 50, max: 500 },
            snapshot_piece: 1 << 20,
            report_latency: Span { min: 1, max: 20 },
            consensus_latency: Span { min: 1, max: 20 },
            partial_inbox: 0,
            flush_between: 0,
            partial_log_batch: 0,
            fault_time: 2_000_000,
            fault_length: Span { min: 500_000, max: 500_000 },
            faults: Vec::new(),
            tasks: Vec::new(),
            releases: Vec::new(),
            has_guests: false,
            has_audits: false,
            drill: None,
            slow_link: None,
            breaks_noticed: 0,
            raft: raft_core::Config::default(),
            history: HistoryConfig::default(),
            log_segment_bytes: 1 << 20,
            memtable_bytes: 1 << 20,
            flush_log_bytes: 256 << 20,
        }
    }

    /// Draws the plan of a seed, without the withheld decisions. `random` is the generator of that seed.
    #[must_use]
    pub fn of_seed(seed: u64, random: &mut Random, withheld: &Withheld) -> Self {
        let mut plan = Self::draw(random, withheld);
        plan.mix_releases(seed, withheld);
        plan.add_non_members(seed);
        plan.invite_guests(seed);
        plan.add_newer_commands(seed, withheld);
        plan.add_storage_faults(seed, withheld);
        plan.add_slow_link(seed, withheld);
        plan
    }

    /// Returns the number of clients of all kinds.
    #[must_use]
    pub const fn all_clients(&self) -> usize {
        self.clients + self.lockers + if self.mix.chosen_leases { 2 } else { 0 }
    }

    fn draw(random: &mut Random, withheld: &Withheld) -> Self {
        let spares = *random.pick(&[0, 0, 0, 1, 2, 3, 4, 4]);
        let nodes = match spares {
            0 | 1 => *random.pick(&[3, 3, 3, 4, 4, 5]),
            _ => *random.pick(&[1, 2, 3, 3, 3, 4, 5]),
        };
        let network = Self::draw_link(random);
        let odd_links = Self::draw_odd_links(random, nodes + spares);
        let bad_network = LinkQuality { lost: 300, doubled: 100, late: 50, ..network };
        let slow_disk = random.chance(200);
        let fault_time = random.between(5_000_000, 12_000_000);
        let faults = Self::draw_faults(random, fault_time);
        let tasks = Self::draw_tasks(random, fault_time, spares);
        let clients = random.between(2, 5);
        let lockers = *random.pick(&[0, 0, 2, 3]);
        let lanes = *random.pick(&[1, 2, 4, 8]);
        let total = random.between(OPERATIONS_MIN, OPERATIONS_MAX);
        // Spread the operations over the run instead of finishing them at its start.
        let busy = fault_time * *random.pick(&[2, 5, 8]) / 10;
        let think_max = 2 * busy * clients * lanes / total;
        let compaction = Self::draw_compaction(random);
        let cut = compaction.is_some();
        let leases = random.chance(400).then_some(raft_core::Leases {
            max_drift_ppm: CLOCK_DRIFT_MAX * 1_000,
            margin: Duration::from_millis(1),
        });
        let mut plan = Self {
            nodes,
            spares,
            voters_min: *random.pick(&[1, 2, 3, 3]),
            clients: usize::try_from(clients).unwrap_or(2),
            lockers: usize::try_from(lockers).unwrap_or(0),
            watchers: *random.pick(&[0, 1, 2, 3]),
            lanes: usize::try_from(lanes).unwrap_or(1),
            operations: total.div_ceil(clients + lockers),
            keys: random.between(1, 12),
            mix: Mix {
                put: random.between(1, 6),
                put_if: random.between(0, 4),
                delete: random.between(0, 2),
                delete_range: random.between(0, 1),
                get: random.between(1, 6),
                get_stale: random.between(0, 2),
                get_old: random.between(0, 1),
                range: random.between(0, 2),
                transaction: *random.pick(&[0, 1, 3, 6]),
                compact: *random.pick(&[0, 0, 1]),
                lease: *random.pick(&[0, 1, 2]),
                update: 0,
                ordered: 0,
                migration: 0,
                chosen_leases: false,
            },
            without_session: *random.pick(&[0, 0, 300]),
            // The largest values go to blob files.
            value_bytes_max: *random.pick(&[16, 64, 1500]),
            think: Span { min: 100, max: think_max.max(1_000) },
            attempt_timeout: Span { min: 150_000, max: 700_000 },
            operation_timeout: Span { min: 500_000, max: *random.pick(&[2_000_000, 8_000_000]) },
            network,
            odd_links,
            bad_network,
            log_latency: Span { min: 100, max: if slow_disk { 60_000 } else { 4_000 } },
            apply_latency: Span { min: 10, max: *random.pick(&[300, 300, 20_000]) },
            fetch_latency: Span { min: 50, max: *random.pick(&[1_000, 100_000]) },
            snapshot_piece: *random.pick(&[700, 4 << 10, 1 << 20]),
            report_latency: Span { min: 1, max: *random.pick(&[50, 5_000]) },
            consensus_latency: Span { min: 1, max: *random.pick(&[30, 3_000]) },
            partial_inbox: *random.pick(&[0, 100, 500]),
            flush_between: *random.pick(&[0, 100, 500]),
            partial_log_batch: *random.pick(&[0, 100, 500]),
            fault_time,
            fault_length: Span { min: 20_000, max: *random.pick(&[400_000, 1_500_000]) },
            faults,
            tasks,
            releases: Vec::new(),
            has_guests: false,
            has_audits: false,
            drill: None,
            slow_link: None,
            breaks_noticed: *random.pick(&[0, 500, 1_000]),
            raft: raft_core::Config { compaction, leases, ..Self::draw_raft(random) },
            history: *random.pick(&HISTORIES),
            log_segment_bytes: *random.pick(if cut { &[16 << 10] } else { &[16 << 10, 1 << 20] }),
            memtable_bytes: *random.pick(&[4 << 10, 64 << 10, 1 << 20]),
            flush_log_bytes: *random.pick(if cut {
                &[4 << 10, 16 << 10]
            } else {
                &[32 << 10, 256 << 20]
            }),
        };
        plan.withhold(withheld);
        plan
    }

    /// Returns the decision numbers of all faults and operator tasks.
    #[must_use]
    pub fn event_numbers(&self) -> Vec<u32> {
        let faults = (0..).zip(&self.faults).map(|(number, _)| fault_number(number));
        faults.chain((0..).zip(&self.tasks).map(|(number, _)| task_number(number))).collect()
    }

    fn withhold(&mut self, withheld: &Withheld) {
        let calm = Self::calm(self.nodes);
        for feature in Feature::ALL.into_iter().filter(|&feature| withheld.feature(feature)) {
            let network = &mut self.network;
            match feature {
                Feature::Lost => network.lost = 0,
                Feature::Doubled => network.doubled = 0,
                Feature::Late => network.late = 0,
                Feature::Delay => {
                    network.delay_max = calm.network.delay_max;
                    network.spread = Spread::Even;
                }
                Feature::OddLinks => self.odd_links.clear(),
                Feature::SlowWork => {
                    self.log_latency = calm.log_latency;
                    self.apply_latency = calm.apply_latency;
                    self.fetch_latency = calm.fetch_latency;
                }
                Feature::SlowReports => {
                    self.report_latency = calm.report_latency;
                    self.consensus_latency = calm.consensus_latency;
                }
                Feature::PartialInbox => self.partial_inbox = 0,
                Feature::FlushBetween => self.flush_between = 0,
                Feature::PartialLogBatch => self.partial_log_batch = 0,
                Feature::SmallLimits => {
                    let raft_core::Config { compaction, leases, .. } = self.raft;
                    self.raft = raft_core::Config { compaction, leases, ..calm.raft.clone() };
                }
                Feature::ShortLogs => self.raft.compaction = None,
                Feature::Leases => self.raft.leases = None,
                Feature::SmallFiles => {
                    self.log_segment_bytes = calm.log_segment_bytes;
                    self.memtable_bytes = calm.memtable_bytes;
                    self.flush_log_bytes = calm.flush_log_bytes;
                }
                Feature::Lanes => self.lanes = 1,
                Feature::Locks => self.lockers = 0,
                Feature::Watchers => self.watchers = 0,
                Feature::ShortHistory => self.history = calm.history,
                // These are drawn afterwards; see `of_seed`.
                Feature::Releases
                | Feature::OrderedWrites
                | Feature::ChosenLeases
                | Feature::StorageFaults => {}
            }
        }
    }

    fn draw_link(random: &mut Random) -> LinkQuality {
        let slow = random.chance(200);
        LinkQuality {
            delay_min: 50,
            delay_max: if slow { 20_000 } else { random.between(200, 3_000) },
            spread: *random.pick(&[Spread::Even, Spread::Steady, Spread::LongTail]),
            ordered: random.chance(300),
            lost: *random.pick(&[0, 0, 5, 30]),
            doubled: *random.pick(&[0, 5, 30]),
            late: *random.pick(&[0, 2, 10]),
            late_max: *random.pick(&[100_000, 2_000_000]),
        }
    }

    /// Gives some links their own quality, in half of the runs.
    fn draw_odd_links(random: &mut Random, nodes: usize) -> Vec<(usize, usize, LinkQuality)> {
        let odd = *random.pick(&[0, 0, 200, 700]);
        let mut links = Vec::new();
        for from in 0..nodes {
            for to in (0..nodes).filter(|&to| to != from) {
                if random.chance(odd) {
                    links.push((from, to, Self::draw_link(random)));
                }
            }
        }
        links
    }

    fn draw_faults(random: &mut Random, fault_time: u64) -> Vec<PlannedFault> {
        let mut random = random.branch();
        let mut kinds = random.subset(&FaultKind::RECOVERABLE);
        if random.chance(400) {
            let kind = *random.pick(&FaultKind::DESTRUCTIVE);
            kinds.extend([kind, kind]);
        }
        if random.chance(30) {
            kinds.clear();
        }
        let mut faults = Vec::new();
        let interval = Span { min: 50_000, max: *random.pick(&[500_000, 1_500_000]) };
        let mut at = interval.draw(&mut random);
        while at < fault_time && !kinds.is_empty() {
            let (kind, seed) = (*random.pick(&kinds), random.any());
            faults.push(PlannedFault { at, kind, seed });
            at += interval.draw(&mut random);
        }
        faults
    }

    /// Draws the operator tasks. Without spare nodes, there are only leadership transfers.
    fn draw_tasks(random: &mut Random, fault_time: u64, spares: usize) -> Vec<PlannedTask> {
        let mut random = random.branch();
        let mut kinds = random.subset(&TaskKind::ALL);
        if spares == 0 {
            kinds.retain(|kind| *kind == TaskKind::Transfer);
        } else {
            kinds.push(TaskKind::Join);
        }
        let mut tasks = Vec::new();
        let interval = Span { min: 100_000, max: *random.pick(&[800_000, 3_000_000]) };
        let mut at = interval.draw(&mut random);
        while at < fault_time && !kinds.is_empty() {
            let (kind, seed) = (*random.pick(&kinds), random.any());
            tasks.push(PlannedTask { at, kind, seed });
            at += interval.draw(&mut random);
        }
        tasks
    }

    /// In half of the runs, compacts logs so early that a briefly lagging node needs a snapshot.
    fn draw_compaction(random: &mut Random) -> Option<raft_core::Compaction> {
        random.chance(500).then(|| raft_core::Compaction {
            trailing_entries: *random.pick(&[1, 10, 50]),
            trailing_bytes: *random.pick(&[500, 4 << 10]),
            lag_bytes_max: *random.pick(&[1 << 10, 16 << 10]),
        })
    }

    /// Draws a configuration with the server's timing, and sometimes with limits small enough to be reached.
    fn draw_raft(random: &mut Random) -> raft_core::Config {
        let defaults = raft_core::Config::default();
        if random.chance(400) {
            return defaults;
        }
        raft_core::Config {
            max_append_bytes: *random.pick(&[256, 4 << 10, 1 << 20]),
            max_inflight_messages: *random.pick(&[1, 4, 64]),
            max_inflight_bytes: *random.pick(&[1 << 10, 64 << 10, 8 << 20]),
            max_unapplied_bytes: *random.pick(&[4 << 10, 64 << 20]),
            max_apply_bytes: *random.pick(&[256, 4 << 10, 4 << 20]),
            max_tail_bytes: *random.pick(&[512, 16 << 10, 32 << 20]),
            max_waiting_reads: *random.pick(&[4, 16 << 10]),
            persist_stall: *random.pick(&[defaults.persist_stall, Duration::from_millis(300)]),
            commit_delay: *random.pick(&[Duration::ZERO, Duration::from_millis(2)]),
            ..defaults
        }
    }
}

//! The simulation of a fleet: machines that all run the same command line, and find, join and rejoin their cluster.
//!
//! The main simulation gives every node its id in advance, and retires an id with its disk. Here the machines start empty,
//! and the server's own code discovers the cluster, admits and promotes learners, replaces members, and calls the roll.
//! Machines crash and are cut off at any time, including during the bootstrap. Their disks are wiped, or rolled back to an
//! image of any age, and a stray with a member's name may apply to join (`faults.rs`).
//!
//! | invariant | where |
//! |---|---|
//! | F1 once a cluster has committed an entry, no machine enters another | `Ledger::assigned` |
//! | F2 an empty directory never takes an id that has been used | `Ledger::assigned` |
//! | F3 one leader per term, and one entry per committed index | `Ledger::leads`, `Ledger::applied` |
//! | F4 no node halts, except for its removal, or after a majority was rolled back | `member.rs` |
//! | F5 only a machine that was rolled back finds that it was | `member.rs` |
//! | F6 a stray never gets an assignment | `seeking.rs` |
//! | F7 after healing, every machine is a voter and has every acknowledged write | `Fleet::settle` |

mod faults;
mod ledger;
mod member;
mod seeking;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{self, AssertUnwindSafe};

use kv_node::discovery::{Query, Reply};
use kv_replica::roll_call::{Call, CallOutcome, Marks};
use lsm_store::vfs::MemVfs;
use raft_core::{Envelope, NodeId};

use self::faults::{Image, Sighting};
use self::ledger::Ledger;
use self::member::Member;
use self::seeking::Seeking;
use super::coverage::Counts;
use super::random::Random;
use super::trace::Trace;
use super::{Options, Unfinished, panic_text};

const DATA_DIR: &str = "/data";

/// The length of the fault phase, in microseconds. It is shorter than the time for which a stray has to wait.
const FAULT_TIME: u64 = 25_000_000;
/// The time within which the fleet must have recovered.
const SETTLE_TIME: u64 = 30_000_000;
/// The interval at which members dial their peers, and at which the faults' budget is updated.
const TICK: u64 = 50_000;

/// A machine, which keeps its name and URL whatever happens to its disk.
#[derive(Debug)]
struct Machine {
    /// The position of the listed machine whose name it has, which is its own unless it is the stray.
    named_after: usize,
    disk: MemVfs,
    process: Process,
    /// The serial number of its process, unique in the run.
    boot: u64,
    images: Vec<Image>,
    /// The progress that its disk must have on record for each peer.
    sightings: BTreeMap<NodeId, Sighting>,
    /// Whether it does not count as a voter with all its data.
    is_lost: bool,
    was_rolled_back: bool,
}

#[derive(Debug)]
enum Process {
    Down,
    Seeking(Box<Seeking>),
    Member(Box<Member>),
}

/// A process of a machine. Events for a process that has ended are dropped, as with a broken connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Pid {
    at: usize,
    boot: u64,
}

#[derive(Debug)]
enum Event {
    Start { is_removed: bool },
    BeginRound,
    Query { from: Pid, query: Query },
    Reply { from: usize, reply: Box<Result<Reply, String>> },
    Timer,
    Message(Envelope),
    LogWritten,
    MarksWritten(Marks),
    Call { from: Pid, id: NodeId, call: Call },
    CallEnded { id: NodeId, outcome: CallOutcome },
}

/// The state of a run.
#[derive(Debug)]
struct Fleet {
    random: Random,
    now: u64,
    serial: u64,
    queue: BTreeMap<(u64, u64), (Pid, Event)>,
    /// The listed machines, and then the stray.
    machines: Vec<Machine>,
    listed: usize,
    /// The time until which each direction between two machines is cut.
    cuts: BTreeMap<(usize, usize), u64>,
    /// For each witness and peer: the time since which they have been connected, and the peer's progress at that time.
    contacts: BTreeMap<(usize, usize), (u64, u64, Sighting)>,
    delay_max: u64,
    ledger: Ledger,
    /// The keys whose writes were acknowledged.
    acknowledged: BTreeSet<u64>,
    counts: Counts,
    trace: Trace,
    failure: Option<String>,
    /// Whether a node has halted for good reason. Only an operator can continue from there, so the run ends.
    has_halted: bool,
}

/// Runs the fleet of a seed. Returns its counters and the hash of its trace.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, options: &Options) -> Result<(Counts, u64), Box<Unfinished>> {
    let mut fleet = Fleet::new(seed, options);
    let driven = panic::catch_unwind(AssertUnwindSafe(|| {
        fleet.run_with_faults();
        fleet.settle();
    }));
    if let Err(payload) = driven {
        fleet.fail(format!("panic: {}", panic_text(&*payload)));
    }
    let (tail, trace_hash) = (fleet.trace.tail(), fleet.trace.hash());
    match fleet.failure {
        Some(what) => Err(Box::new(Unfinished { what, tail, trace_hash })),
        None => Ok((fleet.counts, trace_hash)),
    }
}

impl Fleet {
    fn new(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed).branch();
        let listed = *random.pick(&[3, 3, 5]);
        let machine = |at| Machine {
            named_after: if at < listed { at } else { random.index(listed) },
            disk: MemVfs::new(random.any()),
            process: Process::Down,
            boot: 0,
            images: Vec::new(),
            sightings: BTreeMap::new(),
            is_lost: at < listed,
            was_rolled_back: false,
        };
        Self {
            machines: (0..=listed).map(machine).collect(),
            delay_max: *random.pick(&[500, 5_000, 40_000]),
            random,
            now: 0,
            serial: 0,
            queue: BTreeMap::new(),
            listed,
            cuts: BTreeMap::new(),
            contacts: BTreeMap::new(),
            ledger: Ledger::default(),
            acknowledged: BTreeSet::new(),
            counts: Counts::default(),
            trace: Trace::new(options.lines, options.print),
            failure: None,
            has_halted: false,
        }
    }

    const fn is_running(&self) -> bool {
        self.failure.is_none() && !self.has_halted
    }

    fn run_with_faults(&mut self) {
        for at in 0..self.listed {
            let delay = self.random.below(1_500_000);
            self.schedule(delay, self.pid(at), Event::Start { is_removed: false });
        }
        let faults = self.draw_faults();
        let rate = *self.random.pick(&[20, 40, 80]);
        while self.now < FAULT_TIME && self.is_running() {
            if self.random.chance(rate) {
                let fault = *self.random.pick(&faults);
                self.inject(fault);
            }
            if self.random.chance(300) {
                self.write();
            }
            self.tick();
        }
    }

    /// Heals all faults, and checks F7.
    fn settle(&mut self) {
        self.log(|| "everything is well again".to_owned());
        self.cuts.clear();
        self.stop(self.listed);
        for at in 0..self.listed {
            if matches!(self.machines[at].process, Process::Down) {
                self.start(at, false);
            }
        }
        let is_settled = |fleet: &Self| {
            let is_complete = |at: usize| {
                let has_all = |member: &Member| fleet.acknowledged.iter().all(|it| member.has(*it));
                !fleet.machines[at].is_lost
                    && fleet.member(at).is_some_and(|it| fleet.is_recovered(it) && has_all(it))
            };
            (0..fleet.listed).all(is_complete)
        };
        let deadline = self.now + SETTLE_TIME;
        while self.is_running() && !is_settled(self) {
            if self.now >= deadline {
                let states: Vec<String> = (0..self.listed).map(|at| self.describe(at)).collect();
                self.fail(format!("F7: after healing, the fleet does not recover: {states:#?}"));
            }
            self.tick();
        }
    }

    /// Runs the events of one [`TICK`].
    fn tick(&mut self) {
        for at in 0..self.machines.len() {
            self.check_removal(at);
            self.dial(at);
        }
        self.update_budget();
        let end = self.now + TICK;
        while self.is_running()
            && let Some(next) = self.queue.first_entry().filter(|it| it.key().0 <= end)
        {
            let ((due, serial), (pid, event)) = next.remove_entry();
            self.now = due;
            self.trace.event(&[due, serial, pid.boot]);
            self.dispatch(pid, event);
        }
        self.now = end;
    }

    fn dispatch(&mut self, pid: Pid, event: Event) {
        let (at, is_alive) = (pid.at, self.pid(pid.at) == pid);
        match event {
            // The sender of a request learns that it has failed.
            Event::Query { from, query } => self.on_query(pid, from, &query),
            Event::Call { from, id, call } => self.on_call(pid, from, id, call),
            _ if !is_alive => {}
            Event::Start { is_removed } => self.start(at, is_removed),
            Event::BeginRound => self.begin_round(at),
            Event::Reply { from, reply } => self.on_reply(at, from, *reply),
            Event::Timer => self.drive(at),
            Event::Message(envelope) => self.on_message(at, envelope),
            Event::LogWritten => self.on_log_written(at),
            Event::MarksWritten(marks) => self.on_marks_written(at, &marks),
            Event::CallEnded { id, outcome } => self.on_call_ended(at, id, outcome),
        }
    }

    fn schedule(&mut self, delay: u64, pid: Pid, event: Event) {
        self.serial += 1;
        self.queue.insert((self.now + delay, self.serial), (pid, event));
    }

    /// Schedules an event after the delay of a link or a disk.
    fn deliver(&mut self, pid: Pid, event: Event) {
        let delay = self.random.between(50, self.delay_max);
        self.schedule(delay, pid, event);
    }

    fn pid(&self, at: usize) -> Pid {
        Pid { at, boot: self.machines[at].boot }
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|until| self.now < *until)
    }

    fn member(&self, at: usize) -> Option<&Member> {
        match &self.machines[at].process {
            Process::Member(member) => Some(member),
            Process::Down | Process::Seeking(_) => None,
        }
    }

    fn member_mut(&mut self, at: usize) -> Option<&mut Member> {
        match &mut self.machines[at].process {
            Process::Member(member) => Some(member),
            Process::Down | Process::Seeking(_) => None,
        }
    }

    /// Ends the process of a machine.
    fn stop(&mut self, at: usize) {
        self.serial += 1;
        (self.machines[at].process, self.machines[at].boot) = (Process::Down, self.serial);
    }

    fn describe(&self, at: usize) -> String {
        match &self.machines[at].process {
            Process::Down => "down".to_owned(),
            Process::Seeking(seeking) => seeking.awaited.clone(),
            Process::Member(member) => format!("{:?}", member.status()),
        }
    }

    fn log(&mut self, line: impl FnOnce() -> String) {
        self.trace.line(self.now, || format!("fleet: {}", line()));
    }

    fn check(&mut self, checked: Result<(), String>) {
        if let Err(what) = checked {
            self.fail(what);
        }
    }

    fn fail(&mut self, what: String) {
        if self.failure.is_none() {
            self.log(|| format!("FAILED: {what}"));
            self.failure = Some(what);
        }
    }
}

fn name(at: usize) -> String {
    format!("kv-{at}")
}

fn url(at: usize) -> String {
    format!("http://kv-{at}:4331")
}

//! The whole cluster in one thread: many replicas on simulated network, disks and clocks, from one seed.
//!
//! The replicas are the server's own ([`kv_server::replica`]), state machine and engine with them; network,
//! disks, clocks, threads and clients are simulated. A run has two phases. First faults, while clients
//! write and read:
//! * each link has its own delay and spread, loses, repeats, delays and reorders, is cut in one direction
//!   or both, or clogged;
//! * each disk is slow, stalls, is full, fails a sync or a write, loses or tears any part of what was not synced at
//!   a crash; bits flip, a write goes to the wrong place, all of it is lost;
//! * apply stalls, all disks are slow at once, the quota is exceeded (`storage.rs`);
//! * each node crashes, is stopped, has a clock that runs oddly or jumps;
//! * somebody adds nodes with empty disks, promotes, demotes, replaces and removes members, several at once,
//!   and moves leadership (`operator.rs`);
//! * in half of the runs nodes have programs of different releases, get others, and the level is raised (`releases.rs`);
//! * in a quarter of them answers to a leader arrive when another leads, and strangers say what no member would
//!   (`strangers.rs`).
//!
//! In an eighth of them a user's rights come and go (`guests.rs`).
//!
//! Clients put, delete, read, compact history, do transactions and let keys hang on leases; some want a lock
//! ([`crate::workload`]), and some watch (`watchers.rs`). Every kind of command is generated (`commands.rs`).
//!
//! Then quiet (`quiet.rs`): everything is well again, and the cluster has to come back: one leader, lost
//! members replaced, fresh writes and reads, all members equal, nothing acknowledged lost, leases that nobody keeps
//! ended, watchers told everything. Damage has a budget:
//! by every membership that may be in force a minority of the voters may lose what it had synced, since the
//! protocol promises to survive no more. Nodes mend what can be mended, and do not vote until they have.
//!
//! After every step the invariants of the protocol are checked over all nodes ([`checkers`]); every answer
//! is compared with a plain model of the store ([`crate::model`]); at the end the clients' history is checked
//! for linearizability ([`crate::linearizability`]) and their claims of effect against the log.
//!
//! ```text
//! plan ── drawn from the seed ──► world ── events ──► driver    nodes: kv_server::replica on MemVfs
//!                                   │                 clients   requests, retries
//!                                   │                 watchers  changes, from any node
//!                                   │                 operator  members and leaders that are wanted
//!                                   │                 faults    what goes wrong
//!                                   └── every step ─► checkers, model, trace, coverage
//! ```
//!
//! Same seed, same program, same run: the trace's hash is equal (tested). A seed that fails is made small
//! ([`reduce`]) by taking back what it decides ([`decisions`]), and the smaller run replays just as well.
//! [`Sabotage`] breaks the driver or the clients on purpose, `mutation` puts known bugs into the core;
//! each has to be caught. What happened at all is counted ([`coverage`]).

mod calls;
pub mod checkers;
mod claims;
mod clients;
mod commands;
pub mod coverage;
pub mod decisions;
mod disk;
mod driver;
mod etcd;
mod faults;
mod guests;
pub mod mutation;
pub mod network;
pub mod node;
mod operator;
pub mod plan;
mod quiet;
pub mod random;
pub mod reduce;
mod releases;
mod snapshots;
pub mod storage;
mod strangers;
mod tamper;
#[cfg(test)]
mod tests;
pub mod trace;
mod wait_list;
mod watchers;
pub mod world;

use std::fmt;
use std::panic::{self, AssertUnwindSafe};

use raft_rpc::{Condition, Consistency, GetRequest, Request, WriteOperation, WriteRequest};

use self::coverage::Counts;
use self::decisions::Withheld;
use self::plan::Plan;
pub use self::quiet::settle;
use self::random::Random;
use self::world::World;
use crate::linearizability::{self, Violation};

/// What is broken on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sabotage {
    /// Nothing.
    #[default]
    None,
    /// The log writer reports a batch as durable and syncs it only with the next one.
    AcknowledgeWithoutSync,
    /// Linearizable reads are served at once, from whatever the node has applied.
    UnconfirmedReads,
    /// Clients give a repeated write a new number.
    RetryWithNewTag,
    /// Clients take a time-out for a promise that nothing happened.
    DenyUnknown,
    /// One node's applier leaves commands out.
    SkipOneApply,
    /// Transactions do what they are to do if all comparisons hold, whatever holds.
    SkipCompares,
    /// Watchers are not told the last of several changes.
    ChangeLeftOut,
    /// Watchers are told that they know less than they do.
    ChangeToldTwice,
    /// Compaction cancels watches that are waiting for changes.
    CompactionCancelsWatch,
    /// One node reverses the changes within each revision.
    ChangesReordered,
    /// Consensus does not learn that the quota is exceeded.
    QuotaIgnored,
    /// Who keeps a lease alive is told so, and nobody notes it.
    KeepAliveForgotten,
    /// Who holds a lock writes what it protects without comparing the fence.
    UnfencedWrites,
    /// Leaders serve reads by lease, and trust clocks that are far worse than they believe.
    ClocksBeyondDrift,
    /// Writes are logged that the level does not permit yet.
    CommandAboveLevel,
    /// Newer programs do something else with an old command, whatever the level.
    BranchWithoutLevel,
    /// The level is raised though a member is away, or does not know it.
    RaiseWithMemberAway,
    /// `IDENTITY` names a level after everything else is written.
    IdentityLast,
    /// Nodes look only at the beginning of a read whether it is permitted.
    RightsRemembered,
    /// A node that retries for an etcd client forgets that an earlier attempt may have committed.
    RetriesForgotten,
    /// A woken watch resumes one revision too late.
    WakeupSkipsRevision,
    /// Held writes are never released.
    HeldWritesForgotten,
}

impl Sabotage {
    /// What breaks upgrades.
    pub const RELEASES: [Self; 4] = [
        Self::CommandAboveLevel,
        Self::BranchWithoutLevel,
        Self::RaiseWithMemberAway,
        Self::IdentityLast,
    ];
}

/// How to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Which of the seed's decisions are taken back.
    pub withheld: Withheld,
    /// What is broken on purpose.
    pub sabotage: Sabotage,
    /// Whether invariants are checked at every step; without, only clients' histories are.
    pub invariants: bool,
    /// Whether the last lines of the trace are kept.
    pub lines: bool,
    /// Whether every line of the trace is printed.
    pub print: bool,
}

impl Default for Options {
    fn default() -> Self {
        let (sabotage, withheld) = (Sabotage::None, Withheld::default());
        Self { withheld, sabotage, invariants: true, lines: false, print: false }
    }
}

/// What a run was like.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The hash of its trace.
    pub trace_hash: u64,
    /// Events.
    pub events: u64,
    /// Simulated time in microseconds.
    pub simulated: u64,
    /// What happened.
    pub counts: Counts,
    /// What the checker of histories visited.
    pub checked: linearizability::Checked,
}

/// A run in which something did not hold.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// Decisions of the seed that were taken back.
    pub withheld: Withheld,
    /// What did not hold.
    pub what: String,
    /// The last lines of its trace.
    pub tail: Vec<String>,
    /// What kind of run it was.
    pub plan: String,
    /// The hash of its trace.
    pub trace_hash: u64,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, withheld, what, tail, plan, .. } = self;
        writeln!(f, "seed {seed} fails: {what}")?;
        writeln!(f, "the plan: {plan}")?;
        writeln!(f, "the last {} lines of its trace:", tail.len())?;
        for line in tail {
            writeln!(f, "{line}")?;
        }
        let command = "cargo run --profile simulate -p tests --bin simulate -- --trace";
        write!(f, "to see it again: {command} --seed {seed}")?;
        if withheld.is_empty() { Ok(()) } else { write!(f, " --without {withheld}") }
    }
}

impl std::error::Error for Failure {}

/// Runs a seed. A failing one is run a second time, for the lines of its trace.
///
/// # Errors
/// What did not hold.
pub fn run(seed: u64, options: &Options) -> Result<Report, Box<Failure>> {
    match run_once(seed, options) {
        Err(_) if !options.lines => run_once(seed, &Options { lines: true, ..options.clone() }),
        result => result,
    }
}

fn run_once(seed: u64, options: &Options) -> Result<Report, Box<Failure>> {
    let mut random = Random::new(seed);
    let plan = Plan::of_seed(seed, &mut random, &options.withheld);
    let described = format!("{plan:?}");
    let fault_time = plan.fault_time;
    let mut world = World::new(plan, random, options);
    // An assertion of the code that is simulated is a failure like any other.
    let driven = panic::catch_unwind(AssertUnwindSafe(|| {
        world.start_all();
        world.add_clients();
        world.begin_plan();
        // What clients were kept from while there were faults, they do after the last one.
        world.run_until(2 * fault_time, World::clients_are_done);
        settle(&mut world);
    }));
    if let Err(payload) = driven {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no text");
        world.fail(format!("panic: {text}"));
    }
    finish(world).map_err(|failure| {
        let Unfinished { what, tail, trace_hash } = *failure;
        let withheld = options.withheld.clone();
        Box::new(Failure { seed, withheld, what, tail, plan: described, trace_hash })
    })
}

/// What is left of a run that failed.
#[derive(Clone, Debug)]
pub struct Unfinished {
    /// What did not hold.
    pub what: String,
    /// The last lines of its trace.
    pub tail: Vec<String>,
    /// The hash of its trace.
    pub trace_hash: u64,
}

/// Checks the history of a run and sums it up.
///
/// # Errors
/// What did not hold, at any time.
pub fn finish(world: World) -> Result<Report, Box<Unfinished>> {
    let unfinished = |what| {
        let (tail, trace_hash) = (world.trace.tail(), world.trace.hash());
        Box::new(Unfinished { what, tail, trace_hash })
    };
    if let Some(what) = &world.failure {
        return Err(unfinished(what.clone()));
    }
    let checked = match linearizability::check(&world.history) {
        // Too many outcomes are unknown to try them all. With those of the log it is an order that is there or
        // not: if it is, it explains what the clients were told as well.
        Err(Violation::Undecided { .. }) => {
            let informed = world.history.informed(|operation| world.true_outcome(operation));
            linearizability::check(&informed)
        }
        checked => checked,
    };
    let checked =
        checked.map_err(|violation| unfinished(format!("not linearizable: {violation}")))?;
    Ok(Report {
        trace_hash: world.trace.hash(),
        events: world.trace.events(),
        simulated: world.now(),
        counts: world.counts(),
        checked,
    })
}

/// A plain put without a session.
#[must_use]
pub fn put(key: &str, value: &str) -> Request {
    let operation = WriteOperation::Put {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        condition: Condition::Always,
        return_previous: false,
    };
    Request::Write(WriteRequest { tag: None, operation })
}

/// A linearizable read of the newest value.
#[must_use]
pub fn get(key: &str) -> Request {
    Request::Get(GetRequest {
        key: key.to_owned().into(),
        revision: None,
        consistency: Consistency::Linearizable,
    })
}

//! A deterministic simulation of a whole cluster on one thread, with simulated network, disks and clocks.
//!
//! The replicas ([`kv_replica`]), their state machine and their engine are the server's own code.
//! A run has two phases. In the first, faults are injected while
//! clients read and write:
//! * each link has its own delay distribution, loses, duplicates, delays and reorders messages, and is cut in one or
//!   both directions, clogged, or limited in bandwidth (`slow_links.rs`);
//! * each disk is slow, stalls, fills up, fails a sync or a write, and loses or tears unsynced data in a crash; bits
//!   flip, writes are misdirected, and whole disks are lost;
//! * apply stalls, all disks are slow at once, the quota is exceeded (`storage.rs`);
//! * nodes crash and pause, and their clocks drift and jump;
//! * an operator adds, promotes, demotes, replaces and removes members, also several at once, and transfers leadership
//!   (`operator.rs`);
//! * in half of the runs, nodes run different releases and are upgraded, and the feature level is raised
//!   (`releases.rs`);
//! * in a quarter, responses reach a leader after it was replaced, and non-members send messages (`non_members.rs`).
//!
//! In an eighth of the runs, a user's permissions are granted and revoked (`guests.rs`).
//!
//! Clients put, delete, read, compact, run transactions, attach keys to leases and take locks ([`crate::workload`]).
//! Some poll for changes (`watchers.rs`). Every kind of command is generated (`commands.rs`).
//!
//! In the quiet phase (`quiet.rs`) all faults are healed and the cluster must recover: it has one leader, replaces lost
//! members, serves new writes and reads, converges without losing an acknowledged write, expires abandoned leases, and
//! delivers every change to its watchers. Data loss has a budget: in every membership that may be in force, only a
//! minority of the voters may lose synced data, which is all that the protocol tolerates. Damaged nodes repair what
//! they can, and do not vote until they have. Damaged tables are outside the budget (`repair.rs`).
//!
//! The protocol's invariants are checked across all nodes after every step ([`checkers`]), and every response is
//! compared with a model of the store ([`crate::model`]). At the end, the history is checked for linearizability
//! ([`crate::linearizability`]), and the outcomes that clients saw are compared with the log.
//!
//! ```text
//! plan ── drawn from the seed ──► world ── events ──► driver    nodes: kv_replica on MemVfs
//!                                   │                 clients   requests, retries
//!                                   │                 watchers  changes, from any node
//!                                   │                 operator  membership changes, transfers
//!                                   │                 faults    crashes, partitions, damage
//!                                   └── every step ─► checkers, model, trace, coverage
//! ```
//!
//! Each seed then runs a [`fleet`] of machines that start empty, and whose disks are wiped or rolled back to an image, and
//! a cluster with [`lasting`] faults, which must keep serving what it can.
//!
//! A seed determines its run, down to the hash of the trace. A failing seed is minimized ([`reduce`]) by withholding
//! its [`decisions`], and the smaller run replays too. [`Sabotage`] breaks the driver or the clients on purpose, and
//! `mutation` puts known bugs into the core; each must be detected. [`coverage`] counts the events that occurred.

mod calls;
pub mod checkers;
mod claims;
mod clients;
mod commands;
pub mod coverage;
pub mod decisions;
mod disk;
mod driver;
mod event;
mod faults;
pub mod fleet;
mod guests;
pub mod lasting;
mod limits;
mod links;
pub mod mutation;
pub mod network;
pub mod node;
mod non_members;
mod operator;
pub mod plan;
mod quiet;
pub mod random;
pub mod reduce;
mod releases;
mod repair;
mod slow_links;
mod snapshots;
pub mod storage;
mod tamper;
#[cfg(test)]
mod tests;
pub mod trace;
mod watchers;
pub mod world;

use std::any::Any;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};

use kv_types::{Condition, Consistency, GetRequest, Request, WriteOperation, WriteRequest};

use self::coverage::Counts;
use self::decisions::Withheld;
use self::plan::Plan;
pub use self::quiet::settle;
use self::random::Random;
use self::world::World;
use crate::linearizability::{self, Violation};

/// A deliberate bug, which the checks must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sabotage {
    /// No bug.
    #[default]
    None,
    /// The log writer reports a batch as durable and syncs it only with the next one.
    AcknowledgeWithoutSync,
    /// Linearizable reads are served at once from the local state.
    UnconfirmedReads,
    /// Clients retry a write with a new sequence number.
    RetryWithNewTag,
    /// Clients assume that a write that timed out had no effect.
    DenyUnknown,
    /// One node's applier skips commands.
    SkipOneApply,
    /// Transactions always take their success branch.
    SkipCompares,
    /// The last change of a watch response is dropped.
    ChangeDropped,
    /// A watch response reports a position before its last change.
    ChangeDuplicated,
    /// One node reverses the changes within each revision.
    ChangesReordered,
    /// Consensus does not learn that the quota is exceeded.
    QuotaIgnored,
    /// Keep-alives are acknowledged but not recorded.
    KeepAliveForgotten,
    /// Lock holders write without comparing the fencing token.
    UnfencedWrites,
    /// Leaders serve lease reads although clock drift exceeds the configured bound.
    ClocksBeyondDrift,
    /// Newer releases apply an old command differently, at any feature level.
    BranchWithoutLevel,
    /// The feature level is raised although a member is unreachable or does not support it.
    RaiseWithMemberAway,
    /// The feature level is written to `IDENTITY` last.
    IdentityLast,
    /// Nodes check permissions only at the start of a read.
    PermissionsCached,
    /// Held writes are never released.
    HeldWritesForgotten,
}

impl Sabotage {
    /// The bugs that break upgrades.
    pub const RELEASES: [Self; 3] =
        [Self::BranchWithoutLevel, Self::RaiseWithMemberAway, Self::IdentityLast];
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The decisions of the seed that are withheld.
    pub withheld: Withheld,
    /// The deliberate bug.
    pub sabotage: Sabotage,
    /// Whether invariants are checked at every step. Otherwise only the history is checked.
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

/// The summary of a successful run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The hash of its trace.
    pub trace_hash: u64,
    /// The number of events.
    pub events: u64,
    /// Simulated time in microseconds.
    pub simulated: u64,
    /// The event counters.
    pub counts: Counts,
    /// The statistics of the linearizability check.
    pub checked: linearizability::Checked,
}

/// A run that violated an invariant.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// The decisions of the seed that were withheld.
    pub withheld: Withheld,
    /// The violation.
    pub what: String,
    /// The last lines of its trace.
    pub tail: Vec<String>,
    /// The plan of the run.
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
        let command = "cargo run --profile simulate -p kv-sim -- --trace";
        write!(f, "to see it again: {command} --seed {seed}")?;
        if withheld.is_empty() { Ok(()) } else { write!(f, " --without {withheld}") }
    }
}

impl std::error::Error for Failure {}

/// Runs a seed. A failing seed is run again to collect its trace.
///
/// # Errors
/// Returns the first violation.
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
    // A panic in the simulated code counts as a violation.
    let driven = panic::catch_unwind(AssertUnwindSafe(|| {
        world.start_all();
        world.add_clients();
        world.begin_plan();
        // Clients that faults have delayed get time to finish.
        world.run_until(2 * fault_time, World::clients_are_done);
        settle(&mut world);
    }));
    if let Err(payload) = driven {
        world.fail(format!("panic: {}", panic_text(&*payload)));
    }
    let finished = finish(world).and_then(|mut report| {
        // Sabotage is meant for the main run.
        if options.sabotage == Sabotage::None {
            for run in [fleet::run, lasting::run] {
                let (counts, hash) = run(seed, options)?;
                report.counts = report.counts.plus(&counts);
                report.trace_hash = trace::mix(report.trace_hash, hash);
            }
        }
        Ok(report)
    });
    finished.map_err(|failure| {
        let Unfinished { what, tail, trace_hash } = *failure;
        let withheld = options.withheld.clone();
        Box::new(Failure { seed, withheld, what, tail, plan: described, trace_hash })
    })
}

fn panic_text(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no text")
}

/// The violation and trace of a failed run.
#[derive(Clone, Debug)]
pub struct Unfinished {
    /// The violation.
    pub what: String,
    /// The last lines of its trace.
    pub tail: Vec<String>,
    /// The hash of its trace.
    pub trace_hash: u64,
}

/// Checks the history of a run and summarizes it.
///
/// # Errors
/// Returns the first violation of the run.
pub fn finish(world: World) -> Result<Report, Box<Unfinished>> {
    let unfinished = |what| {
        let (tail, trace_hash) = (world.trace.tail(), world.trace.hash());
        Box::new(Unfinished { what, tail, trace_hash })
    };
    if let Some(what) = &world.failure {
        return Err(unfinished(what.clone()));
    }
    let checked = match linearizability::check(&world.history) {
        // There are too many unknown outcomes to search. Take them from the log: a linearization with these outcomes
        // also explains the responses that clients saw.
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

/// Returns an unconditional put without a session.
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

/// Returns a linearizable read of the newest value.
#[must_use]
pub fn get(key: &str) -> Request {
    Request::Get(GetRequest {
        key: key.to_owned().into(),
        revision: None,
        consistency: Consistency::Linearizable,
    })
}

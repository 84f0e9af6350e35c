//! Availability while faults last.
//!
//! The rest of the simulation requires progress only once its faults have healed. Here, a healthy cluster gets a few faults
//! that stay, while reads, renewals and writes arrive at a steady rate. `faults.rs` works out what the cluster can still
//! provide, and after a grace period every such request must succeed promptly, at its first attempt:
//! * L16: if the nodes without a fault are a quorum, they serve reads, renewals and writes.
//! * L17: if the leader has no fault and a quorum responds, it serves reads and renewals, even if nothing can commit.
//! * L18: if all links are slow, some writes succeed, few of them after their timeout, and the leader stays.
//!
//! The invariants are checked meanwhile, and other clients grant, renew and revoke leases.

mod faults;
mod samples;

use std::panic::{self, AssertUnwindSafe};

use kv_state::level::Level;
use kv_types::{LeaseId, Request, Response, WriteOperation, WriteRequest};

use self::faults::{Faults, Forecast};
pub(super) use self::samples::Samples;
use self::samples::{Kind, Sample};
use super::coverage::Counts;
use super::plan::{Plan, Span};
use super::quiet::check_equal;
use super::random::Random;
use super::world::World;
use super::{Options, Unfinished, panic_text};

/// In microseconds.
const SECOND: u64 = 1_000_000;

/// The time between two faults. If two followers fail during the same write, no reachable node knows its outcome, and
/// reads have to fail.
const STAGGER: Span = Span { min: SECOND / 2, max: 2 * SECOND };

/// The time in which the cluster must adapt to the last fault.
const GRACE: u64 = 8 * SECOND;

/// The time for which service is checked.
const WINDOW: u64 = 3 * SECOND;

/// The time within which a request must succeed.
const PROMPT: u64 = SECOND;

/// The timeout of a request, which bounds its latency on slow links.
const TIMEOUT: u64 = 4 * SECOND;

/// The TTL of the lease that is renewed: longer than a run, since a lease cannot be extended while nothing commits.
const TTL_MS: u64 = 60_000;

/// Holds the faults of a seed. Returns the counters and the hash of the trace.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, options: &Options) -> Result<(Counts, u64), Box<Unfinished>> {
    let mut random = Random::new(seed ^ 0x4c41_5354_494e_4721);
    let mut world = World::new(draw_plan(&mut random), random.branch(), options);
    let driven = panic::catch_unwind(AssertUnwindSafe(|| world.hold_faults(&mut random)));
    let checked = driven.unwrap_or_else(|it| Err(format!("panic: {}", panic_text(&*it))));
    world.check(checked);
    let (tail, trace_hash) = (world.trace.tail(), world.trace.hash());
    // The other counters measure the coverage of the main run.
    let Counts { served_by_quorum, served_without_commits, served_over_slow_links, .. } =
        world.counts;
    let counts = Counts {
        served_by_quorum,
        served_without_commits,
        served_over_slow_links,
        ..Counts::default()
    };
    match world.failure {
        Some(what) => Err(Box::new(Unfinished { what, tail, trace_hash })),
        None => Ok((counts, trace_hash)),
    }
}

fn draw_plan(random: &mut Random) -> Plan {
    let mut plan = Plan::calm(*random.pick(&[3, 3, 3, 5]));
    (plan.clients, plan.watchers, plan.operations) = (0, 0, u64::MAX);
    plan.mix.chosen_leases = true;
    plan.releases = vec![Level::NEWEST];
    plan.fault_time = GRACE;
    plan.attempt_timeout = Span { min: SECOND, max: TIMEOUT };
    plan.breaks_noticed = *random.pick(&[0, 1_000]);
    // As over TCP. Reordering would pass for loss, and restart the replication to a follower.
    plan.network.ordered = true;
    plan
}

impl World {
    fn hold_faults(&mut self, random: &mut Random) -> Result<(), String> {
        let (leader, lease) = self.prepare().ok_or("L1: a cluster without faults does not form")?;
        let faults = Faults::draw(random, self.nodes.len(), leader);
        self.add_clients();
        self.samples = Samples::new(lease, faults.serving());
        let pauses = Vec::from_iter(faults.iter().map(|_| STAGGER.draw(random)));
        let end = self.now + pauses.iter().sum::<u64>() + GRACE + WINDOW + TIMEOUT;
        let terms = self.checkers.terms_led();
        for (&(node, fault), pause) in faults.iter().zip(pauses) {
            self.sample_for(pause);
            self.inject(node, fault, end);
        }
        self.sample_for(GRACE);
        let first = self.samples.sent().len();
        self.sample_for(WINDOW);
        let window = first..self.samples.sent().len();
        self.sample_for(TIMEOUT);

        let elections = self.checkers.terms_led() - terms;
        let window = self.samples.sent().get(window).unwrap_or_default().to_vec();
        self.check_service(faults.forecast(), &window, elections)
            .map_err(|what| format!("{what}; node {leader} led before the faults {faults}"))?;

        (0..self.nodes.len()).for_each(|node| self.network.set_bandwidth(node, None));
        self.heal();
        self.stop_clients();
        check_equal(self);
        Ok(())
    }

    /// Starts the cluster at the newest level. Returns its leader and a new lease.
    fn prepare(&mut self) -> Option<(usize, LeaseId)> {
        self.start_all();
        self.begin_plan();
        let is_raised = |world: &Self| world.nodes.iter().all(|it| it.level == Level::NEWEST);
        self.run_until(GRACE, is_raised).then_some(())?;
        let (leader, operation) = (self.leader()?, WriteOperation::GrantLease { ttl_ms: TTL_MS });
        let grant = Request::Write(WriteRequest { tag: None, operation });
        match self.ask(leader, &grant, PROMPT)? {
            Ok(Response::Lease { lease, .. }) => Some((leader, lease)),
            Ok(_) | Err(_) => None,
        }
    }

    fn check_service(
        &mut self,
        forecast: Forecast,
        window: &[Sample],
        elections: u64,
    ) -> Result<(), String> {
        match forecast {
            Forecast::Everything => {
                self.counts.served_by_quorum += 1;
                require_prompt("L16", window.iter())
            }
            Forecast::ReadsAt(leader) => {
                self.counts.served_without_commits += 1;
                let is_due = |it: &&Sample| it.node == leader && it.kind != Kind::Write;
                require_prompt("L17", window.iter().filter(is_due))
            }
            Forecast::SomeWrites => {
                self.counts.served_over_slow_links += 1;
                let writes_within = |limit| {
                    window.iter().filter(|it| it.kind == Kind::Write && it.took(limit)).count()
                };
                let written = writes_within(TIMEOUT);
                let late = writes_within(u64::MAX) - written;
                if written <= 3 * late || elections > 0 {
                    return Err(format!(
                        "L18: {written} writes succeed and {late} commit too late, after {elections} elections"
                    ));
                }
                Ok(())
            }
            Forecast::Nothing => Ok(()),
        }
    }
}

fn require_prompt<'a>(
    rule: &str,
    mut samples: impl Iterator<Item = &'a Sample>,
) -> Result<(), String> {
    samples.find(|it| !it.took(PROMPT)).map_or(Ok(()), |late| Err(format!("{rule}: {late}")))
}

//! A seeded search for bugs in whole nodes.
//!
//! A seed determines a [`Plan`], the value of every [`Threshold`], and the schedule. Clients of both protocols then work while
//! faults strike. A run fails by panicking, either in an assertion of the product or in one of these checks:
//!
//! | check | module |
//! |---|---|
//! | the history is linearizable | `traffic` |
//! | a watch gets exactly the changes of its keys, and its progress on request | `watches`, `ledger` |
//! | pages, counts and caches match the keys at their revision, which is as recent as requested | `listings`, `ledger` |
//! | a lease lasts for its TTL after each renewal, and then ends | `leases` |
//! | a lock has one holder, and an increment counts once | `locks`, `counter` |
//! | a forbidden request is denied, and only a faulty one is rejected | `permissions`, `rejections` |
//! | a tenant that floods, scans, leaks connections or stops reading disturbs no other | `tenant` |
//! | a call that is dropped or not polled holds up no other, and an awaited watch has started | `careless` |
//! | a session keeps its registration, and its lock is neither shared nor left blocked, wherever its calls are dropped | `service` |
//! | the changes of a typed watch and of a cache add up to the keys at their revision | `followers` |
//! | a switch happens completely or not at all, and like a preferred leader fails no request | `sites` |
//! | members come and go, an upgrade finishes only with all nodes, and an image catches up | `changes` |
//! | after a takeover, every acknowledged write is present or listed as lost, and all nodes end up in one cluster | `takeover` |
//! | once the old site is fenced and a TTL has passed, no lock has two holders, and none is blocked | `holders` |
//! | an unused token expires | `tokens` |
//! | no request fails without a fault, and no election occurs without an event | `world` |
//! | each node serves again, all converge, and leases, memory, connections, tasks and the usage of limits return to their starting values | `accounts` |

mod accounts;
mod careless;
mod changes;
mod counter;
mod etcd;
mod faults;
mod followers;
mod holders;
mod leases;
mod ledger;
mod listings;
mod locks;
mod permissions;
mod plan;
mod rejections;
mod service;
mod sites;
mod takeover;
mod tenant;
mod tokens;
mod traffic;
mod translate;
mod watches;
mod world;

use std::{collections::BTreeMap, time::Duration};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use kv_runtime::{scheduled, simulation::fingerprint};
use kv_sim::linearizability;
use kv_types::Threshold;
use tokio::time::timeout;

pub use self::plan::Plan;
use self::{
    plan::Disturbance,
    world::{Phase, World},
};
use crate::cluster::Cluster;

/// The time after which the clients count as stuck.
const ROUND_MAX: Duration = Duration::from_secs(300);

/// The result of a run that has passed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// How often each kind of event has occurred.
    pub counts: BTreeMap<&'static str, u64>,
    /// The digest of the schedule.
    pub fingerprint: u64,
}

/// Runs one seed.
///
/// # Panics
/// If it finds a bug.
#[must_use]
pub fn run(seed: u64) -> Report {
    let plan = Plan::draw(seed);
    Threshold::vary(Some(seed));
    let report = plan.setup().seed(seed).run(async |cluster| explore(cluster, plan).await);
    Threshold::vary(None);
    report
}

async fn explore(cluster: &Cluster, plan: Plan) -> Report {
    let tasks = cluster.ids().into_iter().map(|id| cluster.process(id).tasks()).max();
    let world = &World::prepare(cluster, plan).await;
    if plan.is_named {
        world.count("clusters with names");
    }
    if plan.has_sites {
        sites::prepare(world).await;
    }
    // They outlive the rounds, so that their sessions and tokens age.
    let mut callers = Vec::from_iter((0..plan.callers).map(|id| traffic::Caller::new(world, id)));
    for round in 0..plan.rounds {
        if round > 0 {
            tokens::check_expiry(world, faults::skip_weeks(world)).await;
        }
        timeout(ROUND_MAX, run_round(world, round, &mut callers))
            .await
            .expect("the clients finish");
    }
    drop(callers);
    linearizability::check(&world.history.borrow())
        .unwrap_or_else(|violation| panic!("{violation}"));
    accounts::check(world, tasks.expect("there is a node")).await;
    if plan.has_sites {
        sites::check(world).await;
    }
    if plan.disturbance == Disturbance::None && plan.rounds == 1 {
        let log: String = cluster.ids().into_iter().map(|id| cluster.log(id)).collect();
        let error = log.lines().find(|line| line.starts_with("ERROR"));
        assert_eq!(error, None, "a healthy node has logged an error");
    }
    // The only survivor might have the damage.
    if plan.has_takeover && !world.counts.borrow().contains_key("damaged tables") {
        timeout(ROUND_MAX, takeover::run(world)).await.expect("the takeover ends");
    }
    Report { counts: world.counts.take(), fingerprint: fingerprint() }
}

async fn run_round(world: &World<'_>, round: u32, callers: &mut [traffic::Caller]) {
    let (plan, elections) = (world.plan, world.elections());
    world.phase.send_replace(Phase::Busy);
    let mut writers =
        vec![faults::inflict(world).boxed_local(), traffic::compact(world).boxed_local()];
    writers.extend(callers.iter_mut().map(|caller| caller.run(world).boxed_local()));
    writers.extend((0..plan.bulk_writers).map(|_| traffic::write_bulk(world).boxed_local()));
    writers.extend([leases::hold(world).boxed_local(), leases::keep(world).boxed_local()]);
    writers.extend(plan.has_starved_threads.then(|| faults::starve_threads(world).boxed_local()));
    writers.extend(plan.has_counter.then(|| counter::contend(world, round).boxed_local()));
    writers.extend(plan.has_users.then(|| permissions::trespass(world).boxed_local()));
    writers.extend(plan.has_lock.then(|| locks::contend(world).boxed_local()));
    writers.extend(plan.has_tenant.then(|| tenant::misbehave(world).boxed_local()));
    writers.extend(plan.is_careless.then(|| careless::run(world).boxed_local()));
    writers.extend(plan.has_service.then(|| service::run(world).boxed_local()));
    let writing = async {
        run_all(writers).await;
        world.phase.send_replace(Phase::Written(traffic::write_all_keys(world).await));
    };
    let watching = run_all((0..plan.watchers).map(|_| watches::watch(world)));
    let following = run_all(plan.has_service.then(|| followers::follow(world)));
    let (observed, listings, followed, ()) =
        tokio::join!(watching, scheduled(listings::list(world)), following, writing);
    listings
        .iter()
        .chain(followed.iter().flatten())
        .for_each(|listing| world.ledger().check_listing(listing));
    observed.iter().flatten().for_each(|watch| world.ledger().check(watch));
    world.check_elections(elections);
}

async fn run_all<F: Future>(actors: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    FuturesUnordered::from_iter(actors.into_iter().map(scheduled)).collect().await
}

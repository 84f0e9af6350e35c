//! The events that disturb a run. Each undoes itself.

use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use kv_runtime::simulation::BLOCKING_POOL;
use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, OpSet};
use tokio::time::{Instant, advance, sleep};

use super::{
    changes,
    plan::{Changes, Disturbance},
    sites,
    world::{Phase, Restart, World, random, up_to},
};
use crate::{cluster::until, network::CLIENTS};

const SECOND: Duration = Duration::from_secs(1);
const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The longest times for which a starved thread runs, and waits.
const TIME_SLICE: Duration = Duration::from_millis(1);
const STARVATION: Duration = Duration::from_millis(80);
/// The only node whose files are damaged, so that the others can repair it.
const DAMAGED: u64 = 1;
/// The threads that may wait for a disk.
const THREADS: [&str; 7] =
    ["kv-apply", "kv-read", "kv-read-scan", "kv-fetch", "kv-snapshot", "kv-marks", BLOCKING_POOL];

/// Disturbs the cluster for the time of a round, and then ends the busy phase.
pub(super) async fn inflict(world: &World<'_>) {
    let end = Instant::now() + world.plan.round_time;
    match world.plan.disturbance {
        Disturbance::None => sleep(world.plan.round_time).await,
        Disturbance::Maintenance if world.plan.has_sites => {
            repeat(end, async || sites::switch(world).await).await
        }
        Disturbance::Maintenance => repeat(end, async || maintain(world).await).await,
        Disturbance::Faults if world.plan.changes == Some(Changes::Images) => {
            repeat(end, async || changes::restore_image(world).await).await
        }
        Disturbance::Faults => {
            let switches =
                world.plan.has_sites.then(|| repeat(end, async || sites::switch(world).await));
            tokio::join!(
                repeat(end, async || strike_node(world).await),
                repeat(end, async || strike_network(world).await),
                OptionFuture::from(switches)
            );
        }
    }
    revive(world).await;
    world.phase.send_replace(Phase::Healed);
}

/// Lets the threads that read and apply run only now and then, as on a busy machine. That excuses no failure.
///
/// Their work otherwise takes no time, so other tasks would hardly ever see it half done.
pub(super) async fn starve_threads(world: &World<'_>) {
    let starve = async |threads: &'static str| {
        while world.is_busy_after(TIME_SLICE).await {
            let processes = world.cluster.ids().into_iter().map(|id| world.cluster.process(id));
            let _pauses = Vec::from_iter(processes.map(|it| it.pause(Some(threads))));
            sleep(up_to(STARVATION)).await;
        }
    };
    world.count("rounds with starved threads");
    join_all(["kv-apply", "kv-read", "kv-read-scan", BLOCKING_POOL].map(starve)).await;
}

async fn repeat(end: Instant, event: impl AsyncFn()) {
    sleep(up_to(SECOND)).await;
    while Instant::now() < end {
        event().await;
        sleep(up_to(2 * SECOND)).await;
    }
}

pub(super) fn announce(world: &World<'_>, event: &'static str, node: u64) {
    tracing::info!(node, "EVENT: {event}");
    world.count(event);
}

/// Always picks the same follower, so that the other nodes remain a healthy majority.
async fn maintain(world: &World<'_>) {
    let id = world.cluster.leader().await % world.plan.nodes + 1;
    match random().below(3) {
        0 => restart(world, id, 4 * SECOND).await,
        1 => pause(world, id, None, SECOND).await,
        _ => pause(world, id, Some(*random().pick(&THREADS)), SECOND).await,
    }
}

async fn stop(world: &World<'_>, id: u64) {
    if let Err(failure) = world.cluster.try_stop(id).await {
        let is_damaged = id == DAMAGED && world.counts.borrow().contains_key("damaged tables");
        assert!(is_damaged && failure.is_mended_by_restart(), "node {id} has failed: {failure}");
    }
}

/// Restarts a node that has stopped for a repair, as `kv-server run` does. No founder may stop for another reason.
pub(super) async fn revive(world: &World<'_>) {
    for id in world.cluster.ids().into_iter().filter(|id| *id <= world.plan.nodes) {
        if world.cluster.parts(id).local.lifecycle.failure().is_some() {
            restart(world, id, Duration::ZERO).await;
        }
    }
}

pub(super) async fn restart(world: &World<'_>, id: u64, longest: Duration) {
    announce(world, "restarts", id);
    world.restarts.borrow_mut().push(Restart { node: id, began: Instant::now(), ended: None });
    stop(world, id).await;
    sleep(up_to(longest)).await;
    world.cluster.restart(id).await;
    world.restarts.borrow_mut().last_mut().expect("it has begun").ended = Some(Instant::now());
}

async fn pause(world: &World<'_>, id: u64, threads: Option<&'static str>, longest: Duration) {
    announce(world, if threads.is_some() { "paused threads" } else { "paused nodes" }, id);
    let (_pause, time) = (world.cluster.process(id).pause(threads), up_to(longest));
    tracing::info!(threads, ?time);
    sleep(time).await;
}

/// Picks a node, with a preference for the leader.
pub(super) fn victim(world: &World<'_>) -> u64 {
    let leader =
        world.cluster.ids().into_iter().find(|id| world.cluster.parts(*id).consensus.is_leader());
    leader.filter(|_| random().chance(400)).unwrap_or_else(|| random().between(1, world.plan.nodes))
}

async fn strike_node(world: &World<'_>) {
    revive(world).await;
    match world.plan.changes.filter(|_| random().chance(500)) {
        Some(Changes::Members) => return changes::add_and_remove(world).await,
        Some(Changes::Releases) => return changes::upgrade(world).await,
        Some(Changes::Images) | None => {}
    }
    let (cluster, id) = (world.cluster, victim(world));
    match random().below(13) {
        0 | 1 => crash(world, &[id]).await,
        2 => crash(world, &cluster.ids()).await,
        3 => restart(world, id, SECOND).await,
        4 => pause(world, id, None, 2 * SECOND).await,
        5 => pause(world, id, Some(*random().pick(&THREADS)), 2 * SECOND).await,
        6 => {
            announce(world, "stalled disks", id);
            let _stall = cluster.disk(id).stall();
            sleep(up_to(3 * SECOND)).await;
        }
        7 => {
            announce(world, "clock jumps", id);
            cluster.process(id).set_clock_ahead(up_to(WEEK));
            sleep(up_to(2 * SECOND)).await;
            cluster.process(id).set_clock_ahead(Duration::ZERO);
        }
        8 => fail_syncs(world, id).await,
        9 => {
            announce(world, "full disks", id);
            let files = cluster.disk(id).files;
            files.set_capacity(Some(files.used() + (1 << 20)));
            sleep(up_to(2 * SECOND)).await;
            files.set_capacity(None);
            // The node notices that, and tells the leader.
            sleep(SECOND).await;
        }
        10 if world.plan.nodes > 1 => damage_table(world).await,
        // Over full links, a learner never makes up for what it has missed.
        11 if world.plan.nodes > 1 && world.plan.bulk_writers == 0 && !world.plan.has_sites => {
            demote(world, id).await
        }
        _ => {
            announce(world, "leadership transfers", id);
            // A partition may prevent it.
            drop(world.root().with_timeout(SECOND).cluster().transfer_leadership(Some(id)).await);
        }
    }
}

/// Makes a voter a learner for a while.
async fn demote(world: &World<'_>, id: u64) {
    let members = world.root().cluster();
    // The leader refuses it if the remaining voters are not healthy.
    if members.demote(id).await.is_ok() {
        announce(world, "demotions", id);
    }
    sleep(up_to(2 * SECOND)).await;
    let members = world.root().with_timeout(2 * SECOND).cluster();
    until("the learner is promoted", async || {
        revive(world).await;
        members.promote(id).await.is_ok()
    })
    .await;
}

pub(super) async fn crash(world: &World<'_>, ids: &[u64]) {
    let cluster = world.cluster;
    for &id in ids {
        if random().chance(500) {
            announce(world, "kills", id);
            cluster.kill(id);
        } else {
            announce(world, "power losses", id);
            cluster.cut_power(id, *random().pick(&CrashPolicy::ALL));
        }
    }
    let come_back = async |id: &u64| {
        sleep(up_to(2 * SECOND)).await;
        cluster.restart(*id).await;
    };
    join_all(ids.iter().map(come_back)).await;
}

async fn fail_syncs(world: &World<'_>, id: u64) {
    announce(world, "failing syncs", id);
    let fault = Fault {
        ops: OpSet::SYNCS,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: String::new(),
    };
    world.cluster.disk(id).files.add_fault(fault);
    sleep(up_to(SECOND)).await;
    world.cluster.cut_power(id, *random().pick(&CrashPolicy::ALL));
    world.cluster.restart(id).await;
}

/// Flips a bit while the node is down, so that no cache hides it.
async fn damage_table(world: &World<'_>) {
    stop(world, DAMAGED).await;
    let (files, random) = (world.cluster.disk(DAMAGED).files, &mut random());
    let tables = Vec::from_iter(
        files.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "sst")),
    );
    if !tables.is_empty() {
        announce(world, "damaged tables", DAMAGED);
        let table = random.pick(&tables);
        let length = files.content(table).expect("it is listed").len();
        files.flip(table, random.below(length as u64), 1).expect("it has that byte");
    }
    world.cluster.restart(DAMAGED).await;
}

async fn strike_network(world: &World<'_>) {
    let (network, id) = (world.cluster.network(), victim(world));
    match random().below(4) {
        0 => {
            announce(world, "partitions", id);
            world.cluster.partition(&[id]);
        }
        1 => {
            announce(world, "cuts in one direction", id);
            let other = random().between(CLIENTS, world.plan.nodes);
            if random().chance(500) { network.cut(id, other) } else { network.cut(other, id) }
        }
        2 => {
            announce(world, "reset connections", id);
            network.reset(id);
        }
        _ => {}
    }
    sleep(up_to(2 * SECOND)).await;
    network.heal();
}

/// Lets weeks pass at once. Some nodes are down meanwhile, and the others and the clients are frozen.
pub(super) async fn skip_weeks(world: &World<'_>) {
    let (cluster, stopped) = (world.cluster, random().subset(&world.cluster.ids()));
    join_all(stopped.iter().map(|id| stop(world, *id))).await;
    announce(world, "skips of weeks", 0);
    advance(up_to(20 * WEEK)).await;
    join_all(stopped.iter().map(|id| cluster.restart(*id))).await;
    // The expired timers cause an election.
    sleep(3 * SECOND).await;
    revive(world).await;
    cluster.leader().await;
}

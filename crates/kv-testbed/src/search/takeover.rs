//! The loss of a majority, a takeover, and the return of the lost nodes. It ends a run, since it breaks linearizability.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, future::join_all};
use kv_client::{
    Client, WatchEvent, prefix,
    tools::{Takeovers as _, witnesses},
};
use kv_runtime::select;
use kv_types::Revision;
use kv_types::takeover::Leases;
use tokio::time::{sleep, timeout};

use super::{
    faults::{announce, crash},
    holders::Holders,
    plan::Disturbance,
    sites,
    world::{World, random, up_to},
};
use crate::cluster::{eventually, until};

const PREFIX: &str = "takeover/";
const SECOND: Duration = Duration::from_secs(1);

/// Keys, with the revisions of their puts.
type Keys = BTreeMap<Bytes, Revision>;

pub(super) async fn run(world: &World<'_>) {
    let (cluster, all) = (world.cluster, world.cluster.ids());
    let (acknowledged, watched) = (&RefCell::default(), &RefCell::default());
    let clients = Vec::from_iter(all.iter().map(|id| world.root_of(&[*id])));
    let holders = &Holders::prepare(world).await;
    let scenario = async {
        select! {
            () = outage(world, &all, holders) => {}
            _ = join_all(clients.iter().zip(&all).map(|(kv, id)| write(kv, *id, acknowledged))) => {}
        }
        let lost = cluster.supervise(readmit(world)).await;
        cluster.supervise(eventually(async || world.root().cluster().switch(&all).await)).await;
        // Their sessions and logins may be among the lost writes.
        for kv in &clients {
            eventually(async || kv.put(PREFIX, "").await).await;
        }
        holders.check().await;
        let revision = cluster.converged().await;
        let items =
            world.root().range(prefix(PREFIX)).stream().map_ok(|it| (it.key, it.mod_revision));
        let present: Keys = items.try_collect().await.expect("the faults are over");
        for (key, written) in acknowledged.take() {
            assert!(written < revision, "the revision has fallen from {written} to {revision}");
            let is_known =
                present.get(&key) == Some(&written) || lost.contains(&(key.clone(), written));
            assert!(is_known, "{key:?} of revision {written} is neither present nor listed");
        }
        until("the watcher has the keys", async || *watched.borrow() == present).await;
    };
    select! {
        () = scenario => {}
        () = watch(world.root(), watched) => {}
        () = holders.renew() => {}
    }
    for id in all {
        assert!(!cluster.log(id).contains("outdated copy"), "node {id} was taken for an image");
    }
}

async fn outage(world: &World<'_>, all: &[u64], holders: &Holders<'_>) {
    let cluster = world.cluster;
    let members = world.root().cluster().members().await.expect("the faults are over").members;
    let voters = Vec::from_iter(members.iter().filter(|it| it.voter).map(|it| it.id));
    let is_majority = |lost: &Vec<u64>| 2 * lost.len() >= voters.len() && lost.len() < all.len();
    let lost = std::iter::repeat_with(|| random().subset(&voters))
        .find(is_majority)
        .expect("it never ends");
    let survivors = Vec::from_iter(all.iter().copied().filter(|id| !lost.contains(id)));
    let has_faults = world.plan.disturbance == Disturbance::Faults;
    // The first survivor stays fit, since a takeover is refused if the most recent data is on an unfit node alone.
    let unfit =
        if has_faults && random().chance(500) { random().subset(&survivors) } else { Vec::new() };
    let unfit =
        Vec::from_iter(unfit.into_iter().filter(|id| *id != survivors[0] && !voters.contains(id)));
    impair(world, &unfit, &lost).await;
    sleep(up_to(SECOND)).await;
    if unfit.is_empty() && has_faults && world.plan.has_sites && random().chance(500) {
        // The survivors may be left with different memberships.
        drop(timeout(up_to(SECOND / 5), sites::switch(world)).await);
    }
    for survivor in survivors.iter().rev() {
        for id in &lost {
            cluster.network().cut(*id, *survivor);
        }
        sleep(up_to(SECOND / 5)).await;
    }
    cluster.partition(&lost);
    holders.change_locks(*random().pick(&lost)).await;
    sleep(up_to(SECOND)).await;
    // The others have not been fenced, and may go on serving.
    let fenced = random().subset(&lost);
    fenced.iter().for_each(|id| cluster.kill(*id));

    let is_over = Cell::new(false);
    let operators = async {
        tokio::join!(take_over(world, &survivors), take_over(world, &survivors));
        is_over.set(true);
    };
    let faults = async {
        for _ in 0..if has_faults { random().below(4) } else { 0 } {
            cluster.supervise(sleep(up_to(4 * SECOND))).await;
            crash(world, &random().subset(&survivors)).await;
        }
        while !is_over.get() {
            cluster.supervise(sleep(SECOND)).await;
        }
    };
    tokio::join!(operators, faults);
    cluster.supervise(take_over(world, &survivors)).await;
    if !has_faults {
        let generations =
            survivors.iter().map(|id| cluster.log(*id).matches("restarting: taking over").count());
        assert_eq!(generations.sum::<usize>(), 1, "concurrent runs yield one cluster");
    }
    for disk in unfit.iter().map(|id| cluster.disk(*id)) {
        disk.files.set_capacity(None);
        disk.set_sync_time(Duration::ZERO);
    }
    cluster.network().heal();
    join_all(fenced.iter().map(|id| cluster.restart(*id))).await;
    cluster.supervise(sleep(up_to(2 * SECOND))).await;
}

/// Makes each of the standbys `unfit` lag, fills its disk, or slows that down.
async fn impair(world: &World<'_>, unfit: &[u64], lost: &[u64]) {
    let cluster = world.cluster;
    for id in unfit {
        let disk = cluster.disk(*id);
        match random().below(3) {
            0 => disk.files.set_capacity(Some(disk.files.used() + (8 << 20))),
            1 => disk.set_sync_time(up_to(SECOND / 5)),
            _ => cluster.ids().into_iter().for_each(|other| cluster.network().cut(other, *id)),
        }
        world.count("unfit survivors");
    }
    let kv = world.root_of(lost).with_timeout(SECOND);
    for _ in 0..if unfit.is_empty() { 0 } else { random().below(100) } {
        drop(kv.put(PREFIX, "").await);
    }
    // An unfit node must not be the only survivor with the last of them.
    sleep(SECOND).await;
    for id in unfit {
        lost.iter().for_each(|other| cluster.network().cut(*other, *id));
    }
}

/// Repeats the command until the survivors have a leader.
async fn take_over(world: &World<'_>, survivors: &[u64]) {
    sleep(up_to(2 * SECOND)).await;
    while world.root_of(survivors).with_timeout(SECOND).put(PREFIX, "").await.is_err() {
        let kv = world.root_of(&[*random().pick(survivors)]).with_timeout(10 * SECOND);
        let named = random().subset(survivors).iter().map(u64::to_string).collect();
        let attempt = async {
            let Some(plan) = kv.plan_takeover(named).await? else { return Ok(()) };
            kv.check_fenced(&plan).await?;
            kv.take_over(&plan, Leases::End)
                .await
                .map(|_| announce(world, "takeovers", plan.source))
        };
        if let Err(error) = attempt.await {
            tracing::info!("a takeover has failed: {error}");
        }
    }
}

/// Lets the superseded nodes rejoin, and returns the puts that they had listed.
async fn readmit(world: &World<'_>) -> BTreeSet<(Bytes, Revision)> {
    let kv = world.root();
    let members = eventually(async || match kv.superseded().await {
        Ok(members) if members.iter().all(|it| it.data.is_ok()) => Ok(members),
        incomplete => Err(incomplete),
    })
    .await;
    let lost = kv
        .lost_writes(&witnesses(&members))
        .inspect(|_| world.count("lost writes"))
        .map_ok(|it| (it.key, it.revision));
    let lost = lost.try_collect().await.expect("the faults are over");
    for member in members {
        kv.rejoin(member.id).await.expect("the faults are over");
    }
    lost
}

async fn write(kv: &Client, node: u64, acknowledged: &RefCell<Keys>) {
    for key in (0..).map(|number| Bytes::from(format!("{PREFIX}{node}/{number}"))) {
        if let Ok(written) = kv.with_timeout(SECOND).put(&key, "").await {
            acknowledged.borrow_mut().insert(key, written.revision);
        }
        sleep(up_to(SECOND)).await;
    }
}

async fn watch(kv: Client, watched: &RefCell<Keys>) {
    let mut events =
        eventually(async || kv.watch(prefix(PREFIX)).with_initial_state().resync().await).await;
    loop {
        match events.next().await.expect("a watch outlasts a takeover") {
            Ok(WatchEvent::State { items, .. }) => drop(
                watched.replace(items.into_iter().map(|it| (it.key, it.mod_revision)).collect()),
            ),
            Ok(WatchEvent::Changes { changes, .. }) => {
                watched.borrow_mut().extend(changes.into_iter().map(|it| (it.key, it.revision)))
            }
            Ok(_progress) => {}
            Err(error) => tracing::info!("the watch reports: {error}"),
        }
    }
}

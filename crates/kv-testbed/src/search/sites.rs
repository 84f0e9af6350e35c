//! Two sites with half of the nodes each: switches between them, and preferred leaders.

use std::time::Duration;

use kv_client::ErrorKind;
use tokio::time::sleep;

use super::{
    faults::announce,
    plan::Disturbance,
    world::{World, random, up_to},
};
use crate::cluster::eventually;

fn sites(world: &World<'_>) -> [Vec<u64>; 2] {
    let nodes = world.plan.nodes;
    [1..=nodes / 2, nodes / 2 + 1..=nodes].map(Vec::from_iter)
}

/// Makes the second site the standbys, and draws the priorities.
pub(super) async fn prepare(world: &World<'_>) {
    let [first, _second] = sites(world);
    eventually(async || world.root().cluster().switch(&first).await).await;
    for id in world.cluster.ids() {
        world.cluster.set_priority(id, *random().pick(&[0, 1, 2]));
    }
}

/// Switches to either site. The other faults may interrupt that at any step.
pub(super) async fn switch(world: &World<'_>) {
    let (sites, members) =
        (sites(world), world.root().with_timeout(Duration::from_secs(3)).cluster());
    let to = random().pick(&sites);
    let mut result = members.switch(to).await;
    // A leader that has just been elected has yet to see the standbys keep up.
    if world.plan.disturbance != Disturbance::Faults
        && result.as_ref().is_err_and(|it| it.kind() == ErrorKind::Refused)
    {
        sleep(Duration::from_secs(1)).await;
        result = members.switch(to).await;
    }
    match result {
        Ok(_members) => announce(world, "switches", to[0]),
        Err(error) => world.failed("a switch", error),
    }
    // A preferred leader needs a calm period.
    sleep(up_to(Duration::from_secs(3))).await;
}

/// Checks that the voters are exactly one site.
pub(super) async fn check(world: &World<'_>) {
    let members = world.root().cluster().members().await.expect("the faults are over").members;
    let voters = Vec::from_iter(members.iter().filter(|it| it.voter).map(|it| it.id));
    assert!(sites(world).contains(&voters), "the voters are {voters:?}");
    for id in world.cluster.ids() {
        world
            .cluster
            .log(id)
            .matches("has the priority")
            .for_each(|_| world.count("preferred leaders"));
    }
}

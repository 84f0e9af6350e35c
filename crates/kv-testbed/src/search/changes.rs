//! Changes to the nodes themselves: members that come and go, a rolling upgrade, and disks from images.

use std::time::Duration;

use kv_state::level::Level;
use tokio::time::sleep;

use super::{
    faults::{announce, crash, restart, revive, victim},
    world::{World, random, up_to},
};
use crate::{
    cluster::until,
    network::{client_addr, peer_addr},
};

const SECOND: Duration = Duration::from_secs(1);

/// Repeats an operator's command until it succeeds. Partitions and stopped nodes make it fail.
async fn insist<T>(world: &World<'_>, what: &str, command: impl AsyncFn() -> kv_client::Result<T>) {
    until(what, async || {
        revive(world).await;
        command().await.inspect_err(|error| tracing::debug!("{what}: {error}")).is_ok()
    })
    .await;
}

/// Adds a node, which may come to vote and to lead, and removes it again.
pub(super) async fn add_and_remove(world: &World<'_>) {
    let (cluster, members) = (world.cluster, world.root().with_timeout(2 * SECOND).cluster());
    let id = world.plan.nodes + 1 + world.counts.borrow().get("additions").unwrap_or(&0);
    announce(world, "additions", id);
    if !world.plan.is_named {
        let (peer, client) = (peer_addr(id).to_string(), client_addr(id).to_string());
        insist(world, "the addition", async || members.add_learner(&peer, &client).await).await;
    }
    cluster.join(id).await;
    if random().chance(700) {
        insist(world, "the promotion", async || members.promote(id).await).await;
    }
    match random().below(3) {
        0 => drop(members.transfer_leadership(Some(id)).await),
        1 => crash(world, &[victim(world)]).await,
        _ => sleep(up_to(SECOND)).await,
    }
    insist(world, "the removal", async || members.remove(id).await).await;
    announce(world, "removals", id);
    sleep(up_to(SECOND)).await;
    cluster.kill(id);
}

/// Installs the next release on the one node that lacks it. Before and after that, tries to finish the upgrade.
pub(super) async fn upgrade(world: &World<'_>) {
    let (members, next) = (world.root().with_timeout(SECOND).cluster(), Level::NEWEST.next().get());
    if !world.cluster.upgrade(1) {
        let raised = members.raise_level(next).await;
        assert!(raised.is_err(), "the level was raised although node 1 lacks it");
        restart(world, 1, SECOND).await;
    }
    if members.raise_level(next).await.is_ok() {
        announce(world, "finished upgrades", 0);
    }
}

/// Takes an image of a follower, and later restores it from that.
pub(super) async fn restore_image(world: &World<'_>) {
    let cluster = world.cluster;
    let id = cluster.leader().await % world.plan.nodes + 1;
    let image = cluster.disk(id).image();
    image.set_sync_time(world.plan.sync_time);
    sleep(up_to(3 * SECOND)).await;
    announce(world, "images", id);
    let reached = cluster.parts(id).state.applied().index;
    cluster.kill(id);
    cluster.restore(id, image);
    sleep(up_to(SECOND)).await;
    cluster.restart(id).await;
    until("the image catches up", async || cluster.parts(id).state.applied().index > reached).await;
}

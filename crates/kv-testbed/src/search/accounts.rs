//! Checks that a cluster whose clients have left returns to rest.

use std::time::Duration;

use futures::TryStreamExt as _;
use kv_client_core::{Client, prefix};
use kv_types::Resource;
use tokio::time::{Instant, sleep};

use super::{faults::revive, ledger::PREFIX, world::World};

/// Longer than any request, lease or idle connection of a run can last.
const SETTLING_MAX: Duration = Duration::from_secs(150);

pub(super) async fn check(world: &World<'_>) {
    let root = world.root();
    settle(world, async || usage(&root).await.unwrap_or_else(|error| Some(error.to_string())))
        .await;
    drop(root);
    settle(world, async || world.cluster.ids().into_iter().find_map(|id| resources(world, id)))
        .await;
    for id in world.cluster.ids() {
        let snapshots = world.cluster.parts(id).telemetry.metrics.snapshots_received.get();
        (0..snapshots).for_each(|_| world.count("snapshots"));
    }
}

/// Waits until `leftover` finds nothing.
async fn settle(world: &World<'_>, leftover: impl AsyncFn() -> Option<String>) {
    let began = Instant::now();
    loop {
        revive(world).await;
        let Some(leftover) = leftover().await else { return };
        assert!(began.elapsed() < SETTLING_MAX, "{leftover}");
        sleep(Duration::from_millis(50) + began.elapsed() / 2).await;
    }
}

/// Describes a lease that remains, or a limit whose usage differs from a scan.
async fn usage(root: &Client) -> kv_client_core::Result<Option<String>> {
    if let Some(lease) = root.leases().await?.first() {
        return Ok(Some(format!("{lease:?} does not expire")));
    }
    let keys: Vec<_> = root.range(prefix(PREFIX)).stream().try_collect().await?;
    Ok(root.limit_usage().await?.into_iter().find_map(|usage| {
        let expected = match usage.limit.resource {
            Resource::Keys => keys.len(),
            Resource::Size => keys.iter().map(|it| it.key.len() + it.value.len()).sum(),
            resource if resource.is_rate() => return None,
            _ => 0,
        };
        (usage.used != Some(expected as u64)).then(|| format!("{usage:?} should be {expected}"))
    }))
}

/// Describes something that a node still holds, or in which it differs from node 1.
fn resources(world: &World<'_>, id: u64) -> Option<String> {
    let node = world.cluster.parts(id);
    let connections = &node.telemetry.metrics.connections;
    let held = [
        (node.memory.total().used(), "bytes of client memory"),
        (connections.clients.get(), "client connections"),
        (connections.http.get(), "HTTP connections"),
        (node.watchers.count() as u64, "watches"),
    ];
    if let Some((count, what)) = held.into_iter().find(|(count, _)| *count > 0) {
        return Some(format!("node {id} still has {count} {what}"));
    }
    let [own, first] = [node, world.cluster.parts(1)].map(|it| it.state.applied());
    ((own.index, own.state_hash) != (first.index, first.state_hash))
        .then(|| format!("node {id} has {own:?}, node 1 {first:?}"))
}

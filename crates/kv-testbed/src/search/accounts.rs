//! Checks that every node serves again after the faults, and returns to rest once its clients have left.

use std::time::Duration;

use etcd_wire::{
    client::CallError,
    messages::{
        HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRequest, PutRequest,
        PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
        Watching,
    },
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_client::{Client, prefix};
use kv_types::Resource;
use tokio::time::{Instant, sleep, timeout};

use super::{
    etcd::{Etcd, GRANT, PUT, RANGE, REVOKE, broken},
    faults::revive,
    leases::renew_through_etcd,
    ledger::PREFIX,
    translate::revision,
    world::World,
};
use crate::cluster::TIMEOUT;

/// Longer than any request, lease or idle connection of a run can last.
const SETTLING_MAX: Duration = Duration::from_secs(150);

const PROBE: &str = "probe";

/// `tasks` is the most that a node ran before it had any client.
pub(super) async fn check(world: &World<'_>, tasks: usize) {
    for id in world.cluster.ids() {
        let failure = async || match timeout(TIMEOUT, probe(world, id)).await {
            Ok(result) => result.err().map(|error| format!("node {id} still fails: {error}")),
            Err(_elapsed) => Some(format!("node {id} still hangs")),
        };
        settle(world, failure).await;
    }
    let root = world.root();
    settle(world, async || usage(&root).await.unwrap_or_else(|error| Some(error.to_string())))
        .await;
    drop(root);
    settle(world, async || {
        world.cluster.ids().into_iter().find_map(|id| resources(world, id, tasks))
    })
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

/// Sends a request of each kind through one node. An etcd client cannot turn to another.
async fn probe(world: &World<'_>, node: u64) -> Result<(), CallError> {
    let etcd = Etcd::connect_to(world, node).await.ok_or_else(|| broken("no connection"))?;
    let grant = LeaseGrantRequest { ttl: 20, id: 0 };
    let LeaseGrantResponse { id, .. } = etcd.call(GRANT, &grant).await?;
    let put = PutRequest { key: PROBE.into(), lease: id, ..PutRequest::default() };
    let start_revision =
        revision(etcd.call::<PutResponse>(PUT, &put).await?.header).0.cast_signed();
    let get = RangeRequest { key: PROBE.into(), ..RangeRequest::default() };
    let found = etcd.call::<RangeResponse>(RANGE, &get).await?.kvs;
    let create = WatchCreateRequest { key: PROBE.into(), start_revision, ..Default::default() };
    let requests = stream::iter([WatchRequest { request: Some(Watching::Create(create)) }]);
    let responses = etcd.grpc_stream("etcdserverpb.Watch/Watch", requests.chain(stream::pending()));
    let responses: Vec<WatchResponse> = responses.await?.take(2).try_collect().await?;
    let event = responses.last().and_then(|it| it.events.first());
    if found.is_empty() || event.is_none() || !renew_through_etcd(&etcd, id).await? {
        return Err(broken(format!("it has found {found:?} and {event:?}")));
    }
    etcd.call::<HeaderResponse>(REVOKE, &LeaseRequest { id }).await.map(drop)
}

/// Describes a lease that remains, or a limit whose usage differs from a scan.
async fn usage(root: &Client) -> kv_client::Result<Option<String>> {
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
fn resources(world: &World<'_>, id: u64, tasks: usize) -> Option<String> {
    let node = world.cluster.parts(id);
    let connections = &node.telemetry.metrics.connections;
    // Each peer keeps the connections over which it has forwarded writes, renewals, lookups and scans.
    let lasting = 4 * (world.cluster.ids().len() - 1);
    let held = [
        (node.memory.total().used(), "bytes of client memory"),
        (connections.clients.get(), "client connections"),
        (connections.http.get(), "HTTP connections"),
        (node.watchers.count() as u64, "watches"),
        (world.cluster.process(id).tasks().saturating_sub(tasks + lasting) as u64, "more tasks"),
    ];
    if let Some((count, what)) = held.into_iter().find(|(count, _)| *count > 0) {
        return Some(format!("node {id} still has {count} {what}"));
    }
    let [own, first] = [node, world.cluster.parts(1)].map(|it| it.state.applied());
    ((own.index, own.state_hash) != (first.index, first.state_hash))
        .then(|| format!("node {id} has {own:?}, node 1 {first:?}"))
}

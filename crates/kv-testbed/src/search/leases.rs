//! A client that renews leases for a while, and checks that they last as long as it was promised.

use std::time::Duration;

use etcd_wire::{
    client::CallError,
    messages::{LeaseKeepAliveResponse, LeaseRequest},
};
use futures::{StreamExt as _, stream};
use kv_client_core::{Client, ErrorKind};
use kv_types::{Consistency, GetRequest, Response};
use tokio::time::{Instant, sleep_until};

use super::{
    etcd::{Etcd, broken},
    world::{World, random},
};

const TTL: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(1);

pub(super) async fn hold(world: &World<'_>) {
    let kv = world.client();
    while world.is_busy_after(TTL / 4).await {
        let promised = Instant::now() + TTL;
        match hold_one(world, &kv, promised).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                assert!(Instant::now() >= promised, "a new lease is gone: {error}")
            }
            Err(error) => world.failed("a lease", error),
        }
    }
}

async fn hold_one(
    world: &World<'_>,
    kv: &Client,
    mut promised: Instant,
) -> kv_client_core::Result<()> {
    let lease = kv.lease(TTL).await?.id();
    let key = format!("leased/{lease}");
    let revision = kv.put(&key, "").lease_id(lease).await?.revision;
    let get = GetRequest { key: key.into(), revision: None, consistency: Consistency::stale(None) };
    let is_deleted = || {
        let mut reads =
            world.cluster.ids().into_iter().map(|id| world.cluster.parts(id).state.get(&get));
        reads.any(
            |it| matches!(it, Ok(Response::Value { revision: at, found: None }) if at >= revision),
        )
    };
    while random().chance(800) && world.is_busy_after(TTL * 5 / 4).await {
        let (sent_at, was_deleted) = (Instant::now(), is_deleted());
        match renew(world, kv, lease).await? {
            true => assert!(!was_deleted, "lease {lease} was renewed after its key was deleted"),
            false => {
                assert!(
                    Instant::now() >= promised,
                    "lease {lease} was reported as expired too early"
                );
                return Ok(());
            }
        }
        promised = sent_at + TTL;
        world.count("renewals");
    }
    sleep_until(promised - TICK).await;
    assert!(Instant::now() >= promised || !is_deleted(), "lease {lease} has expired too early");
    Ok(())
}

/// Returns whether the lease exists.
async fn renew(world: &World<'_>, kv: &Client, lease: u64) -> kv_client_core::Result<bool> {
    if random().chance(500)
        && let Some(etcd) = Etcd::connect(world).await
    {
        match renew_through_etcd(&etcd, lease.cast_signed()).await {
            Ok(exists) => return Ok(exists),
            Err(error) => etcd.wait_failed("a stream of renewals", error),
        }
    }
    Ok(kv.keep_alive(&[lease]).await?[0].is_some())
}

/// Renews the lease on a stream that first names a few unknown ones.
async fn renew_through_etcd(etcd: &Etcd<'_>, lease: i64) -> Result<bool, CallError> {
    let unknown = (0..*random().pick(&[0, 0, 4])).map(|it| i64::MAX - it);
    let requests = Vec::from_iter(unknown.chain([lease]).map(|id| LeaseRequest { id }));
    let mut responses = if random().chance(300) {
        etcd.json_stream("/v3/lease/keepalive", &requests).await?
    } else {
        etcd.grpc_stream("etcdserverpb.Lease/LeaseKeepAlive", stream::iter(requests.clone()))
            .await?
    };
    let mut exists = false;
    for request in requests {
        assert!(!exists, "an unknown lease was renewed");
        let LeaseKeepAliveResponse { id, ttl, .. } =
            responses.next().await.ok_or_else(|| broken("the stream has ended"))??;
        assert_eq!(id, request.id, "the responses are out of order");
        exists = ttl > 0;
    }
    Ok(exists)
}

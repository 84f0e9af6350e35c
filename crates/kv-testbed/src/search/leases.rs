//! Clients that renew leases for a while, and check that they last as long as promised, and not much longer.

use std::time::Duration;

use etcd_wire::{
    client::CallError,
    messages::{LeaseKeepAliveResponse, LeaseRequest},
};
use futures::{StreamExt as _, stream};
use kv_client::{Client, ErrorKind};
use kv_types::{Consistency, GetRequest, LeaseId, Response};
use tokio::time::{Instant, sleep_until};

use super::{
    etcd::{Etcd, broken},
    world::{World, random},
};

const TTL: Duration = Duration::from_secs(2);
/// It outlasts a failover of the client.
const KEPT_TTL: Duration = Duration::from_secs(4);
/// The time after its TTL by which a calm cluster has ended a lease.
const EXPIRY_MAX: Duration = Duration::from_secs(1);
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

async fn hold_one(world: &World<'_>, kv: &Client, mut promised: Instant) -> kv_client::Result<()> {
    let lease = kv.lease(TTL).await?.id();
    let is_deleted = attach_key(world, kv, lease).await?;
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
    if world.plan.is_calm() && random().chance(500) {
        sleep_until(promised + EXPIRY_MAX).await;
        assert!(is_deleted(), "lease {lease} has outlived its TTL");
        world.count("expiries");
    }
    Ok(())
}

/// Leaves the renewals to the client, which must report a loss before the cluster can act on it.
pub(super) async fn keep(world: &World<'_>) {
    let kv = world.client();
    let keep_one = async || {
        let lease = kv.lease(KEPT_TTL).keep_alive().await?;
        let is_deleted = attach_key(world, &kv, lease.id()).await?;
        while world.is_busy_after(TTL / 4).await && !lease.is_lost() {
            assert!(!is_deleted(), "lease {} has expired unnoticed", lease.id());
        }
        kv_client::Result::<_>::Ok(lease.is_lost())
    };
    while world.is_busy_after(TTL / 4).await {
        match keep_one().await {
            Ok(false) => world.count("kept leases"),
            Ok(true) => world.failed("a kept lease", "it is lost"),
            Err(error) => world.failed("a kept lease", error),
        }
    }
}

/// Returns a function that tells whether any node has deleted the key since.
async fn attach_key<'a>(
    world: &'a World<'_>,
    kv: &Client,
    lease: LeaseId,
) -> kv_client::Result<impl Fn() -> bool + 'a> {
    let key = format!("leased/{lease}");
    let revision = kv.put(&key, "").lease_id(lease).await?.revision;
    let get = GetRequest { key: key.into(), revision: None, consistency: Consistency::stale(None) };
    Ok(move || {
        let mut reads =
            world.cluster.ids().into_iter().map(|id| world.cluster.parts(id).state.get(&get));
        reads.any(
            |it| matches!(it, Ok(Response::Value { revision: at, found: None }) if at >= revision),
        )
    })
}

/// Returns whether the lease exists.
async fn renew(world: &World<'_>, kv: &Client, lease: LeaseId) -> kv_client::Result<bool> {
    if random().chance(500)
        && let Some(etcd) = Etcd::connect(world).await
    {
        match renew_through_etcd(&etcd, lease.0.cast_signed()).await {
            Ok(exists) => return Ok(exists),
            Err(error) => etcd.wait_failed("a stream of renewals", error),
        }
    }
    Ok(kv.renew_leases(&[lease]).await?[0].is_some())
}

/// Renews the lease on a stream that first names a few unknown ones.
pub(super) async fn renew_through_etcd(etcd: &Etcd<'_>, lease: i64) -> Result<bool, CallError> {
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

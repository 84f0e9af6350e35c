//! A native client and an etcd client contend for one lock, and must never hold it together.

use std::{cell::Cell, time::Duration};

use etcd_wire::{
    client::CallError,
    messages::{
        HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRequest, LockRequest,
        LockResponse,
    },
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    etcd::{Etcd, GRANT, Method, REVOKE},
    world::{World, up_to},
};

const NAME: &str = "lock";
const HOLD_MAX: Duration = Duration::from_millis(400);
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) const LOCK: Method = ("v3lockpb.Lock/Lock", "/v3/lock/lock");

/// It must cover the turns of both clients, which take six commits. Over full links, each takes up to two seconds.
const fn ttl(world: &World<'_>) -> Duration {
    Duration::from_secs(if world.plan.bulk_writers > 0 { 16 } else { 8 })
}

pub(super) async fn contend(world: &World<'_>) {
    let (kv, is_held) = (world.client(), &Cell::new(false));
    let natively = async {
        while world.is_busy_after(PAUSE_MAX).await {
            let expiry = Instant::now() + ttl(world);
            let held = async {
                let guard = kv.etcd_lock(NAME).ttl(ttl(world)).acquire().await?;
                hold(world, is_held, expiry).await;
                guard.release().await
            };
            held.await.unwrap_or_else(|error| world.failed("a native lock", error));
        }
    };
    let through_etcd = async {
        while world.is_busy_after(PAUSE_MAX).await {
            let Some(etcd) = Etcd::connect(world).await else { continue };
            // It does not renew its lease, so it gives up before that can expire.
            match timeout(ttl(world), lock_through_etcd(world, &etcd, is_held)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => etcd.wait_failed("an etcd lock", error),
                // An interrupted contender keeps its place in the queue until its lease expires.
                Err(_) if !world.restarts.borrow().is_empty() => {}
                Err(elapsed) => world.failed("an etcd lock", elapsed),
            }
        }
    };
    tokio::join!(natively, through_etcd);
}

async fn lock_through_etcd(
    world: &World<'_>,
    etcd: &Etcd<'_>,
    is_held: &Cell<bool>,
) -> Result<(), CallError> {
    let (expiry, grant) = (
        Instant::now() + ttl(world),
        LeaseGrantRequest { ttl: ttl(world).as_secs().cast_signed(), id: 0 },
    );
    let LeaseGrantResponse { id, .. } = etcd.call(GRANT, &grant).await?;
    etcd.call::<LockResponse>(LOCK, &LockRequest { name: NAME.into(), lease: id }).await?;
    hold(world, is_held, expiry).await;
    etcd.call::<HeaderResponse>(REVOKE, &LeaseRequest { id }).await.map(drop)
}

/// Holds the lock for a while, if its lease is certain to last that long.
async fn hold(world: &World<'_>, is_held: &Cell<bool>, expiry: Instant) {
    if Instant::now() + HOLD_MAX < expiry {
        assert!(!is_held.replace(true), "two clients hold the lock");
        world.count("locks");
        sleep(up_to(HOLD_MAX)).await;
        is_held.set(false);
    }
}

//! A client that attempts what its user may not do.

use std::time::Duration;

use etcd_wire::messages::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use kv_client::ErrorKind;
use tokio::time::Instant;

use super::{
    etcd::{Etcd, PUT, RANGE},
    ledger::key,
    world::{World, random},
};

/// It sorts before all keys that the user may write.
const FORBIDDEN: &str = "0";
const PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn trespass(world: &World<'_>) {
    let kv = world.client();
    while world.is_busy_after(PAUSE).await {
        if random().chance(300) {
            match kv.put(FORBIDDEN, "").await.expect_err("the put is forbidden") {
                error if error.kind() == ErrorKind::Denied => world.count("denials"),
                error => world.failed("a forbidden put", error),
            }
        } else if let Some(etcd) = Etcd::connect(world).await {
            through_etcd(world, etcd).await;
        }
    }
}

async fn through_etcd(world: &World<'_>, mut etcd: Etcd<'_>) {
    let sent_at = Instant::now();
    let (result, expected) = if random().chance(500) {
        let put = PutRequest { key: FORBIDDEN.into(), ..PutRequest::default() };
        (etcd.call::<PutResponse>(PUT, &put).await.map(drop), "etcdserver: permission denied")
    } else {
        etcd = etcd.with_token("forged.1".to_owned());
        let read = RangeRequest { key: key(0), ..RangeRequest::default() };
        (etcd.call::<RangeResponse>(RANGE, &read).await.map(drop), "etcdserver: invalid auth token")
    };
    match result.expect_err("the call is forbidden") {
        error if error.message == expected => world.count("denials"),
        error => etcd.call_failed("a forbidden call", sent_at, &error),
    }
}

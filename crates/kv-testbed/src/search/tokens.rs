//! An etcd client that comes back after weeks, with its old token.

use std::time::Duration;

use etcd_wire::messages::{RangeRequest, RangeResponse};
use tokio::time::Instant;

use super::{
    etcd::{Etcd, RANGE},
    plan::Disturbance,
    world::World,
};

/// This exceeds the lifetime of a token.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Checks that a token from before `pause` is refused with the error on which clients log in again.
pub(super) async fn check_expiry(world: &World<'_>, pause: impl Future<Output = ()>) {
    let (token, issued_at) = (Etcd::connect(world).await.and_then(|it| it.token), Instant::now());
    pause.await;
    // A fault may have set a clock back.
    let has_expired = issued_at.elapsed() > DAY && world.plan.disturbance != Disturbance::Faults;
    if let Some(token) = token.filter(|_| has_expired) {
        let etcd = Etcd::connect(world).await.expect("all nodes run").with_token(token);
        let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        let error =
            etcd.call::<RangeResponse>(RANGE, &read).await.expect_err("the token has expired");
        assert_eq!(error.message, "etcdserver: invalid auth token");
        world.count("expired tokens");
    }
}

//! Looks up specific leases, without listing all of them where the nodes allow it.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_client::{Client, Effect, Result, tools::mismatch};
use kv_types::{AdminRequest, AdminResponse, LeaseId, LeaseStatus, Response};

const IN_FLIGHT_MAX: usize = 256;

/// Returns the TTL in milliseconds of each of `leases` that still exists.
pub async fn lease_ttls(kv: &Client, leases: BTreeSet<LeaseId>) -> Result<BTreeMap<LeaseId, u64>> {
    let lookups = stream::iter(leases).map(|lease| look_up(kv, lease));
    let found: Vec<LeaseStatus> = lookups.buffer_unordered(IN_FLIGHT_MAX).try_concat().await?;
    Ok(found.into_iter().map(|it| (it.lease, it.ttl_ms)).collect())
}

async fn look_up(kv: &Client, lease: LeaseId) -> Result<Vec<LeaseStatus>> {
    let response = kv.administer(AdminRequest::Lease { lease }).await?;
    let Response::Admin(AdminResponse::Leases(found)) = response else {
        return Err(mismatch("a lease", &response, Effect::None));
    };
    Ok(found)
}

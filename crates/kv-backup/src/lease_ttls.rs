//! Looks up specific leases, without listing all of them.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_client::{Client, Result};
use kv_types::{LeaseId, calls};

const IN_FLIGHT_MAX: usize = 256;

/// Returns the TTL in milliseconds of each of `leases` that still exists.
pub async fn lease_ttls(kv: &Client, leases: BTreeSet<LeaseId>) -> Result<BTreeMap<LeaseId, u64>> {
    let lookups = stream::iter(leases).map(|lease| kv.call(calls::lease(lease)));
    let found: Vec<_> = lookups.buffer_unordered(IN_FLIGHT_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().map(|it| (it.lease, it.ttl_ms)).collect())
}

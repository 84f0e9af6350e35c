//! Leases that are kept alive during a benchmark, to measure their overhead.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use kv_client::{Client, Error, Lease};

/// The TTL of a benchmark's leases, typical of service discovery.
pub(super) const TTL: Duration = Duration::from_secs(10);

/// The maximum number of grants in flight.
const IN_FLIGHT_MAX: usize = 1024;

/// Grants `count` leases, spread over the clients, and keeps them alive until they are dropped.
pub(super) async fn hold(count: u32, clients: &[Client]) -> Result<Vec<Lease>, Error> {
    let each = (0..count).zip(clients.iter().cycle());
    futures::stream::iter(each)
        .map(|(_, client)| client.lease(TTL).keep_alive().into_future())
        .buffer_unordered(IN_FLIGHT_MAX)
        .try_collect()
        .await
}

//! The task that revokes holds on history, and the names of their clients.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::{
    base::holds::{Purpose, Terms},
    monitor::Monitor,
};

const LOG_TARGET: &str = "kv_server::server::capacity";

const INTERVAL: Duration = Duration::from_millis(200);
/// A snapshot download keeps its hold up to this share of the quota, since a nearly full store needs a backup most.
const SNAPSHOT_PERCENT: u64 = 98;

/// Revokes the holds that have expired, or that keep space which the node needs.
pub(crate) async fn revoke_holds(monitor: Arc<Monitor>) {
    loop {
        sleep(INTERVAL).await;
        let capacity = &monitor.capacity;
        let is_short = capacity.is_tight();
        let is_critical = capacity.is_full() || capacity.usage().exceeds(SNAPSHOT_PERCENT);
        let revoked =
            monitor.holds.revoke(|it| if it == Purpose::Snapshot { is_critical } else { is_short });
        let by_client = BTreeMap::from_iter(revoked.iter().map(|it| ((it.client, it.purpose), it)));
        for terms in by_client.into_values() {
            let (node, holder) = (monitor.local.node(), monitor.describe_hold(terms));
            let cause = if is_short { "space is short" } else { "it has expired" };
            tracing::info!(target: LOG_TARGET, node = node.get(), holder, cause, "revoked a hold on compacted history");
        }
    }
}

impl Monitor {
    /// Names the client that keeps the most compacted history, among those whose holds have lasted for `age_min`.
    pub fn history_holder(&self, age_min: Duration) -> Option<String> {
        self.holds.oldest(age_min).map(|terms| self.describe_hold(&terms))
    }

    fn describe_hold(&self, &Terms { client, purpose, .. }: &Terms) -> String {
        let origin = self.clients.origin(client, &self.auth.live.now());
        let origin = origin.map(|(address, user)| format!("user {user} at {address}"));
        let (node, origin) = (self.local.node(), origin.as_deref().unwrap_or("disconnected"));
        format!("{} of client {node}-{client} ({origin})", purpose.name())
    }
}

//! How far the standbys are behind.

use std::{collections::BTreeMap, fmt};

use futures::future::join_all;
use kv_client::{
    Client,
    admin::{ClusterStatus, NodeReport},
    tools::own_summary,
};
use kv_types::units::counted;
use serde_json::Value;

/// The lag of each standby that has responded.
pub(super) type Lags = BTreeMap<u64, Lag>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Lag {
    /// Without a leader, the newest revision is unknown.
    pub(super) revisions: Option<u64>,
    /// An upper bound on the age of its data.
    pub(super) millis: Option<u64>,
}

pub(super) async fn lags(kv: &Client, status: &ClusterStatus) -> Lags {
    let lag = async |report: &NodeReport| {
        let node = report.status.as_ref().ok().filter(|node| !node.voter)?;
        let revisions = status.leader.map(|_| status.revision.since(node.revision));
        let millis = if report.is_redacted() { None } else { data_age_ms(kv, node.id).await };
        Some((node.id, Lag { revisions, millis }))
    };
    join_all(status.nodes.iter().map(lag)).await.into_iter().flatten().collect()
}

async fn data_age_ms(kv: &Client, node: u64) -> Option<u64> {
    let summary: Value = serde_json::from_str(&own_summary(&kv.cluster(), node).await?).ok()?;
    summary.get("data_age_ms")?.as_u64()
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revisions = self.revisions.map(|count| counted(count, "revision"));
        let time = self.millis.map(|millis| format!("at most {} s", millis.div_ceil(1_000).max(1)));
        match (revisions, time) {
            (Some(revisions), Some(time)) => write!(f, "is {revisions} and {time} behind"),
            (Some(lag), None) | (None, Some(lag)) => write!(f, "is {lag} behind"),
            (None, None) => f.write_str("has data of unknown age"),
        }
    }
}

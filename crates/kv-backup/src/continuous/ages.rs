//! [`Ages`]: how old the snapshots are in cluster time, which bounds their age even if all clocks jump at once.

use std::collections::BTreeMap;

use kv_client::{Client, Error};
use serde::{Deserialize, Serialize};

use super::clocks::SKEW_MAX_MS;
use super::snapshots::SnapshotId;

/// The ages at one cluster time. They are part of the index.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Ages {
    cluster_time_ms: Option<u64>,
    /// In milliseconds, by the segment of the snapshot.
    by_segment: BTreeMap<u64, u64>,
}

/// Reads the cluster time.
pub(super) async fn read_cluster_time(kv: &Client) -> Result<Option<u64>, Error> {
    let summary = kv.cluster().member_summary().await?;
    let summary = serde_json::from_str::<serde_json::Value>(&summary).ok();
    Ok(summary.and_then(|it| it.get("cluster_time_ms")?.as_u64()))
}

impl Ages {
    /// Returns the age of a snapshot at the Unix time `now_ms`.
    pub(super) fn of(&self, id: SnapshotId, now_ms: u64) -> u64 {
        let elapsed_ms = self.by_segment.get(&id.segment).copied().unwrap_or(u64::MAX);
        now_ms.saturating_sub(id.time_ms).min(elapsed_ms)
    }

    /// Like [`Self::of`], but only the cluster time counts for a snapshot that is dated in the future.
    pub(super) fn for_scheduling(&self, id: SnapshotId, now_ms: u64) -> u64 {
        match self.by_segment.get(&id.segment) {
            Some(elapsed_ms) if id.time_ms > now_ms => *elapsed_ms,
            Some(_) | None => self.of(id, now_ms),
        }
    }

    /// Starts to count for a new snapshot.
    pub(super) fn start(&mut self, id: SnapshotId) {
        self.by_segment.insert(id.segment, 0);
    }

    /// Forgets expired snapshots. One that an older release took gets the age that it had when the backup reached `until_ms`.
    pub(super) fn track(&mut self, snapshots: impl Iterator<Item = SnapshotId>, until_ms: u64) {
        let mut snapshots = snapshots.peekable();
        let oldest = snapshots.peek().map_or(0, |id| id.segment);
        self.by_segment.retain(|segment, _| *segment >= oldest);
        for id in snapshots {
            self.by_segment.entry(id.segment).or_insert(until_ms.saturating_sub(id.time_ms));
        }
    }

    /// Advances to a reading of the cluster time. Without one, only the clocks count.
    pub(super) fn advance(&mut self, cluster_time_ms: Option<u64>) {
        let Some(now_ms) = cluster_time_ms else { return *self = Self::default() };
        // A node that lags reports an earlier time. A much earlier one is that of a new cluster.
        let before_ms = self.cluster_time_ms.filter(|it| it.saturating_sub(now_ms) <= SKEW_MAX_MS);
        let elapsed_ms = now_ms.saturating_sub(before_ms.unwrap_or(now_ms));
        self.by_segment.values_mut().for_each(|age| *age = age.saturating_add(elapsed_ms));
        self.cluster_time_ms = before_ms.max(Some(now_ms));
    }

    /// Makes the next reading a new start, because it is that of another cluster.
    pub(super) const fn restart(&mut self) {
        self.cluster_time_ms = None;
    }
}

#[cfg(test)]
mod tests {
    use kv_client::Revision;

    use super::*;

    const fn id(segment: u64, time_ms: u64) -> SnapshotId {
        SnapshotId { segment, revision: Revision(1), time_ms, checksum: None }
    }

    #[test]
    fn snapshot_ages_no_faster_than_the_cluster() {
        let (mut ages, old, new) = (Ages::default(), id(1, 1_000), id(2, 5_000));
        ages.track([old].into_iter(), 4_000);
        ages.advance(Some(900_000));
        ages.start(new);
        // A node that lags, and a cluster that has replaced this one.
        for reading in [900_300, 900_100, 900_400, 50, 150] {
            ages.advance(Some(reading));
        }
        assert_eq!([old, new].map(|id| ages.of(id, u64::MAX)), [3_500, 500]);
        assert_eq!(ages.of(new, 5_200), 200);
        assert_eq!((ages.of(new, 4_000), ages.for_scheduling(new, 4_000)), (0, 500));
        ages.advance(None);
        assert_eq!(ages.of(new, 9_000), 4_000);
    }
}

//! [`Clocks`]: the time according to this machine and to the cluster.
//!
//! Either may be wrong, so each decision uses the one that errs on the safe side. A time that is too early deletes less and
//! claims less coverage. A snapshot that is dated too late is never chosen for a time before it was taken.

use std::time::SystemTime;

use kv_client_core::Client;
use kv_types::unix_ms;
use tokio::time::Instant;

use super::millis;

/// Times that differ by more than this come from a wrong clock, not from ordinary skew.
pub(super) const SKEW_MAX_MS: u64 = 60_000;

/// One reading of both clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    own_ms: u64,
    /// Nodes before release 0.5.0 tell it only to operators.
    cluster_ms: Option<u64>,
    read_at: Instant,
}

impl Clocks {
    pub(super) async fn read(kv: &Client) -> Self {
        let cluster_ms = kv.cluster().unix_ms().await;
        Self { own_ms: unix_ms(SystemTime::now()), cluster_ms, read_at: Instant::now() }
    }

    /// Returns the earlier time of the reading.
    pub(super) fn earlier_ms(self) -> u64 {
        self.own_ms.min(self.cluster_ms.unwrap_or(u64::MAX))
    }

    /// Returns the current time according to the clock that is ahead.
    pub(super) fn latest_ms(self) -> u64 {
        let later_ms = self.own_ms.max(self.cluster_ms.unwrap_or_default());
        // Both the reading and the elapsed time are rounded down.
        later_ms.saturating_add(millis(self.read_at.elapsed()) + 1)
    }

    /// Returns a time that has passed according to two clocks. The time of the latest write can stand in for the cluster's.
    pub(super) fn agreed_ms(self, written_ms: Option<u64>) -> Option<u64> {
        Some(self.own_ms.min(self.cluster_ms.or(written_ms)?))
    }

    /// Returns both times if one of them must be wrong, first that of this machine.
    pub(super) fn disagreement(self) -> Option<(u64, u64)> {
        let cluster_ms = self.cluster_ms.filter(|it| it.abs_diff(self.own_ms) > SKEW_MAX_MS)?;
        Some((self.own_ms, cluster_ms))
    }
}

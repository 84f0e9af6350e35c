//! [`Clocks`]: the time according to this machine and to the cluster.
//!
//! A majority of the voters overrules this machine. Otherwise either may be wrong, so each decision uses the one that errs on the
//! safe side. A time that is too early deletes less and claims less coverage. A snapshot that is dated too late is never chosen
//! for a time before it was taken.

use std::time::SystemTime;

use kv_client::Client;
pub(super) use kv_types::revision_clock::SKEW_MAX_MS;
use kv_types::unix_ms;
use tokio::time::Instant;

use super::millis;

/// One reading of the clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    own_ms: u64,
    /// The time of the majority or, if there is none, the earliest of any voter.
    cluster_ms: Option<u64>,
    has_majority: bool,
    /// Whether several voters agree that this machine is wrong.
    is_overruled: bool,
    read_at: Instant,
}

impl Clocks {
    pub(super) async fn read(kv: &Client) -> Self {
        let voters = kv.cluster().clocks().await;
        let (own_ms, majority_ms) = (unix_ms(SystemTime::now()), voters.majority_ms());
        Self {
            own_ms,
            cluster_ms: majority_ms.or(voters.times().first().copied()),
            has_majority: majority_ms.is_some(),
            is_overruled: voters
                .confirmed_ms(own_ms)
                .is_some_and(|it| it.abs_diff(own_ms) > SKEW_MAX_MS),
            read_at: Instant::now(),
        }
    }

    /// Returns the times that may be right.
    fn candidates(self) -> impl Iterator<Item = u64> {
        (!self.is_overruled).then_some(self.own_ms).into_iter().chain(self.cluster_ms)
    }

    /// Returns the earlier time of the reading.
    pub(super) fn earlier_ms(self) -> u64 {
        self.candidates().min().unwrap_or(self.own_ms)
    }

    /// Returns the current time according to the clock that is ahead.
    pub(super) fn latest_ms(self) -> u64 {
        let later_ms = self.candidates().max().unwrap_or(self.own_ms);
        // Both the reading and the elapsed time are rounded down.
        later_ms.saturating_add(millis(self.read_at.elapsed()) + 1)
    }

    /// Returns a time that has passed according to a majority. Without one, the leader's time of the latest write must confirm it.
    pub(super) fn agreed_ms(self, written_ms: Option<u64>) -> Option<u64> {
        Some(self.earlier_ms().min(if self.has_majority { u64::MAX } else { written_ms? }))
    }

    /// Returns both times if one of them must be wrong, first that of this machine.
    pub(super) fn disagreement(self) -> Option<(u64, u64)> {
        let cluster_ms = self.cluster_ms.filter(|it| it.abs_diff(self.own_ms) > SKEW_MAX_MS)?;
        Some((self.own_ms, cluster_ms))
    }
}

//! Waits for members that are only a moment behind.

use std::time::{Duration, Instant};

use kv_client::admin::ClusterStatus;
use kv_types::health::CATCH_UP_TIME;

/// The polling interval for `--wait`.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// Reports again until `is_final` accepts a report, for as long as a member may take to catch up with `status`.
pub(super) async fn await_catch_up(
    kv: &kv_client::Client,
    mut status: ClusterStatus,
    is_final: impl Fn(&ClusterStatus) -> bool,
) -> ClusterStatus {
    // Not earlier: unreachable addresses can delay the first report by more than the limit.
    let started = Instant::now();
    while !is_final(&status) && started.elapsed() < CATCH_UP_TIME {
        tokio::time::sleep(POLL).await;
        status = kv.cluster().report().await;
    }
    status
}

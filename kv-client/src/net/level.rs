//! [`KnownLevel`]: the feature level that a cluster is known to have reached.
//!
//! A write whose form depends on the level must choose before it is sent. Once an attempt may have taken effect, a refusal of the
//! next one would leave the outcome unknown.

use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use kv_types::OLDEST_VERSION;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::net::endpoints::Directory;
use crate::net::job::Lane;

/// How often a cluster that is below a level is asked again.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The highest level that any node has reported. A level never falls.
#[derive(Debug, Default)]
pub(crate) struct KnownLevel {
    level: AtomicU16,
    probed_at: Mutex<Option<Instant>>,
}

impl KnownLevel {
    pub(crate) fn learn(&self, level: u16) {
        self.level.fetch_max(level, Ordering::Relaxed);
    }

    /// Forgets the level of a cluster that has been replaced.
    pub(crate) fn reset(&self) {
        self.level.store(0, Ordering::Relaxed);
    }

    pub(crate) fn is_at_least(&self, level: u16) -> bool {
        self.level.load(Ordering::Relaxed) >= level
    }

    /// Asks a node whether the cluster has reached `level` by now, unless one was asked lately. It takes a lock, so it must run
    /// in the background.
    pub(crate) async fn probe(&self, directory: &Directory, level: u16, wait_max: Duration) {
        let probe = async {
            let mut probed_at = self.probed_at.lock().await;
            if !self.is_at_least(level) && probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL)
            {
                *probed_at = Some(Instant::now());
                let (_, endpoint) = directory.route(Lane::Write, None, OLDEST_VERSION, None);
                // Its connection records the level.
                drop(endpoint.request_status().await);
            }
        };
        drop(timeout(wait_max, probe).await);
    }
}

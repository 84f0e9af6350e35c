//! [`WriteWindow`]: how much a node may have in the log's pipeline without building a queue there.
//!
//! The size follows the rule of FAST TCP: what the pipeline completes within its unloaded latency, plus a fixed allowance.
//! The first part fills distant links. The allowance is the queue, and is the same on every node, so busy nodes get similar
//! shares. On a slow disk it is too small for the batch that gathers during a sync, so the first part may double instead.
//!
//! The unloaded latency is the lowest of two *periods*. Under a lasting load, it would drift upwards. All nodes therefore shrink
//! their windows for one round trip when a period begins. They agree on that moment because they take it from the log. A
//! node that ignores its window keeps the latency that it has last seen without load.

use std::time::Duration;

use kv_types::Threshold;
use raft_core::Micros;

/// The cost of the writes that may queue in the pipeline.
const ALLOWANCE: Threshold = Threshold::new("write window", 192 << 10).at_least(2 << 10);
/// A write may take this many times the unloaded latency without any queue: it waits for the sync in progress, and then for its own.
const SLOWDOWN_MAX: f64 = 2.5;
/// The length of a period, in milliseconds of cluster time.
const PERIOD_MS: u64 = 10_000;

fn allowance() -> f64 {
    ALLOWANCE.get() as f64
}

/// Returns the size at the start of a period.
fn probe_size() -> f64 {
    allowance() / 8.0
}

#[derive(Debug)]
pub(super) struct WriteWindow {
    size: f64,
    /// The lowest latency of the current period and of the one before.
    lowest: [Duration; 2],
    period: u64,
    period_began_at: Micros,
}

impl Default for WriteWindow {
    fn default() -> Self {
        Self {
            size: probe_size(),
            lowest: [Duration::MAX; 2],
            period: 0,
            period_began_at: Micros(0),
        }
    }
}

impl WriteWindow {
    /// Returns whether another write may join those of cost `in_flight`.
    pub(super) fn has_room(&self, in_flight: u64) -> bool {
        (in_flight as f64) < self.size
    }

    /// Returns whether writes of this cost exceed the queue that any window allows.
    pub(super) fn is_load(cost: u64) -> bool {
        cost as f64 > allowance()
    }

    /// Returns the longest latency that is known to involve no queue.
    pub(super) fn tolerated_latency(&self) -> Duration {
        let unloaded = self.lowest[0].min(self.lowest[1]);
        if unloaded == Duration::MAX { Duration::ZERO } else { unloaded.mul_f64(SLOWDOWN_MAX) }
    }

    /// Records the cluster time of an applied entry.
    pub(super) fn on_applied(&mut self, now: Micros, cluster_time_ms: u64) {
        let period = cluster_time_ms / PERIOD_MS;
        if period != std::mem::replace(&mut self.period, period) {
            if self.lowest[0] != Duration::MAX {
                self.lowest = [Duration::MAX, self.lowest[0]];
            }
            (self.size, self.period_began_at) = (probe_size(), now);
        }
    }

    /// Records a write that has passed through the log within the window, or without load.
    pub(super) fn on_complete(&mut self, now: Micros, sent_at: Micros, cost: u64, is_full: bool) {
        let latency = now.since(sent_at).max(Duration::from_micros(1));
        self.lowest[0] = self.lowest[0].min(latency);
        if sent_at < self.period_began_at {
            return;
        }
        let unloaded = self.lowest[0].min(self.lowest[1]);
        let in_transit = self.size * unloaded.div_duration_f64(latency);
        let target = in_transit + in_transit.max(allowance());
        // A window that is not in use has not been put to the test.
        let target = if is_full { target } else { target.min(self.size.max(allowance())) };
        // The writes of one round trip together make one step.
        self.size += (target - self.size) * (cost as f64 / self.size).min(1.0);
    }
}

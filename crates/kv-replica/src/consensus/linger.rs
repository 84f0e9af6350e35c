//! [`Linger`]: decides whether the leader's queued proposals wait for a larger batch.
//!
//! Each batch costs every node a sync, messages and wake-ups. Proposals wait only if little is lost by that:
//! * Behind a sync, they would queue anyway.
//! * Behind a backlog, fewer batches matter more than the wait.

use std::time::Duration;

use raft_core::Micros;

/// A batch of this many proposals has amortized most of its fixed cost.
const BATCH_LEN: usize = 64;
/// This many uncommitted entries are a backlog.
const BACKLOG_MIN: u64 = 16;

/// The work of a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) queued: usize,
    pub(super) uncommitted: u64,
    /// Whether the last entry is neither durable here nor committed.
    pub(super) is_syncing: bool,
}

#[derive(Debug)]
pub(super) struct Linger {
    delay: Duration,
    wait: Option<Wait>,
    /// Whether the last wait reached its limit.
    has_timed_out: bool,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    until: Micros,
    has_backlog: bool,
}

impl Linger {
    pub(super) const fn new(delay: Duration) -> Self {
        Self { delay, wait: None, has_timed_out: false }
    }

    /// Returns when the wait needs a timer to end it.
    ///
    /// A sync usually ends earlier, and a timer would wake a thread twice for most batches. So it only gets one once that fails.
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.wait.filter(|wait| wait.has_backlog || self.has_timed_out).map(|wait| wait.until)
    }

    /// Returns whether the queued proposals wait. If not, the caller must [`release`](Self::release) them.
    pub(super) fn holds(&mut self, now: Micros, load: Load) -> bool {
        let until = self.wait.map_or(now.after(self.delay), |wait| wait.until);
        let has_backlog = load.uncommitted >= BACKLOG_MIN;
        let holds = load.queued < BATCH_LEN && (has_backlog || load.is_syncing) && now < until;
        if holds {
            self.wait = Some(Wait { until, has_backlog });
        }
        holds
    }

    /// Records that the queued proposals are passed on.
    pub(super) fn release(&mut self, now: Micros) {
        if let Some(wait) = self.wait.take() {
            self.has_timed_out = now >= wait.until;
        }
    }
}

//! [`Linger`]: decides whether the leader's queued proposals wait for a larger batch.
//!
//! Each batch costs every node a sync, messages and wake-ups. Proposals wait only if little is lost by that:
//! * Behind a sync, they would queue anyway.
//! * Behind a backlog, fewer batches matter more than the wait.
//! * If many writers saturate the machine, it has no processor on which their batches could overlap. The leader then *gathers*
//!   the writers into one batch. It waits for all of them: a part saves little, and leaves the rest out of step.

use std::time::Duration;

use raft_core::Micros;

/// A batch of this many proposals has amortized most of its fixed cost.
const BATCH_LEN: usize = 64;
/// This many uncommitted entries are a backlog.
const BACKLOG_MIN: u64 = 16;
/// The least number of writers that is gathered. Clients with a fixed rate reach a lower one through the wait itself.
const WRITERS_MIN: usize = 64;
const WRITERS_MAX: usize = 128;
/// The limits of gathering, in multiples of the delay: on the pause between two proposals, and on the whole wait.
const PAUSE_DELAYS: u32 = 2;
const GATHER_DELAYS: u32 = 6;
/// The time without proposals after which the writers are forgotten.
const WRITERS_MEMORY: Duration = Duration::from_millis(100);
/// A batch with less than this fraction of the writers is a miss, as when a client follows each burst with serial writes.
const MISS_DIVISOR: usize = 4;
/// It takes this many other batches to make up for a miss. Two misses that are outstanding suspend gathering.
const MISS_COST: u32 = 4;
const SUSPENSION: Duration = Duration::from_millis(500);

/// The work of a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) queued: usize,
    /// The writes that have not been handed to the applier, including the queued ones.
    pub(super) in_flight: usize,
    pub(super) uncommitted: u64,
    /// Whether the last entry is neither durable here nor committed.
    pub(super) is_syncing: bool,
}

#[derive(Debug)]
pub(super) struct Linger {
    delay: Duration,
    pub(super) is_cpu_saturated: bool,
    /// The recent peak of the writes in flight, and when proposals were last queued.
    writers: usize,
    active_at: Micros,
    /// The outstanding cost of misses.
    debt: u32,
    suspended_until: Micros,
    wait: Option<Wait>,
    /// Whether the last wait reached its limit.
    has_timed_out: bool,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Micros,
    until: Micros,
    /// The number of queued proposals, and when the last one arrived.
    queued: usize,
    arrived_at: Micros,
    reason: Reason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reason {
    Sync,
    Backlog,
    Writers,
}

impl Linger {
    pub(super) const fn new(delay: Duration) -> Self {
        Self {
            delay,
            is_cpu_saturated: false,
            writers: 0,
            active_at: Micros(0),
            debt: 0,
            suspended_until: Micros(0),
            wait: None,
            has_timed_out: false,
        }
    }

    /// Returns when the wait needs a timer to end it.
    ///
    /// A sync usually ends earlier, and a timer would wake a thread twice for most batches. So it only gets one once that fails.
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.wait
            .filter(|wait| wait.reason != Reason::Sync || self.has_timed_out)
            .map(|wait| wait.until)
    }

    /// Returns whether the queued proposals wait. If not, the caller must [`release`](Self::release) them.
    pub(super) fn holds(&mut self, now: Micros, load: Load) -> bool {
        let Load { queued, in_flight, uncommitted, is_syncing } = load;
        if now.since(std::mem::replace(&mut self.active_at, now)) > WRITERS_MEMORY {
            self.writers = 0;
        }
        self.writers = self.writers.max(in_flight).min(WRITERS_MAX);
        let since = self.wait.map_or(now, |wait| wait.since);
        let arrived_at = self.wait.filter(|it| it.queued >= queued).map_or(now, |it| it.arrived_at);
        let may_gather = self.is_cpu_saturated && now >= self.suspended_until;
        let (reason, until) = if may_gather && self.writers >= WRITERS_MIN && queued < self.writers
        {
            let pause_ends = arrived_at.after(PAUSE_DELAYS * self.delay);
            (Reason::Writers, pause_ends.min(since.after(GATHER_DELAYS * self.delay)))
        } else if queued < BATCH_LEN && uncommitted >= BACKLOG_MIN {
            (Reason::Backlog, since.after(self.delay))
        } else if queued < BATCH_LEN && is_syncing {
            (Reason::Sync, since.after(self.delay))
        } else {
            return false;
        };
        if now < until {
            self.wait = Some(Wait { since, until, queued, arrived_at, reason });
        }
        now < until
    }

    /// Records that the queued proposals are passed on.
    pub(super) fn release(&mut self, now: Micros) {
        let Some(wait) = self.wait.take() else { return };
        self.has_timed_out = now >= wait.until;
        if wait.reason == Reason::Writers {
            let is_miss = self.has_timed_out && wait.queued < self.writers / MISS_DIVISOR;
            self.debt = if is_miss { self.debt + MISS_COST } else { self.debt.saturating_sub(1) };
            if self.debt >= 2 * MISS_COST {
                (self.debt, self.suspended_until) = (0, now.after(SUSPENSION));
            }
        }
        if self.has_timed_out {
            // Some of the writers may be gone.
            self.writers -= self.writers / 8;
        }
    }
}

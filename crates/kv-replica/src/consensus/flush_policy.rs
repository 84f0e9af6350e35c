//! Decides when to flush the engine: when too much of the log is unflushed, or when the node is idle.
//!
//! A flush is not needed for safety; it shortens the replay at the next start. The engine also flushes on its own
//! whenever a memtable is full.

use std::{collections::VecDeque, time::Duration};

use raft_core::{LogIndex, Micros};

/// Applied batches are coalesced into one record until it reaches this size.
const STEP_BYTES: u64 = 1 << 20;

/// The flush schedule. Performs no I/O: the caller supplies time and progress.
#[derive(Debug)]
pub(crate) struct FlushPolicy {
    log_bytes_max: u64,
    idle: Duration,
    /// The last index and the size of each applied batch that may be unflushed, in log order.
    above_durable: VecDeque<(LogIndex, u64)>,
    bytes_above_durable: u64,
    durable: LogIndex,
    /// The time of the last applied write since the last idle flush.
    last_write_at: Option<Micros>,
    /// The durable index at which the log's size last triggered a flush.
    requested_at: Option<LogIndex>,
}

impl FlushPolicy {
    pub(crate) const fn new(log_bytes_max: u64, idle: Duration, durable: LogIndex) -> Self {
        Self {
            log_bytes_max,
            idle,
            above_durable: VecDeque::new(),
            bytes_above_durable: 0,
            durable,
            last_write_at: None,
            requested_at: None,
        }
    }

    /// Records that the entries up to `upto` are being applied. `has_writes` is false if none is more than a tick.
    pub(crate) fn on_apply(&mut self, now: Micros, upto: LogIndex, bytes: u64, has_writes: bool) {
        if has_writes {
            self.last_write_at = Some(now);
        }
        self.bytes_above_durable += bytes;
        match self.above_durable.back_mut() {
            Some((index, total)) if *total < STEP_BYTES => {
                *index = upto;
                *total += bytes;
            }
            Some(_) | None => self.above_durable.push_back((upto, bytes)),
        }
    }

    /// Records that the entries up to `durable` are flushed.
    pub(crate) fn on_durable(&mut self, durable: LogIndex) {
        self.durable = self.durable.max(durable);
        while let Some((upto, bytes)) = self.above_durable.front().copied()
            && upto <= durable
        {
            self.bytes_above_durable -= bytes;
            self.above_durable.pop_front();
        }
    }

    /// Returns when the idle flush is due.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.last_write_at.map(|at| at.after(self.idle))
    }

    /// Returns whether to flush now. Each trigger fires only once.
    pub(crate) fn is_due(&mut self, now: Micros) -> bool {
        let too_much = self.bytes_above_durable > self.log_bytes_max
            && self.requested_at != Some(self.durable);
        let idle = self.deadline().is_some_and(|at| at <= now);
        if too_much {
            self.requested_at = Some(self.durable);
        }
        if idle {
            self.last_write_at = None;
        }
        too_much || idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn policy() -> FlushPolicy {
        FlushPolicy::new(10 * MIB, Duration::from_secs(30), LogIndex(0))
    }

    #[test]
    fn long_log_triggers_one_flush() {
        let mut policy = policy();
        for index in 1..=10 {
            policy.on_apply(Micros(0), LogIndex(index), MIB, true);
            assert!(!policy.is_due(Micros(0)), "{index} MiB are within the limit");
        }
        policy.on_apply(Micros(0), LogIndex(11), MIB, true);
        assert!(policy.is_due(Micros(0)), "11 MiB exceed the limit");
        assert!(!policy.is_due(Micros(0)), "fires only once");
        policy.on_durable(LogIndex(5));
        assert!(!policy.is_due(Micros(0)), "6 MiB are left");
        policy.on_apply(Micros(0), LogIndex(12), 5 * MIB, true);
        assert!(policy.is_due(Micros(0)), "11 MiB again");
    }

    #[test]
    fn idle_flush_fires_once_and_ignores_ticks() {
        let mut policy = policy();
        assert_eq!(policy.deadline(), None, "nothing was written");
        policy.on_apply(Micros(1_000_000), LogIndex(1), 100, true);
        policy.on_apply(Micros(11_000_000), LogIndex(2), 35, false);
        assert_eq!(policy.deadline(), Some(Micros(31_000_000)), "the tick did not move it");
        assert!(!policy.is_due(Micros(30_999_999)), "not yet");
        assert!(policy.is_due(Micros(31_000_000)), "now");
        assert!(!policy.is_due(Micros(99_000_000)), "once");
    }
}

//! Quota accounting, which decides whether the data may grow. The driver measures the size.

use std::collections::VecDeque;

use raft_core::LogIndex;

/// Writes resume at this share of the quota, so that a store at its limit does not alternate between the two states.
pub const RESUME_PERCENT: u64 = 95;
/// Operators are warned from this share of the quota.
pub const WARN_PERCENT: u64 = 80;

/// The size of a node's data and its limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// Bytes of keys, values and history, flushed or not.
    pub used: u64,
    /// `quota.size` in bytes; 0 for no limit.
    pub quota: u64,
}

impl Usage {
    /// Describes `used` bytes of data under a quota of `quota` bytes.
    #[must_use]
    pub const fn new(used: u64, quota: u64) -> Self {
        Self { used, quota }
    }

    /// Returns whether there is a quota, and the data takes more than `percent` of it.
    pub const fn exceeds(self, percent: u64) -> bool {
        self.quota > 0 && self.used as u128 * 100 > self.quota as u128 * percent as u128
    }
}

/// The last measurement, and the writes that were admitted but are not part of it yet.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    usage: Usage,
    is_exceeded: bool,
    /// Admitted bytes that are not applied.
    in_flight: u64,
    /// The part of `in_flight` that has no log index yet.
    queued: u64,
    /// The rest of it, by rising log index.
    logged: VecDeque<(LogIndex, u64)>,
}

impl Quota {
    pub(crate) const fn measured(&mut self, usage: Usage) {
        let is_latched = self.is_exceeded && usage.quota == self.usage.quota;
        self.is_exceeded = usage.exceeds(if is_latched { RESUME_PERCENT } else { 100 });
        self.usage = usage;
    }

    pub(crate) const fn is_nearly_full(&self) -> bool {
        self.usage.exceeds(WARN_PERCENT)
    }

    /// Returns the usage while the quota is exceeded.
    pub(crate) fn exceeded(&self) -> Option<Usage> {
        self.is_exceeded.then_some(self.usage)
    }

    /// Returns whether the writes in flight may use up the rest of the quota.
    pub(crate) const fn may_be_exhausted(&self) -> bool {
        Usage::new(self.usage.used.saturating_add(self.in_flight), self.usage.quota).exceeds(100)
    }

    pub(crate) const fn admit(&mut self, bytes: usize) {
        if self.usage.quota > 0 {
            self.queued += bytes as u64;
            self.in_flight += bytes as u64;
        }
    }

    pub(crate) const fn has_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Records that all admitted writes were either rejected or logged at or below `last`, and releases the applied ones.
    pub(crate) fn advance(&mut self, applied: LogIndex, last: LogIndex) {
        let mut bytes = std::mem::take(&mut self.queued);
        // The log may have been truncated.
        while let Some((index, more)) = self.logged.back().copied()
            && index >= last
        {
            bytes += more;
            self.logged.pop_back();
        }
        if bytes > 0 {
            self.logged.push_back((last, bytes));
        }
        while let Some((index, bytes)) = self.logged.front().copied()
            && index <= applied
        {
            self.in_flight -= bytes;
            self.logged.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_resume_at_95_percent_or_when_the_quota_is_raised() {
        let mut state = Quota::default();
        for (used, quota, is_exceeded) in [
            (100, 100, false),
            (101, 100, true),
            (96, 100, true),
            (95, 100, false),
            (101, 100, true),
            (101, 102, false),
            (500, 0, false),
        ] {
            state.measured(Usage::new(used, quota));
            assert_eq!(state.exceeded().is_some(), is_exceeded, "{used} of {quota}");
        }
    }

    #[test]
    fn writes_count_until_they_are_applied_or_truncated() {
        for (applied, last) in [(7, 7), (5, 5)] {
            let mut quota = Quota::default();
            quota.measured(Usage::new(50, 100));
            quota.admit(60);
            quota.advance(LogIndex(5), LogIndex(7));
            assert!(quota.may_be_exhausted());
            quota.advance(LogIndex(applied), LogIndex(last));
            assert!(!quota.may_be_exhausted() && !quota.has_in_flight());
        }
    }
}

//! Which segments of the log may be removed.
//!
//! The head record of a segment sums up all segments before it. So these may be removed once everything may be removed
//! up to where the log ended when the segment began: none of it will be truncated.
//!
//! A log that begins with a later segment has to name the membership in force there. A node that has joined does not know
//! the membership at its first entries, and keeps them until it does.

use std::collections::VecDeque;

use raft_core::{LogIndex, LogPos};

/// Where the log ended when each segment was begun, by rising number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SegmentHeads(VecDeque<(u64, LogPos)>);

impl SegmentHeads {
    /// The segment begins when the log ends at `last`.
    pub(super) fn begun(&mut self, segment: u64, last: LogPos) {
        self.0.push_back((segment, last));
    }

    /// A record in this segment has emptied the log, which begins after `base` now: no older one is needed.
    pub(super) fn emptied(&mut self, segment: u64, base: LogPos) {
        self.0.clear();
        self.begun(segment, base);
    }

    /// Entries up to `upto` may go, and the memberships are known from `known` on. Returns the first segment that has
    /// to stay, and the position that the log begins after there, if that is news.
    pub(super) fn cut(&mut self, upto: LogIndex, known: LogIndex) -> Option<(u64, LogPos)> {
        let first = self.0.iter().rposition(|(_segment, last)| last.index <= upto)?;
        if self.0.get(first).is_some_and(|(_segment, last)| last.index < known) {
            return None;
        }
        self.0.drain(..first);
        self.0.front().copied().filter(|_| first > 0)
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Term;

    use super::*;

    fn pos(index: u64) -> LogPos {
        LogPos { term: Term(1), index: LogIndex(index) }
    }

    #[test]
    fn a_segment_goes_only_when_all_entries_before_the_next_may() {
        let mut heads = SegmentHeads::default();
        for (segment, last) in [(1, 0), (2, 10), (3, 30), (5, 25), (6, 40)] {
            heads.begun(segment, pos(last));
        }
        for (upto, expected) in [
            (9, None),
            (10, Some((2, pos(10)))),
            (24, None),
            // The log was cut back to 25 in segment 3: that is committed, and what it replaced is not needed.
            (25, Some((5, pos(25)))),
            (39, None),
            (100, Some((6, pos(40)))),
            (100, None),
        ] {
            assert_eq!(heads.cut(LogIndex(upto), LogIndex(0)), expected, "up to {upto}");
        }
        heads.emptied(7, pos(500));
        assert_eq!(heads.cut(LogIndex(600), LogIndex(0)), None, "the oldest stays");
    }
}

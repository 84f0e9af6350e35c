//! Tracks which log segments can be removed.
//!
//! A segment's head record summarizes all earlier segments. They can be removed once the log may be compacted up to
//! the last position in that head record, because nothing in them can be truncated any more.
//!
//! A log that starts at a later segment must know the membership in effect there. A node that joined does not know the
//! membership at its first entries, so it keeps them until a segment starts with a known membership.

use std::collections::VecDeque;

use raft_core::{LogIndex, LogPos};

/// The log's last position at the start of each segment, in segment order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SegmentHeads(VecDeque<(u64, LogPos)>);

impl SegmentHeads {
    /// Records that `segment` starts when the log ends at `last`.
    pub(super) fn on_segment_start(&mut self, segment: u64, last: LogPos) {
        self.0.push_back((segment, last));
    }

    /// Records that a snapshot in `segment` reset the log to `base`, which makes all older segments obsolete.
    pub(super) fn on_snapshot(&mut self, segment: u64, base: LogPos) {
        self.0.clear();
        self.on_segment_start(segment, base);
    }

    /// Drops the segments that only hold entries up to `upto`, given that memberships are known from index `known`.
    /// Returns the first segment to keep and the new base, if any segment was dropped.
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
    fn segment_is_removed_only_when_fully_compacted() {
        let mut heads = SegmentHeads::default();
        for (segment, last) in [(1, 0), (2, 10), (3, 30), (5, 25), (6, 40)] {
            heads.on_segment_start(segment, pos(last));
        }
        for (upto, expected) in [
            (9, None),
            (10, Some((2, pos(10)))),
            (24, None),
            // Segment 3 truncated the log to 25. That index is committed, so the truncated entries are not needed.
            (25, Some((5, pos(25)))),
            (39, None),
            (100, Some((6, pos(40)))),
            (100, None),
        ] {
            assert_eq!(heads.cut(LogIndex(upto), LogIndex(0)), expected, "up to {upto}");
        }
        heads.on_snapshot(7, pos(500));
        assert_eq!(heads.cut(LogIndex(600), LogIndex(0)), None, "the oldest stays");
    }
}

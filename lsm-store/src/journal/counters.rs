//! Counters and metrics of a journal.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts since the journal was opened.
#[derive(Debug, Default)]
pub(super) struct Counters {
    segments: AtomicU64,
    segments_late: AtomicU64,
    reserved_late: AtomicU64,
}

/// The size of a journal, and its activity since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct JournalMetrics {
    /// Bytes of records and headers in all segments, excluding preallocated space.
    pub bytes: u64,
    /// Segments started.
    pub segments: u64,
    /// Rollovers in which an append had to wait for the new segment to be prepared, or for the sync of the last segment
    /// but one.
    pub segments_late: u64,
    /// Appends that had to wait for space to be preallocated.
    pub reserved_late: u64,
}

impl Counters {
    pub(super) fn segment_begun(&self, late: bool) {
        self.segments.fetch_add(1, Ordering::Relaxed);
        self.segments_late.fetch_add(u64::from(late), Ordering::Relaxed);
    }

    pub(super) fn reserved_late(&self) {
        self.reserved_late.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn metrics(&self, bytes: u64) -> JournalMetrics {
        JournalMetrics {
            bytes,
            segments: self.segments.load(Ordering::Relaxed),
            segments_late: self.segments_late.load(Ordering::Relaxed),
            reserved_late: self.reserved_late.load(Ordering::Relaxed),
        }
    }
}

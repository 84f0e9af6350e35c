//! Lets iterators seek past long runs of deleted keys.
//!
//! The tombstones of a queue or a lock stay until the retention floor passes them, and every read of the first key would
//! step over all of them. An iterator that does so records the range, and later ones skip it.
//!
//! A put removes its key from the recorded ranges. But a reader does not see the puts that came after its sequence number
//! and before its record, so a range is established in two steps:
//! 1. A reader marks it as *watched*, together with the last sequence number written so far.
//! 2. A reader that starts later, and sees that number, finds it without values and marks it as *empty*.
//!
//! Each put is thus either visible to the second reader or has removed its key from the watched range. The ranges are
//! only a cache: they are few, and any of them may be forgotten.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_table::types::Op;
use parking_lot::Mutex;

/// An iterator looks for an empty range once per this many consecutive tombstones.
const CHECK_INTERVAL: usize = 8;
/// A run is recorded if passing it took this many steps.
const RECORDED_STEPS: usize = 32;
/// The number of ranges of each kind, per partition.
const RANGES_MAX: usize = 256;
/// Ranges with longer bounds are not recorded.
const KEY_BYTES_MAX: usize = 1024;

/// The keys in `start..end`.
#[derive(Clone)]
struct Span {
    start: Vec<u8>,
    end: Vec<u8>,
    /// Applies to readers at or above this sequence number.
    since: u64,
    /// The clock at the time of the record.
    stamp: u64,
}

/// Disjoint ranges in key order.
#[derive(Default)]
struct Spans(Vec<Span>);

impl Spans {
    fn containing(&self, key: &[u8]) -> Option<(usize, &Span)> {
        let at = self.0.partition_point(|span| span.end.as_slice() <= key);
        self.0.get(at).filter(|span| span.start.as_slice() <= key).map(|span| (at, span))
    }

    /// Returns the indexes of the ranges that overlap or touch `start..end`.
    fn around(&self, start: &[u8], end: &[u8]) -> std::ops::Range<usize> {
        let from = self.0.partition_point(|span| span.end.as_slice() < start);
        from..self.0.partition_point(|span| span.start.as_slice() <= end)
    }

    /// Adds a range, and merges it with its neighbours under the strictest of their conditions.
    fn add(&mut self, mut new: Span) {
        let around = self.around(&new.start, &new.end);
        let at = around.start;
        for old in self.0.drain(around) {
            new.start = new.start.min(old.start);
            new.end = new.end.max(old.end);
            new.since = new.since.max(old.since);
        }
        self.0.insert(at, new);
        self.trim();
    }

    fn remove_key(&mut self, key: &[u8]) {
        let Some((at, span)) = self.containing(key) else { return };
        let below = Span { end: key.to_vec(), ..span.clone() };
        let above = Span { start: [key, &[0]].concat(), ..span.clone() };
        let is_kept = |part: &Span| part.start < part.end && key.len() <= KEY_BYTES_MAX;
        self.0.splice(at..=at, [below, above].into_iter().filter(is_kept));
        self.trim();
    }

    /// Forgets the oldest range if there are too many.
    fn trim(&mut self) {
        if self.0.len() > RANGES_MAX
            && let Some((at, _)) = self.0.iter().enumerate().min_by_key(|(_, span)| span.stamp)
        {
            self.0.remove(at);
        }
    }
}

#[derive(Default)]
struct Ranges {
    watched: Spans,
    empty: Spans,
}

/// The ranges of one partition that hold only deleted keys. It must be replaced whenever the partition's data changes
/// other than by a run.
pub(crate) struct DeletedRanges {
    /// A leaf lock.
    ranges: Mutex<Ranges>,
    /// Set once there are ranges. Until then, the writer takes no lock.
    is_used: AtomicBool,
    /// The last sequence number that a run has begun to write.
    written: AtomicU64,
    /// The number of records so far.
    clock: AtomicU64,
}

/// Omits keys, which are user data.
impl std::fmt::Debug for DeletedRanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeletedRanges").finish_non_exhaustive()
    }
}

impl DeletedRanges {
    /// Creates an empty cache for a partition whose last sequence number is `written`.
    pub(crate) fn new(written: u64) -> Arc<Self> {
        Arc::new(Self {
            ranges: Mutex::default(),
            is_used: AtomicBool::new(false),
            written: AtomicU64::new(written),
            clock: AtomicU64::new(0),
        })
    }

    /// Must be called before the operations are applied.
    pub(crate) fn on_write(&self, sequence: u64, ops: &[Op<'_>]) {
        // Pairs with `record`: either the writer sees the flag, or the reader sees the number.
        self.written.store(sequence, Ordering::SeqCst);
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        for op in ops {
            if let Op::Put { key, .. } = op {
                let mut ranges = self.ranges.lock();
                ranges.watched.remove_key(key);
                ranges.empty.remove_key(key);
            }
        }
    }

    /// Records that a reader at `sequence`, which started at the time `started`, found no value in `start..end`.
    fn record(&self, start: &[u8], end: &[u8], sequence: u64, started: u64) {
        if start >= end || start.len().max(end.len()) > KEY_BYTES_MAX {
            return;
        }
        let mut ranges = self.ranges.lock();
        let Ranges { watched, empty } = &mut *ranges;
        self.is_used.store(true, Ordering::SeqCst);
        let stamp = self.clock.fetch_add(1, Ordering::SeqCst) + 1;
        let mut is_pending = false;
        for span in watched.0.get(watched.around(start, end)).unwrap_or_default() {
            let (start, end) = (start.max(&span.start), end.min(&span.end));
            if span.stamp > started || span.since > sequence {
                is_pending = true;
            } else if start < end {
                empty.add(Span {
                    start: start.to_vec(),
                    end: end.to_vec(),
                    since: sequence,
                    stamp,
                });
            }
        }
        // Renewing a range that awaits its second reader could postpone it forever.
        if !is_pending {
            let since = self.written.load(Ordering::SeqCst);
            watched.add(Span { start: start.to_vec(), end: end.to_vec(), since, stamp });
        }
    }
}

/// An iterator's progress through a run of tombstones.
pub(super) struct Skipper {
    ranges: Arc<DeletedRanges>,
    sequence: u64,
    /// The clock when the iterator was created.
    started: u64,
    /// The tombstones of the current run so far.
    steps: usize,
    /// The ends of the run as of its first and its latest check.
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Skipper {
    /// Creates the state for an iterator at `sequence` that has not read anything yet.
    pub(super) fn new(ranges: Arc<DeletedRanges>, sequence: u64) -> Self {
        let started = ranges.clock.load(Ordering::SeqCst);
        Self { ranges, sequence, started, steps: 0, first: Vec::new(), last: Vec::new() }
    }

    /// Counts a deleted key. If it lies in an empty range, returns that range's exclusive end or, going backward, its
    /// inclusive start.
    #[inline]
    pub(super) fn on_deleted(&mut self, key: &[u8], backward: bool) -> Option<&[u8]> {
        self.steps += 1;
        if self.steps.is_multiple_of(CHECK_INTERVAL) { self.check(key, backward) } else { None }
    }

    fn check(&mut self, key: &[u8], backward: bool) -> Option<&[u8]> {
        if self.steps == CHECK_INTERVAL {
            key.clone_into(&mut self.first);
        }
        key.clone_into(&mut self.last);
        if !self.ranges.is_used.load(Ordering::Relaxed) {
            return None;
        }
        let ranges = self.ranges.ranges.lock();
        let (_, span) = ranges.empty.containing(key).filter(|(_, it)| it.since <= self.sequence)?;
        self.last.clone_from(if backward { &span.start } else { &span.end });
        Some(&self.last)
    }

    /// Ends a move. The iterator must have passed every key between the tombstones that it counted.
    #[inline]
    pub(super) fn end_run(&mut self) {
        if std::mem::take(&mut self.steps) >= RECORDED_STEPS {
            let (start, end) = ((&self.first).min(&self.last), (&self.first).max(&self.last));
            self.ranges.record(start, end, self.sequence, self.started);
        }
    }
}

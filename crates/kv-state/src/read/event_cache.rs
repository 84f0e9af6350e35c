//! An in-memory cache of the latest watch events.
//!
//! Watchers that keep up are served from here, and the others from the engine's history. The cache is bounded in bytes, and
//! disabled while there are no watchers. Uncompressed values share memory with the log entries.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use kv_types::{Change, Revision, Threshold, WatchRequest};
use parking_lot::RwLock;

use crate::{
    keys::matches,
    read::{events, response_size::event_bytes},
};

/// The default capacity of the cache.
const CACHE_BYTES: usize = 32 << 20;

/// The number of runs without a read after which the cache is disabled.
const IDLE_RUNS_MAX: Threshold = Threshold::new("idle runs", 20_000);

/// The events of the current run.
#[derive(Debug)]
pub(crate) struct RunEvents {
    changes: Vec<Change>,
    bytes: usize,
    capacity: usize,
}

impl RunEvents {
    /// Charges a previous value of this size, and returns whether the run still fits in the cache.
    pub(crate) const fn reserve(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes <= self.capacity
    }

    /// Adds an event whose previous value has been reserved, and returns whether the run still fits in the cache.
    pub(crate) fn push(&mut self, change: Change) -> bool {
        let previous = change.previous.as_ref().map_or(0, |it| it.value.len());
        let fits = self.reserve(event_bytes(&change) - previous);
        self.changes.push(change);
        fits
    }
}

/// The latest events. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct EventCache {
    ring: Arc<RwLock<Ring>>,
    /// The number of runs since the last read.
    idle_runs: Arc<AtomicUsize>,
    /// The capacity in bytes, which only the publishing clone uses.
    pub(crate) capacity: usize,
}

impl Default for EventCache {
    fn default() -> Self {
        Self {
            ring: Arc::default(),
            idle_runs: Arc::new(AtomicUsize::new(IDLE_RUNS_MAX.get())),
            capacity: CACHE_BYTES,
        }
    }
}

#[derive(Debug, Default)]
struct Ring {
    /// Sorted by revision.
    changes: VecDeque<Change>,
    bytes: usize,
    /// The cache has all events after this revision.
    complete_after: Revision,
    /// The store's revision.
    revision: Revision,
}

impl Ring {
    fn after(&self, after: Revision) -> Option<impl Iterator<Item = &Change>> {
        let from = self.changes.partition_point(|change| change.revision <= after);
        (after >= self.complete_after).then(|| self.changes.range(from..))
    }
}

impl EventCache {
    /// Empties the cache for a state at `revision`.
    pub(crate) fn reset(&self, revision: Revision) {
        *self.ring.write() = Ring { complete_after: revision, revision, ..Ring::default() };
    }

    /// Frees the cached events. Unlike [`reset`](Self::reset), this may run beside the applier.
    pub(crate) fn clear(&self) {
        let mut ring = self.ring.write();
        (ring.complete_after, ring.bytes) = (ring.revision, 0);
        let changes = std::mem::take(&mut ring.changes);
        drop(ring);
        drop(changes);
    }

    /// Returns a collector for the events of a run, unless the cache is disabled.
    pub(crate) fn begin_run(&self) -> Option<RunEvents> {
        let is_enabled = self.idle_runs.load(Ordering::Relaxed) < IDLE_RUNS_MAX.get();
        is_enabled.then(|| RunEvents { changes: Vec::new(), bytes: 0, capacity: self.capacity })
    }

    /// Adds the events of a published run that ends at `revision`. `None` means that they were not collected.
    pub(crate) fn publish(&self, events: Option<RunEvents>, revision: Revision) {
        let Some(RunEvents { mut changes, .. }) = events else { return self.reset(revision) };
        changes.chunk_by_mut(|a, b| a.revision == b.revision).for_each(events::sort_applied);
        self.idle_runs.fetch_add(1, Ordering::Relaxed);
        let mut ring = self.ring.write();
        ring.revision = revision;
        for change in changes {
            ring.bytes += event_bytes(&change);
            ring.changes.push_back(change);
        }
        while ring.bytes > self.capacity
            && let Some(oldest) = ring.changes.pop_front()
        {
            ring.bytes -= event_bytes(&oldest);
            // The rest of this revision is incomplete now.
            ring.complete_after = ring.complete_after.max(oldest.revision);
        }
    }

    /// Returns whether the cache has all events after a revision.
    pub(crate) fn reaches(&self, after: Revision) -> bool {
        after >= self.ring.read().complete_after
    }

    /// Visits all events after a revision. Returns `false`, without visiting any, if some have been evicted.
    pub(crate) fn visit_after(&self, after: Revision, visit: impl FnMut(&Change)) -> bool {
        self.idle_runs.store(0, Ordering::Relaxed);
        let ring = self.ring.read();
        ring.after(after).map(|changes| changes.for_each(visit)).is_some()
    }

    /// Returns the requested events, and the revision up to which they are complete. They exceed `bytes_max` only if they are
    /// those of one revision. Returns `None` if some events have been evicted, or if it would pass more than `skips_max` events of
    /// other keys.
    pub(crate) fn after(
        &self,
        request: &WatchRequest,
        bytes_max: usize,
        mut skips_max: usize,
    ) -> Option<(Vec<Change>, Revision)> {
        self.idle_runs.store(0, Ordering::Relaxed);
        let ring = self.ring.read();
        let (mut found, mut size) = (Vec::<Change>::new(), 0);
        for Change { revision, key, now, previous } in ring.after(request.after)? {
            if matches(&request.ranges, key) {
                let previous = previous.as_ref().filter(|_| request.previous).cloned();
                let change =
                    Change { revision: *revision, key: key.clone(), now: now.clone(), previous };
                size += event_bytes(&change);
                found.push(change);
            } else {
                skips_max = skips_max.checked_sub(1)?;
            }
            if size > bytes_max && found.first().is_some_and(|first| first.revision < *revision) {
                found.truncate(found.partition_point(|it| it.revision < *revision));
                return Some((found, *revision - 1));
            }
        }
        Some((found, ring.revision.max(request.after)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kv_types::KeyRange;

    use super::*;

    fn change(revision: Revision, key: &str) -> Change {
        let key = Bytes::copy_from_slice(key.as_bytes());
        Change { revision, key, now: None, previous: None }
    }

    fn events(changes: Vec<Change>) -> Option<RunEvents> {
        Some(RunEvents { changes, bytes: 0, capacity: CACHE_BYTES })
    }

    fn range(start: &'static str, end: Option<&'static str>) -> KeyRange {
        KeyRange { start: Bytes::from(start), end: end.map(Bytes::from) }
    }

    fn watch(after: u64, ranges: &[KeyRange]) -> WatchRequest {
        WatchRequest { ranges: ranges.to_vec(), after: Revision(after), previous: true, wait_ms: 0 }
    }

    #[test]
    fn run_of_tiny_events_is_not_collected_beyond_the_capacity() {
        let capacity = 10 * event_bytes(&change(Revision(2), "k"));
        let mut run = RunEvents { changes: Vec::new(), bytes: 0, capacity };
        assert_eq!((0..100).take_while(|_| run.push(change(Revision(2), "k"))).count(), 10);
    }

    #[test]
    fn cache_filters_by_range_and_revision() {
        let cache = EventCache::default();
        cache.reset(Revision(4));
        assert!(cache.begin_run().is_none(), "disabled before the first read");
        cache.publish(
            events(vec![
                change(Revision(5), "a"),
                change(Revision(6), "b"),
                change(Revision(6), "c"),
            ]),
            Revision(6),
        );
        let all = [range("", None)];
        let keys = |found: Option<(Vec<Change>, Revision)>| {
            found.map(|(changes, upto)| {
                let keys: String = changes
                    .iter()
                    .map(|it| String::from_utf8_lossy(&it.key).into_owned())
                    .collect();
                (keys, upto)
            })
        };
        assert_eq!(
            keys(cache.after(&watch(3, &all), 1 << 20, 1)),
            None,
            "something may be missing"
        );
        assert_eq!(
            keys(cache.after(&watch(4, &all), 1 << 20, 1)),
            Some(("abc".to_owned(), Revision(6)))
        );
        assert_eq!(
            keys(cache.after(&watch(5, &[range("b", Some("c"))]), 1 << 20, 1)),
            Some(("b".to_owned(), Revision(6)))
        );
        assert_eq!(
            keys(cache.after(&watch(6, &all), 1 << 20, 1)),
            Some((String::new(), Revision(6))),
            "nothing new"
        );
        assert_eq!(
            keys(cache.after(&watch(9, &all), 1 << 20, 1)),
            Some((String::new(), Revision(9))),
            "ahead of this node"
        );
        cache.publish(
            events(vec![
                change(Revision(7), "d"),
                change(Revision(7), "e"),
                change(Revision(8), "f"),
            ]),
            Revision(8),
        );
        let first = keys(cache.after(&watch(6, &all), 1, 1));
        assert_eq!(first, Some(("de".to_owned(), Revision(7))), "a revision is never split");
        let two_events = 2 * event_bytes(&change(Revision(6), "b"));
        let first = keys(cache.after(&watch(4, &all), two_events, 1));
        assert_eq!(
            first,
            Some(("a".to_owned(), Revision(5))),
            "the next revision would exceed the page"
        );
    }

    #[test]
    fn cache_is_bounded_and_reports_eviction() {
        let cache = EventCache { capacity: 1 << 20, ..EventCache::default() };
        let most = (cache.capacity / event_bytes(&change(Revision(1), "k"))) as u64;
        for revision in 1..=most + 10 {
            cache.publish(events(vec![change(Revision(revision), "k")]), Revision(revision));
        }
        let all = [range("", None)];
        assert!(cache.after(&watch(9, &all), usize::MAX, 1).is_none(), "too long ago");
        let (left, upto) = cache.after(&watch(20, &all), usize::MAX, 1).unwrap();
        assert_eq!((left.len() as u64, upto), (most - 10, Revision(most + 10)));
    }
}

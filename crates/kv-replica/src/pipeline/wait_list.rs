//! The watches that wait for a change, indexed by their ranges.
//!
//! A woken watch learns up to which revision its ranges are unchanged. That keeps a compaction from cancelling it, however
//! long it has waited. A request leaves the list when it is woken. The watch of a stream keeps its place in the index, and only
//! stops waiting.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use kv_state::StateReader;
use kv_types::KeyRange;

use super::range_index::RangeIndex;

/// The identifier of a watch in the list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WatchId {
    slot: u32,
    /// Tells the watches apart that have used the slot.
    serial: u32,
}

/// Watches, each with a `W` that wakes it while it waits.
#[derive(Debug)]
pub struct WaitList<W> {
    /// The watches affected by all changes up to this revision have been woken.
    revision: u64,
    last_serial: u32,
    slots: Vec<Option<Entry<W>>>,
    free: Vec<u32>,
    waiting: usize,
    index: RangeIndex,
    /// The requests, by the position of their client.
    by_position: BTreeSet<(u64, WatchId)>,
}

#[derive(Debug)]
struct Entry<W> {
    serial: u32,
    ranges: Arc<[KeyRange]>,
    /// The position of the client, if this is a request.
    after: Option<u64>,
    unchanged_until: u64,
    waker: Option<W>,
}

/// A watch that has stopped waiting.
#[derive(PartialEq, Eq, Debug)]
pub struct Woken<W> {
    /// Its identifier.
    pub id: WatchId,
    /// The value that it has waited with.
    pub waker: W,
    /// Its ranges have not changed up to this revision.
    pub unchanged_until: u64,
}

/// Returns whether a watch at position `after` could not resume, because the next revision is compacted.
#[must_use]
pub const fn is_compacted(after: u64, oldest: u64) -> bool {
    after < oldest.saturating_sub(1)
}

impl<W> WaitList<W> {
    /// Creates an empty list for a state at `revision`.
    #[must_use]
    pub const fn new(revision: u64) -> Self {
        Self {
            revision,
            last_serial: 0,
            slots: Vec::new(),
            free: Vec::new(),
            waiting: 0,
            index: RangeIndex::new(),
            by_position: BTreeSet::new(),
        }
    }

    /// Returns the revision up to which the ranges of all waiting watches are unchanged.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the number of waiting watches.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns whether a watch that has seen everything up to `unchanged_until` may wait. If not, a later change has been
    /// dispatched already, and the watch must look for changes again. `published` is the revision of the state.
    pub fn admits(&mut self, unchanged_until: u64, published: u64) -> bool {
        if self.waiting == 0 {
            // An empty list need not be advanced, so its revision may be old.
            self.revision = self.revision.max(unchanged_until.min(published));
        }
        self.revision <= unchanged_until
    }

    /// Adds a request that [`admits`](Self::admits) has accepted. `after` is the position of its client.
    pub fn insert(
        &mut self,
        ranges: Vec<KeyRange>,
        after: u64,
        unchanged_until: u64,
        waker: W,
    ) -> WatchId {
        let id = self.add(ranges.into(), Some(after));
        self.by_position.insert((after, id));
        self.resume(id, unchanged_until, waker);
        id
    }

    /// Adds the watch of a stream, which does not wait yet.
    pub fn register(&mut self, ranges: Arc<[KeyRange]>) -> WatchId {
        self.add(ranges, None)
    }

    fn add(&mut self, ranges: Arc<[KeyRange]>, after: Option<u64>) -> WatchId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("the memory budget bounds the watches")
        });
        self.index.insert(slot, &ranges);
        self.last_serial = self.last_serial.wrapping_add(1);
        let serial = self.last_serial;
        self.slots[slot as usize] =
            Some(Entry { serial, ranges, after, unchanged_until: 0, waker: None });
        WatchId { slot, serial }
    }

    fn entry(&mut self, id: WatchId) -> Option<&mut Entry<W>> {
        self.slots.get_mut(id.slot as usize)?.as_mut().filter(|entry| entry.serial == id.serial)
    }

    /// Lets a registered watch wait, after [`admits`](Self::admits) has accepted it.
    pub fn resume(&mut self, id: WatchId, unchanged_until: u64, waker: W) {
        let Some(entry) = self.entry(id) else { return };
        entry.unchanged_until = unchanged_until;
        if entry.waker.replace(waker).is_none() {
            self.waiting += 1;
        }
    }

    /// Ends the wait of a watch, unless it has been woken.
    pub fn interrupt(&mut self, id: WatchId) -> Option<Woken<W>> {
        self.take(id, self.revision)
    }

    /// Removes a watch, and returns it unless it has been woken.
    pub fn remove(&mut self, id: WatchId) -> Option<Woken<W>> {
        let woken = self.interrupt(id);
        self.forget(id);
        woken
    }

    /// Wakes all watches.
    pub fn drain(&mut self) -> Vec<Woken<W>> {
        self.wake_where(|_| true)
    }

    /// Wakes the watches that the changes up to `revision` affect, and the requests whose client is behind the compaction
    /// revision `oldest`. Reads only the event cache of `state`, and wakes all if that lacks the changes.
    pub fn advance(&mut self, state: &StateReader, revision: u64, oldest: u64) -> Vec<Woken<W>> {
        let mut woken = Vec::new();
        if revision > self.revision && self.waiting > 0 {
            let is_cached = state.visit_recent_changes(self.revision, |it| {
                self.wake(&it.key, (it.revision, it.revision - 1), &mut woken)
            });
            if !is_cached {
                woken = self.drain();
            }
        }
        self.revision = self.revision.max(revision);
        self.wake_compacted(oldest, &mut woken);
        woken
    }

    /// Wakes the watches that some changes affect, each given as its key and revision. Unlike the cache, history yields them in
    /// any order. Call [`skip_to`](Self::skip_to) after the last.
    pub fn wake_for(&mut self, changes: &[(Bytes, u64)]) -> Vec<Woken<W>> {
        let mut woken = Vec::new();
        for (key, revision) in changes {
            self.wake(key, (*revision, self.revision), &mut woken);
        }
        woken
    }

    /// Advances the list over changes that have been passed to [`wake_for`](Self::wake_for). Wakes the watches that were ahead
    /// of it, whose positions may stem from another store.
    pub fn skip_to(&mut self, revision: u64) -> Vec<Woken<W>> {
        let skipped = self.revision + 1..revision;
        let woken = self.wake_where(|entry| skipped.contains(&entry.unchanged_until));
        self.revision = self.revision.max(revision);
        woken
    }

    fn wake_where(&mut self, is_due: impl Fn(&Entry<W>) -> bool) -> Vec<Woken<W>> {
        let entries =
            (0..).zip(&self.slots).filter_map(|(slot, entry)| Some((slot, entry.as_ref()?)));
        let due = entries.filter(|(_, entry)| is_due(entry));
        let ids = Vec::from_iter(due.map(|(slot, entry)| WatchId { slot, serial: entry.serial }));
        ids.into_iter().filter_map(|id| self.interrupt(id)).collect()
    }

    /// Wakes the watches of a key that has changed at `revision`.
    fn wake(
        &mut self,
        key: &Bytes,
        (revision, unchanged_until): (u64, u64),
        woken: &mut Vec<Woken<W>>,
    ) {
        let is_due = |slot: u32| {
            let entry = self.slots[slot as usize].as_ref()?;
            let is_due = entry.waker.is_some() && entry.unchanged_until < revision;
            (is_due && kv_state::matches(&entry.ranges, key))
                .then_some(WatchId { slot, serial: entry.serial })
        };
        for id in Vec::from_iter(self.index.candidates(key).filter_map(is_due)) {
            woken.extend(self.take(id, unchanged_until));
        }
    }

    fn wake_compacted(&mut self, oldest: u64, woken: &mut Vec<Woken<W>>) {
        while let Some(&(after, id)) = self.by_position.first()
            && is_compacted(after, oldest)
        {
            woken.extend(self.remove(id));
        }
    }

    fn take(&mut self, id: WatchId, unchanged_until: u64) -> Option<Woken<W>> {
        let entry = self.entry(id)?;
        let (waker, unchanged_until) =
            (entry.waker.take()?, unchanged_until.max(entry.unchanged_until));
        if entry.after.is_some() {
            self.forget(id);
        }
        self.waiting -= 1;
        Some(Woken { id, waker, unchanged_until })
    }

    fn forget(&mut self, id: WatchId) {
        let slot = self.slots.get_mut(id.slot as usize);
        let Some(entry) = slot.and_then(|slot| slot.take_if(|it| it.serial == id.serial)) else {
            return;
        };
        if let Some(after) = entry.after {
            self.by_position.remove(&(after, id));
        }
        self.index.remove(id.slot, &entry.ranges);
        self.free.push(id.slot);
        if self.free.len() == self.slots.len() {
            (self.slots, self.free) = (Vec::new(), Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static [u8], end: Option<&'static [u8]>) -> KeyRange {
        KeyRange { start: Bytes::from_static(start), end: end.map(Bytes::from_static) }
    }

    #[test]
    fn a_request_is_woken_only_for_changes_that_it_has_not_seen() {
        let mut list = WaitList::new(4);
        assert!(!list.admits(3, 4), "revision 4 has been dispatched");
        assert!(list.admits(9, 6), "its client is ahead of this node");
        let id = list.insert(vec![range(b"a", None)], 9, 9, "ahead");
        assert!(list.admits(7, 8));
        let mut woken = Vec::new();
        list.wake(&"b".into(), (9, 8), &mut woken);
        assert_eq!(woken, []);
        list.wake(&"b".into(), (12, 11), &mut woken);
        assert_eq!(woken, [Woken { id, waker: "ahead", unchanged_until: 11 }]);
    }

    #[test]
    fn a_compaction_wakes_the_requests_behind_it_with_the_current_revision() {
        let mut list = WaitList::new(20);
        for after in [4, 9, 5, u64::MAX] {
            list.insert(vec![range(b"a", None)], after, after.max(9), after);
        }
        let mut compact = |oldest| {
            let mut woken = Vec::new();
            list.wake_compacted(oldest, &mut woken);
            woken.into_iter().map(|it| (it.waker, it.unchanged_until)).collect::<Vec<_>>()
        };
        assert_eq!(compact(5), []);
        assert_eq!(compact(7), [(4, 20), (5, 20)]);
        assert_eq!(compact(11), [(9, 20)]);
    }

    #[test]
    fn the_index_finds_exactly_the_requests_that_cover_a_key() {
        let ranges = [
            vec![range(b"a", Some(b"a\0"))],
            vec![range(b"a", Some(b"b"))],
            vec![range(b"ab\xff", Some(b"ac"))],
            vec![range(b"a", Some(b"c")), range(b"x", None)],
            vec![range(b"", None)],
            vec![range(b"b", Some(b"a"))],
            vec![range(b"\xff", None), range(b"a", Some(b"a\0"))],
        ];
        let mut list = WaitList::new(0);
        let ids = Vec::from_iter(ranges.iter().map(|ranges| list.register(ranges[..].into())));
        for key in [&b"a"[..], b"a\0", b"ab", b"ab\xff", b"ab\xff1", b"b", b"c", b"x", b"\xff\xff"]
        {
            ids.iter().enumerate().for_each(|(at, id)| list.resume(*id, 0, at));
            let woken = list.wake_for(&[(Bytes::from_static(key), 1)]);
            let expected = (0..ranges.len()).filter(|at| kv_state::matches(&ranges[*at], key));
            assert_eq!(
                BTreeSet::from_iter(woken.iter().map(|it| it.waker)),
                expected.collect(),
                "{key:?}"
            );
        }
        ids.into_iter().for_each(|id| _ = list.remove(id));
        assert!(list.index.is_empty() && list.slots.is_empty());
        assert_eq!(list.waiting(), 0);
    }

    #[test]
    fn the_id_of_a_removed_watch_does_not_name_its_successor() {
        let mut list = WaitList::new(0);
        let [first, _other] = [(); 2].map(|()| list.register([range(b"a", None)].into()));
        list.remove(first);
        list.insert(vec![range(b"a", None)], 0, 0, ());
        assert_eq!((list.remove(first), list.waiting()), (None, 1));
    }
}

//! The watches that wait for a change, indexed by their ranges.
//!
//! A woken watch learns up to which revision its ranges are unchanged. That keeps a compaction from cancelling it, however
//! long it has waited. The watch of a stream keeps its place in the index, and only stops waiting. A long poll is in the index
//! only while it waits, so that the further changes of a bulk write do not find it again.
//!
//! The list advances in *passes*. A pass fixes its last revision, offers the changes up to there, and ends. Watches come and go
//! meanwhile, and history yields its changes by key, so a watch that began to wait in the middle would miss some.
//!
//! # Invariant
//! A watch advances only over revisions whose changes it has all been offered. So it may begin to wait only at or beyond the
//! end of the latest pass, and a pass that lacks some changes wakes every watch.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use kv_state::StateReader;
use kv_types::{KeyRange, Revision};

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
    revision: Revision,
    /// The last revision of the latest pass. It exceeds `revision` only during that pass.
    frontier: Revision,
    last_serial: u32,
    slots: Vec<Option<Entry<W>>>,
    free: Vec<u32>,
    waiting: usize,
    index: RangeIndex,
    /// The waiting long polls, by the position of their client.
    by_position: BTreeSet<(Revision, WatchId)>,
}

#[derive(Debug)]
struct Entry<W> {
    serial: u32,
    ranges: Arc<[KeyRange]>,
    /// The position of the client, if this is a long poll.
    after: Option<Revision>,
    unchanged_until: Revision,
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
    pub unchanged_until: Revision,
}

/// The changes that a pass has offered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offer {
    /// All, from the event cache.
    Cached,
    /// All up to this revision, from history.
    Stored(Revision),
    /// Not all, because history is compacted or damaged.
    Incomplete,
}

/// Returns whether a watch at position `after` could not resume, because the next revision is compacted.
#[must_use]
pub fn is_compacted(after: Revision, oldest: Revision) -> bool {
    after < oldest - 1
}

impl<W> WaitList<W> {
    /// Creates an empty list for a state at `revision`.
    #[must_use]
    pub const fn new(revision: Revision) -> Self {
        Self {
            revision,
            frontier: revision,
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
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Moves the list to the revision of the state if no watch waits. A node without watches runs no passes.
    pub fn skip_if_idle(&mut self, revision: Revision) {
        if self.waiting == 0 {
            self.frontier = self.frontier.max(revision);
            self.revision = self.frontier;
        }
    }

    /// Returns whether a watch that has seen everything up to `unchanged_until` may wait. If not, a later change may have been
    /// offered already, and the watch must look for changes again.
    #[must_use]
    pub fn admits(&self, unchanged_until: Revision) -> bool {
        self.frontier <= unchanged_until
    }

    /// Adds a watch, which does not wait yet. For a long poll, `after` is the position of its client.
    ///
    /// # Panics
    /// Panics beyond 2³² watches.
    pub fn register(&mut self, ranges: Arc<[KeyRange]>, after: Option<Revision>) -> WatchId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("the memory budget bounds the watches")
        });
        if after.is_none() {
            self.index.insert(slot, &ranges);
        }
        self.last_serial = self.last_serial.wrapping_add(1);
        let serial = self.last_serial;
        self.slots[slot as usize] =
            Some(Entry { serial, ranges, after, unchanged_until: Revision::ZERO, waker: None });
        WatchId { slot, serial }
    }

    fn entry(&mut self, id: WatchId) -> Option<&mut Entry<W>> {
        self.slots.get_mut(id.slot as usize)?.as_mut().filter(|entry| entry.serial == id.serial)
    }

    /// Lets a registered watch wait.
    ///
    /// # Panics
    /// Panics unless the list [`admits`](Self::admits) it.
    pub fn resume(&mut self, id: WatchId, unchanged_until: Revision, waker: W) {
        assert!(
            self.admits(unchanged_until),
            "a watch at revision {unchanged_until} would miss the changes up to {}",
            self.frontier
        );
        let Some(entry) = self.entry(id) else { return };
        entry.unchanged_until = unchanged_until;
        if entry.waker.replace(waker).is_some() {
            return;
        }
        if let Some(after) = entry.after {
            let ranges = Arc::clone(&entry.ranges);
            self.index.insert(id.slot, &ranges);
            self.by_position.insert((after, id));
        }
        self.waiting += 1;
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

    /// Begins a pass up to `revision`, and returns the revision after which it must offer the changes.
    ///
    /// # Panics
    /// Panics if the previous pass has not ended.
    pub fn begin_pass(&mut self, revision: Revision) -> Revision {
        assert_eq!(self.revision, self.frontier, "passes overlap");
        self.frontier = self.frontier.max(revision);
        self.skip_if_idle(revision);
        self.revision
    }

    /// Offers the changes of the pass from the event cache. Returns the watches that they wake, or `None` if it lacks some.
    pub fn offer_cached(&mut self, state: &StateReader) -> Option<Vec<Woken<W>>> {
        let mut woken = Vec::new();
        let is_complete = self.revision == self.frontier
            || state.visit_recent_changes(self.revision, |it| {
                self.wake(&it.key, (it.revision, it.revision - 1), &mut woken)
            });
        is_complete.then_some(woken)
    }

    /// Offers some changes of the pass in any order, each as its key and revision. Returns the watches that they wake.
    pub fn offer_stored(&mut self, changes: &[(Bytes, Revision)]) -> Vec<Woken<W>> {
        let mut woken = Vec::new();
        for (key, revision) in changes {
            self.wake(key, (*revision, self.revision), &mut woken);
        }
        woken
    }

    /// Ends the pass. Wakes the watches that must not advance over it, and the long polls whose client is behind the compaction
    /// revision `oldest`.
    pub fn end_pass(&mut self, offer: Offer, oldest: Revision) -> Vec<Woken<W>> {
        let mut woken = match offer {
            Offer::Cached => Vec::new(),
            // These were ahead of the node. Their positions may stem from a store that has now been restored here.
            Offer::Stored(upto) if upto >= self.frontier => {
                let passed = self.revision + 1..self.frontier;
                self.wake_where(|entry| passed.contains(&entry.unchanged_until))
            }
            Offer::Stored(_) | Offer::Incomplete => self.drain(),
        };
        self.revision = self.frontier;
        self.wake_compacted(oldest, &mut woken);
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
        (revision, unchanged_until): (Revision, Revision),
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

    fn wake_compacted(&mut self, oldest: Revision, woken: &mut Vec<Woken<W>>) {
        while let Some(&(after, id)) = self.by_position.first()
            && is_compacted(after, oldest)
        {
            woken.extend(self.interrupt(id));
        }
    }

    fn take(&mut self, id: WatchId, unchanged_until: Revision) -> Option<Woken<W>> {
        let entry = self.entry(id)?;
        let (waker, unchanged_until) =
            (entry.waker.take()?, unchanged_until.max(entry.unchanged_until));
        if let Some(after) = entry.after {
            let ranges = Arc::clone(&entry.ranges);
            self.index.remove(id.slot, &ranges);
            self.by_position.remove(&(after, id));
        }
        self.waiting -= 1;
        Some(Woken { id, waker, unchanged_until })
    }

    fn forget(&mut self, id: WatchId) {
        let slot = self.slots.get_mut(id.slot as usize);
        let Some(entry) = slot.and_then(|slot| slot.take_if(|it| it.serial == id.serial)) else {
            return;
        };
        if entry.after.is_none() {
            self.index.remove(id.slot, &entry.ranges);
        }
        self.free.push(id.slot);
        if self.free.len() == self.slots.len() {
            (self.slots, self.free) = (Vec::new(), Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use lsm_store::rng::SplitMix64;

    use super::*;

    fn range(start: &'static [u8], end: Option<&'static [u8]>) -> KeyRange {
        KeyRange { start: Bytes::from_static(start), end: end.map(Bytes::from_static) }
    }

    /// Adds a waiting long poll for the keys from `a` on.
    fn poll<W>(list: &mut WaitList<W>, after: u64, unchanged_until: u64, waker: W) -> WatchId {
        let id = list.register([range(b"a", None)].into(), Some(Revision(after)));
        list.resume(id, Revision(unchanged_until), waker);
        id
    }

    #[test]
    fn a_request_is_woken_only_for_changes_that_it_has_not_seen() {
        let mut list = WaitList::new(Revision(4));
        assert!(!list.admits(Revision(3)), "revision 4 has been dispatched");
        assert!(list.admits(Revision(9)), "its client is ahead of this node");
        let id = poll(&mut list, 9, 9, "ahead");
        assert!(list.admits(Revision(7)));
        let mut woken = Vec::new();
        list.wake(&"b".into(), (Revision(9), Revision(8)), &mut woken);
        assert_eq!(woken, []);
        list.wake(&"b".into(), (Revision(12), Revision(11)), &mut woken);
        assert_eq!(woken, [Woken { id, waker: "ahead", unchanged_until: Revision(11) }]);
    }

    #[test]
    fn a_woken_poll_leaves_the_index() {
        let mut list = WaitList::new(Revision::ZERO);
        let id = poll(&mut list, 0, 0, ());
        assert_eq!(list.offer_stored(&[("a".into(), Revision(1))]).len(), 1);
        assert!(list.index.is_empty() && list.by_position.is_empty());
        list.resume(id, Revision(1), ());
        assert!(list.remove(id).is_some());
        assert!(list.index.is_empty() && list.slots.is_empty());
    }

    #[test]
    fn a_compaction_wakes_the_requests_behind_it_with_the_current_revision() {
        let mut list = WaitList::new(Revision(20));
        for after in [4, 9, 5, u64::MAX] {
            poll(&mut list, after, after.max(20), after);
        }
        let mut compact = |oldest| {
            let mut woken = Vec::new();
            list.wake_compacted(oldest, &mut woken);
            woken.into_iter().map(|it| (it.waker, it.unchanged_until)).collect::<Vec<_>>()
        };
        assert_eq!(compact(Revision(5)), []);
        assert_eq!(compact(Revision(7)), [(4, Revision(20)), (5, Revision(20))]);
        assert_eq!(compact(Revision(11)), [(9, Revision(20))]);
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
        let mut list = WaitList::new(Revision::ZERO);
        let ids =
            Vec::from_iter(ranges.iter().map(|ranges| list.register(ranges[..].into(), None)));
        for key in [&b"a"[..], b"a\0", b"ab", b"ab\xff", b"ab\xff1", b"b", b"c", b"x", b"\xff\xff"]
        {
            ids.iter().enumerate().for_each(|(at, id)| list.resume(*id, Revision::ZERO, at));
            let woken = list.offer_stored(&[(Bytes::from_static(key), Revision(1))]);
            let expected = (0..ranges.len()).filter(|at| kv_state::matches(&ranges[*at], key));
            assert_eq!(
                BTreeSet::from_iter(woken.iter().map(|it| it.waker)),
                expected.collect(),
                "{key:?}"
            );
        }
        ids.into_iter().for_each(|id| _ = list.remove(id));
        assert!(list.index.is_empty() && list.slots.is_empty());
        assert_eq!(list.waiting, 0);
    }

    #[test]
    fn the_id_of_a_removed_watch_does_not_name_its_successor() {
        let mut list = WaitList::new(Revision::ZERO);
        let [first, _other] = [(); 2].map(|()| list.register([range(b"a", None)].into(), None));
        list.remove(first);
        poll(&mut list, 0, 0, ());
        assert_eq!((list.remove(first), list.waiting), (None, 1));
    }

    /// Watches read a few revisions at a time and try to wait, between any two steps of passes that scan by key.
    #[test]
    fn no_watch_advances_over_a_change_to_its_key() {
        const KEYS: [&str; 3] = ["a", "b", "c"];
        for seed in 0..200 {
            let mut random = SplitMix64::new(seed);
            let mut draw = |bound: u64| usize::try_from(random.next_u64() % bound).unwrap();
            let mut list = WaitList::new(Revision::ZERO);
            let ids = KEYS.map(|key| list.register([KeyRange::prefix(key)].into(), None));
            let (mut positions, mut is_waiting) = ([0; 3], [false; 3]);
            let (mut history, mut pass) = (Vec::<(Bytes, Revision)>::new(), None::<(Vec<_>, u64)>);
            for _ in 0..200 {
                let (at, revision, mut woken) = (draw(3), history.len() as u64, Vec::new());
                match (draw(6), &mut pass) {
                    (0, _) => history.push((KEYS[at].into(), Revision(revision + 1))),
                    (1, _) => woken.extend(list.interrupt(ids[at])),
                    (2 | 3, _) if !is_waiting[at] => {
                        positions[at] = revision.min(positions[at] + draw(4) as u64);
                        list.skip_if_idle(Revision(revision));
                        is_waiting[at] = list.admits(Revision(positions[at]));
                        if is_waiting[at] {
                            list.resume(ids[at], Revision(positions[at]), at);
                        }
                    }
                    (_, None) => {
                        let after = usize::try_from(list.begin_pass(Revision(revision)).0).unwrap();
                        let mut changes = history[after..].to_vec();
                        changes.sort();
                        pass = Some((changes, revision));
                    }
                    (_, Some((changes, upto))) => match changes.pop() {
                        Some(change) if draw(10) > 0 => woken = list.offer_stored(&[change]),
                        lost => {
                            let offer =
                                lost.map_or(Offer::Stored(Revision(*upto)), |_| Offer::Incomplete);
                            (woken, pass) = (list.end_pass(offer, Revision::ZERO), None);
                        }
                    },
                }
                for Woken { waker: at, unchanged_until, .. } in woken {
                    let passed = positions[at] + 1..=unchanged_until.0;
                    let missed =
                        history.iter().find(|it| it.0 == KEYS[at] && passed.contains(&it.1.0));
                    assert_eq!(missed, None, "seed {seed}");
                    (positions[at], is_waiting[at]) = (unchanged_until.0, false);
                }
            }
        }
    }
}

//! The watch requests that wait for a change, indexed by key and by prefix.
//!
//! A woken request learns up to which revision its ranges are unchanged. That keeps a compaction from cancelling it, however
//! long it has waited.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_state::StateReader;
use kv_types::KeyRange;

/// The identifier of a waiting request.
pub type WatchId = u64;

/// Waiting watch requests, each with a `W` that wakes it.
#[derive(Debug)]
pub struct WaitList<W> {
    /// The requests affected by all changes up to this revision have been woken.
    revision: u64,
    last_id: WatchId,
    entries: BTreeMap<WatchId, Entry<W>>,
    keys: Index,
    /// By the length of the prefix.
    prefixes: BTreeMap<usize, Index>,
    /// Requests for any other range, which are found by a scan.
    others: BTreeSet<WatchId>,
    by_position: BTreeSet<(u64, WatchId)>,
}

type Index = BTreeMap<Bytes, BTreeSet<WatchId>>;

#[derive(Debug)]
struct Entry<W> {
    ranges: Vec<KeyRange>,
    /// The position of the client.
    after: u64,
    unchanged_until: u64,
    waker: W,
}

/// A request that has left the list.
#[derive(PartialEq, Eq, Debug)]
pub struct Woken<W> {
    /// The value that it was registered with.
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
            last_id: 0,
            entries: BTreeMap::new(),
            keys: Index::new(),
            prefixes: BTreeMap::new(),
            others: BTreeSet::new(),
            by_position: BTreeSet::new(),
        }
    }

    /// Returns whether a request that has seen everything up to `unchanged_until` may wait. If not, a later change has been
    /// dispatched already, and the request must look for changes again. `published` is the revision of the state.
    pub fn admits(&mut self, unchanged_until: u64, published: u64) -> bool {
        if self.entries.is_empty() {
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
        self.last_id += 1;
        let id = self.last_id;
        for range in &ranges {
            match shape(range) {
                Shape::Key(key) => self.keys.entry(key.clone()).or_default().insert(id),
                Shape::Prefix(prefix) => {
                    let index = self.prefixes.entry(prefix.len()).or_default();
                    index.entry(prefix.clone()).or_default().insert(id)
                }
                Shape::Other => self.others.insert(id),
            };
        }
        self.by_position.insert((after, id));
        self.entries.insert(id, Entry { ranges, after, unchanged_until, waker });
        id
    }

    /// Removes a request, unless it has been woken.
    pub fn remove(&mut self, id: WatchId) -> Option<Woken<W>> {
        self.take(id, self.revision)
    }

    /// Removes all requests.
    pub fn drain(&mut self) -> Vec<Woken<W>> {
        let ids: Vec<WatchId> = self.entries.keys().copied().collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Removes the requests that the changes up to `revision` affect, and those whose client is behind the compaction
    /// revision `oldest`. Reads only the event cache of `state`.
    pub fn advance(&mut self, state: &StateReader, revision: u64, oldest: u64) -> Vec<Woken<W>> {
        let mut woken = Vec::new();
        if revision > self.revision && !self.entries.is_empty() {
            let is_cached = state.visit_recent_changes(self.revision, |it| {
                self.wake(&it.key, it.revision, &mut woken)
            });
            if !is_cached {
                woken = self.drain();
            }
        }
        self.revision = self.revision.max(revision);
        self.wake_compacted(oldest, &mut woken);
        woken
    }

    fn wake(&mut self, key: &[u8], revision: u64, woken: &mut Vec<Woken<W>>) {
        for id in self.matching(key) {
            if self.entries.get(&id).is_some_and(|entry| entry.unchanged_until < revision) {
                woken.extend(self.take(id, revision - 1));
            }
        }
    }

    fn wake_compacted(&mut self, oldest: u64, woken: &mut Vec<Woken<W>>) {
        while let Some(&(after, id)) = self.by_position.first()
            && is_compacted(after, oldest)
        {
            woken.extend(self.remove(id));
        }
    }

    /// Returns the requests that cover a key, once for each of their ranges that does.
    fn matching(&self, key: &[u8]) -> Vec<WatchId> {
        let mut ids: Vec<WatchId> = self.keys.get(key).into_iter().flatten().copied().collect();
        for (length, index) in &self.prefixes {
            let Some(prefix) = key.get(..*length) else { break };
            ids.extend(index.get(prefix).into_iter().flatten());
        }
        let covers = |id: &&WatchId| {
            self.entries.get(*id).is_some_and(|it| kv_state::matches(&it.ranges, key))
        };
        ids.extend(self.others.iter().filter(covers));
        ids
    }

    fn take(&mut self, id: WatchId, unchanged_until: u64) -> Option<Woken<W>> {
        let entry = self.entries.remove(&id)?;
        self.by_position.remove(&(entry.after, id));
        for range in &entry.ranges {
            match shape(range) {
                Shape::Key(key) => unindex(&mut self.keys, key, id),
                Shape::Prefix(prefix) => {
                    if let Some(index) = self.prefixes.get_mut(&prefix.len()) {
                        unindex(index, prefix, id);
                        if index.is_empty() {
                            self.prefixes.remove(&prefix.len());
                        }
                    }
                }
                Shape::Other => {
                    self.others.remove(&id);
                }
            }
        }
        Some(Woken {
            waker: entry.waker,
            unchanged_until: unchanged_until.max(entry.unchanged_until),
        })
    }
}

fn unindex(index: &mut Index, key: &Bytes, id: WatchId) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(&id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

enum Shape<'a> {
    Key(&'a Bytes),
    Prefix(&'a Bytes),
    Other,
}

fn shape(range: &KeyRange) -> Shape<'_> {
    match range.single_key() {
        Some(_) => Shape::Key(&range.start),
        None if *range == KeyRange::prefix(range.start.clone()) => Shape::Prefix(&range.start),
        None => Shape::Other,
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
        list.insert(vec![range(b"a", None)], 9, 9, "ahead");
        assert!(list.admits(7, 8));
        let mut woken = Vec::new();
        list.wake(b"b", 9, &mut woken);
        assert_eq!(woken, []);
        list.wake(b"b", 12, &mut woken);
        assert_eq!(woken, [Woken { waker: "ahead", unchanged_until: 11 }]);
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
        for ranges in &ranges {
            list.insert(ranges.clone(), 0, 0, ());
        }
        assert_eq!(list.others.len(), 2, "the rest need no scan");
        for key in [&b"a"[..], b"a\0", b"ab", b"ab\xff", b"ab\xff1", b"b", b"c", b"x", b"\xff\xff"]
        {
            let covering = (1..).zip(&ranges).filter(|(_, it)| kv_state::matches(it, key));
            let expected: BTreeSet<WatchId> = covering.map(|(id, _)| id).collect();
            assert_eq!(BTreeSet::from_iter(list.matching(key)), expected, "{key:?}");
        }
        assert_eq!(list.drain().len(), ranges.len());
        assert!(list.keys.is_empty() && list.prefixes.is_empty() && list.others.is_empty());
        assert!(list.by_position.is_empty());
    }
}

//! Watchers: requests that wait until something changes in their ranges.
//!
//! ```text
//! request ──► latest changes, in memory ──┬─ something is new ───────────────────────────► answer
//!                 ▲                        ├─ nothing: it waits ─► woken ─► looks again
//!                 │                        └─ no longer in memory: read from history
//! apply thread ───┴─ one signal ─► waker: which watchers?
//! ```
//!
//! A watcher is one waiting request and nothing more. The request says how far it has read, so a watcher costs nothing
//! between two requests, and any node can answer the next one. A change wakes only the watchers of its key, which are found
//! by key, by prefix, or, for other ranges, by a scan.
//!
//! Only the apply thread calls [`Watchers::publish`], which never takes the lock of the waiting watchers, so writes do not
//! wait for them. The task [`Watchers::run`] wakes them, for everything that was published since its last step.
//!
//! Compaction never cancels a waiting watcher. A [`Wakeup`] carries the revision up to which its ranges are unchanged, and
//! pins the history after that. If its client's position has been compacted, it responds at once with the new position, from
//! which the client can resume at any node.
//!
//! No watcher misses a change: it counts itself before it looks for changes, and the apply thread reads the count after the
//! changes are visible.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use kv_replica::{Applied, StateReader};
use kv_state::{HistoryPin, matches};
use parking_lot::Mutex;
use raft_rpc::{Change, KeyRange, WatchRequest};
use tokio::sync::{Notify, oneshot};

/// All waiting watchers.
#[derive(Debug)]
pub(crate) struct Watchers {
    state: StateReader,
    published: Mutex<Published>,
    /// The oldest revision that can be read.
    oldest: AtomicU64,
    /// How many watchers wait, or are about to.
    count: AtomicUsize,
    /// Something was published while watchers wait.
    news: Notify,
    waiting: Mutex<Waiting>,
}

/// The input of the next step of [`Watchers::run`].
#[derive(Debug)]
struct Published {
    /// Everything up to this revision is visible to readers.
    revision: u64,
    /// The history since the last step.
    pin: Option<HistoryPin>,
}

/// The point from which a woken watcher continues.
#[derive(Debug)]
pub(crate) struct Wakeup {
    /// Its ranges have not changed up to this revision.
    pub(crate) unchanged_until: u64,
    /// Keeps the later events readable if they did not fit in the cache and have been compacted already.
    pub(crate) pin: Option<HistoryPin>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// The watchers of all changes up to here have been woken.
    revision: u64,
    /// The history after `revision`, during a step.
    pin: Option<HistoryPin>,
    last_id: u64,
    watchers: BTreeMap<u64, Waits>,
    /// Watchers of one key.
    keys: HashMap<Bytes, BTreeSet<u64>>,
    /// Watchers of all keys with a prefix, by its length.
    prefixes: BTreeMap<usize, HashMap<Bytes, BTreeSet<u64>>>,
    /// Watchers of any other range.
    others: BTreeSet<u64>,
    /// The revision that each asked about, with its id.
    asked: BTreeSet<(u64, u64)>,
}

/// A waiting watcher.
#[derive(Debug)]
struct Waits {
    ranges: Vec<KeyRange>,
    /// The position of its client.
    after: u64,
    /// It knows every change up to here.
    knows: u64,
    wake: oneshot::Sender<Wakeup>,
}

/// What becomes of a request.
#[derive(Debug)]
pub(crate) enum Asked {
    /// This has changed, and everything up to the revision is in it.
    Changes(Vec<Change>, u64),
    /// Nothing has changed: wait.
    Nothing(Watcher),
    /// The changes are only in history.
    History,
}

/// A registered watcher, until it is dropped.
#[derive(Debug)]
struct Counted(Arc<Watchers>);

impl Counted {
    fn new(watchers: &Arc<Watchers>) -> Self {
        watchers.count.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(watchers))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A place among the waiting watchers; given back when dropped.
#[derive(Debug)]
pub(crate) struct Watcher {
    counted: Counted,
    id: u64,
    woken: oneshot::Receiver<Wakeup>,
}

impl Watchers {
    pub(crate) fn new(state: StateReader) -> Arc<Self> {
        let Applied { revision, oldest_revision, .. } = state.applied();
        Arc::new(Self {
            state,
            published: Mutex::new(Published { revision, pin: None }),
            oldest: AtomicU64::new(oldest_revision),
            count: AtomicUsize::new(0),
            news: Notify::new(),
            waiting: Mutex::new(Waiting { revision, ..Waiting::default() }),
        })
    }

    /// How many wait.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Answers a request from the cache, or registers it as waiting. The client has seen everything up to `client_after`.
    pub(crate) fn ask(self: &Arc<Self>, request: &WatchRequest, client_after: u64) -> Asked {
        let counted = Counted::new(self);
        loop {
            let Some((changes, knows)) = self.state.recent_changes(request) else {
                return Asked::History;
            };
            if !changes.is_empty() {
                return Asked::Changes(changes, knows);
            }
            let mut waiting = self.waiting.lock();
            if waiting.admits(knows, self.revision()) {
                let (wake, woken) = oneshot::channel();
                let id = waiting.add(request.ranges.clone(), (client_after, knows), wake);
                return Asked::Nothing(Watcher { counted, id, woken });
            }
        }
    }

    /// Returns the newest published revision.
    pub(crate) fn revision(&self) -> u64 {
        self.published.lock().revision
    }

    /// Pins the history that the next apply job creates, for [`publish`](Self::publish).
    pub(crate) fn pin_history(&self) -> HistoryPin {
        self.state.pin_history()
    }

    /// Announces that the revisions from `oldest` to `revision` are readable.
    pub(crate) fn publish(&self, revision: u64, oldest: u64, pin: HistoryPin) {
        let mut published = self.published.lock();
        published.revision = revision;
        self.oldest.store(oldest, Ordering::SeqCst);
        if self.count.load(Ordering::SeqCst) > 0 {
            published.pin.get_or_insert(pin);
            drop(published);
            self.news.notify_one();
        }
    }

    /// Wakes the affected watchers whenever something is published.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.news.notified().await;
            self.step();
        }
    }

    fn step(&self) {
        let mut waiting = self.waiting.lock();
        let (revision, oldest) = {
            let mut published = self.published.lock();
            waiting.pin = published.pin.take();
            (published.revision, self.oldest.load(Ordering::SeqCst))
        };
        if revision > waiting.revision && !waiting.watchers.is_empty() {
            match self.state.all_recent_changes(waiting.revision) {
                Some(changes) => {
                    for change in changes {
                        for id in waiting.whom_it_concerns(&change.key) {
                            waiting.wake_for(id, change.revision);
                        }
                    }
                }
                // The changes did not fit in the cache.
                None => waiting.wake_all(),
            }
        }
        waiting.revision = waiting.revision.max(revision);
        waiting.wake_before(oldest);
        waiting.pin = None;
    }

    /// Returns whether a client at this position could not resume elsewhere, because the next revision is compacted.
    pub(crate) fn is_compacted(&self, after: u64) -> bool {
        is_before(after, self.oldest.load(Ordering::SeqCst))
    }

    /// Wakes all watchers: the node ends, or it has to be looked at whether they still may watch.
    pub(crate) fn wake_all(&self) {
        self.waiting.lock().wake_all();
    }
}

impl Watcher {
    /// Waits until the watcher is woken, or until `interrupt` completes. Returns `Err` with the revision up to which its
    /// ranges are unchanged if it was interrupted.
    pub(crate) async fn wait(mut self, interrupt: impl Future) -> Result<Wakeup, u64> {
        let woken = tokio::select! {
            biased;
            woken = &mut self.woken => woken.ok(),
            _ = interrupt => None,
        };
        if let Some(wakeup) = woken {
            return Ok(wakeup);
        }
        let waiting = self.counted.0.waiting.lock();
        match waiting.watchers.get(&self.id) {
            Some(waits) => Err(waits.knows.max(waiting.revision)),
            // The wakeup is sent under the same lock that removes the watcher.
            None => Ok(self.woken.try_recv().unwrap_or(Wakeup { unchanged_until: 0, pin: None })),
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.counted.0.waiting.lock().remove(self.id));
    }
}

/// Whether something between the revision `after`, which may be any number, and the oldest one that can be read is gone.
const fn is_before(after: u64, oldest: u64) -> bool {
    after < oldest.saturating_sub(1)
}

/// How a range is found by a key that is in it.
enum Shape<'a> {
    Key(&'a Bytes),
    Prefix(&'a Bytes),
    Other,
}

fn shape(range: &KeyRange) -> Shape<'_> {
    let Some(end) = &range.end else {
        return if range.start.is_empty() { Shape::Prefix(&range.start) } else { Shape::Other };
    };
    if end.len() == range.start.len() + 1 && end.last() == Some(&0) && end.starts_with(&range.start)
    {
        return Shape::Key(&range.start);
    }
    // The first key behind all with a prefix: its last byte that is not the highest is one higher.
    let kept = range.start.iter().rposition(|byte| *byte < u8::MAX);
    let is_prefix = kept.is_some_and(|at| {
        end.len() == at + 1
            && end.get(..at) == range.start.get(..at)
            && end.last().copied() == range.start.get(at).map(|byte| byte + 1)
    });
    if is_prefix { Shape::Prefix(&range.start) } else { Shape::Other }
}

impl Waiting {
    /// Whether one who knows of everything up to a revision may wait. Not if others were woken for something newer just now:
    /// nobody would wake it for that.
    fn admits(&mut self, knows: u64, published: u64) -> bool {
        if self.watchers.is_empty() {
            // Nobody was to be woken since the last one waited. Who comes from another node may know of more than there is.
            self.revision = self.revision.max(knows.min(published));
        }
        self.revision <= knows
    }

    fn add(
        &mut self,
        ranges: Vec<KeyRange>,
        (after, knows): (u64, u64),
        wake: oneshot::Sender<Wakeup>,
    ) -> u64 {
        self.last_id += 1;
        let id = self.last_id;
        for range in &ranges {
            match shape(range) {
                Shape::Key(key) => {
                    self.keys.entry(key.clone()).or_default().insert(id);
                }
                Shape::Prefix(prefix) => {
                    let same_length = self.prefixes.entry(prefix.len()).or_default();
                    same_length.entry(prefix.clone()).or_default().insert(id);
                }
                Shape::Other => {
                    self.others.insert(id);
                }
            }
        }
        self.asked.insert((after, id));
        self.watchers.insert(id, Waits { ranges, after, knows, wake });
        id
    }

    /// Unregisters a watcher without waking it.
    fn remove(&mut self, id: u64) -> Option<Waits> {
        let waits = self.watchers.remove(&id)?;
        self.asked.remove(&(waits.after, id));
        for range in &waits.ranges {
            match shape(range) {
                Shape::Key(key) => forget(&mut self.keys, key, id),
                Shape::Prefix(prefix) => {
                    if let Some(same_length) = self.prefixes.get_mut(&prefix.len()) {
                        forget(same_length, prefix, id);
                        if same_length.is_empty() {
                            self.prefixes.remove(&prefix.len());
                        }
                    }
                }
                Shape::Other => {
                    self.others.remove(&id);
                }
            }
        }
        Some(waits)
    }

    /// Who watches more than one range that has the key may be named more than once.
    fn whom_it_concerns(&self, key: &[u8]) -> Vec<u64> {
        let mut found: Vec<u64> = self.keys.get(key).into_iter().flatten().copied().collect();
        for (length, prefixes) in &self.prefixes {
            let Some(prefix) = key.get(..*length) else { break };
            found.extend(prefixes.get(prefix).into_iter().flatten());
        }
        let is_in =
            |id: &&u64| self.watchers.get(*id).is_some_and(|waits| matches(&waits.ranges, key));
        found.extend(self.others.iter().filter(is_in));
        found
    }

    /// Wakes a watcher for the first change to its ranges, unless it has seen that revision.
    fn wake_for(&mut self, id: u64, revision: u64) {
        if self.watchers.get(&id).is_some_and(|waits| waits.knows < revision) {
            self.wake(id, revision - 1);
        }
    }

    /// Wakes the watchers whose client's position is compacted.
    fn wake_before(&mut self, oldest: u64) {
        while let Some(&(after, id)) = self.asked.first()
            && is_before(after, oldest)
        {
            self.wake(id, self.revision);
        }
    }

    fn wake_all(&mut self) {
        while let Some(&(_after, id)) = self.asked.first() {
            self.wake(id, self.revision);
        }
    }

    fn wake(&mut self, id: u64, unchanged_until: u64) {
        if let Some(Waits { knows, wake, .. }) = self.remove(id) {
            let unchanged_until = unchanged_until.max(knows);
            drop(wake.send(Wakeup { unchanged_until, pin: self.pin.clone() }));
        }
    }
}

fn forget(map: &mut HashMap<Bytes, BTreeSet<u64>>, key: &Bytes, id: u64) {
    if let Some(ids) = map.get_mut(key) {
        ids.remove(&id);
        if ids.is_empty() {
            map.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_is_woken_for_what_it_does_not_know_and_for_nothing_else() {
        let mut waiting = Waiting { revision: 4, ..Waiting::default() };
        assert!(!waiting.admits(3, 4), "revision 4 was told to others: it has to look again");
        assert!(waiting.admits(9, 6), "it was ahead of this node");
        assert_eq!(waiting.revision, 6, "what is published by then concerns nobody who waits");
        let (wake, mut woken) = oneshot::channel();
        let id = waiting.add(vec![range(b"a", None)], (9, 9), wake);
        assert!(waiting.admits(7, 8), "and others can still wait who know less");
        assert_eq!(waiting.revision, 6, "for whom 8 is news");
        waiting.wake_for(id, 9);
        assert!(woken.try_recv().is_err(), "it knows");
        waiting.wake_for(id, 12);
        assert_eq!(woken.try_recv().unwrap().unchanged_until, 11);
    }

    #[test]
    fn who_asked_about_what_is_let_go_of_is_woken_once() {
        let mut waiting = Waiting::default();
        let mut woken = Vec::new();
        for after in [4, 9, 5] {
            let (wake, woke) = oneshot::channel();
            waiting.add(vec![range(b"a", None)], (after, 9), wake);
            woken.push(woke);
        }
        let mut told = |waiting: &mut Waiting, oldest| {
            waiting.wake_before(oldest);
            woken.iter_mut().map(|woke| woke.try_recv().is_ok()).collect::<Vec<_>>()
        };
        assert_eq!(told(&mut waiting, 5), [false; 3], "what comes after 4 can be read");
        assert_eq!(told(&mut waiting, 7), [true, false, true]);
        assert_eq!(told(&mut waiting, 11), [false, true, false]);
        assert!(waiting.watchers.is_empty() && waiting.keys.is_empty());
        waiting.add(vec![range(b"a", None)], (u64::MAX, u64::MAX), oneshot::channel().0);
        waiting.wake_before(11);
        assert_eq!(waiting.watchers.len(), 1, "it asked about what is far ahead");
    }

    fn range(start: &'static [u8], end: Option<&'static [u8]>) -> KeyRange {
        KeyRange { start: Bytes::from_static(start), end: end.map(Bytes::from_static) }
    }

    #[test]
    fn every_key_concerns_exactly_those_in_whose_ranges_it_is_and_nothing_stays_of_who_left() {
        let ranges = [
            vec![range(b"a", Some(b"a\0"))],
            vec![range(b"a", Some(b"b"))],
            vec![range(b"ab\xff", Some(b"ac"))],
            vec![range(b"a", Some(b"c")), range(b"x", None)],
            vec![range(b"", None)],
            vec![range(b"b", Some(b"a"))],
            vec![range(b"\xff", None), range(b"a", Some(b"a\0"))],
        ];
        let mut waiting = Waiting::default();
        for ranges in &ranges {
            waiting.add(ranges.clone(), (0, 0), oneshot::channel().0);
        }
        assert!(waiting.others.len() < 4, "the others are found without a search");
        for key in [&b"a"[..], b"a\0", b"ab", b"ab\xff", b"ab\xff1", b"b", b"c", b"x", b"\xff\xff"]
        {
            let expected: BTreeSet<u64> =
                (1..).zip(&ranges).filter(|(_, it)| matches(it, key)).map(|(id, _)| id).collect();
            let found: BTreeSet<u64> = waiting.whom_it_concerns(key).into_iter().collect();
            assert_eq!(found, expected, "{key:?}");
        }
        for id in 1..=ranges.len() as u64 {
            assert!(waiting.remove(id).is_some());
        }
        assert!(
            waiting.keys.is_empty() && waiting.prefixes.is_empty() && waiting.others.is_empty()
        );
        assert!(waiting.asked.is_empty());
    }
}

//! [`Backlog`]: the history of some ranges, sorted once for a watch or a backup that is many pages behind.
//!
//! History is ordered by key, so each page of events takes a scan of all that is newer, and catching up would take quadratic time.
//! A reader that returns for the next page therefore has the rest sorted by revision. The result is only a cache: it is dropped
//! when its reader is done with it, and whenever the node reclaims space.

use std::{
    collections::VecDeque,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    io,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use kv_types::{Change, Fault, KeyRange, Revision, Threshold, WatchRequest};
use lsm_store::{Error, SequenceNumber, Store, View};
use parking_lot::Mutex;

use crate::{
    keys::bounds,
    model::{partitions::DATA, row::Row},
    read::{
        event_page::{Page, Stored},
        events::HistoryPin,
        external_sort::{Record, Sorted, Sorter, WHOLE_BYTES_MAX, position},
        large_revision::Allowance,
        reader::StateReader,
    },
};

/// The limit on sorted histories. One may be in memory, and each of the others has a file. Further readers scan until one is done.
const SORTED_MAX: Threshold = Threshold::new("sorted backlogs", 16);
/// A reader is forgotten once the others have read this many pages.
const PAGES_REMEMBERED: Threshold =
    Threshold::new("remembered pages", if cfg!(test) { 64 } else { 1_024 });

#[derive(Debug, Default)]
pub(super) struct Backlog {
    state: Mutex<State>,
    /// Held while sorting. Other readers scan meanwhile, rather than wait.
    sorting: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The last pages that left their readers behind, each as the hash of its ranges and its last revision.
    pauses: VecDeque<(u64, Revision)>,
    sorted: Vec<Arc<SortedHistory>>,
    /// The number of times that the cache was dropped, which also discards a sort in progress.
    epoch: u64,
}

/// The changes in the revisions `after + 1..=upto`. A record's payload is its key of `size` bytes, followed by its row if it is
/// whole. A delete has an empty row.
#[derive(Debug)]
struct SortedHistory {
    ranges: Vec<KeyRange>,
    hash: u64,
    after: Revision,
    upto: Revision,
    /// A snapshot or an import may replace the history.
    origin: (Weak<Store>, Revision),
    /// `None` if the disk has no room, so that the sort is not attempted for each page.
    records: Option<Sorted>,
}

impl SortedHistory {
    fn continues(&self, (hash, after): (u64, Revision)) -> bool {
        self.hash == hash && (self.after..self.upto).contains(&after)
    }
}

pub(super) fn hash_of(ranges: &[KeyRange]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(ranges)
}

impl StateReader {
    /// Frees the sorted history, with the disk space and the old values that it holds.
    pub fn forget_backlog(&self) {
        let mut state = self.backlog.state.lock();
        let old = std::mem::take(&mut *state);
        state.epoch = old.epoch + 1;
        // Closing a large file takes time.
        drop(state);
    }

    /// Records that a page of the changes to `ranges` has ended before the current revision.
    pub(super) fn pause_backlog(&self, ranges: &[KeyRange], revision: Revision) {
        let mut state = self.backlog.state.lock();
        let State { pauses, sorted, .. } = &mut *state;
        pauses.truncate(PAGES_REMEMBERED.get() - 1);
        pauses.push_front((hash_of(ranges), revision));
        let abandoned =
            sorted.extract_if(.., |it| !pauses.iter().any(|pause| it.continues(*pause)));
        let _closed_outside_the_lock = Vec::from_iter(abandoned);
        drop(state);
    }

    /// Returns a page of the requested changes, and its last revision, unless the caller has to scan for it.
    pub(super) fn backlog_page(
        &self,
        base: &HistoryPin,
        request: &WatchRequest,
        current: Revision,
        allowance: Allowance<'_>,
    ) -> Result<Option<(Vec<Change>, Revision)>, Fault> {
        let Some(history) = self.sorted_history(base, request, current)? else { return Ok(None) };
        let Some(records) = &history.records else { return Ok(None) };
        let mut page = Page::new(self, base, request, history.upto.min(current));
        let visited = records.visit(request.after + 1, |record| {
            self.load(base, record).and_then(|stored| page.push(stored)).map_err(io::Error::other)
        });
        let page = match visited.map_err(io::Error::downcast::<Fault>) {
            Ok(()) => Some(page.finish(allowance)?),
            Err(Ok(error)) => return Err(error),
            // The temporary file is unreadable, but the store may be fine.
            Err(Err(_)) => None,
        };
        // A reader that reaches the event cache continues there.
        if page
            .as_ref()
            .is_none_or(|&(_, upto)| upto == history.upto || self.event_cache.reaches(upto))
        {
            self.backlog.state.lock().sorted.retain(|it| !Arc::ptr_eq(it, &history));
        }
        Ok(page)
    }

    fn sorted_history(
        &self,
        base: &HistoryPin,
        &WatchRequest { ref ranges, after, .. }: &WatchRequest,
        current: Revision,
    ) -> Result<Option<Arc<SortedHistory>>, Fault> {
        let (origin, hash) = ((Arc::downgrade(&self.engine()), self.pins_from()), hash_of(ranges));
        let state = self.backlog.state.lock();
        let found = state.sorted.iter().find(|it| {
            it.continues((hash, after))
                && it.ranges == *ranges
                && it.origin.0.ptr_eq(&origin.0)
                && it.origin.1 == origin.1
        });
        if found.is_some()
            || state.sorted.len() == SORTED_MAX.get()
            || !state.pauses.contains(&(hash, after))
        {
            return Ok(found.cloned());
        }
        let Some(_sorting) = self.backlog.sorting.try_lock() else { return Ok(None) };
        let needs_file =
            state.sorted.iter().any(|it| matches!(it.records, Some(Sorted::InMemory(_))));
        let epoch = state.epoch;
        drop(state);
        // This ignores the request's deadline: if that passes, the retry finds the result.
        let sorter = self
            .sort_history(&self.advance(base, current)?, ranges, after)
            .map_err(|error| self.history_error(after + 1, &error))?;
        let finish = if needs_file { Sorter::finish_in_file } else { Sorter::finish };
        let (ranges, records) = (ranges.clone(), sorter.and_then(|it| finish(it).ok()));
        let history =
            Arc::new(SortedHistory { ranges, hash, after, upto: current, origin, records });
        let mut state = self.backlog.state.lock();
        if state.epoch == epoch {
            state.sorted.push(Arc::clone(&history));
        }
        Ok(Some(history))
    }

    /// Returns `None` if the disk has no room.
    fn sort_history(
        &self,
        view: &View,
        ranges: &[KeyRange],
        after: Revision,
    ) -> Result<Option<Sorter<'_>>, Error> {
        let (mut sorter, mut payload, mut index) = (self.sorter(), Vec::new(), 0);
        for (lower, upper) in ranges.iter().filter(|it| !it.is_empty()).map(bounds) {
            let mut versions =
                view.changes(DATA, SequenceNumber((after + 1).0), lower, upper)?.sizes();
            while let Some(version) = versions.next()? {
                let (row, len) = version.value.unwrap_or_default();
                let is_whole = len == row.len() && len <= WHOLE_BYTES_MAX.get();
                payload.clear();
                payload.extend_from_slice(version.key);
                payload.extend_from_slice(if is_whole { row } else { &[] });
                index += 1;
                let (position, size) =
                    (position(Revision(version.sequence.0), 0, index), version.key.len());
                if sorter.push(Record { position, size, is_whole, payload: &payload }).is_err() {
                    return Ok(None);
                }
            }
        }
        Ok(Some(sorter))
    }

    /// Returns the event of a record.
    fn load(&self, base: &HistoryPin, record: Record<'_>) -> Result<Stored, Fault> {
        let (revision, mut key) = (record.revision(), Bytes::copy_from_slice(record.payload));
        let row = key.split_off(record.size);
        let row = match (record.is_whole, row.is_empty()) {
            (true, true) => None,
            (true, false) => {
                Some(Row::decode(&row, revision).map_err(|error| self.storage(&error))?)
            }
            (false, _) => self.row_in(&self.advance(base, revision)?, &key)?,
        };
        Ok(Stored::new(revision, key, row))
    }
}

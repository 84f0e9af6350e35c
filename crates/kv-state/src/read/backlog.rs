//! [`Backlog`]: the history of all keys, sorted once for a reader that is many pages behind, such as a backup.
//!
//! History is ordered by key, so each page of events takes a scan of all that is newer, and catching up would take quadratic time.
//! A reader that returns for the next page therefore has the rest sorted by revision. The result is only a cache: it is dropped
//! when its end is read, and whenever the node reclaims space.

use std::{
    io,
    ops::Bound::Unbounded,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use kv_types::WireError;
use lsm_store::{Error, SequenceNumber, Store, View};
use parking_lot::Mutex;

use crate::{
    model::{partitions::DATA, row::Row},
    read::{
        events::{HistoryPin, REVISIONS_PER_READ, Stored},
        external_sort::{Record, Sorted, WHOLE_BYTES_MAX, position},
        reader::StateReader,
    },
};

#[derive(Debug, Default)]
pub(super) struct Backlog {
    state: Mutex<State>,
    /// Held while sorting. Other readers scan meanwhile, rather than wait.
    sorting: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The end of the last page that left its reader behind.
    paused_at: Option<u64>,
    sorted: Option<Arc<SortedHistory>>,
    /// The number of times that the cache was dropped, which also discards a sort in progress.
    epoch: u64,
}

/// The changes in the revisions `after + 1..=upto`. A record's payload is its key of `size` bytes, followed by its row if it is
/// whole. A delete has an empty row.
#[derive(Debug)]
struct SortedHistory {
    after: u64,
    upto: u64,
    /// A snapshot or an import may replace the history.
    origin: (Weak<Store>, u64),
    /// `None` if the disk has no room, so that the sort is not attempted for each page.
    records: Option<Sorted>,
}

impl StateReader {
    /// Frees the sorted history, with the disk space and the old values that it holds.
    #[doc(hidden)]
    pub fn forget_backlog(&self) {
        let mut state = self.backlog.state.lock();
        let old = std::mem::take(&mut *state);
        state.epoch = old.epoch + 1;
        // Closing a large file takes time.
        drop(state);
    }

    /// Records that a page of the changes to all keys has ended before the current revision.
    pub(super) fn pause_backlog(&self, revision: u64) {
        self.backlog.state.lock().paused_at = Some(revision);
    }

    /// Returns a page of the changes to all keys, and its last revision, unless the caller has to scan for it.
    pub(super) fn backlog_page(
        &self,
        base: &HistoryPin,
        after: u64,
        current: u64,
    ) -> Result<Option<(Vec<Stored>, u64)>, WireError> {
        let Some(history) = self.sorted_history(base, after, current)? else { return Ok(None) };
        let Some(records) = &history.records else { return Ok(None) };
        let mut upto = history.upto.min(current).min(after + REVISIONS_PER_READ);
        let (mut page, mut bytes) = (Vec::<Stored>::new(), 0);
        let visited = records.visit(after + 1, |record| {
            let revision = record.revision();
            if revision > upto {
                return Ok(false);
            }
            let (stored, size) = self.load(base, record).map_err(io::Error::other)?;
            bytes += size;
            if bytes > self.page_bytes_max
                && page.first().is_some_and(|it| it.revision() < revision)
            {
                page.truncate(page.partition_point(|it| it.revision() < revision));
                upto = revision - 1;
                return Ok(false);
            }
            self.check_revision_size(bytes).map_err(io::Error::other)?;
            page.push(stored);
            Ok(true)
        });
        match visited.map_err(io::Error::downcast::<WireError>) {
            Ok(()) if upto < history.upto => {}
            Ok(()) => self.forget_backlog(),
            Err(Ok(error)) => return Err(error),
            // The temporary file is unreadable, but the store may be fine.
            Err(Err(_)) => {
                self.forget_backlog();
                return Ok(None);
            }
        }
        Ok(Some((page, upto)))
    }

    fn sorted_history(
        &self,
        base: &HistoryPin,
        after: u64,
        current: u64,
    ) -> Result<Option<Arc<SortedHistory>>, WireError> {
        let origin = (Arc::downgrade(&self.engine()), self.pins_from());
        let state = self.backlog.state.lock();
        let covers = |it: &&Arc<SortedHistory>| {
            (it.after..it.upto).contains(&after)
                && it.origin.0.ptr_eq(&origin.0)
                && it.origin.1 == origin.1
        };
        let (found, epoch) = (state.sorted.as_ref().filter(covers).cloned(), state.epoch);
        if found.is_some() || state.paused_at != Some(after) {
            return Ok(found);
        }
        drop(state);
        let Some(_sorting) = self.backlog.sorting.try_lock() else { return Ok(None) };
        // This ignores the request's deadline: if that passes, the retry finds the result.
        let view = self.advance(base, current)?;
        let records = self
            .sort_history(&view, after)
            .map_err(|error| self.history_error(after + 1, &error))?;
        let history = Arc::new(SortedHistory { after, upto: current, origin, records });
        let mut state = self.backlog.state.lock();
        if state.epoch == epoch {
            state.sorted = Some(Arc::clone(&history));
        }
        Ok(Some(history))
    }

    fn sort_history(&self, view: &View, after: u64) -> Result<Option<Sorted>, Error> {
        let mut versions =
            view.changes(DATA, SequenceNumber(after + 1), Unbounded, Unbounded)?.sizes();
        let (mut sorter, mut payload, mut index) = (self.sorter(), Vec::new(), 0);
        while let Some(version) = versions.next()? {
            let (row, len) = version.value.unwrap_or_default();
            let is_whole = len == row.len() && len <= WHOLE_BYTES_MAX;
            payload.clear();
            payload.extend_from_slice(version.key);
            payload.extend_from_slice(if is_whole { row } else { &[] });
            index += 1;
            let (position, size) = (position(version.sequence.0, 0, index), version.key.len());
            if sorter.push(Record { position, size, is_whole, payload: &payload }).is_err() {
                return Ok(None);
            }
        }
        Ok(sorter.finish().ok())
    }

    /// Returns the event of a record, and the size of its key and value.
    fn load(&self, base: &HistoryPin, record: Record<'_>) -> Result<(Stored, usize), WireError> {
        let (revision, mut key) = (record.revision(), Bytes::copy_from_slice(record.payload));
        let row = key.split_off(record.size);
        let row = match (record.is_whole, row.is_empty()) {
            (true, true) => None,
            (true, false) => {
                Some(Row::decode(&row, revision).map_err(|error| self.storage(&error))?)
            }
            (false, _) => self.row_in(&self.advance(base, revision)?, &key)?,
        };
        let size = key.len() + row.as_ref().map_or(0, |row| row.value.len());
        Ok((Stored::new(revision, key, row), size))
    }
}

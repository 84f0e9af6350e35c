//! Watch events, read from the cache of recent events or from the engine's history.
//!
//! # Order
//!
//! The events of one revision have the same order from either source: deletes by key, then puts in the order of their
//! transaction. That is all the order that history can reproduce, because a row stores its ordinal and a tombstone does not.
//!
//! # Compaction
//!
//! A watch may start at the compaction revision. The values that this revision replaced are gone, so its events from history
//! have no previous value.

use std::{ops::Bound, time::Instant};

use bytes::Bytes;
use kv_types::{
    Change, Fault, KeyRange, KeyValue, Outcome, Response, Revision, Threshold, WatchRequest,
};
use lsm_store::{Error, SequenceNumber, View, is_in_memory};

use crate::{
    keys::bounds,
    model::{
        partitions::DATA,
        row::{Row, RowHeader},
    },
    read::{
        event_page::{Page, Stored},
        large_revision::{Allowance, UNRESERVED_BYTES},
        reader::StateReader,
        response_size::{EVENT_BYTES, event_bytes},
        txn_response::{ResponseAccount, Uncharged},
    },
};

/// The most revisions that one scan of history covers, unless the watch is narrow.
const REVISIONS_PER_READ: Threshold = Threshold::new("revisions per read", 10_000);

/// The most events of other keys that a quick search of the cache passes. The cache has no index by key, so each watch that
/// resumes after a failover would otherwise scan all of it.
const CACHE_SKIPS_MAX: Threshold = Threshold::new("cache skips", 512);
/// A watch of at most this many keys is *narrow*: history, which is ordered by key, finds its events with a seek.
const NARROW_KEYS_MAX: Threshold = Threshold::new("narrow keys", 64);
/// The memory of the events that the caller's own thread takes from the memtables. A reader thread reads any more.
const INLINE_BYTES_MAX: Threshold = Threshold::new("inline history", 32 << 10).at_least(256);
/// The number of changes that [`StateReader::visit_stored_changes`] passes at once.
const VISITED_AT_ONCE: Threshold = Threshold::new("visited changes", 1_024);

/// The limit on a page of several revisions, whatever `limits.page` is. By default, gRPC clients reject messages above 4 MiB.
pub(super) const PAGE_BYTES_MAX: usize = 3 << 20;

/// Keeps all events after a revision readable, even across a compaction. This delays the reclaiming of space, so hold it
/// only briefly.
#[derive(Clone, Debug)]
pub struct HistoryPin {
    view: View,
    revision: Revision,
}

impl HistoryPin {
    /// Returns the revision after which the events are kept.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the state at a revision, if the pin retains it.
    pub(crate) fn view_at(&self, revision: Revision) -> Option<View> {
        match revision == self.revision {
            true => Some(self.view.clone()),
            false => self.view.advance(DATA, SequenceNumber(revision.0)).ok(),
        }
    }
}

/// Orders the events of one revision as history would. The applier emits deletes first and puts by ordinal already.
pub(crate) fn sort_applied(changes: &mut [Change]) {
    let deletes = changes.partition_point(|change| change.now.is_none());
    changes[..deletes].sort_unstable_by(|a, b| a.key.cmp(&b.key));
}

fn has_single_keys(request: &WatchRequest) -> bool {
    request.ranges.iter().all(|range| range.single_key().is_some())
}

impl StateReader {
    /// Returns the changes to some ranges after a revision, without waiting for any. It also reads the history that `pin` retains.
    ///
    /// # Errors
    /// `Compacted` if changes after that revision may have been discarded; `Storage`; `Timeout`.
    pub fn changes_until(
        &self,
        request: &WatchRequest,
        pin: Option<&HistoryPin>,
        deadline: Option<Instant>,
    ) -> Outcome<Response> {
        self.changes_on_account(request, pin, deadline, &Uncharged, usize::MAX)
    }

    /// Like [`changes_until`](Self::changes_until). The events of a large revision are charged to `account` before they are built,
    /// and may take `memory_max`.
    ///
    /// # Errors
    /// As [`changes_until`](Self::changes_until), or the memory does not suffice.
    pub fn changes_on_account(
        &self,
        request: &WatchRequest,
        pin: Option<&HistoryPin>,
        deadline: Option<Instant>,
        account: &dyn ResponseAccount,
        memory_max: usize,
    ) -> Outcome<Response> {
        let (changes, revision) = match self.recent_changes(request) {
            Some(found) => found,
            None => {
                self.older_changes(request, pin, Allowance { account, memory_max, deadline })?
            }
        };
        Ok(Response::Changes { revision, changes })
    }

    /// Visits the keys and revisions of all changes after a revision, in any order, and returns the revision up to which it has.
    /// Reads no values, but blocks on the disk.
    ///
    /// # Errors
    /// As [`changes_until`](Self::changes_until).
    pub fn visit_stored_changes(
        &self,
        after: Revision,
        pin: Option<&HistoryPin>,
        mut visit: impl FnMut(&[(Bytes, Revision)]),
    ) -> Result<Revision, Fault> {
        let ((newest, current), failed) = (self.newest(), |error: Error| self.storage(&error));
        let view = self.advance(&self.base_of(after, pin, (&newest, current))?, current)?;
        let versions =
            view.changes(DATA, SequenceNumber((after + 1).0), Bound::Unbounded, Bound::Unbounded);
        let (mut versions, mut changes) = (versions.map_err(failed)?.sizes(), Vec::new());
        while let Some(version) = versions.next().map_err(failed)? {
            changes.push((Bytes::copy_from_slice(version.key), Revision(version.sequence.0)));
            if changes.len() == VISITED_AT_ONCE.get() {
                visit(&changes);
                changes.clear();
            }
        }
        visit(&changes);
        Ok(current)
    }
}

impl StateReader {
    /// Returns the changes and the revision up to which they are complete, if that is quick and needs no I/O.
    pub fn changes_in_memory(&self, request: &WatchRequest) -> Option<(Vec<Change>, Revision)> {
        self.recent_changes(request).or_else(|| self.unflushed_changes(request))
    }

    /// Reads a few changes of a single key from the memtables. It leaves any error for the blocking read to report.
    fn unflushed_changes(&self, request: &WatchRequest) -> Option<(Vec<Change>, Revision)> {
        let [range] = &request.ranges[..] else { return None };
        let (key, after) = (range.single_key()?, request.after);
        // Before the pin checks the floor, or the watch could pass over a raise of the revision without ending as compacted.
        let current = Some(self.newest().1).filter(|it| *it >= after)?;
        // At the compaction revision, only the watch's own pin or the cache may still have the previous value.
        let base = self.pin_history_after(after.max(Revision::FIRST))?;
        let (view, (lower, upper)) = (self.advance(&base, current).ok()?, bounds(range));
        let versions = view.changes(DATA, SequenceNumber((after + 1).0), lower, upper);
        let mut versions = versions.ok().filter(is_in_memory)?;
        let mut room = INLINE_BYTES_MAX.get();
        let mut decode = |row: Option<Bytes>, revision: Revision| -> Option<Option<KeyValue>> {
            room = room.checked_sub(EVENT_BYTES + key.len())?;
            let Some(row) = row else { return Some(None) };
            let (header, layout) = RowHeader::decode(&row).ok()?;
            // Before the value is decompressed.
            room = room.checked_sub(layout.value_len(row.len()))?;
            Some(Some(Row::new(header, revision, layout.value(&row).ok()?).key_value(key.clone())))
        };
        let mut changes = Vec::new();
        while versions.next().ok()? {
            let revision = Revision(versions.sequence().0);
            let now = decode(versions.value_bytes(), revision)?;
            changes.push(Change { revision, key: key.clone(), now, previous: None });
        }
        changes.reverse();
        if request.previous && !changes.is_empty() {
            let mut previous = match base.view.get_in_memory(DATA, key)?.ok()? {
                Some(found) => decode(Some(found.value), Revision(found.sequence.0))?,
                None => None,
            };
            for change in &mut changes {
                change.previous = std::mem::replace(&mut previous, change.now.clone());
            }
        }
        let bytes: usize = changes.iter().map(event_bytes).sum();
        (bytes <= self.event_page_bytes()).then_some((changes, current))
    }
}

impl StateReader {
    /// Returns the changes and the revision up to which they are complete, if the cache has them all, and finds them
    /// quickly.
    pub fn recent_changes(&self, request: &WatchRequest) -> Option<(Vec<Change>, Revision)> {
        self.cached_changes(request, CACHE_SKIPS_MAX.get())
    }

    /// Reads from the cache or from history, whichever has the changes and is faster.
    fn older_changes(
        &self,
        request: &WatchRequest,
        pin: Option<&HistoryPin>,
        allowance: Allowance<'_>,
    ) -> Result<(Vec<Change>, Revision), Fault> {
        let cached = || self.cached_changes(request, usize::MAX);
        let stored = || self.stored_changes(request, pin, allowance);
        // The cache outlives a compaction, also one that overtakes this read.
        if self.event_cache.reaches(request.after)
            && request.after >= self.applied().oldest_revision
            && self.is_narrow(request)
        {
            stored().or_else(|error| cached().ok_or(error))
        } else {
            cached().map_or_else(stored, Ok)
        }
    }

    fn is_narrow(&self, request: &WatchRequest) -> bool {
        // The read of history reports any damage that concerns it.
        has_single_keys(request) || self.has_few_keys(&request.ranges).unwrap_or(false)
    }

    fn has_few_keys(&self, ranges: &[KeyRange]) -> Result<bool, Error> {
        let ((view, _), mut count) = (self.newest(), 0);
        for range in ranges {
            let (lower, upper @ Bound::Excluded(_)) = bounds(range) else { return Ok(false) };
            let mut keys = view.iter(DATA, lower, upper)?.lazy();
            while count <= NARROW_KEYS_MAX.get() && keys.next()? {
                count += 1;
            }
        }
        Ok(count <= NARROW_KEYS_MAX.get())
    }

    fn cached_changes(
        &self,
        request: &WatchRequest,
        skips_max: usize,
    ) -> Option<(Vec<Change>, Revision)> {
        self.event_cache.after(request, self.event_page_bytes(), skips_max)
    }

    /// Returns the limit on the size of a page, unless it is a single revision.
    pub(super) fn event_page_bytes(&self) -> usize {
        self.page_bytes_max.min(PAGE_BYTES_MAX)
    }

    /// Visits the changes to all keys after a revision, and returns whether the cache has them all. `visit` delays the
    /// applier, so it must be quick.
    pub fn visit_recent_changes(&self, after: Revision, visit: impl FnMut(&Change)) -> bool {
        self.event_cache.visit_after(after, visit)
    }

    /// Pins the history after the current revision.
    pub fn pin_history(&self) -> HistoryPin {
        let (view, revision) = self.newest();
        HistoryPin { view, revision }
    }

    /// Pins the history after an earlier revision, unless it is compacted.
    pub fn pin_history_after(&self, revision: Revision) -> Option<HistoryPin> {
        Some(HistoryPin { view: self.view_of(revision).ok()?, revision })
    }

    /// Reads as many whole revisions from history as fit in a page.
    fn stored_changes(
        &self,
        request: &WatchRequest,
        pin: Option<&HistoryPin>,
        allowance: Allowance<'_>,
    ) -> Result<(Vec<Change>, Revision), Fault> {
        let after = request.after;
        let (newest, current) = self.newest();
        if after >= current {
            return Ok((Vec::new(), after));
        }
        let base = self.base_of(after, pin, (&newest, current))?;
        let (changes, upto) = if self.known_sizes.get(request, after + 1).is_some() {
            (self.large_revision(&base, request, after + 1, allowance)?, after + 1)
        } else if let Some(page) = self.backlog_page(&base, request, current, allowance)? {
            page
        } else {
            self.scan_page(&base, request, current, allowance)?
        };
        if upto < current {
            self.pause_backlog(&request.ranges, upto);
        }
        Ok((changes, upto))
    }

    /// Scans for as many revisions as fit in a page, and returns their events with the last of them.
    fn scan_page(
        &self,
        base: &HistoryPin,
        request: &WatchRequest,
        current: Revision,
        allowance: Allowance<'_>,
    ) -> Result<(Vec<Change>, Revision), Fault> {
        let after = request.after;
        let per_read = REVISIONS_PER_READ.get() as u64;
        let is_long = current.since(after) > per_read && !self.is_narrow(request);
        let mut upto = if is_long { after + per_read } else { current };
        let mut events = loop {
            let (view, is_one_revision) = (self.advance(base, upto)?, upto == after + 1);
            match self.scan(&view, request, is_one_revision, allowance.deadline)? {
                Some(events) => break events,
                None if is_one_revision => {
                    return Ok((self.large_revision(base, request, upto, allowance)?, upto));
                }
                None if has_single_keys(request) => upto = after + (upto.since(after)) / 2,
                // A range with few keys may still have had many.
                None => upto = after + per_read.min((upto.since(after)) / 2),
            }
        };
        Stored::sort(&mut events);
        let mut page = Page::new(self, base, request, upto);
        for event in events {
            if !page.push(event)? {
                break;
            }
        }
        page.finish(allowance)
    }

    /// Returns the state from which the events after a revision are read.
    fn base_of(
        &self,
        after: Revision,
        pin: Option<&HistoryPin>,
        (newest, current): (&View, Revision),
    ) -> Result<HistoryPin, Fault> {
        // A pin on an engine that a snapshot has replaced does not reach the current revision.
        let is_usable = |pin: &&HistoryPin| {
            (self.pins_from()..=after).contains(&pin.revision) && self.advance(pin, current).is_ok()
        };
        Ok(match pin.filter(is_usable) {
            Some(pin) => pin.clone(),
            None => {
                // After a restart, the engine's floor is ahead of the state's until the compaction is applied again.
                let oldest = self.floor(newest)?.max(Revision(self.engine().floor(DATA).0));
                if after + 1 < oldest {
                    return Err(Fault::Compacted { requested: after, oldest });
                }
                let revision = after.max(oldest);
                HistoryPin { view: self.past(revision)?, revision }
            }
        })
    }

    /// Returns the state at a revision that is not below the pinned one.
    pub(super) fn advance(&self, pin: &HistoryPin, revision: Revision) -> Result<View, Fault> {
        if revision <= pin.revision {
            return Ok(pin.view.clone());
        }
        pin.view.advance(DATA, SequenceNumber(revision.0)).map_err(|error| self.storage(&error))
    }

    /// Returns the requested events up to the revision of `view`, or `None` if they exceed a page and can be split, or need
    /// a reservation.
    fn scan(
        &self,
        view: &View,
        request: &WatchRequest,
        is_one_revision: bool,
        deadline: Option<Instant>,
    ) -> Result<Option<Vec<Stored>>, Fault> {
        let from = request.after + 1;
        let failed = |error: Error| self.history_error(from, &error);
        let (mut stored, mut data, mut memory) = (Vec::new(), 0, 0);
        for range in &request.ranges {
            if range.is_empty() {
                continue;
            }
            let (lower, upper) = bounds(range);
            let mut versions =
                view.changes(DATA, SequenceNumber(from.0), lower, upper).map_err(failed)?;
            let mut is_valid = versions.seek_to_first().map_err(failed)?;
            while is_valid {
                let key = Bytes::copy_from_slice(versions.key());
                let revision = Revision(versions.sequence().0);
                let row = versions.value_bytes().map(|row| Row::decode(&row, revision));
                let row = row.transpose().map_err(|error| self.storage(&error))?;
                let event = Stored::new(revision, key, row);
                data += event.data_bytes();
                memory += event_bytes(event.change());
                if memory > UNRESERVED_BYTES.get()
                    || data > self.event_page_bytes() && !is_one_revision
                {
                    return Ok(None);
                }
                self.check_deadline(deadline, stored.len() as u64 + 1)?;
                stored.push(event);
                is_valid = versions.next().map_err(failed)?;
            }
        }
        Ok(Some(stored))
    }

    pub(super) fn history_error(&self, from: Revision, error: &Error) -> Fault {
        if let Error::Compacted { floor, .. } = error {
            return Fault::Compacted { requested: from, oldest: Revision(*floor) };
        }
        self.storage(error)
    }
}

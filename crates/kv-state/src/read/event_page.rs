//! [`Page`]: as many whole revisions of events from history as fit in a response.

use bytes::Bytes;
use kv_types::{Change, Fault, KeyValue, Threshold, WatchRequest};

use crate::{
    model::row::Row,
    read::{events::HistoryPin, reader::StateReader},
};

/// Bounds the memory of a page of tiny events.
const REVISIONS_MAX: Threshold = Threshold::new("page revisions", 10_000);

/// An event from history, with the ordinal of its row; a delete has none.
pub(super) struct Stored {
    change: Change,
    ordinal: Option<u64>,
}

impl Stored {
    pub(super) fn new(revision: u64, key: Bytes, row: Option<Row>) -> Self {
        let ordinal = row.as_ref().map(|row| row.header.ordinal);
        let now = row.map(|row| row.key_value(key.clone()));
        Self { change: Change { revision, key, now, previous: None }, ordinal }
    }

    const fn position(&self) -> (u64, Option<u64>, &Bytes) {
        (self.change.revision, self.ordinal, &self.change.key)
    }

    /// Puts events in their order, and removes the duplicates that overlapping ranges yield.
    pub(super) fn sort(events: &mut Vec<Self>) {
        events.sort_unstable_by(|a, b| a.position().cmp(&b.position()));
        events.dedup_by(|a, b| a.position() == b.position());
    }
}

/// A page that is being filled, by ascending revision.
pub(super) struct Page<'a> {
    reader: &'a StateReader,
    /// The state from which previous values are read, if they are wanted.
    base: Option<&'a HistoryPin>,
    events: Vec<Stored>,
    /// The sizes of the keys with their new values, and of the previous values. The limits apply to each.
    bytes: usize,
    previous_bytes: usize,
    /// The number of revisions before that of the latest event.
    revisions: usize,
    upto: u64,
}

impl<'a> Page<'a> {
    /// Creates a page that ends at `upto`, unless it fills up.
    pub(super) fn new(
        reader: &'a StateReader,
        base: &'a HistoryPin,
        request: &WatchRequest,
        upto: u64,
    ) -> Self {
        let base = request.previous.then_some(base);
        Self { reader, base, events: Vec::new(), bytes: 0, previous_bytes: 0, revisions: 0, upto }
    }

    /// Adds the next event. Returns `false` if the page ends before its revision.
    pub(super) fn push(&mut self, mut event: Stored) -> Result<bool, Fault> {
        let (reader, &mut Change { revision, ref key, ref now, ref mut previous }) =
            (self.reader, &mut event.change);
        if revision > self.upto {
            return Ok(false);
        }
        if let Some(base) = self.base.filter(|base| revision > base.revision()) {
            let row = reader.row_in(&reader.advance(base, revision - 1)?, key)?;
            *previous = row.map(|row| row.key_value(key.clone()));
        }
        let size = |item: &Option<KeyValue>| item.as_ref().map_or(0, |item| item.value.len());
        self.bytes += key.len() + size(now);
        self.previous_bytes += size(previous);
        self.revisions +=
            usize::from(self.events.last().is_some_and(|it| it.change.revision < revision));
        let bytes = self.bytes.max(self.previous_bytes);
        let is_full = bytes > reader.page_bytes_max || self.revisions == REVISIONS_MAX.get();
        if is_full && self.revisions > 0 {
            self.events.truncate(self.events.partition_point(|it| it.change.revision < revision));
            self.upto = revision - 1;
            return Ok(false);
        }
        reader.check_revision_size(bytes)?;
        self.events.push(event);
        Ok(true)
    }

    /// Returns the changes, and the revision up to which they are complete.
    pub(super) fn finish(mut self) -> (Vec<Change>, u64) {
        Stored::sort(&mut self.events);
        (self.events.into_iter().map(|it| it.change).collect(), self.upto)
    }
}

//! [`Page`]: as many whole revisions of events from history as fit in a response.

use bytes::Bytes;
use kv_types::{Change, Fault, Revision, WatchRequest};

use crate::{
    model::row::Row,
    read::{
        events::{HistoryPin, PAGE_BYTES_MAX},
        large_revision::{Allowance, UNRESERVED_BYTES},
        reader::StateReader,
        response_size::event_bytes,
    },
};

/// An event from history, with the ordinal of its row; a delete has none.
pub(super) struct Stored {
    change: Change,
    ordinal: Option<u64>,
}

impl Stored {
    pub(super) fn new(revision: Revision, key: Bytes, row: Option<Row>) -> Self {
        let ordinal = row.as_ref().map(|row| row.header.ordinal);
        let now = row.map(|row| row.key_value(key.clone()));
        Self { change: Change { revision, key, now, previous: None }, ordinal }
    }

    const fn position(&self) -> (Revision, Option<u64>, &Bytes) {
        (self.change.revision, self.ordinal, &self.change.key)
    }

    pub(super) const fn change(&self) -> &Change {
        &self.change
    }

    /// Returns the size of its key and its values.
    pub(super) fn data_bytes(&self) -> usize {
        let Change { key, now, previous, .. } = &self.change;
        key.len() + now.iter().chain(previous).map(|it| it.value.len()).sum::<usize>()
    }

    /// Adds the value that the event has replaced, if `base` retains it.
    pub(super) fn read_previous(
        &mut self,
        reader: &StateReader,
        base: &HistoryPin,
    ) -> Result<(), Fault> {
        let Change { revision, key, previous, .. } = &mut self.change;
        if *revision > base.revision() {
            let row = reader.row_in(&reader.advance(base, *revision - 1)?, key)?;
            *previous = row.map(|row| row.key_value(key.clone()));
        }
        Ok(())
    }

    /// Puts events in their order, and removes the duplicates that overlapping ranges yield.
    pub(super) fn sort(events: &mut Vec<Self>) {
        events.sort_unstable_by(|a, b| a.position().cmp(&b.position()));
        events.dedup_by(|a, b| a.position() == b.position());
    }

    /// Returns the changes in their order. The list keeps its allocation.
    pub(super) fn into_changes(mut events: Vec<Self>) -> Vec<Change> {
        Self::sort(&mut events);
        events.into_iter().map(|it| it.change).collect()
    }
}

/// A page that is being filled, by ascending revision.
pub(super) struct Page<'a> {
    reader: &'a StateReader,
    base: &'a HistoryPin,
    request: &'a WatchRequest,
    events: Vec<Stored>,
    /// The memory of the events.
    bytes: usize,
    /// Their keys and values.
    data: usize,
    /// Whether the page consists of the revision `upto`, which needs a reservation.
    is_large: bool,
    upto: Revision,
}

impl<'a> Page<'a> {
    /// Creates a page that ends at `upto`, unless it fills up.
    pub(super) const fn new(
        reader: &'a StateReader,
        base: &'a HistoryPin,
        request: &'a WatchRequest,
        upto: Revision,
    ) -> Self {
        Self { reader, base, request, events: Vec::new(), bytes: 0, data: 0, is_large: false, upto }
    }

    /// Adds the next event. Returns `false` if the page needs no more.
    pub(super) fn push(&mut self, mut event: Stored) -> Result<bool, Fault> {
        let revision = event.change.revision;
        if revision > self.upto {
            return Ok(false);
        }
        if self.request.previous {
            event.read_previous(self.reader, self.base)?;
        }
        self.bytes += event_bytes(&event.change);
        self.data += event.data_bytes();
        let is_first = self.events.first().is_none_or(|it| it.change.revision == revision);
        // A distant reader needs a round trip for each page, so the fixed cost of small events must not make it short.
        if !is_first && (self.data > self.reader.event_page_bytes() || self.bytes > PAGE_BYTES_MAX)
        {
            self.events.truncate(self.events.partition_point(|it| it.change.revision < revision));
            self.upto = revision - 1;
            return Ok(false);
        }
        if is_first && self.bytes > UNRESERVED_BYTES.get() {
            (self.events, self.is_large, self.upto) = (Vec::new(), true, revision);
            return Ok(false);
        }
        self.events.push(event);
        Ok(true)
    }

    /// Returns the changes, and the revision up to which they are complete.
    pub(super) fn finish(self, allowance: Allowance<'_>) -> Result<(Vec<Change>, Revision), Fault> {
        let changes = match self.is_large {
            true => self.reader.large_revision(self.base, self.request, self.upto, allowance)?,
            false => Stored::into_changes(self.events),
        };
        Ok((changes, self.upto))
    }
}

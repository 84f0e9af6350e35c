//! The events of a revision that are too many to build before their memory is reserved.
//!
//! A revision is never split, and one delete can have half a million events. They are counted first, and built in place in a list
//! of that size.

use std::{collections::VecDeque, time::Instant};

use bytes::Bytes;
use kv_types::{Change, Fault, KeyValue, Overload, Revision, Threshold, WatchRequest};
use lsm_store::{Error, SequenceNumber, View};
use parking_lot::Mutex;
use raft_core::NodeId;

use crate::{
    keys::bounds,
    limits::TRANSACTION_BYTES_MAX,
    model::{partitions::DATA, row::Row},
    read::{
        backlog::hash_of,
        event_page::Stored,
        events::HistoryPin,
        reader::StateReader,
        response_size::{EVENT_BYTES, event_bytes},
        txn_response::ResponseAccount,
    },
};

/// The memory of the events that a read builds from history without a reservation.
pub(super) const UNRESERVED_BYTES: Threshold =
    Threshold::new("unreserved events", 4 << 20).at_least(512);
/// The reservation follows the values in steps of this size.
const STEP_BYTES: usize = 256 << 10;
/// The limit on the keys and new values of one revision, and on its previous values.
const DATA_BYTES_MAX: usize = 2 * TRANSACTION_BYTES_MAX;
/// The lowest limit on the memory of one revision: enough for the largest transaction and as much in previous values.
const MEMORY_BYTES_MIN: usize = DATA_BYTES_MAX + (4 << 20);
/// The number of sizes that are remembered.
const SIZES_MAX: usize = 64;

/// The memory and the time that a read of events may use.
#[derive(Clone, Copy)]
pub(super) struct Allowance<'a> {
    pub(super) account: &'a dyn ResponseAccount,
    /// The limit on the memory of one revision.
    pub(super) memory_max: usize,
    pub(super) deadline: Option<Instant>,
}

/// A revision, the hash of the ranges that are watched, and whether previous values are wanted.
type Key = (Revision, u64, bool);

/// The memory that recent large revisions need at least. Watches that have to wait for it find that out without a scan, so that
/// they do not delay the watch whose turn it is.
#[derive(Debug, Default)]
pub(super) struct KnownSizes(Mutex<VecDeque<(Key, usize)>>);

impl KnownSizes {
    pub(super) fn get(&self, request: &WatchRequest, revision: Revision) -> Option<usize> {
        let key = (revision, hash_of(&request.ranges), request.previous);
        self.0.lock().iter().find(|it| it.0 == key).map(|it| it.1)
    }

    fn set(&self, request: &WatchRequest, revision: Revision, bytes: usize) {
        let key = (revision, hash_of(&request.ranges), request.previous);
        let mut sizes = self.0.lock();
        sizes.retain(|it| it.0 != key);
        sizes.truncate(SIZES_MAX - 1);
        sizes.push_front((key, bytes));
    }
}

/// The size of a revision's events.
#[derive(Default)]
struct Size {
    events: usize,
    /// The keys and the new values.
    data: usize,
    previous: usize,
    memory: usize,
}

impl Size {
    const fn add_key(&mut self, key: &[u8]) {
        self.events += 1;
        self.data += key.len();
        self.memory += EVENT_BYTES + key.len();
    }

    /// Adds the rest of an event whose key has been counted.
    fn add_values(&mut self, change: &Change) {
        let len = |item: &Option<KeyValue>| item.as_ref().map_or(0, |item| item.value.len());
        self.data += len(&change.now);
        self.previous += len(&change.previous);
        self.memory += event_bytes(change) - EVENT_BYTES - change.key.len();
    }

    fn check(&self, node: NodeId, memory_max: usize) -> Result<(), Fault> {
        let (data, memory_max) = (self.data.max(self.previous), memory_max.max(MEMORY_BYTES_MIN));
        let (size, limit, setting) = if data > DATA_BYTES_MAX {
            (data, DATA_BYTES_MAX, "fixed")
        } else if self.memory > memory_max {
            (self.memory, memory_max, "limits.client-memory")
        } else {
            return Ok(());
        };
        Err(Fault::TooLarge {
            node,
            what: "what one revision has changed".to_owned(),
            size: size as u64,
            limit: limit as u64,
            setting: setting.to_owned(),
        })
    }
}

impl StateReader {
    /// Returns the requested events of one revision. If their memory is not free, the account learns how much to wait for.
    pub(super) fn large_revision(
        &self,
        base: &HistoryPin,
        request: &WatchRequest,
        revision: Revision,
        allowance: Allowance<'_>,
    ) -> Result<Vec<Change>, Fault> {
        let Allowance { account, memory_max, deadline } = allowance;
        let defer = |bytes| {
            account.defer(bytes);
            Overload::ResponseMemory.at(self.node)
        };
        let known = self.known_sizes.get(request, revision).unwrap_or_default();
        if !account.reserve(known) {
            return Err(defer(known));
        }
        let view = self.advance(base, revision)?;
        let mut size = self.count_events(&view, request, revision, allowance)?;
        let mut reserved = known.max(size.memory);
        self.known_sizes.set(request, revision, reserved);
        if !account.reserve(reserved) {
            return Err(defer(reserved));
        }

        // Once the memory has run out, the rest is only measured.
        let (mut events, mut steps) = (Some(Vec::with_capacity(size.events)), 0);
        let failed = |error: Error| self.history_error(revision, &error);
        for (lower, upper) in request.ranges.iter().filter(|it| !it.is_empty()).map(bounds) {
            let mut versions =
                view.changes(DATA, SequenceNumber(revision.0), lower, upper).map_err(failed)?;
            let mut is_valid = versions.seek_to_first().map_err(failed)?;
            while is_valid {
                let row = versions.value_bytes().map(|row| Row::decode(&row, revision));
                let row = row.transpose().map_err(|error| self.storage(&error))?;
                let mut event = Stored::new(revision, Bytes::copy_from_slice(versions.key()), row);
                if request.previous {
                    event.read_previous(self, base)?;
                }
                size.add_values(event.change());
                size.check(self.node, memory_max)?;
                if size.memory >= reserved + STEP_BYTES {
                    reserved = size.memory;
                    events.take_if(|_| !account.reserve(reserved));
                }
                if let Some(events) = &mut events {
                    events.push(event);
                }
                steps += 1;
                self.check_deadline(deadline, steps)?;
                is_valid = versions.next().map_err(failed)?;
            }
        }
        self.known_sizes.set(request, revision, size.memory);
        events.map(Stored::into_changes).ok_or_else(|| defer(size.memory))
    }

    /// Returns the size of the events without their values.
    fn count_events(
        &self,
        view: &View,
        request: &WatchRequest,
        revision: Revision,
        allowance: Allowance<'_>,
    ) -> Result<Size, Fault> {
        let (mut size, failed) =
            (Size::default(), |error: Error| self.history_error(revision, &error));
        for (lower, upper) in request.ranges.iter().filter(|it| !it.is_empty()).map(bounds) {
            let versions = view.changes(DATA, SequenceNumber(revision.0), lower, upper);
            let mut versions = versions.map_err(failed)?.sizes();
            while let Some(version) = versions.next().map_err(failed)? {
                size.add_key(version.key);
                size.check(self.node, allowance.memory_max)?;
                self.check_deadline(allowance.deadline, size.events as u64)?;
            }
        }
        Ok(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_counts_the_fixed_cost_of_an_event() {
        let mut size = Size::default();
        (0..500_000).for_each(|_| size.add_key(b"tiny/key"));
        assert!(
            size.check(NodeId::new(1).unwrap(), 160 << 20).is_ok(),
            "a default node sends the largest delete"
        );
        assert!(
            size.check(NodeId::new(1).unwrap(), 40 << 20).is_err_and(|error| error.is_too_large())
        );
    }
}

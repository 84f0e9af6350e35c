//! Deletes keys. Ranges and leases are deleted in batches, because their keys may not fit in memory.

use std::{cmp::Ordering, ops::Bound};

use bytes::Bytes;
use kv_types::{KeyRange, LeaseId, Revision, Threshold};
use lsm_store::{Error, Op, Run, SequenceNumber};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    apply::{applier::Applier, chunk::Slots, writes::detached},
    apply_error::ApplyError,
    keys::{bounds, successor},
    model::{
        lease::{ATTACHMENT_BYTES, LeaseNews, attachment, attachments_end, lease_key},
        limits::Usage,
        partitions::{DATA, META, MetaRow, write_meta, write_rows},
        row::{Row, RowHeader, malformed},
    },
    read::delete_prefetch::Listing,
    txn::compare,
};

const DELETE_BATCH: Threshold = Threshold::new("delete batch", 4_096);

/// The keys that the current command has deleted so far.
#[derive(Default)]
pub(crate) struct Deleted {
    /// The revision of the deletes; `None` before the first one.
    pub(crate) revision: Option<Revision>,
    pub(crate) count: u64,
    /// A hash of the keys in the order of their deletion, for the state hash.
    pub(crate) hash: u64,
}

impl Applier {
    /// Deletes a lease and its keys, and returns the number of keys.
    pub(crate) fn end_lease(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        lease: LeaseId,
    ) -> Result<u64, ApplyError> {
        let (mut first, next) = (attachment(lease, b""), attachments_end(lease));
        let mut deleted = Deleted::default();
        loop {
            let mut keys: Vec<Bytes> = Vec::new();
            let mut iter = run.iter(META, Bound::Included(&first), Bound::Excluded(&next))?;
            let mut is_valid = iter.seek_to_first()?;
            while is_valid && keys.len() < DELETE_BATCH.get() {
                keys.push(Bytes::copy_from_slice(
                    iter.key().get(ATTACHMENT_BYTES..).unwrap_or_default(),
                ));
                is_valid = iter.next()?;
            }
            let Some(last) = keys.last() else { break };
            first = attachment(lease, &successor(last));
            self.auditor.record_lease_keys(&keys);
            let mut rows = Vec::with_capacity(keys.len());
            for key in keys {
                let is_needed = self.changes.is_some() || self.limits.covers(&key);
                let found = if is_needed { self.replaced_row(run, &key)? } else { None };
                let unread = Row::unread(lease, found.as_ref().and_then(|row| row.value_len));
                // After a salvage, the row may be missing or older than its attachment. Watchers must make no difference.
                rows.push((key, found.filter(|row| row.header.lease == lease).unwrap_or(unread)));
            }
            self.delete_rows(run, slots, &rows, &mut deleted)?;
        }
        self.remove_lease(run, lease)?;
        Ok(deleted.count)
    }

    /// Deletes a lease that has no keys.
    pub(super) fn remove_lease(&mut self, run: &mut Run, lease: LeaseId) -> Result<(), ApplyError> {
        write_meta(run, &[Op::Delete { key: &lease_key(lease) }])?;
        let owner = self.leases.owner(lease);
        self.leases.end(lease);
        self.live_access.remove_lease(&self.leases, lease, owner);
        self.lease_events.push(LeaseNews::Ended { lease });
        Ok(())
    }

    pub(crate) fn delete_keys_in(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        range: &KeyRange,
        deleted: &mut Deleted,
    ) -> Result<(), ApplyError> {
        let mut listing = self.listings.take(range);
        let mut rest = range.clone();
        loop {
            // A listing has no values, so it is usable only once watch events are no longer collected.
            if self.changes.is_none()
                && let Some(listing) = listing.take()
                && self.delete_listed(run, slots, &listing, &rest, deleted)?
            {
                return Ok(());
            }
            let mut rows: Vec<(Bytes, Row)> = Vec::new();
            compare::scan(run, &rest, |mut found| {
                let row = found.row(self.keeps_previous(found.value_len))?;
                rows.push((Bytes::copy_from_slice(found.key()), row));
                let can_use_listing = self.changes.is_none() && listing.is_some();
                Ok(rows.len() < DELETE_BATCH.get() && !can_use_listing)
            })?;
            let Some((last, _row)) = rows.last() else { return Ok(()) };
            rest.start = successor(last);
            self.delete_rows(run, slots, &rows, deleted)?;
        }
    }

    /// Deletes the `rest` of a listed range. Returns `false`, having done nothing, if the listing is too old.
    fn delete_listed(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        listing: &Listing,
        rest: &KeyRange,
        deleted: &mut Deleted,
    ) -> Result<bool, ApplyError> {
        let before = self.state.revision - u64::from(deleted.revision.is_some());
        let wanted = SequenceNumber((listing.revision + 1).0)..=SequenceNumber(before.0);
        let (lower, upper) = bounds(rest);
        let mut changed = match run.changes(DATA, wanted, lower, upper) {
            // The changes since the listing have been compacted.
            Err(Error::Compacted { .. }) => return Ok(false),
            changed => changed?,
        };
        let unreadable = |source| ApplyError::Row { what: "a listing", source };
        let mut keys = listing.keys();
        let mut listed = keys.next().map_err(unreadable)?;
        let mut is_changed = changed.seek_to_first()?;
        let mut rows: Vec<(Bytes, Row)> = Vec::new();
        loop {
            let order = match listed {
                Some((key, _row)) if key < &*rest.start => {
                    listed = keys.next().map_err(unreadable)?;
                    continue;
                }
                Some((key, _row)) if is_changed => key.cmp(changed.key()),
                Some(_) => Ordering::Less,
                None if is_changed => Ordering::Greater,
                None => break,
            };
            match listed {
                Some((key, (lease, value_len))) if order.is_lt() => {
                    rows.push((
                        Bytes::copy_from_slice(key),
                        Row::unread(LeaseId(lease), Some(value_len)),
                    ));
                }
                // A later change overrides the listing.
                Some(_) | None => {
                    if let Some(row) = changed.value_bytes() {
                        let (header, layout) = RowHeader::decode(&row).map_err(malformed)?;
                        let key = Bytes::copy_from_slice(changed.key());
                        rows.push((
                            key,
                            Row::unread(header.lease, Some(layout.value_len(row.len()))),
                        ));
                    }
                    is_changed = changed.next_key()?;
                }
            }
            if order.is_le() {
                listed = keys.next().map_err(unreadable)?;
            }
            if rows.len() == DELETE_BATCH.get() {
                self.delete_rows(run, slots, &rows, deleted)?;
                rows.clear();
            }
        }
        self.delete_rows(run, slots, &rows, deleted)?;
        Ok(true)
    }

    /// Deletes keys in the revision of `deleted`, which the first delete allocates.
    pub(crate) fn delete_rows(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        rows: &[(Bytes, Row)],
        deleted: &mut Deleted,
    ) -> Result<(), ApplyError> {
        if rows.is_empty() {
            return Ok(());
        }
        let ops: Vec<Op<'_>> = rows.iter().map(|(key, _row)| Op::Delete { key }).collect();
        let revision = match deleted.revision {
            Some(begun) => {
                run.apply_more(DATA, &ops)?;
                begun
            }
            None => {
                let revision = self.next_revision();
                run.apply(DATA, SequenceNumber(revision.0), &ops)?;
                revision
            }
        };
        deleted.revision = Some(revision);
        self.auditor.count_deleted(rows.len() as u64);
        deleted.count += rows.len() as u64;
        deleted.hash =
            rows.iter().fold(deleted.hash, |hash, (key, _)| xxh3_64_with_seed(key, hash));
        Ok(write_rows(run, &self.record_deletes(slots, revision, rows))?)
    }

    /// Records events, and updates the limits, the census and the slots for deleted keys. Returns the rows that detach the keys
    /// from their leases.
    fn record_deletes(
        &mut self,
        slots: &mut Slots,
        revision: Revision,
        rows: &[(Bytes, Row)],
    ) -> Vec<MetaRow> {
        for (key, row) in rows {
            self.record_event(revision, key, None, Some(row));
            self.limits.charge(key, Usage::of_write(key, row.value_len, None));
            // A key that was deleted with its lease, without a lookup, may have been missing.
            self.reader.census.lock().record(revision, key, row.value_len.map(|_| -1));
            self.leases.move_key(row.header.lease, LeaseId::NONE);
            slots.set(key, None);
        }
        rows.iter().filter_map(|(key, row)| detached(key, row.header.lease)).collect()
    }
}

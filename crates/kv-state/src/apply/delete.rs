//! Deletes keys. Ranges and leases are deleted in batches, because their keys may not fit in memory.

use std::{cmp::Ordering, ops::Bound};

use bytes::Bytes;
use kv_types::KeyRange;
use lsm_store::{Error, Op, Run, SequenceNumber};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    apply::{applier::Applier, chunk::Slots, writes::detached},
    apply_error::ApplyError,
    keys::{bounds, successor},
    model::{
        lease::{ATTACHMENT_BYTES, LeaseNews, attachment, behind_attachments, lease_key},
        partitions::{DATA, META, MetaRow, write_meta, write_rows},
        row::Row,
    },
    read::delete_prefetch::Listing,
    txn::compare,
};

const REMOVED_AT_ONCE: usize = 4_096;

/// The keys that the current command has deleted so far.
#[derive(Default)]
pub(crate) struct Removed {
    /// The revision of the deletes; `None` before the first one.
    pub(crate) revision: Option<u64>,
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
        lease: u64,
    ) -> Result<u64, ApplyError> {
        let (mut first, next) = (attachment(lease, b""), behind_attachments(lease));
        let mut removed = Removed::default();
        loop {
            let mut keys: Vec<Bytes> = Vec::new();
            let mut iter = run.iter(META, Bound::Included(&first), Bound::Excluded(&next))?;
            let mut there = iter.seek_to_first()?;
            while there && keys.len() < REMOVED_AT_ONCE {
                keys.push(Bytes::copy_from_slice(
                    iter.key().get(ATTACHMENT_BYTES..).unwrap_or_default(),
                ));
                there = iter.next()?;
            }
            let Some(last) = keys.last() else { break };
            first = attachment(lease, &successor(last));
            let mut rows = Vec::with_capacity(keys.len());
            for key in keys {
                // Only watch events need the previous value.
                let row = match self.changes {
                    Some(_) => compare::row(run, &key)?.map(|row| self.as_previous(row)),
                    None => Some(Row::unread(lease)),
                };
                rows.extend(row.map(|row| (key, row)));
            }
            self.remove(run, slots, &rows, &mut removed)?;
        }
        write_meta(run, &[Op::Delete { key: &lease_key(lease) }])?;
        self.leases.end(lease);
        self.live_access.lease_ends(lease);
        self.lease_news.push(LeaseNews::Ended { lease });
        Ok(removed.count)
    }

    pub(crate) fn remove_range(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        range: &KeyRange,
        removed: &mut Removed,
    ) -> Result<(), ApplyError> {
        let mut listing = self.listings.take(range);
        let mut rest = range.clone();
        loop {
            // A listing has no values, so it is usable only once watch events are no longer collected.
            if self.changes.is_none()
                && let Some(listing) = listing.take()
                && self.remove_listed(run, slots, &listing, &rest, removed)?
            {
                return Ok(());
            }
            let mut rows: Vec<(Bytes, Row)> = Vec::new();
            compare::rows(run, &rest, |key, row| {
                rows.push((Bytes::copy_from_slice(key), self.as_previous(row)));
                let can_go_on_by_listing = self.changes.is_none() && listing.is_some();
                rows.len() < REMOVED_AT_ONCE && !can_go_on_by_listing
            })?;
            let Some((last, _row)) = rows.last() else { return Ok(()) };
            rest.start = successor(last);
            self.remove(run, slots, &rows, removed)?;
        }
    }

    /// Deletes the `rest` of a listed range. Returns `false`, having done nothing, if the listing is too old.
    fn remove_listed(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        listing: &Listing,
        rest: &KeyRange,
        removed: &mut Removed,
    ) -> Result<bool, ApplyError> {
        let before = self.state.revision - u64::from(removed.revision.is_some());
        let wanted = SequenceNumber(listing.revision + 1)..=SequenceNumber(before);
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
                Some((key, _lease)) if key < &*rest.start => {
                    listed = keys.next().map_err(unreadable)?;
                    continue;
                }
                Some((key, _lease)) if is_changed => key.cmp(changed.key()),
                Some(_) => Ordering::Less,
                None if is_changed => Ordering::Greater,
                None => break,
            };
            match listed {
                Some((key, lease)) if order.is_lt() => {
                    rows.push((Bytes::copy_from_slice(key), Row::unread(lease)));
                }
                // A later change overrides the listing.
                Some(_) | None => {
                    if let Some(row) = changed.value_bytes() {
                        let row = Row::decode(&row, changed.sequence().0)
                            .map_err(|source| ApplyError::Row { what: "a row", source })?;
                        let key = Bytes::copy_from_slice(changed.key());
                        rows.push((key, Row::unread(row.header.lease)));
                    }
                    is_changed = changed.next_key()?;
                }
            }
            if order.is_le() {
                listed = keys.next().map_err(unreadable)?;
            }
            if rows.len() == REMOVED_AT_ONCE {
                self.remove(run, slots, &rows, removed)?;
                rows.clear();
            }
        }
        self.remove(run, slots, &rows, removed)?;
        Ok(true)
    }

    /// Deletes keys in the revision of `removed`, which the first delete allocates.
    pub(crate) fn remove(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        rows: &[(Bytes, Row)],
        removed: &mut Removed,
    ) -> Result<(), ApplyError> {
        if rows.is_empty() {
            return Ok(());
        }
        let ops: Vec<Op<'_>> = rows.iter().map(|(key, _row)| Op::Delete { key }).collect();
        let revision = match removed.revision {
            Some(begun) => {
                run.apply_more(DATA, &ops)?;
                begun
            }
            None => {
                let revision = self.next_revision();
                run.apply(DATA, SequenceNumber(revision), &ops)?;
                revision
            }
        };
        removed.revision = Some(revision);
        self.auditor.count_deleted(rows.len() as u64);
        removed.count += rows.len() as u64;
        removed.hash =
            rows.iter().fold(removed.hash, |hash, (key, _)| xxh3_64_with_seed(key, hash));
        Ok(write_rows(run, &self.removed(slots, revision, rows))?)
    }

    /// Records events and updates the slots for deleted keys. Returns the rows that detach the keys from their leases.
    fn removed(&mut self, slots: &mut Slots, revision: u64, rows: &[(Bytes, Row)]) -> Vec<MetaRow> {
        for (key, row) in rows {
            self.tell(revision, key, None, Some(row));
            slots.set(key, None);
        }
        rows.iter().filter_map(|(key, row)| detached(key, row.header.lease)).collect()
    }
}

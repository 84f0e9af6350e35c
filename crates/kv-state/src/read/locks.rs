//! Finds the keys of locks.

use std::{ops::Bound, time::Instant};

use bytes::Bytes;
use kv_types::{Fault, KeyRange, KeyValue, LeaseId, lock_queue, other_lock_queue};
use lsm_store::Error;

use crate::{
    model::{
        lease::{KEY_PREFIX, attachment},
        partitions::META,
    },
    read::{reader::StateReader, response_size},
    txn::compare,
};

/// The name of a lock may also be the prefix of any amount of ordinary data, so a search ends after this many keys.
const SEARCHED_KEYS_MAX: usize = 1_000;

impl StateReader {
    /// Returns the first key that it finds in the queue of a lock.
    ///
    /// # Errors
    /// `Storage`.
    pub fn lock_key_in(&self, queue: &[u8]) -> Result<Option<KeyValue>, Fault> {
        let (view, _revision) = self.newest();
        let (range, mut found, mut searched) = (KeyRange::prefix([queue, b"/"].concat()), None, 0);
        let read = compare::scan(&view, &range, |mut scanned| {
            if lock_queue(scanned.key(), scanned.header.lease) == Some(queue) {
                let entry = scanned.row(true)?.key_value(Bytes::copy_from_slice(scanned.key()));
                found = found.take().into_iter().chain([entry]).min_by_key(|it| it.create_revision);
            }
            searched += 1;
            Ok(searched < SEARCHED_KEYS_MAX)
        });
        read.map_err(|error| self.storage(&error))?;
        Ok(found)
    }

    /// Returns whether a native lock with the name of an etcd lock has a client without a key in that lock's `queue`.
    ///
    /// # Errors
    /// `Storage`.
    pub fn has_hidden_lock(&self, queue: &[u8]) -> Result<bool, Fault> {
        let Some(native) = self.lock_key_in(&other_lock_queue(queue))? else { return Ok(false) };
        let twin = [queue, format!("/{:x}", native.lease).as_bytes()].concat();
        let ((view, _revision), mut is_visible) = (self.newest(), false);
        let read = compare::scan(&view, &KeyRange::prefix(twin), |_twin| {
            is_visible = true;
            Ok(false)
        });
        read.map_err(|error| self.storage(&error))?;
        Ok(!is_visible)
    }

    /// Returns the keys of all locks. Reads the index of leased keys instead of the whole store.
    ///
    /// # Errors
    /// `Storage`, `Timeout` and `TooLarge`.
    pub fn lock_keys(&self, deadline: Instant) -> Result<Vec<KeyValue>, Fault> {
        let (view, _revision) = self.newest();
        let failed = |error: Error| self.storage(&error);
        let (first, end) = (attachment(LeaseId::NONE, b""), [KEY_PREFIX + 1]);
        let mut iter =
            view.iter(META, Bound::Included(&first), Bound::Excluded(&end)).map_err(failed)?;
        let (mut found, mut bytes, mut step) = (Vec::new(), 0, 0);
        let mut is_valid = iter.seek_to_first().map_err(failed)?;
        while is_valid {
            if let Some((lease, key)) = iter.key().get(1..).and_then(<[u8]>::split_first_chunk)
                && lock_queue(key, LeaseId(u64::from_be_bytes(*lease))).is_some()
                && let Some(row) = compare::row(&view, key).map_err(|it| self.storage(&it))?
            {
                bytes += response_size::item_bytes(key, &row.value);
                response_size::check(self.node, bytes, false)?;
                found.push(row.key_value(Bytes::copy_from_slice(key)));
            }
            step += 1;
            self.check_deadline(Some(deadline), step)?;
            is_valid = iter.next().map_err(failed)?;
        }
        Ok(found)
    }
}

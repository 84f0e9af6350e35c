//! Reads leases together with the revision of the state that holds them.

use std::ops::Bound;

use bytes::Bytes;
use kv_types::WireError;

use crate::{
    model::{
        lease::{LEASE_PREFIX, lease_key},
        partitions::META,
    },
    read::reader::StateReader,
};

impl StateReader {
    /// Returns the store's revision, and the first `limit` keys of a lease if it exists.
    ///
    /// # Errors
    /// `Storage`.
    #[doc(hidden)]
    pub fn lease(&self, lease: u64, limit: usize) -> Result<(u64, Option<Vec<Bytes>>), WireError> {
        let (view, revision) = self.newest();
        let row = view.get(META, &lease_key(lease)).map_err(|error| self.storage(&error))?;
        Ok((revision, row.map(|_| self.lease_keys_in(&view, lease, limit)).transpose()?))
    }

    /// Returns the store's revision, and the sorted ids of all leases.
    ///
    /// # Errors
    /// `Storage`.
    #[doc(hidden)]
    pub fn lease_ids(&self) -> Result<(u64, Vec<u64>), WireError> {
        let (view, revision) = self.newest();
        let failed = |error: lsm_store::Error| self.storage(&error);
        let (first, end) = ([LEASE_PREFIX], [LEASE_PREFIX + 1]);
        let mut iter =
            view.iter(META, Bound::Included(&first), Bound::Excluded(&end)).map_err(failed)?;
        let (mut ids, mut is_valid) = (Vec::new(), iter.seek_to_first().map_err(failed)?);
        while is_valid {
            ids.extend(iter.key().last_chunk().copied().map(u64::from_be_bytes));
            is_valid = iter.next().map_err(failed)?;
        }
        Ok((revision, ids))
    }
}

//! Reads leases together with the revision of the state that holds them.

use std::{iter, ops::Bound, time::Instant};

use bytes::Bytes;
use kv_types::{Fault, LeaseId, Listed, Overload, Revision};
use lsm_store::View;

use crate::{
    command::Release,
    model::{
        lease::{ATTACHMENT_BYTES, LEASE_PREFIX, attachment, attachments_end, lease_key},
        partitions::META,
    },
    read::{reader::StateReader, response_size::listed_key_bytes, txn_response::ResponseAccount},
    txn::compare,
};

/// A lease in one state of the store. It may have more keys than fit in memory.
#[derive(Debug)]
pub struct LeaseView {
    reader: StateReader,
    view: View,
    lease: LeaseId,
    /// The store's revision.
    pub revision: Revision,
}

impl Release {
    /// Returns whether there is something to give back in the local state: the lease exists, or the key has one and would be
    /// deleted. Blocks on the disk.
    #[must_use]
    pub fn is_held(self, reader: &StateReader) -> bool {
        match self {
            Self::Key(key, when) => {
                let view = reader.newest().0;
                matches!(compare::row(&view, &key), Ok(Some(row)) if row.header.lease != LeaseId::NONE)
                    && compare::succeeds(&when, &view).unwrap_or(false)
            }
            Self::Lease(lease) => LeaseView::new(reader, lease).exists().unwrap_or(false),
            Self::Login => true,
        }
    }
}

impl LeaseView {
    /// Opens a lease in the current state.
    #[must_use]
    pub fn new(reader: &StateReader, lease: LeaseId) -> Self {
        let (view, revision) = reader.newest();
        Self { reader: reader.clone(), view, lease, revision }
    }

    /// Returns whether the lease exists. May block on the disk.
    ///
    /// # Errors
    /// `Storage`.
    pub fn exists(&self) -> Result<bool, Fault> {
        let row = self.view.get(META, &lease_key(self.lease));
        Ok(row.map_err(|error| self.reader.storage(&error))?.is_some())
    }

    /// Returns the attached keys in order. May block on the disk.
    ///
    /// # Errors
    /// `Storage`.
    pub fn keys(&self) -> Result<impl Iterator<Item = Result<Bytes, Fault>> + use<>, Fault> {
        let (first, end) = (attachment(self.lease, b""), attachments_end(self.lease));
        let rows = self.view.iter(META, Bound::Included(&first), Bound::Excluded(&end));
        let reader = self.reader.clone();
        let mut rows = rows.map_err(|error| reader.storage(&error))?;
        Ok(iter::from_fn(move || match rows.next() {
            Ok(is_valid) => {
                is_valid.then(|| Ok(Bytes::copy_from_slice(&rows.key()[ATTACHMENT_BYTES..])))
            }
            Err(error) => Some(Err(reader.storage(&error))),
        }))
    }

    /// Lists the lease without its keys.
    ///
    /// # Errors
    /// `Storage`.
    pub fn list(&self) -> Result<Listed, Fault> {
        Ok(Listed::Lease { revision: self.revision, keys: self.exists()?.then(Vec::new) })
    }

    /// Lists the lease with its keys, which are charged to `account` before they are collected.
    ///
    /// # Errors
    /// They take more than `memory_max`, `account` lacks memory, the `deadline` has passed, or `Storage`.
    pub fn list_with_keys(
        &self,
        account: &dyn ResponseAccount,
        memory_max: usize,
        deadline: Instant,
    ) -> Result<Listed, Fault> {
        let (node, mut count, mut bytes) = (self.reader.node, 0, 0);
        for key in self.keys()? {
            (count, bytes) = (count + 1, bytes + listed_key_bytes(&key?));
            if bytes > memory_max {
                let (size, limit) = (bytes as u64, memory_max as u64);
                return Err(Fault::ResponseExceedsMemory { node, size, limit });
            }
            self.reader.check_deadline(Some(deadline), count as u64)?;
        }
        if !account.reserve(bytes) {
            account.defer(bytes);
            return Err(Overload::ResponseMemory.at(node));
        }
        let mut keys = Vec::with_capacity(count);
        self.keys()?.try_for_each(|key| key.map(|key| keys.push(key)))?;
        Ok(Listed::Lease { revision: self.revision, keys: self.exists()?.then_some(keys) })
    }
}

impl StateReader {
    /// Returns the store's revision, and the sorted ids of all leases.
    ///
    /// # Errors
    /// `Storage`.
    pub fn lease_ids(&self) -> Result<(Revision, Vec<LeaseId>), Fault> {
        let (view, revision) = self.newest();
        let failed = |error: lsm_store::Error| self.storage(&error);
        let (first, end) = ([LEASE_PREFIX], [LEASE_PREFIX + 1]);
        let mut iter =
            view.iter(META, Bound::Included(&first), Bound::Excluded(&end)).map_err(failed)?;
        let (mut ids, mut is_valid) = (Vec::new(), iter.seek_to_first().map_err(failed)?);
        while is_valid {
            ids.extend(iter.key().last_chunk().copied().map(u64::from_be_bytes).map(LeaseId));
            is_valid = iter.next().map_err(failed)?;
        }
        Ok((revision, ids))
    }
}

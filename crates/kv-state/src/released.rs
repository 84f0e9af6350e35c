//! The released reads and checks, which fail with the frozen [`WireError`].

use std::time::Instant;

use bytes::Bytes;
use kv_types::{
    GetRequest, KeyValue, OrderedTransaction, RangeRequest, Request, SpacePage, SpaceRequest,
    WatchRequest, WireError, WriteRequest,
};

use crate::{
    jobs::Answer,
    limits::Limits,
    read::{
        events::HistoryPin,
        reader::{Reads, StateReader},
        txn_response::{Uncharged, read_on_account},
    },
    validation,
};

impl StateReader {
    /// Reads one key at the current or a past revision. This may block on the disk. For consistency, the caller must
    /// first wait for the required [`Applied::index`](crate::jobs::Applied::index) or
    /// [`Applied::revision`](crate::jobs::Applied::revision).
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision`, `Storage`.
    pub fn get(&self, request: &GetRequest) -> Answer {
        Ok(Reads(self).get(request)?)
    }

    /// Like [`get`](Self::get), but returns `None` for a past revision or if the read might block on the disk.
    pub fn get_in_memory(&self, request: &GetRequest) -> Option<Answer> {
        Reads(self).get_in_memory(request).map(|it| Ok(it?))
    }

    /// Like [`range`](Self::range), with a deadline.
    ///
    /// # Errors
    /// As [`StateReader::get`], and `Timeout`.
    pub fn range_until(&self, request: &RangeRequest, deadline: Option<Instant>) -> Answer {
        Ok(Reads(self).range_until(request, deadline)?)
    }

    /// Like [`keys_of_lease`](Self::keys_of_lease), but returns at most `limit` keys.
    ///
    /// # Errors
    /// `Storage`.
    pub fn first_keys_of_lease(&self, lease: u64, limit: usize) -> Result<Vec<Bytes>, WireError> {
        Ok(Reads(self).first_keys_of_lease(lease, limit)?)
    }

    /// Reads a page of a range, or counts it; otherwise as [`StateReader::get`].
    ///
    /// A page ends at its limit, or when its keys and values exceed the page's byte limit; it holds at
    /// least one item if there is any and the limit is not 0.
    ///
    /// # Errors
    /// As [`StateReader::get`].
    pub fn range(&self, request: &RangeRequest) -> Answer {
        self.range_until(request, None)
    }

    /// Returns the sorted keys that are attached to a lease.
    ///
    /// # Errors
    /// `Storage`.
    pub fn keys_of_lease(&self, lease: u64) -> Result<Vec<Bytes>, WireError> {
        self.first_keys_of_lease(lease, usize::MAX)
    }

    /// Like [`changes`](Self::changes), with a deadline and with access to the history that `pin` retains.
    ///
    /// # Errors
    /// As [`changes`](Self::changes), and `Timeout`.
    pub fn changes_until(
        &self,
        request: &WatchRequest,
        pin: Option<&HistoryPin>,
        deadline: Option<Instant>,
    ) -> Answer {
        Ok(Reads(self).changes_until(request, pin, deadline)?)
    }

    /// Visits the keys and revisions of all changes after a revision, in any order, and returns the revision up to which it has.
    /// Reads no values, but blocks on the disk.
    ///
    /// # Errors
    /// As [`changes`](Self::changes).
    #[doc(hidden)]
    pub fn visit_stored_changes(
        &self,
        after: u64,
        pin: Option<&HistoryPin>,
        visit: impl FnMut(&[(Bytes, u64)]),
    ) -> Result<u64, WireError> {
        Ok(Reads(self).visit_stored_changes(after, pin, visit)?)
    }

    /// Returns the changes to some ranges after a revision, without waiting for any.
    ///
    /// # Errors
    /// `Compacted` if changes after that revision may have been discarded; `Storage`.
    pub fn changes(&self, request: &WatchRequest) -> Answer {
        self.changes_until(request, None, None)
    }

    /// Returns the time and the author of each revision. Both are unknown outside the history.
    ///
    /// The author is disclosed only if the revision changed the key that it is paired with, or if that key is empty. The caller
    /// can therefore authorize the request by its keys.
    ///
    /// # Errors
    /// `Storage`.
    pub fn stamps(&self, changes: &[(u64, Bytes)]) -> Answer {
        Ok(Reads(self).stamps(changes)?)
    }

    /// Returns the revision that the store was at, at a time.
    ///
    /// # Errors
    /// `Storage`.
    pub fn revision_at(&self, unix_ms: u64) -> Answer {
        Ok(Reads(self).revision_at(unix_ms)?)
    }

    /// Returns the first key that it finds in the queue of a lock.
    ///
    /// # Errors
    /// `Storage`.
    pub fn lock_key_in(&self, queue: &[u8]) -> Result<Option<KeyValue>, WireError> {
        Ok(Reads(self).lock_key_in(queue)?)
    }

    /// Returns the keys of all locks. Reads the index of leased keys instead of the whole store.
    ///
    /// # Errors
    /// `Storage`, `Timeout` and `TooLarge`.
    pub fn lock_keys(&self, deadline: Instant) -> Result<Vec<KeyValue>, WireError> {
        Ok(Reads(self).lock_keys(deadline)?)
    }

    /// Returns the store's revision, and the sorted ids of all leases.
    ///
    /// # Errors
    /// `Storage`.
    #[doc(hidden)]
    pub fn lease_ids(&self) -> Result<(u64, Vec<u64>), WireError> {
        Ok(Reads(self).lease_ids()?)
    }

    /// Checks that this node could apply an encoded command now. May block on the disk.
    ///
    /// # Errors
    /// `Storage`, which names the unreadable keys.
    pub fn check_readable(&self, command: &Bytes) -> Result<(), WireError> {
        Ok(Reads(self).check_readable(command)?)
    }

    /// Returns one page of the sizes by prefix. The history includes what backups hold.
    ///
    /// # Errors
    /// `Storage` and `Timeout`.
    pub fn space(&self, request: &SpaceRequest, deadline: Instant) -> Result<SpacePage, WireError> {
        Ok(Reads(self).space(request, deadline)?)
    }

    /// Executes a read-only transaction on the current state.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for a read at another revision; `TooLarge`; `Storage`.
    pub fn read_in_order(&self, transaction: &OrderedTransaction) -> Answer {
        Ok(read_on_account(self, transaction, &Uncharged)?)
    }
}

impl Limits {
    /// Checks a request of any kind.
    ///
    /// # Errors
    /// [`WireError::TooLarge`] or [`WireError::BadInput`], attributed to `node`.
    pub fn check(&self, node: u64, request: &Request) -> Result<(), WireError> {
        Ok(validation::check(self, node, request)?)
    }

    /// Checks a write.
    ///
    /// # Errors
    /// As [`Limits::check`].
    pub fn check_write(&self, node: u64, request: &WriteRequest) -> Result<(), WireError> {
        Ok(validation::check_write(self, node, request)?)
    }

    /// Checks a read of one key.
    ///
    /// # Errors
    /// As [`Limits::check`].
    pub fn check_get(node: u64, request: &GetRequest) -> Result<(), WireError> {
        Ok(validation::check_get(node, request)?)
    }

    /// Checks a read of a range.
    ///
    /// # Errors
    /// As [`Limits::check`].
    pub fn check_range(node: u64, request: &RangeRequest) -> Result<(), WireError> {
        Ok(validation::check_range(node, request)?)
    }

    /// Checks a watch request.
    ///
    /// # Errors
    /// As [`Limits::check`].
    pub fn check_watch(node: u64, request: &WatchRequest) -> Result<(), WireError> {
        Ok(validation::check_watch(node, request)?)
    }
}

//! Listings: the keys of a large range, collected before the range is deleted.
//!
//! To delete a range, the applier needs its keys, their leases and their sizes. To find them it reads everything that is stored in the
//! range, and meanwhile it applies nothing else. So before the leader proposes such a command, a reader lists the keys of
//! its large ranges, and the applier reads only what has changed since.
//!
//! A listing only saves time. If it was evicted or its revision compacted, the applier reads the range, as followers always do.

use std::{collections::VecDeque, sync::Arc};

use kv_types::{KeyRange, Revision, Threshold};
use lsm_store::{FillCache, IterOptions, View};
use lsm_table::coding::{DecodeError, Reader, put_varint};
use parking_lot::Mutex;

use crate::{
    apply_error::ApplyError,
    keys::bounds,
    model::{
        partitions::DATA,
        row::{RowHeader, malformed},
    },
};

/// The limit on the total size of listings. The oldest are evicted, since their commands may never have been logged.
const LISTED_BYTES_MAX: Threshold = Threshold::new("listed deletes", 16 << 20).at_least(16);
const LISTINGS_MAX: usize = 1_024;

/// Listings for commands that are about to be applied. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listings(Arc<Mutex<VecDeque<Listing>>>);

/// The keys of a range.
#[derive(Debug)]
pub(crate) struct Listing {
    range: KeyRange,
    /// The revision at which the keys were listed.
    pub(crate) revision: Revision,
    /// For each key: the length of the prefix shared with the previous key, the suffix length, the suffix, the lease, and the
    /// length of the value.
    keys: Vec<u8>,
}

/// A key, with its lease, which is 0 for none, and the length of its value.
type Listed<'a> = (&'a [u8], (u64, usize));

/// A cursor over the keys of a listing.
pub(crate) struct ListingCursor<'a> {
    rest: Reader<'a>,
    key: Vec<u8>,
}

impl Listings {
    pub(crate) fn insert(&self, listing: Listing) {
        let mut ready = self.0.lock();
        ready.push_back(listing);
        while ready.len() > LISTINGS_MAX
            || ready.iter().map(|listing| listing.keys.len()).sum::<usize>()
                > LISTED_BYTES_MAX.get()
        {
            ready.pop_front();
        }
    }

    /// Removes and returns the newest listing of a range.
    pub(crate) fn take(&self, range: &KeyRange) -> Option<Listing> {
        let mut ready = self.0.lock();
        let at = ready.iter().rposition(|listing| listing.range == *range)?;
        ready.remove(at)
    }
}

impl Listing {
    /// Lists a range, passing each key and the part of its row that is stored with it to `visit`.
    /// Returns `None` as soon as that returns `false`, or at the end if the listing is too large to be kept.
    pub(crate) fn of(
        view: &View,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<Option<Self>, ApplyError> {
        let (lower, upper) = bounds(range);
        let options = IterOptions::default().fill_cache(FillCache::Never);
        let mut iter = view.iter_with(DATA, lower, upper, options)?.lazy();
        let (mut keys, mut last) = (Vec::new(), Vec::new());
        let mut is_valid = iter.seek_to_first()?;
        while is_valid {
            let (key, (head, len)) = (iter.key(), iter.head()?);
            if !visit(key, head) {
                return Ok(None);
            }
            if keys.len() > LISTED_BYTES_MAX.get() {
                is_valid = iter.next()?;
                continue;
            }
            let (header, layout) = RowHeader::decode(head).map_err(malformed)?;
            let shared = key.iter().zip(&last).take_while(|(a, b)| a == b).count();
            let rest = key.get(shared..).unwrap_or_default();
            put_varint(&mut keys, shared as u64);
            put_varint(&mut keys, rest.len() as u64);
            keys.extend_from_slice(rest);
            put_varint(&mut keys, header.lease.0);
            put_varint(&mut keys, layout.value_len(len) as u64);
            last.truncate(shared);
            last.extend_from_slice(rest);
            is_valid = iter.next()?;
        }
        let (range, revision) = (range.clone(), view.sequence(DATA).0);
        Ok((keys.len() <= LISTED_BYTES_MAX.get()).then_some(Self {
            range,
            revision: Revision(revision),
            keys,
        }))
    }

    pub(crate) fn keys(&self) -> ListingCursor<'_> {
        ListingCursor { rest: Reader::new(self.keys.as_slice()), key: Vec::new() }
    }
}

impl ListingCursor<'_> {
    pub(crate) fn next(&mut self) -> Result<Option<Listed<'_>>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let shared = self.rest.varint()?;
        self.key.truncate(usize::try_from(shared).unwrap_or(usize::MAX));
        let length = self.rest.length()?;
        self.key.extend_from_slice(self.rest.bytes(length)?);
        let lease = self.rest.varint()?;
        let value_len = usize::try_from(self.rest.varint()?).unwrap_or(usize::MAX);
        Ok(Some((&self.key, (lease, value_len))))
    }
}

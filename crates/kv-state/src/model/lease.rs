//! Leases. The keys that are attached to a lease are deleted when it expires or is revoked.
//!
//! Unless the client chooses it, a lease's id is the log index of its grant plus the base of the incarnation.
//! The leader tracks the remaining TTL and logs the
//! expiry, so this state is a pure function of the log.
//!
//! The rows are in the `meta` partition, and are written atomically with the data:
//!
//! ```text
//! "l" | lease u64 big-endian          format u8 = 1 | milliseconds varint
//!                                     format u8 = 2 | milliseconds varint | bound varint      from level 2 on
//!                                     format u8 = 3 | as format 2 | owner varint              if a user owns it
//!                                     format u8 = 4 | as format 3 | keys varint               if it is implicit
//! "k" | lease u64 big-endian | key    empty: the key is attached to the lease
//! ```
//!
//! The *bound* is the cluster time at which a lease expires under any leader. A new leader does not know when a lease was
//! last renewed and grants it a full TTL again, so without the bound, frequent elections would keep it alive forever.
//!
//! From level 7, a write can create an *implicit* lease for the keys that it puts. Such a lease counts its keys, and ends with the
//! command that takes away the last one.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::LeaseId;
use lsm_table::coding::{DecodeError, Reader, put_varint};

use crate::{
    model::row::take_format,
    user::{NOBODY, UserId},
};

pub use crate::limits::{LONG_TTL_MS_MAX, TTL_MS_MAX, TTL_MS_MIN};

/// The maximum number of leases.
pub const LEASES_MAX: usize = 1_000_000;

/// The newest row format that this release reads.
const NEWEST_FORMAT: u8 = 4;

/// A grant or an extension sets the bound this many TTLs ahead. The leader extends a renewed lease before fewer than two
/// are left: on every sixth renewal, if the client renews after a third of the TTL.
const BOUND_TTLS: u64 = 4;

/// The distance to the next candidate when a client has chosen the id that a new lease would get.
const ID_STEP: u64 = 1 << 40;

/// The first byte of the key of a lease's row.
pub(crate) const LEASE_PREFIX: u8 = b'l';

pub(crate) const KEY_PREFIX: u8 = b'k';

/// A change to the leases, for the component that tracks their expiry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseNews {
    /// A lease was granted.
    Granted {
        /// The lease id.
        lease: LeaseId,
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// A lease expired or was revoked, and its keys were deleted.
    Ended {
        /// The lease id.
        lease: LeaseId,
    },
    /// The state was loaded or replaced. Lists the id and the TTL in milliseconds of every lease.
    All(Vec<(LeaseId, u64)>),
    /// The ids and new bounds of leases, in milliseconds of cluster time.
    Bounds(Vec<(LeaseId, u64)>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Lease {
    ttl_ms: u64,
    /// 0 if the lease was granted below level 2 and has no bound.
    bound_ms: u64,
    owner: UserId,
    /// The number of its keys, if it is implicit.
    keys: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LeaseTable {
    leases: BTreeMap<LeaseId, Lease>,
    /// The number of leases of each owner who has any.
    counts: BTreeMap<UserId, u64>,
    /// The implicit leases that the current command has created, or whose keys it has changed.
    touched: BTreeSet<LeaseId>,
}

impl LeaseTable {
    pub(crate) fn exists(&self, lease: LeaseId) -> bool {
        self.leases.contains_key(&lease)
    }

    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns the id for a new lease: `number`, unless a client has already chosen that.
    pub(crate) fn free_id(&self, number: u64) -> LeaseId {
        let ids = std::iter::successors(Some(number), |id| Some(id.wrapping_add(ID_STEP)));
        ids.map(LeaseId).find(|id| !self.exists(*id)).unwrap_or(LeaseId(number))
    }

    pub(crate) fn owner(&self, lease: LeaseId) -> UserId {
        self.leases.get(&lease).map_or(NOBODY, |lease| lease.owner)
    }

    /// Returns the owners of all leases that have one.
    pub(crate) fn owners(&self) -> BTreeMap<LeaseId, UserId> {
        let owned = self.leases.iter().filter(|(_lease, of)| of.owner != NOBODY);
        owned.map(|(lease, of)| (*lease, of.owner)).collect()
    }

    pub(crate) fn count_of(&self, owner: UserId) -> u64 {
        self.counts.get(&owner).copied().unwrap_or(0)
    }

    pub(crate) const fn counts(&self) -> &BTreeMap<UserId, u64> {
        &self.counts
    }

    fn insert(&mut self, id: LeaseId, lease: Lease) {
        self.end(id);
        *self.counts.entry(lease.owner).or_default() += 1;
        self.leases.insert(id, lease);
    }

    /// Inserts a lease, and returns its row.
    pub(crate) fn begin(&mut self, lease: LeaseId, ttl_ms: u64, owner: UserId) -> Vec<u8> {
        let begun = Lease { ttl_ms, bound_ms: 0, owner, keys: None };
        self.insert(lease, begun);
        begun.row()
    }

    /// Inserts an implicit lease without keys.
    pub(crate) fn begin_implicit(&mut self, lease: LeaseId, ttl_ms: u64, owner: UserId) {
        self.insert(lease, Lease { ttl_ms, bound_ms: 0, owner, keys: Some(0) });
        self.touched.insert(lease);
    }

    /// Returns the number of keys of a lease, if it is implicit.
    pub(crate) fn keys_of(&self, lease: LeaseId) -> Option<u32> {
        self.leases.get(&lease)?.keys
    }

    /// Records that a key has moved between two leases, either of which may be 0.
    pub(crate) fn move_key(&mut self, from: LeaseId, to: LeaseId) {
        for (id, change) in [(from, -1), (to, 1)].into_iter().filter(|(id, _)| *id != LeaseId::NONE)
        {
            if let Some(Lease { keys: Some(keys), .. }) = self.leases.get_mut(&id) {
                *keys = keys.saturating_add_signed(change);
                self.touched.insert(id);
            }
        }
    }

    /// Takes the next implicit lease that has changed and still exists. Returns it with its row, unless it has no keys.
    pub(crate) fn pop_touched(&mut self) -> Option<(LeaseId, Option<Vec<u8>>)> {
        let (id, lease) = std::iter::from_fn(|| self.touched.pop_first())
            .find_map(|id| Some((id, self.leases.get(&id)?)))?;
        Some((id, (lease.keys != Some(0)).then(|| lease.row())))
    }

    /// Extends the bound of a lease from `now_ms`. Returns the bound and the row, or `None` if the lease does not exist.
    pub(crate) fn extend(&mut self, lease: LeaseId, now_ms: u64) -> Option<(u64, Vec<u8>)> {
        let extended = self.leases.get_mut(&lease)?;
        extended.bound_ms = bound_from(now_ms, extended.ttl_ms);
        Some((extended.bound_ms, extended.row()))
    }

    /// Removes a lease, and returns whether it existed.
    pub(crate) fn end(&mut self, lease: LeaseId) -> bool {
        let Some(Lease { owner, .. }) = self.leases.remove(&lease) else { return false };
        match self.count_of(owner) {
            ..=1 => self.counts.remove(&owner),
            count => self.counts.insert(owner, count - 1),
        };
        true
    }

    /// Returns the id and the TTL of each lease.
    pub(crate) fn ttls_ms(&self) -> Vec<(LeaseId, u64)> {
        self.leases.iter().map(|(lease, of)| (*lease, of.ttl_ms)).collect()
    }

    /// Returns events that describe all leases.
    pub(crate) fn all(&self) -> [LeaseNews; 2] {
        let bounded = self.leases.iter().filter(|(_lease, of)| of.bound_ms > 0);
        let bounds = bounded.map(|(lease, of)| (*lease, of.bound_ms)).collect();
        [LeaseNews::All(self.ttls_ms()), LeaseNews::Bounds(bounds)]
    }

    /// Loads a stored row.
    pub(crate) fn load_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        let mut key = Reader::new(key);
        if key.u8()? != LEASE_PREFIX {
            return Err(key.error("not a lease row"));
        }
        let lease = LeaseId(u64::from_be_bytes(key.array()?));
        key.finish()?;
        let mut reader = Reader::new(row);
        let format = take_format(&mut reader, NEWEST_FORMAT)?;
        let ttl_ms = reader.varint()?;
        let bound_ms = if format > 1 { reader.varint()? } else { 0 };
        let owner = if format > 2 { reader.varint()? } else { 0 };
        let owner = UserId::try_from(owner)
            .map_err(|_large| reader.error("a user id that is too large"))?;
        let keys = (format > 3).then(|| reader.varint()).transpose()?;
        let keys = keys.map(u32::try_from).transpose();
        let keys = keys.map_err(|_large| reader.error("a number of keys that is too large"))?;
        reader.finish()?;
        self.insert(lease, Lease { ttl_ms, bound_ms, owner, keys });
        Ok(())
    }
}

impl Lease {
    fn row(self) -> Vec<u8> {
        let Self { ttl_ms, bound_ms, owner, keys } = self;
        let format = match (bound_ms, owner) {
            _ if keys.is_some() => 4,
            (0, NOBODY) => 1,
            (_, NOBODY) => 2,
            _ => 3,
        };
        let mut row = vec![format];
        let numbers = [ttl_ms, bound_ms, owner.into(), keys.unwrap_or(0).into()];
        numbers.iter().take(format.into()).for_each(|number| put_varint(&mut row, *number));
        row
    }
}

/// Returns the bound of a lease that is granted or extended at cluster time `now_ms`.
pub const fn bound_from(now_ms: u64, ttl_ms: u64) -> u64 {
    now_ms + BOUND_TTLS * ttl_ms
}

/// Returns the log index of the grant, for a lease whose id the store has chosen.
pub const fn grant_index(lease: LeaseId) -> u64 {
    lease.0 % ID_STEP
}

pub(crate) fn lease_key(lease: LeaseId) -> Vec<u8> {
    [&[LEASE_PREFIX], &lease.0.to_be_bytes()[..]].concat()
}

/// Returns the key of the row that attaches `key` to `lease`. An empty `key` yields the prefix of all such rows.
pub(crate) fn attachment(lease: LeaseId, key: &[u8]) -> Vec<u8> {
    [&[KEY_PREFIX], &lease.0.to_be_bytes()[..], key].concat()
}

/// The length of the prefix of an [`attachment`].
pub(crate) const ATTACHMENT_BYTES: usize = 9;

/// Returns the exclusive upper bound of the [`attachment`]s of a lease.
pub(crate) fn attachments_end(lease: LeaseId) -> Vec<u8> {
    lease
        .0
        .checked_add(1)
        .map(LeaseId)
        .map_or_else(|| vec![KEY_PREFIX + 1], |next| attachment(next, b""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::row::NEWER;

    #[test]
    fn lease_rows_round_trip_and_reject_garbage() {
        let mut table = LeaseTable::default();
        let key = lease_key(LeaseId(7));
        let begun = table.begin(LeaseId(7), TTL_MS_MAX, NOBODY);
        let mut loaded = LeaseTable::default();
        loaded.load_row(&key, &begun).unwrap();
        assert_eq!(loaded, table);
        let (bound_ms, extended) = table.extend(LeaseId(7), 5).unwrap();
        assert_eq!((bound_ms, begun[0], extended[0]), (5 + 4 * TTL_MS_MAX, 1, 2));
        assert_eq!(table.extend(LeaseId(8), 5), None);
        loaded.load_row(&key, &extended).unwrap();
        assert_eq!(loaded, table);
        for row in [begun, extended] {
            for cut in 0..row.len() {
                assert!(loaded.load_row(&key, &row[..cut]).is_err(), "cut to {cut}");
            }
            assert!(loaded.load_row(&key[..8], &row).is_err(), "a short key");
        }
        let owned = table.begin(LeaseId(7), TTL_MS_MAX, 5);
        loaded.load_row(&key, &owned).unwrap();
        assert_eq!((&loaded, loaded.owner(LeaseId(7)), owned[0]), (&table, 5, 3));
        table.begin_implicit(LeaseId(7), TTL_MS_MAX, 5);
        table.move_key(LeaseId::NONE, LeaseId(7));
        let Some((LeaseId(7), Some(implicit))) = table.pop_touched() else {
            panic!("it has a key")
        };
        loaded.load_row(&key, &implicit).unwrap();
        assert_eq!((&loaded, loaded.keys_of(LeaseId(7)), implicit[0]), (&table, Some(1), 4));
        assert_eq!(loaded.load_row(&key, &[5, 1]).unwrap_err().what, NEWER, "another format");
        assert_eq!(attachment(LeaseId(7), b"x"), [b"k", &7_u64.to_be_bytes()[..], b"x"].concat());
    }
}

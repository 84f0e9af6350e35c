//! Leases: keys that hang on one are removed when it ends.
//!
//! A lease's id is the log index of the command that began it. How long one still lives is nobody's business here: the
//! leader watches over that and logs the end (`replica/leases.rs`), so that all nodes agree on it. What is here is a pure
//! function of the log.
//!
//! On disk, in the partition `meta`, written at once with what it belongs to:
//!
//! ```text
//! "l" | lease u64 big-endian          format u8 = 1 | milliseconds varint
//!                                     format u8 = 2 | milliseconds varint | bound varint      from level 2 on
//!                                     format u8 = 3 | as format 2 | owner varint              if it belongs to a user
//! "k" | lease u64 big-endian | key    nothing: this key hangs on the lease
//! ```
//!
//! The bound is the cluster time at which a lease ends whoever leads. A new leader does not know when a lease was last
//! kept alive, and would give it its whole time again: with leaders that change often enough it would never end.

use std::collections::BTreeMap;

use lsm_store::coding::{DecodeError, Reader, put_varint};

use crate::{
    model::row::take_format,
    user::{NOBODY, UserId},
};

pub use crate::limits::{LONG_TTL_MS_MAX, TTL_MS_MAX, TTL_MS_MIN};

/// Most leases at a time.
pub const LEASES_MAX: usize = 1_000_000;

/// The newest format of a lease's row that this program reads.
const NEWEST_FORMAT: u8 = 3;

/// A lease's bound is so many times its own time ahead, from when it begins and whenever it is extended. The leader
/// extends one that is kept alive before less than two of them are left: once in six times, if that is done after a
/// third of the time.
const BOUND_TIMES: u64 = 4;

/// The distance to the next candidate when a client has chosen the id that a new lease would get.
const ID_STEP: u64 = 1 << 40;

/// The first byte of a lease's row.
pub(crate) const LEASE_PREFIX: u8 = b'l';

pub(crate) const KEY_PREFIX: u8 = b'k';

/// What became of a lease, for who watches over their time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseNews {
    /// It has begun.
    Granted {
        /// Its id.
        lease: u64,
        /// How long it lives without being kept alive, in milliseconds.
        ttl_ms: u64,
    },
    /// It has ended, and its keys are gone.
    Ended {
        /// Its id.
        lease: u64,
    },
    /// The state is another one: these are all leases, with their milliseconds.
    All(Vec<(u64, u64)>),
    /// The cluster times, in milliseconds, at which leases end whoever leads.
    Bounds(Vec<(u64, u64)>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Lease {
    ttl_ms: u64,
    /// 0 for one that has no bound, since it began below level 2.
    bound_ms: u64,
    owner: UserId,
}

/// All leases.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LeaseTable(BTreeMap<u64, Lease>);

impl LeaseTable {
    pub(crate) fn exists(&self, lease: u64) -> bool {
        self.0.contains_key(&lease)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= LEASES_MAX
    }

    /// The id of a new one: this number, unless a client has chosen it for another.
    pub(crate) fn free_id(&self, number: u64) -> u64 {
        let mut ids = std::iter::successors(Some(number), |id| Some(id.wrapping_add(ID_STEP)));
        ids.find(|id| !self.exists(*id)).unwrap_or(number)
    }

    /// Whose it is.
    pub(crate) fn owner(&self, lease: u64) -> UserId {
        self.0.get(&lease).map_or(NOBODY, |lease| lease.owner)
    }

    /// All that belong to users, with these.
    pub(crate) fn owners(&self) -> BTreeMap<u64, UserId> {
        let owned = self.0.iter().filter(|(_lease, of)| of.owner != NOBODY);
        owned.map(|(lease, of)| (*lease, of.owner)).collect()
    }

    /// Returns its row.
    pub(crate) fn begin(&mut self, lease: u64, ttl_ms: u64, owner: UserId) -> Vec<u8> {
        let begun = Lease { ttl_ms, bound_ms: 0, owner };
        self.0.insert(lease, begun);
        begun.row()
    }

    /// Its bound is as far ahead of this cluster time as it can be. Returns it, and the row; `None` if there is no such
    /// lease.
    pub(crate) fn extend(&mut self, lease: u64, now_ms: u64) -> Option<(u64, Vec<u8>)> {
        let extended = self.0.get_mut(&lease)?;
        extended.bound_ms = bound_from(now_ms, extended.ttl_ms);
        Some((extended.bound_ms, extended.row()))
    }

    /// Says whether there was such a lease.
    pub(crate) fn end(&mut self, lease: u64) -> bool {
        self.0.remove(&lease).is_some()
    }

    /// All there are, as news.
    pub(crate) fn all(&self) -> [LeaseNews; 2] {
        let all = self.0.iter().map(|(lease, of)| (*lease, of.ttl_ms)).collect();
        let bounded = self.0.iter().filter(|(_lease, of)| of.bound_ms > 0);
        let bounds = bounded.map(|(lease, of)| (*lease, of.bound_ms)).collect();
        [LeaseNews::All(all), LeaseNews::Bounds(bounds)]
    }

    /// Takes over a row found in the store at a start.
    pub(crate) fn load_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        let mut key = Reader::new(key);
        if key.u8()? != LEASE_PREFIX {
            return Err(key.error("no row of a lease"));
        }
        let lease = u64::from_be_bytes(key.array()?);
        key.finish()?;
        let mut reader = Reader::new(row);
        let format = take_format(&mut reader, NEWEST_FORMAT)?;
        let ttl_ms = reader.varint()?;
        let bound_ms = if format > 1 { reader.varint()? } else { 0 };
        let owner = if format > 2 { reader.varint()? } else { 0 };
        let owner = UserId::try_from(owner)
            .map_err(|_large| reader.error("a user whose number is too large"))?;
        reader.finish()?;
        self.0.insert(lease, Lease { ttl_ms, bound_ms, owner });
        Ok(())
    }
}

impl Lease {
    fn row(self) -> Vec<u8> {
        let Self { ttl_ms, bound_ms, owner } = self;
        let format = match (bound_ms, owner) {
            (0, NOBODY) => 1,
            (_, NOBODY) => 2,
            _ => 3,
        };
        let mut row = vec![format];
        let numbers = [ttl_ms, bound_ms, owner.into()];
        numbers.iter().take(format.into()).for_each(|number| put_varint(&mut row, *number));
        row
    }
}

/// Returns the bound of a lease that is granted or extended at cluster time `now_ms`.
pub const fn bound_from(now_ms: u64, ttl_ms: u64) -> u64 {
    now_ms + BOUND_TIMES * ttl_ms
}

/// Returns the log index of the grant, for a lease whose id the store has chosen.
pub const fn grant_index(lease: u64) -> u64 {
    lease % ID_STEP
}

/// The key of a lease's row.
pub(crate) fn lease_key(lease: u64) -> Vec<u8> {
    [&[LEASE_PREFIX], &lease.to_be_bytes()[..]].concat()
}

/// The key of the row that says that `key` hangs on `lease`; without a key, what all of them begin with.
pub(crate) fn attachment(lease: u64, key: &[u8]) -> Vec<u8> {
    [&[KEY_PREFIX], &lease.to_be_bytes()[..], key].concat()
}

/// What stands before the key in the key of an [`attachment`].
pub(crate) const ATTACHMENT_BYTES: usize = 9;

/// What the keys of all [`attachment`]s to later leases begin with, or come before.
pub(crate) fn behind_attachments(lease: u64) -> Vec<u8> {
    lease.checked_add(1).map_or_else(|| vec![KEY_PREFIX + 1], |next| attachment(next, b""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::row::NEWER;

    #[test]
    fn rows_bring_leases_back_and_nonsense_is_refused() {
        let mut table = LeaseTable::default();
        let key = lease_key(7);
        let begun = table.begin(7, TTL_MS_MAX, NOBODY);
        let mut loaded = LeaseTable::default();
        loaded.load_row(&key, &begun).unwrap();
        assert_eq!(loaded, table);
        let (bound_ms, extended) = table.extend(7, 5).unwrap();
        assert_eq!((bound_ms, begun[0], extended[0]), (5 + 4 * TTL_MS_MAX, 1, 2));
        assert_eq!(table.extend(8, 5), None);
        loaded.load_row(&key, &extended).unwrap();
        assert_eq!(loaded, table);
        for row in [begun, extended] {
            for cut in 0..row.len() {
                assert!(loaded.load_row(&key, &row[..cut]).is_err(), "cut to {cut}");
            }
            assert!(loaded.load_row(&key[..8], &row).is_err(), "a short key");
        }
        let owned = table.begin(7, TTL_MS_MAX, 5);
        loaded.load_row(&key, &owned).unwrap();
        assert_eq!((&loaded, loaded.owner(7), owned[0]), (&table, 5, 3));
        assert_eq!(loaded.load_row(&key, &[4, 1]).unwrap_err().what, NEWER, "another format");
        assert_eq!(attachment(7, b"x"), [b"k", &7_u64.to_be_bytes()[..], b"x"].concat());
    }
}

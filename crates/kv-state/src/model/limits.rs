//! [`LimitTable`]: the limits on prefixes and users, and the usage of each such prefix. From feature level 6.
//!
//! Each row in the `meta` partition is a format byte (1), followed by the struct in `postcard` encoding:
//!
//! ```text
//! "cd"            the limits of every user
//! "cp" | prefix   the limits and the usage of a prefix
//! "cu" | name     the limits of a user
//! ```
//!
//! A prefix that gets limits may hold too many keys to count while writes wait. Its usage therefore starts at zero, and follows
//! the writes. The leader adds the rest with a [`Baseline`]: the difference between a scan and the recorded usage, which is the
//! same in every later state. Until then, the usage is a lower bound, so no write is refused wrongly.
//!
//! The rows are written in the same run as the keys, so a restart or a snapshot cannot count a write twice.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use kv_types::{Baseline, Exceeded, LIMIT_SUBJECTS_MAX, Limit, LimitChange, Resource, Subject};
use lsm_store::View;
use lsm_table::coding::{DecodeError, Reader};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    apply_error::ApplyError,
    model::{
        partitions::{META, MetaRow},
        row::{decode_struct, encode_struct},
    },
};

const LIMIT_PREFIX: u8 = b'c';
const EVERY_USER: u8 = b'd';
const PREFIX: u8 = b'p';
const USER: u8 = b'u';

/// The limits of one subject.
type Maxima = BTreeMap<Resource, u64>;

/// A number of keys and their bytes, or a change of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) bytes: i64,
    pub(crate) keys: i64,
}

impl Usage {
    /// Returns the effect of replacing the value of `key`, given the lengths. `None` stands for a missing key.
    pub(crate) fn of_write(key: &[u8], before: Option<usize>, now: Option<usize>) -> Self {
        let bytes =
            |len: Option<usize>| len.map_or(0, |len| ((key.len() + len) as u64).cast_signed());
        let keys = i64::from(now.is_some()) - i64::from(before.is_some());
        Self { bytes: bytes(now) - bytes(before), keys }
    }

    pub(crate) const fn add(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.keys = self.keys.saturating_add(other.keys);
    }

    fn of(self, resource: Resource) -> i64 {
        if resource == Resource::Size { self.bytes } else { self.keys }
    }
}

/// The stored state of a prefix.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct PrefixRow {
    maxima: Maxima,
    usage: Usage,
    /// The log index from which `usage` counts, until the baseline is added.
    uncounted_since: Option<u64>,
}

impl PrefixRow {
    fn used(&self, resource: Resource) -> u64 {
        u64::try_from(self.usage.of(resource)).unwrap_or(0)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Prefix {
    prefix: Bytes,
    /// A hash of `prefix`, by which a session remembers a refusal.
    id: u64,
    /// The position of the longest other prefix that this one starts with.
    parent: Option<usize>,
    row: PrefixRow,
    is_dirty: bool,
}

/// The limits of the users.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserLimits {
    default: Maxima,
    users: BTreeMap<String, Maxima>,
}

impl UserLimits {
    /// Returns whether no user has a limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.default.is_empty() && self.users.is_empty()
    }

    /// Returns the user's own limit, or else the default. The caller exempts `root`.
    #[must_use]
    pub fn max(&self, user: &str, resource: Resource) -> Option<u64> {
        let max = self.own(user, resource).or_else(|| self.default.get(&resource).copied());
        max.filter(|max| *max != Limit::UNLIMITED)
    }

    /// Returns the limit that a user has in place of the default.
    #[must_use]
    pub fn own(&self, user: &str, resource: Resource) -> Option<u64> {
        self.users.get(user)?.get(&resource).copied()
    }
}

/// The changes of usage that a command would cause, by the position of the prefix.
#[derive(Debug, Default)]
pub(crate) struct Growth(BTreeMap<usize, Usage>);

/// All limits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LimitTable {
    /// Sorted by prefix.
    prefixes: Vec<Prefix>,
    /// The positions of those whose stored row is stale.
    dirty: Vec<usize>,
    uncounted: usize,
    pub(crate) users: Arc<UserLimits>,
}

impl LimitTable {
    pub(crate) fn load(view: &View) -> Result<Self, ApplyError> {
        let (mut prefixes, mut users) = (BTreeMap::new(), UserLimits::default());
        let (first, end) = ([LIMIT_PREFIX], [LIMIT_PREFIX + 1]);
        let mut iter = view.iter(META, Bound::Included(&first), Bound::Excluded(&end))?;
        while iter.next()? {
            load_row(iter.key(), iter.value(), &mut prefixes, &mut users)
                .map_err(|source| ApplyError::Row { what: "a limit", source })?;
        }
        let mut table = Self { users: Arc::new(users), ..Self::default() };
        table.index(prefixes);
        Ok(table)
    }

    /// Replaces the prefixes. None of their rows may be stale.
    fn index(&mut self, rows: BTreeMap<Bytes, PrefixRow>) {
        self.uncounted = rows.values().filter(|row| row.uncounted_since.is_some()).count();
        self.prefixes.clear();
        for (prefix, row) in rows {
            let (id, parent) = (xxh3_64(&prefix), self.innermost(&prefix));
            self.prefixes.push(Prefix { prefix, id, parent, row, is_dirty: false });
        }
    }

    /// Returns the position of the longest prefix of `key`. The last entry that does not sort after the key starts with it.
    fn innermost(&self, key: &[u8]) -> Option<usize> {
        let last = self.prefixes.partition_point(|it| *it.prefix <= *key).checked_sub(1);
        self.ancestors(last).find(|at| key.starts_with(&self.prefixes[*at].prefix))
    }

    fn ancestors(&self, first: Option<usize>) -> impl Iterator<Item = usize> {
        std::iter::successors(first, |at| self.prefixes[*at].parent)
    }

    pub(crate) const fn has_prefixes(&self) -> bool {
        !self.prefixes.is_empty()
    }

    /// Returns whether `key` counts towards a limit.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.innermost(key).is_some()
    }

    /// Returns whether a prefix lacks its baseline.
    pub(crate) const fn is_counting(&self) -> bool {
        self.uncounted > 0
    }

    /// Adds the planned write of a key to `growth`.
    pub(crate) fn plan(&self, growth: &mut Growth, key: &[u8], change: Usage) {
        if change != Usage::default() {
            self.ancestors(self.innermost(key))
                .for_each(|at| growth.0.entry(at).or_default().add(change));
        }
    }

    /// Returns the id of a prefix, and the resource, whose limit `growth` would exceed. What does not grow is never refused.
    pub(crate) fn check(&self, growth: &Growth) -> Option<(u64, Resource)> {
        growth.0.iter().find_map(|(at, change)| {
            let Prefix { id, row, .. } = &self.prefixes[*at];
            let exceeds = |(resource, max): &(&Resource, &u64)| {
                let (used, more) = (row.usage.of(**resource), change.of(**resource));
                more > 0 && u64::try_from(used.saturating_add(more)).is_ok_and(|it| it > **max)
            };
            row.maxima.iter().find(exceeds).map(|(resource, _max)| (*id, *resource))
        })
    }

    /// Records the write of a key.
    pub(crate) fn charge(&mut self, key: &[u8], change: Usage) {
        let mut next = self.innermost(key).filter(|_| change != Usage::default());
        while let Some(at) = next {
            self.row_mut(at).usage.add(change);
            next = self.prefixes[at].parent;
        }
    }

    fn row_mut(&mut self, at: usize) -> &mut PrefixRow {
        let prefix = &mut self.prefixes[at];
        if !std::mem::replace(&mut prefix.is_dirty, true) {
            self.dirty.push(at);
        }
        &mut prefix.row
    }

    /// Describes the limit that [`check`](Self::check) has named, if it still exists.
    pub(crate) fn exceeded(&self, id: u64, resource: Resource) -> Option<Exceeded> {
        let Prefix { prefix, row, .. } = self.prefixes.iter().find(|it| it.id == id)?;
        let (subject, max) = (Subject::Prefix(prefix.clone()), *row.maxima.get(&resource)?);
        Some(Exceeded { limit: Limit { subject, resource, max }, used: row.used(resource) })
    }

    /// Returns the rows that have changed since the last call.
    pub(crate) fn take_dirty_rows(&mut self) -> Vec<MetaRow> {
        let row = |at: usize| {
            let Prefix { prefix, row, is_dirty, .. } = &mut self.prefixes[at];
            *is_dirty = false;
            (row_key(PREFIX, prefix), Some(encode_struct(row)))
        };
        self.dirty.drain(..).map(row).collect()
    }

    /// Forgets the usage from log index `index` on, because keys may have been lost without a write.
    pub(crate) fn recount(&mut self, index: u64) {
        for at in 0..self.prefixes.len() {
            let row = self.row_mut(at);
            (row.usage, row.uncounted_since) = (Usage::default(), Some(index));
        }
        self.uncounted = self.prefixes.len();
    }

    /// Applies the change at log index `index`, and returns the rows to write, or `None` if there would be too many subjects.
    /// The dirty rows must have been taken.
    pub(crate) fn change(&mut self, index: u64, change: &LimitChange) -> Option<Vec<MetaRow>> {
        let limits = match change {
            LimitChange::Set(limits)
            | LimitChange::AddMissing(limits)
            | LimitChange::Remove(limits) => limits,
            LimitChange::Counted(baselines) => {
                baselines.iter().for_each(|baseline| self.add_baseline(baseline));
                return Some(Vec::new());
            }
        };
        let prefixes = self.prefixes.iter().map(|it| (it.prefix.clone(), it.row.clone()));
        let (mut prefixes, mut users) =
            (BTreeMap::from_iter(prefixes), UserLimits::clone(&self.users));
        let mut rows = BTreeMap::new();
        let edit = |maxima: &mut Maxima, &Limit { resource, max, .. }: &Limit| {
            match change {
                LimitChange::Remove(_) => _ = maxima.remove(&resource),
                LimitChange::AddMissing(_) => _ = maxima.entry(resource).or_insert(max),
                LimitChange::Set(_) | LimitChange::Counted(_) => _ = maxima.insert(resource, max),
            }
            !maxima.is_empty()
        };
        for limit in limits {
            let (key, row) = match &limit.subject {
                Subject::Prefix(prefix) => {
                    let new = || PrefixRow { uncounted_since: Some(index), ..PrefixRow::default() };
                    // A copy, which does not keep the log entry in memory.
                    let row = prefixes.entry(Bytes::copy_from_slice(prefix)).or_insert_with(new);
                    (
                        row_key(PREFIX, prefix),
                        edit(&mut row.maxima, limit).then(|| encode_struct(row)),
                    )
                }
                Subject::EveryUser => {
                    let maxima = &mut users.default;
                    (row_key(EVERY_USER, b""), edit(maxima, limit).then(|| encode_struct(maxima)))
                }
                Subject::User(name) => {
                    let maxima = users.users.entry(name.clone()).or_default();
                    (
                        row_key(USER, name.as_bytes()),
                        edit(maxima, limit).then(|| encode_struct(maxima)),
                    )
                }
            };
            rows.insert(key, row);
        }
        prefixes.retain(|_, row| !row.maxima.is_empty());
        users.users.retain(|_, maxima| !maxima.is_empty());
        if prefixes.len().max(users.users.len()) > LIMIT_SUBJECTS_MAX {
            return None;
        }
        self.index(prefixes);
        self.users = Arc::new(users);
        Some(rows.into_iter().collect())
    }

    /// Adds a baseline, unless it is a duplicate, or belongs to an earlier limit on the prefix.
    fn add_baseline(&mut self, &Baseline { ref prefix, since, bytes, keys }: &Baseline) {
        if let Ok(at) = self.prefixes.binary_search_by(|it| it.prefix.cmp(prefix))
            && self.prefixes[at].row.uncounted_since == Some(since)
        {
            let row = self.row_mut(at);
            row.usage.add(Usage { bytes, keys });
            row.uncounted_since = None;
            self.uncounted -= 1;
        }
    }

    /// Returns each prefix that lacks its baseline, with the index at which its count began, and its usage since then.
    pub(crate) fn uncounted(&self) -> impl Iterator<Item = (&Bytes, u64, Usage)> {
        self.prefixes
            .iter()
            .filter_map(|it| Some((&it.prefix, it.row.uncounted_since?, it.row.usage)))
    }

    /// Returns all limits in order, each with its usage if it is on a prefix that has been counted.
    pub(crate) fn list(&self) -> Vec<(Limit, Option<u64>)> {
        let mut all = Vec::new();
        let mut add = |subject: Subject, maxima: &Maxima, row: Option<&PrefixRow>| {
            all.extend(maxima.iter().map(|(&resource, &max)| {
                (
                    Limit { subject: subject.clone(), resource, max },
                    row.map(|row| row.used(resource)),
                )
            }));
        };
        for Prefix { prefix, row, .. } in &self.prefixes {
            let counted = Some(row).filter(|row| row.uncounted_since.is_none());
            add(Subject::Prefix(prefix.clone()), &row.maxima, counted);
        }
        add(Subject::EveryUser, &self.users.default, None);
        for (name, maxima) in &self.users.users {
            add(Subject::User(name.clone()), maxima, None);
        }
        all
    }
}

fn row_key(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[LIMIT_PREFIX, kind], name].concat()
}

fn load_row(
    key: &[u8],
    row: &[u8],
    prefixes: &mut BTreeMap<Bytes, PrefixRow>,
    users: &mut UserLimits,
) -> Result<(), DecodeError> {
    match key {
        [LIMIT_PREFIX, EVERY_USER] => users.default = decode_struct(row)?,
        [LIMIT_PREFIX, PREFIX, prefix @ ..] => {
            prefixes.insert(Bytes::copy_from_slice(prefix), decode_struct(row)?);
        }
        [LIMIT_PREFIX, USER, name @ ..] => {
            users.users.insert(String::from_utf8_lossy(name).into_owned(), decode_struct(row)?);
        }
        _ => return Err(Reader::new(key).error("an unknown key in the meta partition")),
    }
    Ok(())
}

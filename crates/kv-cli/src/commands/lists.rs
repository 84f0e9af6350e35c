//! The lists that `apply` and `import` find in the store.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::TryStreamExt as _;
use kv_client::{Client, Error, prefix};
use kv_types::{KeyRange, KeyValue, LeaseId};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tokio::runtime::Handle;

use crate::args::{KeyForm, Layout, Lists, StoredLists};
use crate::failure::Failure;

/// The number of keys that lists may lose in an ordinary edit, however few remain.
pub(super) const SMALL_SURPLUS_KEYS: usize = 5;

/// The lists under a prefix. They are read when a file turns out to have one, on the thread that parses it.
///
/// With an empty prefix, each top-level name of the file stands in for it, since the rest of the store is unrelated.
#[derive(Debug)]
pub(super) struct ListsUnder {
    kv: Client,
    prefix: String,
    form: Option<KeyForm>,
    /// The prefix that was read last, and its lists.
    names: Mutex<Option<(Vec<u8>, Names)>>,
    /// For each prefix, the layouts in which the file's lists are stored.
    shared: Mutex<BTreeMap<Vec<u8>, Layouts>>,
}

/// The keys of lists, by their layout.
#[derive(Debug, Default)]
struct Names {
    json: BTreeSet<Vec<u8>>,
    split: BTreeSet<Vec<u8>>,
}

/// A set of layouts.
#[derive(Clone, Copy, Debug, Default)]
struct Layouts {
    json: bool,
    split: bool,
}

impl Layouts {
    const fn only(self) -> Option<Lists> {
        match (self.json, self.split) {
            (true, false) => Some(Lists::Json),
            (false, true) => Some(Lists::Keys),
            _ => None,
        }
    }
}

impl ListsUnder {
    pub(super) fn new(kv: &Client, prefix: &str, form: Option<KeyForm>) -> Self {
        Self {
            kv: kv.clone(),
            prefix: prefix.to_owned(),
            form,
            names: Mutex::default(),
            shared: Mutex::default(),
        }
    }

    async fn read(&self, scope: &[u8]) -> Result<Names, Error> {
        let (mut names, mut stored) = (Names::default(), self.kv.range(prefix(scope)).stream());
        let mut split = SplitLists::default();
        while let Some(found) = stored.try_next().await? {
            if found.lease == LeaseId::NONE
                && (found.value == "{}"
                    || serde_json::from_slice::<Vec<IgnoredAny>>(&found.value).is_ok())
            {
                names.json.insert(found.key.to_vec());
            }
            split.add(&found);
        }
        names
            .split
            .extend(split.names().filter(|it| it.len() >= self.prefix.len()).map(<[u8]>::to_vec));
        Ok(names)
    }
}

impl StoredLists for ListsUnder {
    fn layout(&self, name: &[u8]) -> Result<Layout, Failure> {
        let scope = match self.prefix.as_bytes() {
            [] => name.split_inclusive(|it| *it == b'/').next().unwrap_or(name),
            prefix => prefix,
        };
        let mut names = self.names.lock();
        let (_, Names { json, split }) = match &mut *names {
            Some(cached) if cached.0 == scope => cached,
            other => {
                let read = Handle::current().block_on(self.read(scope)).map_err(Failure::Read)?;
                other.insert((scope.to_vec(), read))
            }
        };
        let (key, mut shared) = (full_key(&self.prefix, self.form, name), self.shared.lock());
        if let Some(own) =
            (Layouts { json: json.contains(&*key), split: split.contains(&*key) }).only()
        {
            let seen = shared.entry(scope.to_vec()).or_default();
            seen.json |= own == Lists::Json;
            seen.split |= own == Lists::Keys;
            return Ok(Layout::Known(own));
        }
        let layout = match shared.get(scope) {
            Some(seen) => seen.only().map(Layout::Shared),
            None => Layouts { json: !json.is_empty(), split: !split.is_empty() }
                .only()
                .map(Layout::Likely),
        };
        Ok(layout.unwrap_or(Layout::Unknown))
    }
}

/// The stored lists that have a key for each item.
///
/// Only the indexes 0, 1, 2 and so on, without a gap, make a list. Other numbers are names, such as the ids of orders.
#[derive(Debug, Default)]
pub(super) struct SplitLists(BTreeMap<Vec<u8>, Indexes>);

/// The numbers that follow one name.
#[derive(Debug)]
struct Indexes {
    /// The number of distinct ones.
    count: u64,
    max: u64,
    last: u64,
}

impl SplitLists {
    /// Reads those under a prefix.
    pub(super) async fn read(kv: &Client, range: KeyRange) -> Result<Self, Error> {
        let (mut lists, mut stored) = (Self::default(), kv.range(range).keys_only().stream());
        while let Some(found) = stored.try_next().await? {
            lists.add(&found);
        }
        Ok(lists)
    }

    /// Adds the next key in key order, in which the index 0 comes first, and the keys of an item are adjacent.
    fn add(&mut self, found: &KeyValue) {
        // A key with a lease, such as `workers/0`, is not from a file.
        for (name, index) in indexes(&found.key).filter(|_| found.lease == LeaseId::NONE) {
            if let Some(seen) = self.0.get_mut(name) {
                seen.count += u64::from(index != seen.last);
                (seen.max, seen.last) = (seen.max.max(index), index);
            } else if index == 0 {
                self.0.insert(name.to_vec(), Indexes { count: 1, max: 0, last: 0 });
            }
        }
    }

    fn has_item(&self, name: &[u8], index: u64) -> bool {
        self.0.get(name).is_some_and(|it| it.max == it.count - 1 && index <= it.max)
    }

    fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.keys().map(Vec::as_slice).filter(|name| self.has_item(name, 0))
    }

    /// Returns the names of the lists that `key` is a part of, and its own, since it may be a list in JSON.
    pub(super) fn enclosing<'a>(&self, key: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        indexes(key).filter(|(name, index)| self.has_item(name, *index)).map(|it| it.0).chain([key])
    }
}

/// Returns the keys without a lease that hold the list `name`, in either layout.
pub(super) async fn parts_of(kv: &Client, name: &Bytes) -> Result<Vec<Bytes>, Error> {
    let below = kv.range(prefix([name, &b"/"[..]].concat())).keys_only().stream();
    let (mut found, mut lists): (Vec<_>, _) = (below.try_collect().await?, SplitLists::default());
    found.iter().for_each(|it| lists.add(it));
    found.extend(kv.get(name).await?);
    found.retain(|it| {
        it.lease == LeaseId::NONE && lists.enclosing(&it.key).any(|list| list == name)
    });
    Ok(found.into_iter().map(|it| it.key).collect())
}

/// Returns each level of `key` that is a number, with the name before it. A number such as 007 is [`u64::MAX`], which no list has.
fn indexes(key: &[u8]) -> impl Iterator<Item = (&[u8], u64)> {
    (0..key.len()).filter(|at| key[*at] == b'/').filter_map(|slash| {
        let level = key[slash + 1..].split(|it| *it == b'/').next()?;
        let index = match level {
            _ if level.is_empty() || !level.iter().all(u8::is_ascii_digit) => return None,
            [b'0', _, ..] => None,
            _ => str::from_utf8(level).ok()?.parse().ok(),
        };
        Some((&key[..slash], index.unwrap_or(u64::MAX)))
    })
}

/// Returns the key under which an entry of a file is stored.
pub(super) fn full_key(prefix: &str, form: Option<KeyForm>, key: &[u8]) -> Bytes {
    let prefix = if form == Some(KeyForm::Full) { "" } else { prefix };
    [prefix.as_bytes(), key].concat().into()
}

#[cfg(test)]
mod tests {
    use kv_types::{LeaseId, Revision};

    use super::*;

    #[test]
    fn only_gapless_indexes_make_a_list() {
        for (levels, is_list) in [
            ("0", true),
            ("0/a 0/b 1 1-x 1/a 10 2 3 4 5 6 7 8 9 note", true),
            ("1 2", false),
            ("0 1 1006 2", false),
            ("0 01 1", false),
            ("0 99999999999999999999", false),
        ] {
            let mut lists = SplitLists::default();
            for key in levels.split(' ').map(|level| format!("a/{level}").into()) {
                let value = Bytes::new();
                lists.add(&KeyValue {
                    key,
                    value,
                    create_revision: Revision(2),
                    mod_revision: Revision(2),
                    version: 1,
                    lease: LeaseId::NONE,
                });
            }
            assert_eq!(lists.names().any(|name| name == b"a"), is_list, "{levels}");
        }
    }
}

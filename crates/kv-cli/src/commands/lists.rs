//! The lists that `apply` and `import` find in the store.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::TryStreamExt as _;
use kv_client_core::{Client, Error, prefix};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tokio::runtime::Handle;

use super::import::full_key;
use crate::args::{KeyForm, Lists, StoredLists};
use crate::failure::Failure;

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
}

/// The keys of lists, by their layout.
#[derive(Debug, Default)]
struct Names {
    json: BTreeSet<Vec<u8>>,
    split: BTreeSet<Vec<u8>>,
}

impl ListsUnder {
    pub(super) fn new(kv: &Client, prefix: &str, form: Option<KeyForm>) -> Self {
        Self { kv: kv.clone(), prefix: prefix.to_owned(), form, names: Mutex::new(None) }
    }

    async fn read(&self, scope: &[u8]) -> Result<Names, Error> {
        let (mut names, mut stored) = (Names::default(), self.kv.range(prefix(scope)).stream());
        while let Some(found) = stored.try_next().await? {
            // A key with a lease, such as `workers/0`, is not from a file.
            if found.lease != 0 {
                continue;
            }
            if found.value == "{}"
                || serde_json::from_slice::<Vec<IgnoredAny>>(&found.value).is_ok()
            {
                names.json.insert(found.key.to_vec());
            }
            let lists = indexes(&found.key)
                .filter(|(list, index)| *index == b"0" && list.len() >= self.prefix.len());
            names.split.extend(lists.map(|(list, _)| list.to_vec()));
        }
        Ok(names)
    }
}

impl StoredLists for ListsUnder {
    fn layout(&self, name: &[u8]) -> Result<Option<Lists>, Failure> {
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
        let only = |is_json, is_split| match (is_json, is_split) {
            (true, false) => Some(Lists::Json),
            (false, true) => Some(Lists::Keys),
            _ => None,
        };
        let key = full_key(&self.prefix, self.form, name);
        let own = only(json.contains(&*key), split.contains(&*key));
        Ok(own.or(only(!json.is_empty(), !split.is_empty())))
    }
}

/// Returns the names of the lists that `key` could be a part of, in either layout.
pub(super) fn enclosing_lists(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    indexes(key).map(|(list, _)| list).chain([key])
}

/// Returns the keys without a lease that hold the list `name`, in either layout.
pub(super) async fn parts_of(kv: &Client, name: &Bytes) -> Result<Vec<Bytes>, Error> {
    let below = kv.range(prefix([name, &b"/"[..]].concat())).keys_only().stream();
    let mut found: Vec<_> = below.try_collect().await?;
    found.extend(kv.get(name).await?);
    found.retain(|it| it.lease == 0 && enclosing_lists(&it.key).any(|list| list == name));
    Ok(found.into_iter().map(|it| it.key).collect())
}

/// Returns each level of `key` that is a number, with the name before it.
fn indexes(key: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    (0..key.len()).filter(|at| key[*at] == b'/').filter_map(|slash| {
        let level = key[slash + 1..].split(|it| *it == b'/').next()?;
        (!level.is_empty() && level.iter().all(u8::is_ascii_digit))
            .then_some((&key[..slash], level))
    })
}

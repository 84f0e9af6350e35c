//! The two kinds of lock, which differ only in the keys of their queues.
//!
//! | kind | key | the queue consists of |
//! |---|---|---|
//! | native | `__lock/NAME/` and the lease id in 16 hexadecimal digits | the keys of exactly that form |
//! | etcd | `NAME/` and the lease id in hexadecimal | all keys that start with `NAME/`, as for etcd's clients |
//!
//! A scoped client puts its prefix before either. A client of this library waits for all earlier keys of both kinds, and since that order is
//! total, no two wait for each other.

use std::time::Duration;

use bytes::Bytes;
use kv_types::{KeyValue, LeaseId, MAY_USE_VERSION, NATIVE_LOCKS, calls, lock_queue};

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::consistency::Consistency;
use crate::kv::feed::retry_transient;

/// The length of the suffix of a native queue entry.
const LEASE_ID_DIGITS: usize = 16;

/// The number of keys under a name that show whether it is a prefix of data.
const ENTRIES_EXAMINED: u64 = 16;

/// The interval at which a client looks for the end of a lock that it may not watch.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The layout of a lock's keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// That of this library.
    Native,
    /// That of etcd's lock service and clients.
    Etcd,
}

impl Kind {
    const fn other(self) -> Self {
        match self {
            Self::Native => Self::Etcd,
            Self::Etcd => Self::Native,
        }
    }
}

/// The keys of the clients that hold or await one lock.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    kind: Kind,
    /// The common prefix of the keys.
    pub(crate) prefix: Bytes,
}

impl Queue {
    pub(crate) fn new(kind: Kind, name: &[u8]) -> Self {
        let namespace = match kind {
            Kind::Native => NATIVE_LOCKS,
            Kind::Etcd => "",
        };
        Self { kind, prefix: [namespace.as_bytes(), name, b"/"].concat().into() }
    }

    /// Returns the key of the client with this lease.
    pub(crate) fn entry(&self, lease: LeaseId) -> Bytes {
        let digits = match self.kind {
            Kind::Native => format!("{lease:0LEASE_ID_DIGITS$x}"),
            Kind::Etcd => format!("{lease:x}"),
        };
        [&*self.prefix, digits.as_bytes()].concat().into()
    }

    /// Returns the entries, in order of arrival.
    pub(crate) async fn entries(&self, client: &Client, how: Consistency) -> Result<Vec<KeyValue>> {
        let read = client.range(crate::prefix(&self.prefix)).consistency(how);
        let mut entries = read.read_all().await?;
        entries.retain(|entry| self.contains(&entry.key));
        entries.sort_by_key(|entry| entry.create_revision);
        Ok(entries)
    }

    /// Returns whether a key belongs to this queue. A native one excludes the locks whose names have its own as a prefix.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
            && (self.kind == Kind::Etcd || key.len() == self.prefix.len() + LEASE_ID_DIGITS)
    }
}

/// Returns the keys of all locks, or the oldest key of `queue`.
async fn lock_keys(client: &Client, queue: Option<Bytes>) -> Result<Vec<KeyValue>> {
    client.call(calls::lock_keys(queue)).await
}

/// Returns the entries of the other kind of lock with the same name. A client that may not read them gets only the oldest.
pub(crate) async fn rivals(client: &Client, kind: Kind, name: &[u8]) -> Result<Vec<KeyValue>> {
    let prefix = Queue::new(kind.other(), name).prefix;
    let queue = prefix.slice(..prefix.len() - 1);
    // The name may also be the prefix of much data. This search is bounded, and usually finds nothing.
    let oldest = lock_keys(client, Some(queue.clone())).await?;
    if oldest.is_empty() || !may_use(client, &prefix).await? {
        return Ok(oldest);
    }
    let read = client.range(crate::prefix(&prefix)).consistency(Consistency::Linearizable);
    let mut entries = read.read_all().await?;
    entries.retain(|entry| lock_queue(&entry.key, entry.lease) == Some(&queue));
    Ok(entries)
}

/// Waits until `entry` has left the other kind of lock, or may have.
pub(crate) async fn wait_for_rival(
    client: &Client,
    kind: Kind,
    name: &[u8],
    entry: &KeyValue,
) -> Result<()> {
    let prefix = Queue::new(kind.other(), name).prefix;
    if retry_transient(|| may_use(client, &prefix)).await? {
        return client.wait_for_deletion(&entry.key, Some(entry.create_revision)).await;
    }
    tokio::time::sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Returns whether a key in the etcd lock of this name would be neither denied nor among other data.
///
/// etcd's clients take any key there for a holder, so a prefix with data cannot be their lock.
pub(crate) async fn is_free_for_etcd(client: &Client, name: &[u8]) -> Result<bool> {
    let prefix = Queue::new(Kind::Etcd, name).prefix;
    if !may_use(client, &prefix).await? {
        return Ok(false);
    }
    let page = client.range(crate::prefix(prefix)).limit(ENTRIES_EXAMINED).keys_only().await?;
    Ok(page.items.iter().all(|it| lock_queue(&it.key, it.lease).is_some()))
}

/// Returns whether the client may read and write under `prefix`. A denied attempt would be audited, and count towards an alert.
async fn may_use(client: &Client, prefix: &Bytes) -> Result<bool> {
    // During an upgrade from 0.7.0, the request would wait for the nodes that are down.
    if client.directory().too_old(MAY_USE_VERSION).is_some() {
        return Ok(false);
    }
    match client.manage(calls::may_use(crate::prefix(client.full_key(prefix)))).await {
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
        result => result,
    }
}

/// Returns the name of the native lock that a key belongs to, if it is a queue entry. The name of a lock in a scope is
/// its whole queue, such as `shop/__lock/job`, since `shop/job` is another lock.
pub fn native_lock_of(key: &Bytes) -> Option<Bytes> {
    let end = key.len().checked_sub(LEASE_ID_DIGITS)?;
    let (queue, digits) = (key.slice(..end), key.slice(end..));
    let (path, namespace) = (queue.strip_suffix(b"/")?, NATIVE_LOCKS.as_bytes());
    let is_scoped = || path.windows(namespace.len()).any(|part| part == namespace);
    let name = path.strip_prefix(namespace).or_else(|| is_scoped().then_some(path))?;
    digits.iter().all(u8::is_ascii_hexdigit).then(|| queue.slice_ref(name))
}

/// Returns the names and queues of all locks of one kind, each in order of arrival.
///
/// # Errors
/// A read failed.
pub async fn queues(client: &Client, kind: Kind) -> Result<Vec<(Bytes, Vec<KeyValue>)>> {
    let keys: Vec<KeyValue> = match kind {
        Kind::Native => {
            let unscoped = client.range(crate::prefix(NATIVE_LOCKS)).read_all().await?;
            // Locks in scopes have no common prefix. Finding them is best effort: older nodes cannot.
            let mut others = lock_keys(client, None).await.unwrap_or_default();
            others.retain(|entry| !entry.key.starts_with(NATIVE_LOCKS.as_bytes()));
            [unscoped, others].concat()
        }
        Kind::Etcd => lock_keys(client, None).await?,
    };
    let mut queues = std::collections::BTreeMap::<Bytes, Vec<KeyValue>>::new();
    for entry in keys {
        let name = match (kind, native_lock_of(&entry.key)) {
            (Kind::Native, name) => name,
            (Kind::Etcd, Some(_native)) => None,
            (Kind::Etcd, None) => lock_queue(&entry.key, entry.lease).map(Bytes::copy_from_slice),
        };
        if let Some(name) = name {
            queues.entry(name).or_default().push(entry);
        }
    }
    queues.values_mut().for_each(|queue| queue.sort_by_key(|entry| entry.create_revision));
    Ok(queues.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lock_name_from_entry() {
        let name = |key: &'static str| native_lock_of(&Bytes::from_static(key.as_bytes()));
        assert_eq!(name("__lock/nightly/00000000000000af"), Some("nightly".into()));
        assert_eq!(name("__lock/a/b/00000000000000af"), Some("a/b".into()));
        assert_eq!(name("__lock//00000000000000af"), Some("".into()), "a name may be empty");
        assert_eq!(name("shop/__lock/job/00000000000000af"), Some("shop/__lock/job".into()));
        for other in ["__lock/nightly", "__lock/nightly/gone", "lock/a/00000000000000af", "a"] {
            assert_eq!(name(other), None, "{other}");
        }
    }
}

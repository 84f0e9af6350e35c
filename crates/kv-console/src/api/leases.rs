//! Leases with their keys, and locks with their holders and waiters.

use std::collections::BTreeMap;

use kv_types::{Fault, KeyValue, LeaseId, LeaseStatus, NATIVE_LOCKS, calls, lock_queue};
use serde_json::{Value, json};

use super::{base64, lease_id, preview, store::Store};
use crate::query::Query;

/// The number of leases in a page, and of keys that are listed for each.
const LEASES_MAX: usize = 100;
const KEYS_IN_LIST: usize = 3;
/// The number of keys that are listed for a single lease.
const KEYS_MAX: usize = 500;
/// The number of locks that are listed, and of clients for each.
const LOCKS_MAX: usize = 200;
const CLIENTS_MAX: usize = 10;

/// Lists the leases, starting at the id `from`.
pub(super) async fn list(store: &Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let from = query.number("from")?.unwrap_or(LeaseId::NONE);
    let all = store.call(calls::leases()).await?;
    let rest = &all[all.partition_point(|it| it.lease < from)..];
    let (page, rest) = rest.split_at(rest.len().min(LEASES_MAX));
    Ok(json!({
        "leases": describe(store, page, KEYS_IN_LIST).await?,
        "total": all.len(),
        "next": rest.first().and_then(|it| lease_id(it.lease)),
    }))
}

/// Returns the lease `id`.
pub(super) async fn get(store: &Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let lease = query.required_number("id")?;
    let found = find(store, lease).await?;
    describe(store, found.as_slice(), KEYS_MAX).await?.pop().ok_or(Fault::LeaseNotFound { lease })
}

/// Returns a lease, unless it has ended.
pub(super) async fn find(store: &Store<'_>, lease: LeaseId) -> Result<Option<LeaseStatus>, Fault> {
    store.call(calls::lease(lease)).await
}

async fn describe(
    store: &Store<'_>,
    leases: &[LeaseStatus],
    keys_max: usize,
) -> Result<Vec<Value>, Fault> {
    let ids = leases.iter().map(|it| it.lease).collect();
    let keys = store.service.sample_lease_keys(store.ctx, ids, keys_max + 1).await?;
    let described = leases.iter().zip(keys).map(|(lease, keys)| {
        json!({
            "id": lease_id(lease.lease),
            "ttl_ms": lease.ttl_ms,
            "left_ms": lease.left_ms,
            "keys": Value::from_iter(keys.iter().take(keys_max).map(base64)),
            "has_more_keys": keys.len() > keys_max,
        })
    });
    Ok(described.collect())
}

/// Lists the native locks and those of etcd's clients. The first client of each holds it.
pub(super) async fn locks(store: &Store<'_>) -> Result<Value, Fault> {
    let mut keys = store.call(calls::lock_keys(None)).await?;
    keys.sort_unstable_by_key(|item| item.create_revision);
    let mut queues = BTreeMap::<_, Vec<&KeyValue>>::new();
    for item in &keys {
        let Some(queue) = lock_queue(&item.key, item.lease) else { continue };
        let namespace = NATIVE_LOCKS.as_bytes();
        let lock = match queue.strip_prefix(namespace) {
            Some(name) => (name, "native"),
            // The lock of a scoped client.
            None if queue.windows(namespace.len()).any(|it| it == namespace) => (queue, "native"),
            None => (queue, "etcd"),
        };
        queues.entry(lock).or_default().push(item);
    }
    let locks = queues.iter().take(LOCKS_MAX).map(|((name, kind), queue)| {
        let clients = queue.iter().take(CLIENTS_MAX).map(|item| {
            json!({
                "key": base64(&item.key),
                "preview": preview(&item.value),
                "fence": item.create_revision,
                "lease": lease_id(item.lease),
            })
        });
        json!({ "name": base64(name), "kind": kind, "count": queue.len(), "clients": Value::from_iter(clients) })
    });
    Ok(json!({ "locks": Value::from_iter(locks), "total": queues.len() }))
}

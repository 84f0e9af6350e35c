//! A prefix as a whole: its space, its export and its deletion.

use bytes::Bytes;
use kv_formats::kubernetes::{foreign_directory, is_object};
use kv_state::access::{Keys, Need};
use kv_types::{
    Check, Compare, CompareKeys, Fault, KeyRange, KeyValue, LeaseId, Projection, Relation,
    Revision, SpaceRequest, SpaceSum, Transaction, TransactionOperation, WriteOperation, calls,
};
use serde_json::{Map, Value, json};

use super::{
    base64,
    store::{Cursor, Store},
    writes::{OBJECTS_MAX, Writes, guarded},
};
use crate::query::Query;

/// The most keys in a page of the search for objects. Its size is limited too.
const PAGE_KEYS: usize = 10_000;

/// The number of folders that are listed, and that are measured at most.
const LISTED_MAX: usize = 100;
const MEASURED_MAX: usize = 10_000;
/// The number of keys in a page of an export.
const EXPORTED_MAX: usize = 1_000;
/// The keys with a lease are counted in at most this many reads of this many keys.
const LEASED_READS: usize = 10;
const LEASED_KEYS_PER_READ: usize = 5_000;

/// Returns the space of the largest folders directly below `prefix`.
pub(super) async fn space(store: &Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let (prefix, consistency) = (query.bytes("prefix")?, store.consistency());
    let (mut sum, mut next) = (SpaceSum::default(), Some(Bytes::new()));
    while let Some(from) = next {
        if sum.prefix_count() > MEASURED_MAX {
            let reason = format!("there are more than {MEASURED_MAX} folders here: use `kvctl du`");
            return Err(Fault::BadInput { reason });
        }
        let request = SpaceRequest { prefix: prefix.clone(), depth: 1, from, consistency };
        let page = store.call(calls::space(request)).await?;
        next = sum.add_page(page);
    }
    let report = sum.finish();
    let listed = report.prefixes.iter().take(LISTED_MAX);
    let listed = listed.map(|(prefix, sizes)| json!({ "prefix": base64(prefix), "sizes": sizes }));
    let keys = report.largest_keys.iter();
    let keys = keys.map(|(key, sizes)| json!({ "key": base64(key), "sizes": sizes }));
    Ok(json!({
        "folders": Value::from_iter(listed),
        "largest_keys": Value::from_iter(keys),
        "count": report.prefixes.len(),
        "total": report.total,
        "quota": report.quota,
    }))
}

/// Returns a page of the keys with `prefix` at `revision`, in the format of `kvctl export`.
pub(super) async fn export(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let prefix = query.bytes("prefix")?;
    store.pinned = Some(query.required_number("revision")?);
    let mut cursor = Cursor::new(store, &prefix, &query.bytes("from")?)?;
    let page = cursor.next_page(store, EXPORTED_MAX, Projection::KeyValues).await?;
    let lines: String = page.iter().flatten().map(|item| format!("{}\n", exported(item))).collect();
    let next = cursor.position().and_then(|key| key.strip_prefix(&*prefix)).map(base64);
    Ok(json!({ "lines": lines, "next": next }))
}

/// Counts the keys with `prefix` that had a lease at `revision`. An import skips them.
pub(super) async fn leased(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    store.pinned = Some(query.required_number("revision")?);
    let (mut cursor, mut count) = (Cursor::new(store, &query.bytes("prefix")?, b"")?, 0);
    for _ in 0..LEASED_READS {
        let page = cursor.next_page(store, LEASED_KEYS_PER_READ, Projection::KeysOnly).await?;
        count += page.iter().flatten().filter(|item| item.lease != LeaseId::NONE).count();
    }
    Ok(json!({ "count": count, "is_capped": cursor.position().is_some() }))
}

fn exported(item: &KeyValue) -> Value {
    let field = |name: &str, bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_not_utf8) => (format!("{name}_base64"), base64(bytes).into()),
    };
    let mut fields = Map::from_iter([field("key", &item.key), field("value", &item.value)]);
    fields.extend((item.lease != LeaseId::NONE).then(|| ("lease".to_owned(), item.lease.0.into())));
    fields.into()
}

/// Returns the deletion of the keys with `prefix`, which fails if one was written after `revision`, or `None` if that is known.
pub(super) async fn deletion(
    store: &mut Store<'_>,
    query: Query<'_>,
) -> Result<Option<Writes>, Fault> {
    let prefix = query.bytes("prefix")?;
    // Otherwise deleting `test` would also delete `test2/`.
    if !prefix.ends_with(b"/") {
        let reason = "only a folder can be deleted, and its path ends with a slash".to_owned();
        return Err(Fault::BadInput { reason });
    }
    let seen = query.required_number("revision")?;
    let mut writes = Writes::default();
    if !add_objects(store, &prefix, seen, &mut writes).await? {
        return Ok(None);
    }
    let (range, check) = (KeyRange::prefix(prefix), Check::ModRevision(Relation::Less, seen + 1));
    let transaction = Transaction {
        when: vec![Compare { keys: CompareKeys::Range(range.clone()), check }],
        then: vec![TransactionOperation::DeleteRange { range }],
        otherwise: Vec::new(),
    };
    let slot = if writes.objects.is_empty() { &mut writes.together } else { &mut writes.remainder };
    *slot = Some(WriteOperation::Transaction(transaction));
    Ok(Some(writes))
}

/// Adds the deletions of Kubernetes' objects in a folder. Returns `false` if it finds a key that was written after `seen`.
async fn add_objects(
    store: &mut Store<'_>,
    prefix: &Bytes,
    seen: Revision,
    writes: &mut Writes,
) -> Result<bool, Fault> {
    // Without all permissions, the one transaction is refused as a whole.
    let range = KeyRange::prefix(prefix.clone());
    let may_use = [Need::Read, Need::Write]
        .iter()
        .all(|need| store.service.permits(store.ctx, need(Keys::Range(&range))));
    if !prefix.starts_with(b"/") || !may_use {
        return Ok(true);
    }
    let mut cursor = Cursor::new(store, prefix, b"")?;
    while let Some(page) = cursor.next_page(store, PAGE_KEYS, Projection::KeyValues).await? {
        if page.iter().any(|it| it.mod_revision > seen) {
            return Ok(false);
        }
        let foreign = foreign_directory(page.iter().map(|it| (&*it.key, &*it.value)));
        if let Some(end) = foreign.and_then(|it| KeyRange::prefix(it.to_vec()).end) {
            cursor.seek(&end);
        }
        for item in page.iter().filter(|it| is_object(&it.key, &it.value)) {
            writes.objects.delete(guarded(
                Bytes::copy_from_slice(&item.key),
                item.mod_revision,
                None,
                LeaseId::NONE,
            ));
        }
        if writes.objects.len() > OBJECTS_MAX {
            let reason = format!(
                "the console deletes up to {OBJECTS_MAX} objects of Kubernetes: use kubectl, or `kvctl del`"
            );
            return Err(Fault::BadInput { reason });
        }
    }
    Ok(true)
}

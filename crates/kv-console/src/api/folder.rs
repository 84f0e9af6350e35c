//! A prefix as a whole: its space, its export and its deletion.

use bytes::Bytes;
use kv_types::{
    AdminRequest, AdminResponse, Check, Compare, CompareKeys, Fault, Growing, KeyRange, KeyValue,
    Projection, Relation, SpaceRequest, SpaceSum, Transaction, TransactionOperation,
};
use serde_json::{Map, Value, json};

use super::{
    base64,
    store::{Cursor, Store, unexpected_response},
};
use crate::query::Query;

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
        let AdminResponse::Space(page) = store.admin(AdminRequest::Space(Growing(request))).await?
        else {
            return Err(unexpected_response());
        };
        next = sum.add_page(page.into_inner());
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
        count += page.iter().flatten().filter(|item| item.lease != 0).count();
    }
    Ok(json!({ "count": count, "is_capped": cursor.position().is_some() }))
}

fn exported(item: &KeyValue) -> Value {
    let field = |name: &str, bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_not_utf8) => (format!("{name}_base64"), base64(bytes).into()),
    };
    let mut fields = Map::from_iter([field("key", &item.key), field("value", &item.value)]);
    fields.extend((item.lease != 0).then(|| ("lease".to_owned(), item.lease.into())));
    fields.into()
}

/// Returns the transaction that deletes the keys with `prefix`, unless one was written after `revision`.
pub(super) fn deletion(query: Query<'_>) -> Result<Transaction, Fault> {
    let prefix = query.bytes("prefix")?;
    // Otherwise deleting `test` would also delete `test2/`.
    if !prefix.ends_with(b"/") {
        let reason = "only a folder can be deleted, and its path ends with a slash".to_owned();
        return Err(Fault::BadInput { reason });
    }
    let (range, seen) = (KeyRange::prefix(prefix), query.required_number("revision")?);
    let check = Check::ModRevision(Relation::Less, seen.saturating_add(1));
    Ok(Transaction {
        when: vec![Compare { keys: CompareKeys::Range(range.clone()), check }],
        then: vec![TransactionOperation::DeleteRange { range }],
        otherwise: Vec::new(),
    })
}

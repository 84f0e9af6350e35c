//! Browsing keys: the tree, counts, listings, search, and a single key.
//!
//! A visitor sees the keys that they may read, as if there were no others.

use bytes::Bytes;
use kv_formats::kubernetes::{Object, Secrets};
use kv_service::Charge;
use kv_state::access::{Keys, Need};
use kv_types::{Fault, KeyRange, Projection};
use serde_json::{Value, json};

use super::{
    base64, lease_id, preview,
    store::{Cursor, Store},
};
use crate::query::Query;

/// The number of entries in a page of the tree.
const ENTRIES_MAX: usize = 100;
/// The number of keys that are read at a time to find the next entries.
const ENTRIES_PER_READ: usize = 32;
/// The tree stops counting a folder here. The page requests the count of a larger one separately.
const FOLDER_COUNT_MAX: u64 = 1_000;
const COUNT_MAX: u64 = 5_000_000;
/// The number of keys in a page of a listing or a search.
const KEYS_MAX: usize = 50;
/// A search examines at most this many reads of this many keys per request.
const SEARCH_READS: usize = 10;
const SEARCH_KEYS_PER_READ: usize = 5_000;

/// Lists the keys and folders directly below `prefix`. It seeks past each folder, so their size does not matter.
pub(super) async fn tree(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let prefix = query.bytes("prefix")?;
    let mut cursor = Cursor::new(store, &prefix, &query.bytes("from")?)?;
    let (mut entries, mut folder) = (Vec::new(), None::<KeyRange>);
    while let Some(page) = cursor.next_page(store, ENTRIES_PER_READ, Projection::KeysOnly).await? {
        for key in page.into_iter().map(|item| item.key) {
            if folder.as_ref().is_some_and(|folder| folder.contains(&key)) {
                continue;
            }
            let name = &key[prefix.len()..];
            if entries.len() == ENTRIES_MAX {
                return Ok(json!({ "entries": entries, "next": base64(name) }));
            }
            entries.push(match name.iter().position(|byte| *byte == b'/') {
                Some(slash) => {
                    let path = key.slice(..=prefix.len() + slash);
                    let count = capped_count(store, &path, FOLDER_COUNT_MAX).await?;
                    folder = Some(KeyRange::prefix(path));
                    json!({ "name": base64(&name[..=slash]), "folder": count })
                }
                None => json!({ "name": base64(name) }),
            });
        }
        if let Some(end) = folder.as_ref().and_then(|folder| folder.end.as_ref()) {
            cursor.seek(end);
        }
    }
    Ok(json!({ "entries": entries, "next": null }))
}

/// Counts the keys with `prefix`, and returns the revision of the count.
pub(super) async fn count(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let mut count = capped_count(store, &query.bytes("prefix")?, COUNT_MAX).await?;
    count["revision"] = json!(store.revision());
    Ok(count)
}

async fn capped_count(store: &mut Store<'_>, prefix: &Bytes, cap: u64) -> Result<Value, Fault> {
    let count = store.count(prefix, cap + 1).await?;
    Ok(json!({ "count": count.min(cap), "is_capped": count > cap }))
}

/// Lists the keys with `prefix`, each with the beginning of its value.
pub(super) async fn list(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let prefix = query.bytes("prefix")?;
    let mut cursor = Cursor::new(store, &prefix, &query.bytes("from")?)?;
    let mut keys = Vec::new();
    while keys.len() < KEYS_MAX
        && let Some(page) =
            cursor.next_page(store, KEYS_MAX - keys.len(), Projection::KeyValues).await?
    {
        keys.extend(page.iter().map(|item| {
            json!({
                "key": base64(&item.key),
                "preview": preview(&item.value),
                "size": item.value.len(),
                "revision": item.mod_revision,
                "lease": lease_id(item.lease),
            })
        }));
    }
    let next = cursor.position().and_then(|key| key.strip_prefix(&*prefix)).map(base64);
    Ok(json!({ "keys": keys, "next": next }))
}

/// Finds the keys that contain `text`, ignoring case.
pub(super) async fn search(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let fold = |bytes: &[u8]| String::from_utf8_lossy(bytes).to_lowercase();
    let text = fold(&query.bytes("text")?);
    let mut cursor = Cursor::new(store, &Bytes::new(), &query.bytes("from")?)?;
    let (mut keys, mut searched) = (Vec::new(), 0);
    for _ in 0..SEARCH_READS {
        let page = cursor.next_page(store, SEARCH_KEYS_PER_READ, Projection::KeysOnly).await?;
        for key in page.iter().flatten().map(|item| &item.key) {
            if keys.len() == KEYS_MAX {
                return Ok(json!({ "keys": keys, "searched": searched, "next": base64(key) }));
            }
            searched += 1;
            if fold(key).contains(&text) {
                keys.push(base64(key));
            }
        }
    }
    Ok(json!({ "keys": keys, "searched": searched, "next": cursor.position().map(base64) }))
}

/// Returns a key with its whole value, now or as of `revision`, and the memory for sending it.
pub(super) async fn get(store: &Store<'_>, query: Query<'_>) -> Result<(Value, Charge), Fault> {
    let key = query.bytes("key")?;
    let may_write =
        store.may_edit() && store.service.permits(store.ctx, Need::Write(Keys::One(&key)));
    let (item, memory) = store.get(&key, query.number("revision")?).await?;
    let Some(item) = item else {
        return Ok((json!({ "item": null, "may_write": may_write }), memory));
    };
    let stamp = store.stamps(vec![(item.mod_revision, key)]).await?.pop();
    let mut body = json!({ "may_write": may_write, "item": {
        "revision": item.mod_revision,
        "create_revision": item.create_revision,
        "version": item.version,
        "lease": lease_id(item.lease),
        "stamp": stamp,
    }});
    let encode = || (base64(&item.value), kubernetes_object(&item.value));
    let (value, object) = store.service.offload().run(item.value.len(), encode).await;
    // `json!` would copy it.
    body["item"]["value"] = value.into();
    if let Some(object) = object {
        body["item"]["object"] = object;
    }
    Ok((body, memory))
}

/// Returns the text of a Kubernetes object, and for a Secret also the text with its data.
fn kubernetes_object(value: &[u8]) -> Option<Value> {
    /// etcd's limit. The text is not charged to the memory for responses.
    const BYTES_MAX: usize = 1536 << 10;
    let object = Object::of(value)?;
    let [masked, shown] = [Secrets::Masked, Secrets::Shown].map(|secrets| match value.len() {
        ..=BYTES_MAX => object.text(secrets),
        _ => format!("{}, which is too large to decode", object.summary()),
    });
    let shown = object.is_secret().then_some(shown);
    Some(json!({ "text": masked, "with_secrets": shown }))
}

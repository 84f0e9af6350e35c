//! The store of API v2, which etcd 3.5 and earlier keep outside the database: in their snapshots, and in the log after them.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use prost::Message;
use serde_json::Value;

use super::{
    founding::{RaftSnapshot, SnapshotFile},
    wal::Wal,
};

/// The directory of the store that holds the users' keys. The members are in `/0`.
const KEYS: &str = "/1";

#[derive(Message)]
struct Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(bool, tag = "5")]
    is_dir: bool,
    #[prost(string, tag = "6")]
    previous_value: String,
    #[prost(uint64, tag = "7")]
    previous_index: u64,
    #[prost(bool, tag = "8")]
    must_exist: bool,
    /// In nanoseconds since the Unix epoch, or zero.
    #[prost(uint64, tag = "9")]
    expiration: u64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
}

/// Returns what `decode` makes of the index and the store of the newest snapshot in `dir` that it accepts.
pub(super) fn newest_store<T>(dir: &Path, decode: impl Fn(u64, &Value) -> Option<T>) -> Option<T> {
    let mut paths = Vec::from_iter(fs::read_dir(dir).ok()?.flatten().map(|it| it.path()));
    paths.retain(|path| path.extension().is_some_and(|it| it == "snap"));
    paths.sort();
    paths.iter().rev().find_map(|path| {
        let file = SnapshotFile::decode(&*fs::read(path).ok()?)
            .ok()
            .filter(|it| crc32c::crc32c(&it.data) == it.crc)?;
        let snapshot = RaftSnapshot::decode(&*file.data).ok()?;
        decode(snapshot.metadata?.index, &serde_json::from_str(&snapshot.v2_store).ok()?)
    })
}

/// The paths of the keys, each with its expiry if it has one.
#[derive(Default)]
struct Keys(BTreeMap<String, Option<SystemTime>>);

impl Keys {
    /// Adds the keys below `node`. Those that expire count as expired: while a client refreshes such a key, it is in the log.
    fn add_tree(&mut self, node: &Value, inherited: Option<SystemTime>) {
        let text = |field| node.get(field).and_then(Value::as_str);
        // Go's zero time stands for no expiry.
        let expires = text("ExpireTime").is_some_and(|it| !it.starts_with("0001-"));
        let expiry = inherited.or(expires.then_some(UNIX_EPOCH));
        match node.get("Children").and_then(Value::as_object) {
            Some(children) => children.values().for_each(|child| self.add_tree(child, expiry)),
            None => self.0.extend(text("Path").map(|path| (path.to_owned(), expiry))),
        }
    }

    /// Applies a request. The log also has those that etcd refused, so in doubt, a key stays.
    fn apply(&mut self, index: u64, request: Request) {
        let Request { method, path, is_dir, expiration, must_exist, is_recursive, .. } = request;
        let compares = !request.previous_value.is_empty() || request.previous_index > 0;
        let expiry = (expiration > 0).then(|| UNIX_EPOCH + Duration::from_nanos(expiration));
        match (method.as_str(), self.0.get_mut(&path)) {
            ("PUT", Some(known)) => *known = known.zip(expiry).map(|(old, new)| old.max(new)),
            ("PUT", None) if !(is_dir || compares || must_exist) => {
                self.0.insert(path, expiry);
            }
            ("POST", _) if !is_dir => {
                self.0.insert(format!("{path}/{index:020}"), expiry);
            }
            ("DELETE", _) if !compares => {
                self.0.remove(&path);
                let below = format!("{path}/")..format!("{path}0");
                self.0.extract_if(below, |_, _| is_recursive).for_each(drop);
            }
            _ => {}
        }
    }
}

/// Lists the keys of API v2 in `data_dir`, whether or not etcd serves that API. etcd may be running.
///
/// Comparisons are not evaluated, so a key may be listed until it has been deleted without one.
#[must_use]
pub fn v2_keys(data_dir: &Path, wal_dir: &Path, now: SystemTime) -> Vec<String> {
    let snapshot = newest_store(&data_dir.join("member/snap"), |index, store| {
        let mut keys = Keys::default();
        store.pointer("/Root/Children/1").into_iter().for_each(|it| keys.add_tree(it, None));
        Some((index, keys))
    });
    let (after, mut keys) = snapshot.unwrap_or_default();
    // The log of a running etcd may end in half a record. Every entry before that has been visited by then.
    drop(Wal::visit(wal_dir, u64::MAX, after, &mut |entry| {
        if entry.kind == 0
            && entry.index > after
            && let Ok(request) = Request::decode(&*entry.data)
        {
            keys.apply(entry.index, request);
        }
    }));
    let live = keys.0.into_iter().filter(|(_path, expiry)| expiry.is_none_or(|it| it > now));
    live.filter_map(|(path, _expiry)| {
        Some(path.strip_prefix(KEYS).filter(|it| it.starts_with('/'))?.to_owned())
    })
    .collect()
}

//! The records in the buckets of etcd's database.

use std::io;

use bytes::Bytes;
use kv_types::Revision;
use prost::Message;

use super::messages::KeyValue;

/// The key suffix that marks a tombstone.
const TOMBSTONE: u8 = b't';

/// A record of the bucket `lease`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Lease {
    /// The lease id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The time to live in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what} cannot be read"))
}

/// Encodes the key of a change from its revision and its index within that revision.
#[must_use]
pub fn place(revision: u64, ordinal: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &ordinal.to_be_bytes()].concat()
}

/// Decodes the revision from the key of a change, or from a value in the bucket `meta`.
///
/// # Errors
/// Fails if the input is too short.
pub fn revision(place: &[u8]) -> io::Result<u64> {
    let revision = place.first_chunk().map(|it| u64::from_be_bytes(*it));
    revision.ok_or_else(|| damaged("a revision"))
}

/// Decodes a record of the bucket `key`.
///
/// # Errors
/// Fails if the key or the value is malformed.
pub fn change(place: &[u8], value: &[u8]) -> io::Result<kv_types::Change> {
    let revision = revision(place)?;
    let item = KeyValue::decode(value).map_err(|_malformed| damaged("a change"))?;
    let (key, is_removed) = (item.key.clone(), place.get(17) == Some(&TOMBSTONE));
    let now = (!is_removed).then(|| kv_types::KeyValue::from(item));
    Ok(kv_types::Change { revision: Revision(revision), key, now, previous: None })
}

/// Encodes the key and value of a record in the bucket `lease`.
#[must_use]
pub fn lease(id: u64, ttl: i64) -> (Vec<u8>, Vec<u8>) {
    let lease = Lease { id: id.cast_signed(), ttl };
    (id.to_be_bytes().to_vec(), lease.encode_to_vec())
}

impl Lease {
    /// Decodes a lease.
    ///
    /// # Errors
    /// Fails if `value` is malformed.
    pub fn read(value: &[u8]) -> io::Result<Self> {
        Self::decode(Bytes::copy_from_slice(value)).map_err(|_malformed| damaged("a lease"))
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{LeaseId, Revision};

    use super::*;

    #[test]
    fn changes_decode_from_etcd_format() {
        let item = KeyValue {
            key: "a".into(),
            value: "b".into(),
            create_revision: 5,
            mod_revision: 7,
            version: 2,
            lease: -1,
        };
        let put = change(&place(7, 1), &item.encode_to_vec()).unwrap();
        assert_eq!(
            (put.revision, put.now.as_ref().map(|it| it.lease)),
            (Revision(7), Some(LeaseId(u64::MAX)))
        );
        let removal = KeyValue { key: "a".into(), ..KeyValue::default() };
        let removed = change(&[place(8, 0), b"t".to_vec()].concat(), &removal.encode_to_vec());
        let removed = removed.unwrap();
        assert_eq!((&*removed.key, removed.now), (&b"a"[..], None));
        assert!(change(b"short", b"").is_err());
        assert!(change(&place(7, 1), b"\xff").is_err());
    }
}

//! The files that `etcdctl snapshot save` writes: a `bbolt` database followed by its SHA-256 digest.
//!
//! ```text
//! file      fixed-size pages: meta, meta, freelist, then a tree for each bucket
//! page      id u64 | kind u16 | count u16 | overflow pages u32 | element … | keys and values
//! element   branch: key offset from this element u32 | key length u32 | page u64
//!           leaf: kind u32 | key offset from this element u32 | key length u32 | value length u32
//! meta      magic u32 | version u32 | page size u32 | 0 u32 | root bucket | freelist page u64 | pages u64 |
//!           transaction id u64 | FNV-1a of the preceding fields u64
//! bucket    root page u64 | sequence u64, as an element's value; if the root page is 0, an inline page follows
//! ```
//!
//! Integers are little-endian. Of the two meta pages, the valid one with the higher transaction id is current.
//!
//! etcd stores every change in the bucket `key`. The key is revision u64 | `_` | sub-revision u64, big-endian, with
//! `t` appended for a tombstone. The value is a [`KeyValue`](super::messages::KeyValue).

mod reader;
mod writer;

pub use reader::{Bucket, Database};
pub use writer::{Elements, Layout, Written};
pub(crate) use writer::{InlineBucket, Plan, TreeWriter};

/// The size of a page header.
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREELIST: u16 = 16;
/// The kind of an element whose value is a bucket.
const BUCKET: u32 = 1;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The number of bytes of a meta page that its checksum covers.
const CHECKED_BYTES: usize = 56;
/// The size of the digest that follows the pages of a snapshot.
pub const DIGEST_BYTES: usize = 32;

/// Computes the 64-bit FNV-1a hash.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Covers sizes from an empty bucket to several branch pages.
    #[test]
    fn buckets_of_any_size_round_trip() {
        for count in [0_u64, 1, 100, 40_000] {
            let elements: Vec<(Vec<u8>, Vec<u8>)> = (0..count)
                .map(|number| {
                    let length = if number == 7 { 20_000 } else { number % 90 };
                    let length = usize::try_from(length).unwrap();
                    (number.to_be_bytes().to_vec(), vec![number.to_le_bytes()[0]; length])
                })
                .collect();
            let small = vec![("meta", vec![(b"a".to_vec(), b"b".to_vec())]), ("members", vec![])];
            let sizes = elements.iter().map(|(key, value)| (key.clone(), value.len())).collect();
            let layout = Layout::new(small, vec![("key", sizes)]);
            let mut file = tempfile::tempfile().unwrap();
            let mut written = 0;
            let mut values = elements.iter().map(|(_key, value)| value.clone());
            let done = layout.write(
                |_bucket, _element| Ok(values.next().unwrap()),
                |part| {
                    written += part.len();
                    file.write_all(&part)
                },
            );
            done.unwrap();
            assert_eq!(written as u64, layout.bytes());

            let database = Database::open(file).unwrap();
            assert!(database.is_whole().unwrap(), "{count}");
            let all = |name: &str| {
                let mut found = Vec::new();
                let bucket = database.bucket(name).unwrap().unwrap();
                let read = database.each(&bucket, |key, value| {
                    found.push((key.to_vec(), value.to_vec()));
                    Ok(())
                });
                read.unwrap();
                found
            };
            assert_eq!(all("key"), elements, "{count}");
            assert_eq!(all("meta"), [(b"a".to_vec(), b"b".to_vec())]);
            assert_eq!(all("members"), []);
            assert!(database.bucket("none").unwrap().is_none());
        }
    }

    #[test]
    fn damaged_file_never_panics() {
        let sizes = (0_u64..300).map(|number| (number.to_be_bytes().to_vec(), 50)).collect();
        let layout = Layout::new(vec![("meta", vec![])], vec![("key", sizes)]);
        let mut bytes = Vec::new();
        let done = layout.write(
            |_bucket, _element| Ok(vec![0; 50]),
            |part| {
                bytes.extend_from_slice(&part);
                Ok(())
            },
        );
        done.unwrap();
        let read = |bytes: &[u8]| {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(bytes).unwrap();
            let database = Database::open(file)?;
            let is_whole = database.is_whole()?;
            let Some(bucket) = database.bucket("key")? else { return Ok(is_whole) };
            database.each(&bucket, |_key, _value| Ok(())).map(|()| is_whole)
        };
        assert!(read(&bytes).unwrap());
        for length in (0..bytes.len()).step_by(997) {
            assert!(!read(&bytes[..length]).is_ok_and(|is_whole| is_whole), "cut to {length}");
        }
        for at in (0..bytes.len()).step_by(13) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0xff;
            assert!(!read(&damaged).is_ok_and(|is_whole| is_whole), "at {at}");
        }
    }
}

//! Database files of etcd, as `etcdctl snapshot save` writes them: those of `bbolt`, with the SHA-256 of everything behind it.
//!
//! ```text
//! file      pages of one size: meta, meta, free pages, then a tree for each bucket
//! page      id u64 | kind u16 | count u16 | further pages it goes on over u32 | element … | keys and values
//! element   branch: key's distance from here u32 | key's length u32 | page u64
//!           leaf: kind u32 | key's distance from here u32 | key's length u32 | value's length u32
//! meta      magic u32 | version u32 | page size u32 | 0 u32 | root bucket | free pages' page u64 | pages u64 |
//!           number of the write u64 | FNV-1a of what is before u64
//! bucket    root page u64 | sequence u64, in the value of an element; with root page 0, its only page follows
//! ```
//!
//! Little-endian. Of the two metas, the valid one with the higher number of a write counts.
//!
//! In the bucket `key`, etcd keeps every change: under revision u64 | `_` | place in the revision u64, big-endian, and `t`
//! behind them for a removal, the key as a [`KeyValue`](super::messages::KeyValue).

mod reader;
mod writer;

pub use reader::{Bucket, Database};
pub use writer::{Elements, Layout, Written};

/// Bytes before the elements of a page.
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_PAGES: u16 = 16;
/// The kind of an element whose value is a bucket.
const BUCKET: u32 = 1;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// What of a meta its checksum is about.
const CHECKED_BYTES: usize = 56;
/// Behind the pages of a snapshot.
pub const DIGEST_BYTES: usize = 32;

/// FNV-1a with 64 bits.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// What is written is read back, from one element to many pages of branches.
    #[test]
    fn buckets_of_any_size_come_back() {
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
    fn what_is_damaged_is_an_error_and_never_a_panic() {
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

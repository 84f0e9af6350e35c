//! Reads and rewrites the format version of a file without the engine's decoders. A file from a future release is
//! simulated by changing the version and recomputing the checksum.

use lsm_store::checksum::{bound_hash, digest, fold64};

const FOOTER: usize = 96;
const HEADER: usize = 128;

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

fn u128_at(bytes: &[u8], at: usize) -> u128 {
    u128::from_le_bytes(bytes[at..at + 16].try_into().expect("16 bytes"))
}

/// Returns the offset of a file's version, or `None` if it has none or is incomplete.
fn place(content: &[u8]) -> Option<usize> {
    if content.ends_with(b"LSMSST\0\x01") {
        return Some(content.len() - FOOTER + 48);
    }
    let begins = |magic: &[u8]| content.starts_with(magic);
    (begins(b"LSMWAL") || begins(b"LSMMAN") || begins(b"LSMSNP")).then_some(8)
}

/// Returns the version of a file, if it has one.
pub(crate) fn version(content: &[u8]) -> Option<u32> {
    let at = place(content)?;
    Some(u32::from_le_bytes(content[at..at + 4].try_into().expect("4 bytes")))
}

/// Returns the file with its version replaced, or `None` if it has no version.
pub(crate) fn stamped(content: &[u8], version: u32) -> Option<Vec<u8>> {
    let at = place(content)?;
    let mut bytes = content.to_vec();
    bytes[at..at + 4].copy_from_slice(&version.to_le_bytes());
    if at > 8 {
        let footer = bytes.len() - FOOTER;
        let uid = fold64(u128_at(&bytes, footer));
        let sum = bound_hash(&bytes[footer..footer + 80], uid, footer as u64);
        bytes[footer + 80..footer + 88].copy_from_slice(&sum.to_le_bytes());
    } else if bytes.starts_with(b"LSMSNP") {
        let summed = bytes.len() - 16;
        let sum = digest(&bytes[..summed]).to_le_bytes();
        bytes[summed..].copy_from_slice(&sum);
    } else {
        // The header is stored twice in a row.
        let (store, number) = (fold64(u128_at(&bytes, 16)), u64_at(&bytes, 32));
        let sum = bound_hash(&bytes[..120], store, number);
        bytes[120..HEADER].copy_from_slice(&sum.to_le_bytes());
        bytes.copy_within(..HEADER, HEADER);
    }
    Some(bytes)
}

//! Checksums bound to the location of the data that they cover.
//!
//! A checksum of the content alone accepts an intact block at the wrong offset or in the wrong file. Every stored
//! checksum is therefore `H(content) + bind(id, offset)`, where `id` identifies the file's incarnation (a table's uid,
//! a segment's epoch). A block that was misdirected, left over from an earlier incarnation, or copied from another file
//! fails the check. The binding is additive, so content can be hashed before its offset is known.

use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

/// Computes `H`, the XXH3-64 hash of `bytes`.
pub fn hash(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// Inputs up to this size are concatenated and hashed in one call, which is much faster than a streaming hash.
const JOINED_BYTES: usize = 320;

/// Computes `H` over the concatenation of two slices.
pub fn hash_pair(first: &[u8], second: &[u8]) -> u64 {
    let total = first.len() + second.len();
    let mut joined = [0; JOINED_BYTES];
    if let Some(joined) = joined.get_mut(..total)
        && let Some((head, tail)) = joined.split_at_mut_checked(first.len())
    {
        head.copy_from_slice(first);
        tail.copy_from_slice(second);
        return hash(joined);
    }
    let mut state = Xxh3::new();
    state.update(first);
    state.update(second);
    state.digest()
}

/// Computes `D`, the XXH3-128 digest of `bytes`, which is used to compare whole files and blocks.
pub fn digest(bytes: &[u8]) -> u128 {
    xxh3_128(bytes)
}

/// Computes `D` incrementally.
#[derive(Clone, Default)]
pub struct Digester {
    state: Xxh3,
}

impl std::fmt::Debug for Digester {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Digester").finish_non_exhaustive()
    }
}

impl Digester {
    /// Creates an empty digester.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends `bytes` to the input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// Returns the digest of the input so far.
    pub fn finish(&self) -> u128 {
        self.state.digest128()
    }
}

/// Returns the term that binds a checksum to `offset` in the file incarnation `id`.
///
/// Injective in `offset` for a fixed `id` (the multiplier is odd) and in `id` for a fixed `offset`.
pub fn bind(id: u64, offset: u64) -> u64 {
    id ^ offset.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Computes `H(bytes)` bound to its location.
pub fn bound_hash(bytes: &[u8], id: u64, offset: u64) -> u64 {
    hash(bytes).wrapping_add(bind(id, offset))
}

/// Folds a 128-bit id to 64 bits, for [`bind`].
pub fn fold64(id: u128) -> u64 {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = id.to_le_bytes();
    u64::from_le_bytes([a, b, c, d, e, f, g, h]) ^ u64::from_le_bytes([i, j, k, l, m, n, o, p])
}

/// Folds a 64-bit value to 16 bits, as a cheap filter before a full check.
pub fn fold16(value: u64) -> u16 {
    let [a, b, c, d, e, f, g, h] = value.to_le_bytes();
    u16::from_le_bytes([a ^ c ^ e ^ g, b ^ d ^ f ^ h])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_pair_equals_hash_of_concatenation() {
        let bytes: Vec<u8> = (0..=255).cycle().take(5000).collect();
        for cut in [0, 1, 24, 240, 241, 256, 1024, 4999, 5000] {
            let (first, second) = bytes.split_at(cut);
            assert_eq!(hash_pair(first, second), hash(&bytes), "cut at {cut}");
        }
        let mut digester = Digester::new();
        digester.update(&bytes);
        assert_eq!(digester.finish(), digest(&bytes), "the digest of one piece is the digest");
    }

    #[test]
    fn checksum_depends_on_location() {
        let here = bound_hash(b"block", 7, 4096);
        assert_ne!(here, bound_hash(b"block", 7, 8192), "another offset");
        assert_ne!(here, bound_hash(b"block", 8, 4096), "another file");
        assert_ne!(here, bound_hash(b"blocl", 7, 4096), "another content");
    }

    #[test]
    fn known_values_are_stable() {
        assert_eq!(hash(b""), 0x2d06_8005_38d3_94c2, "XXH3-64 of nothing");
        assert_eq!(bind(0, 1), 0x9E37_79B9_7F4A_7C15, "the multiplier");
        assert_eq!(fold64(0x1_0000_0000_0000_0002), 3, "both halves");
        assert_eq!(fold16(0x0001_0002_0004_0008), 15, "all four quarters");
    }
}

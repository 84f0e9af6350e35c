//! Values that the receiving node has compressed.
//!
//! They stay compressed on the wire between nodes, in the log, in the memtable and in blob files. Otherwise each node would
//! copy the whole value several times, and then compress it in its flush.
//!
//! ```text
//! compressed value    original length u32 | LZ4 block
//! ```

use bytes::Bytes;

/// The size of the original length.
const LENGTH_BYTES: usize = 4;

/// Buffers are limited by the size of the encoded commands, so this bounds their memory once they are decoded.
const RATIO_MAX: usize = 8;

/// A value that compresses to fewer bytes is left to the engine. Its row would be too small for a blob file, and in a table it
/// compresses better together with its neighbours.
const COMPRESSED_BYTES_MIN: usize = 1024;

/// Compresses a value, if that saves at least a quarter and is within the limits.
pub(crate) fn compress_if_worthwhile(value: &[u8]) -> Option<Vec<u8>> {
    let sizes = COMPRESSED_BYTES_MIN.max(value.len().div_ceil(RATIO_MAX))..=value.len() / 4 * 3;
    (value.len() >= 2 * COMPRESSED_BYTES_MIN)
        .then(|| compress(value))
        .filter(|compressed| sizes.contains(&compressed.len()))
}

pub(crate) fn compress(value: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(value)
}

/// Returns the original length, given at least the start of a compressed value.
pub(crate) fn original_len(compressed: &[u8]) -> Option<usize> {
    compressed.first_chunk::<LENGTH_BYTES>().map(|len| u32::from_le_bytes(*len) as usize)
}

/// Returns the original value, or `None` if the input is malformed.
pub(crate) fn decompress(compressed: &[u8]) -> Option<Bytes> {
    let len = original_len(compressed).filter(|len| len.div_ceil(RATIO_MAX) <= compressed.len())?;
    let value = lz4_flex::block::decompress(&compressed[LENGTH_BYTES..], len).ok()?;
    (value.len() == len).then(|| value.into())
}

#[cfg(test)]
mod tests {
    use lsm_store::rng::SplitMix64;

    use super::*;

    /// Returns `len` bytes that start with `random` random ones.
    fn value(random: usize, len: usize) -> Vec<u8> {
        let mut rng = SplitMix64::new(1);
        (0..len).map(|at| if at < random { rng.next_u64().to_le_bytes()[0] } else { 0 }).collect()
    }

    #[test]
    fn only_worthwhile_values_are_compressed() {
        for (random, len, is_compressed) in [
            (1500, 4096, true),
            (1100, 2047, false),
            (3500, 4096, false),
            (900, 4096, false),
            (1500, 16_384, false),
            (2500, 16_384, true),
        ] {
            let value = value(random, len);
            let restored = compress_if_worthwhile(&value).map(|it| decompress(&it).unwrap());
            assert_eq!(restored, is_compressed.then(|| value.into()), "{random} of {len}");
        }
    }

    #[test]
    fn malformed_input_is_rejected() {
        let good = compress(&value(40, 100));
        let with_len = |len: u32| [&len.to_le_bytes(), &good[LENGTH_BYTES..]].concat();
        assert!(decompress(&with_len(100)).is_some());
        for len in [0, 99, 101, u32::MAX] {
            assert_eq!(decompress(&with_len(len)), None, "{len}");
        }
        for end in 0..good.len() {
            assert_eq!(decompress(&good[..end]), None, "cut at {end}");
        }
        assert_eq!(decompress(&compress(&[0; 4096])), None, "the ratio is limited");
    }
}

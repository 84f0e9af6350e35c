//! Detects values that compress much better beside their neighbours than alone, such as records of one schema.
//!
//! A blob file compresses each value alone, so these are better off in the data blocks of a table.

/// One pair of neighbours in this many values is measured.
const SAMPLE_INTERVAL: u32 = 32;

/// A running verdict on the values of a merge, which arrive in key order.
#[derive(Debug, Default)]
pub(super) struct Likeness {
    /// The key and value that the next value of another key is compared with.
    sample: Option<(Vec<u8>, Vec<u8>)>,
    /// The number of values until the next sample.
    wait: u32,
    differ: bool,
}

impl Likeness {
    /// Returns whether the values around this one are alike. They are assumed to be until a pair has been measured.
    pub(super) fn is_alike(&mut self, key: &[u8], value: &[u8]) -> bool {
        // Versions of one key are always alike, but most of them are discarded soon.
        if let Some((_, neighbour)) = self.sample.take_if(|(sampled, _)| sampled != key) {
            let alone = lz4_flex::block::compress(value).len();
            let beside = lz4_flex::block::compress_with_dict(value, &neighbour).len();
            (self.differ, self.wait) = (3 * beside > 2 * alone, SAMPLE_INTERVAL);
        }
        match self.wait.checked_sub(1) {
            Some(wait) => self.wait = wait,
            None => drop(self.sample.get_or_insert_with(|| (key.to_vec(), value.to_vec()))),
        }
        !self.differ
    }
}

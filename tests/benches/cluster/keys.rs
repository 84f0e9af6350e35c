//! The benchmark's keys and their expected values.
//!
//! Each key has one writer at a time, and its value is derived from the key and the write's sequence number. Every byte
//! of a read can therefore be verified, which detects lost and stale writes.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{BufMut as _, Bytes, BytesMut};
use lsm_store::bench::Outcome;

/// The sequence number recorded for a failed write. Its outcome is unknown, so the key is no longer verified.
const UNCERTAIN: u32 = u32::MAX;
/// The width of the number in a key.
const NUMBER_DIGITS: usize = 10;
/// The maximum number of value bytes in a range read, so that it fits in one response.
const RANGE_BYTES_MAX: usize = 512 << 10;

pub(crate) struct Keys {
    prefix: &'static str,
    value_bytes: usize,
    /// The sequence number of each key's last acknowledged write.
    writes: Vec<AtomicU32>,
}

impl Keys {
    pub(crate) fn new(prefix: &'static str, count: usize, value_bytes: usize) -> Self {
        Self { prefix, value_bytes, writes: (0..count).map(|_| AtomicU32::new(0)).collect() }
    }

    pub(crate) fn count(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Returns the number of keys per range read: 100, or fewer if the values are large.
    pub(crate) fn range_keys(&self) -> usize {
        (RANGE_BYTES_MAX / self.value_bytes).clamp(1, 100)
    }

    pub(crate) fn key(&self, number: usize) -> Bytes {
        format!("{}/{number:0NUMBER_DIGITS$}", self.prefix).into()
    }

    /// Returns the initial value of a key.
    pub(crate) fn first_value(&self, number: usize) -> Bytes {
        self.value(number, 0)
    }

    /// Returns the sequence number and value of a key's next write.
    pub(crate) fn next_write(&self, number: usize) -> (u32, Bytes) {
        let write = self.writes[number].load(Ordering::Relaxed).saturating_add(1);
        (write, self.value(number, write))
    }

    pub(crate) fn acknowledged(&self, number: usize, write: u32) {
        self.writes[number].store(write, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self, number: usize) {
        self.writes[number].store(UNCERTAIN, Ordering::Relaxed);
    }

    /// Verifies the result of a read that had no concurrent write.
    ///
    /// # Errors
    /// If the value is not that of the last write.
    pub(crate) fn verify(&self, number: usize, found: Option<&Bytes>) -> Outcome<()> {
        let write = self.writes[number].load(Ordering::Relaxed);
        if write == UNCERTAIN || found.is_some_and(|found| self.is_value(found, number, write)) {
            return Ok(());
        }
        let what = match found {
            Some(found) => format!("{} bytes of something else", found.len()),
            None => "nothing".to_owned(),
        };
        Err(format!("WRONG READ: key {number} must hold write {write}, but holds {what}").into())
    }

    /// Verifies the result of reading `count` keys, starting at `first`.
    ///
    /// # Errors
    /// If the keys are wrong, or a value is not that of the last write.
    pub(crate) fn verify_range(
        &self,
        first: usize,
        count: usize,
        found: &[(Bytes, Bytes)],
    ) -> Outcome<()> {
        if found.len() != count {
            return Err(format!("WRONG READ: {} of {count} keys from {first}", found.len()).into());
        }
        for (number, (key, value)) in (first..).zip(found) {
            if !self.is_key(key, number) {
                return Err(format!("WRONG READ: {key:?} instead of key {number}").into());
            }
            self.verify(number, Some(value))?;
        }
        Ok(())
    }

    /// Returns whether `found` is key `number`. Avoids allocating, because the callers share the CPU with the nodes.
    fn is_key(&self, found: &[u8], number: usize) -> bool {
        let digits =
            found.strip_prefix(self.prefix.as_bytes()).and_then(|it| it.strip_prefix(b"/"));
        let mut rest = number;
        let mut is_next = |digit: &u8| {
            let expected = rest % 10;
            rest /= 10;
            usize::from(*digit) == usize::from(b'0') + expected
        };
        digits.is_some_and(|digits| {
            digits.len() == NUMBER_DIGITS && digits.iter().rev().all(&mut is_next)
        })
    }

    /// Returns whether `found` is the value of the given write.
    fn is_value(&self, found: &[u8], number: usize, write: u32) -> bool {
        let (whole, rest) = found.as_chunks();
        let mut parts = parts(number, write).map(u64::to_be_bytes);
        found.len() == self.value_bytes
            && whole.iter().zip(&mut parts).all(|(found, part)| *found == part)
            && parts.next().is_some_and(|part| part.starts_with(rest))
    }

    fn value(&self, number: usize, write: u32) -> Bytes {
        let mut value = BytesMut::with_capacity(self.value_bytes + size_of::<u64>());
        for part in parts(number, write).take(self.value_bytes.div_ceil(size_of::<u64>())) {
            value.put_u64(part);
        }
        value.truncate(self.value_bytes);
        value.freeze()
    }
}

/// Returns an endless, incompressible sequence of words for a value.
fn parts(number: usize, write: u32) -> impl Iterator<Item = u64> {
    let seed = mix(number as u64) ^ u64::from(write);
    (0..).map(move |part| mix(seed.wrapping_add(part)))
}

/// Applies one step of `SplitMix64`, which maps consecutive numbers to pseudorandom ones.
pub(crate) fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

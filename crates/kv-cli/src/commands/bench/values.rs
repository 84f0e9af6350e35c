//! The values of a benchmark, which name the write that stored them.

use bytes::{BufMut as _, Bytes, BytesMut};

/// Builds a value: 16 bytes that identify the write, followed by incompressible bytes.
pub(super) fn value(caller: u64, write: u64, bytes: usize) -> Bytes {
    let mut value = BytesMut::with_capacity(bytes);
    value.put_u64(caller);
    value.put_u64(write);
    let mut random = Random::new(caller ^ (write << 20));
    while value.len() < bytes {
        let chunk = random.next().to_be_bytes();
        let left = (bytes - value.len()).min(chunk.len());
        value.put_slice(&chunk[..left]);
    }
    value.freeze()
}

/// Returns the caller and the write number encoded in a value.
pub(super) fn write_of(value: &[u8]) -> Option<(u64, u64)> {
    let (caller, rest) = value.split_first_chunk::<8>()?;
    let (write, _) = rest.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*caller), u64::from_be_bytes(*write)))
}

/// A xorshift generator: fast, deterministic, and random enough to choose keys.
#[derive(Debug)]
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        // The constant spreads small seeds over all bits; zero would stay zero.
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit.max(1)
    }
}

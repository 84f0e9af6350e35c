//! Write batches and their log encoding. A batch is encoded once, as it is built, and applied from that encoding, so
//! fresh and replayed batches take the same path.
//!
//! ```text
//! partitions varint, then for each: partition varint, sequence varint      (partitions ascending)
//! operations varint, then for each: kind u8 (0 put, 1 delete), partition varint,
//!                                    key length varint, key, [value length varint, value]
//! ```

#![deny(clippy::indexing_slicing)]

use lsm_table::coding::{
    DecodeError, MAX_VARINT_BYTES, Reader, Unreadable, put_length_prefixed, put_varint,
};
use lsm_table::error::{Error, Result};
use lsm_table::types::{
    MAX_KEY_BYTES, MAX_PARTITIONS, MAX_VALUE_BYTES, Op, PartitionId, SequenceNumber,
};

/// The maximum size of a batch in the log: keys, values and up to 32 bytes per operation. A batch may be larger than a
/// segment or a memtable.
pub const MAX_BATCH_BYTES: usize = (64 << 20) - (64 << 10);

/// The maximum size of an operation excluding key and value: kind, partition and two lengths.
const OVERHEAD_MAX: usize = 32;

const PUT: u8 = 0;
const DELETE: u8 = 1;

/// A set of operations that is written atomically.
///
/// * Each partition touched gets one new sequence number, which all its operations share. A batch therefore creates one
///   version per key: the last operation on a key wins, and earlier ones are never visible, although they are logged.
/// * Adding an operation fails with [`TooLarge`](Error::TooLarge), leaving the batch unchanged, if the batch would
///   exceed [`MAX_BATCH_BYTES`], the key exceeds [`MAX_KEY_BYTES`], or the value exceeds [`MAX_VALUE_BYTES`]. Any batch
///   that could be built can be written.
/// * A batch may be larger than a log segment or a memtable, which then grows to hold all of it. Memory use temporarily
///   rises by the size of the batch plus its size in the memtable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteBatch {
    /// The operations in their log encoding.
    bytes: Vec<u8>,
    operations: u64,
    /// Bit `p` stands for partition `p`.
    partitions: u64,
}

impl WriteBatch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a key to a value.
    ///
    /// # Errors
    /// `TooLarge` if the key, value or batch exceeds its limit; `InvalidArgument` if the partition id is out of range.
    /// The batch is then unchanged.
    pub fn put(&mut self, partition: PartitionId, key: &[u8], value: &[u8]) -> Result<()> {
        check("key", key.len(), MAX_KEY_BYTES)?;
        check("value", value.len(), MAX_VALUE_BYTES)?;
        self.begin(PUT, partition, key.len() + value.len())?;
        put_length_prefixed(&mut self.bytes, key);
        put_length_prefixed(&mut self.bytes, value);
        Ok(())
    }

    /// Removes a key if it exists.
    ///
    /// # Errors
    /// The same as for [`WriteBatch::put`].
    pub fn delete(&mut self, partition: PartitionId, key: &[u8]) -> Result<()> {
        check("key", key.len(), MAX_KEY_BYTES)?;
        self.begin(DELETE, partition, key.len())?;
        put_length_prefixed(&mut self.bytes, key);
        Ok(())
    }

    fn begin(&mut self, kind: u8, partition: PartitionId, bytes: usize) -> Result<()> {
        if partition.slot() >= MAX_PARTITIONS {
            return Err(Error::InvalidArgument(format!(
                "{partition} does not exist: partition ids are below {MAX_PARTITIONS}"
            )));
        }
        check("batch", self.bytes.len() + bytes + OVERHEAD_MAX, MAX_BATCH_BYTES)?;
        // Reserve once, so that the common single-operation batch needs only one allocation.
        self.bytes.reserve(bytes + OVERHEAD_MAX);
        self.partitions |= 1 << partition.0;
        self.operations += 1;
        self.bytes.push(kind);
        put_varint(&mut self.bytes, u64::from(partition.0));
        Ok(())
    }

    /// Returns the number of operations.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.operations
    }

    /// Returns whether the batch has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations == 0
    }

    /// Returns the size of the batch in the log, excluding a small prefix.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Adds the operations of another batch.
    pub(crate) fn append(&mut self, other: &Self) -> Result<()> {
        check("batch", self.bytes.len() + other.bytes.len(), MAX_BATCH_BYTES)?;
        self.bytes.extend_from_slice(&other.bytes);
        self.operations += other.operations;
        self.partitions |= other.partitions;
        Ok(())
    }

    /// Returns the partition and the key of each put.
    pub(crate) fn put_keys(&self) -> impl Iterator<Item = (PartitionId, &[u8])> {
        let mut operations = self.operations();
        (0..self.operations).filter_map(move |_| match operations.take() {
            Ok((partition, Op::Put { key, .. })) => Some((partition, key)),
            Ok(_) | Err(_) => None,
        })
    }

    /// Returns the partitions that the batch touches, in ascending order.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        bits(self.partitions)
    }

    /// Returns the encoded operations.
    pub(crate) fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns a decoder for the operations.
    pub(crate) fn operations(&self) -> Operations<'_> {
        Operations { reader: Reader::new(&self.bytes), left: self.operations }
    }

    /// Replaces `prefix` with the start of the payload: the partitions' sequence numbers and the operation count.
    pub(crate) fn encode_prefix(&self, numbers: &SequenceNumbers, prefix: &mut Vec<u8>) {
        prefix.clear();
        put_varint(prefix, u64::from(numbers.partitions.count_ones()));
        for (partition, sequence) in numbers.iter() {
            put_varint(prefix, u64::from(partition.0));
            put_varint(prefix, sequence.0);
        }
        put_varint(prefix, self.operations);
    }

    /// Returns an upper bound on the payload size for any sequence numbers.
    pub(crate) fn payload_bytes_max(&self) -> u64 {
        let partitions = self.partitions.count_ones() as usize;
        (self.bytes.len() + (2 + 2 * partitions) * MAX_VARINT_BYTES) as u64
    }
}

fn check(what: &'static str, size: usize, limit: usize) -> Result<()> {
    if size <= limit {
        Ok(())
    } else {
        Err(Error::TooLarge { what, size: size as u64, limit: limit as u64 })
    }
}

/// The sequence numbers assigned to a batch, one for each partition that it touches.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SequenceNumbers {
    /// Bit `p` stands for partition `p`.
    partitions: u64,
    /// The sequence number of the lowest partition; the others are in `rest`. Most batches touch one partition and so
    /// need no allocation.
    first: u64,
    rest: Vec<u64>,
}

impl SequenceNumbers {
    /// Returns the sequence number assigned in a partition, if the batch touched it.
    #[must_use]
    pub fn get(&self, partition: PartitionId) -> Option<SequenceNumber> {
        let bit = 1_u64.checked_shl(u32::from(partition.0))?;
        if self.partitions & bit == 0 {
            return None;
        }
        match (self.partitions & (bit - 1)).count_ones() as usize {
            0 => Some(SequenceNumber(self.first)),
            before => self.rest.get(before - 1).copied().map(SequenceNumber),
        }
    }

    /// Adds a partition, which must be higher than all earlier ones.
    pub(crate) fn push(&mut self, partition: PartitionId, sequence: u64) {
        if self.partitions == 0 {
            self.first = sequence;
        } else {
            self.rest.push(sequence);
        }
        self.partitions |= 1 << partition.0;
    }

    /// Returns the partitions with their sequence numbers, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (PartitionId, SequenceNumber)> {
        let numbers = std::iter::once(&self.first).chain(&self.rest);
        bits(self.partitions).zip(numbers.map(|number| SequenceNumber(*number)))
    }
}

/// Returns the partitions in a bit set, in ascending order.
fn bits(bits: u64) -> impl Iterator<Item = PartitionId> {
    let mut left = bits;
    std::iter::from_fn(move || {
        let lowest = u8::try_from(left.trailing_zeros()).ok().filter(|_| left != 0)?;
        left &= left - 1;
        Some(PartitionId(lowest))
    })
}

/// Decodes the partitions and their sequence numbers from the start of a payload.
fn decode_numbers(reader: &mut Reader<'_>) -> std::result::Result<SequenceNumbers, DecodeError> {
    let mut numbers = SequenceNumbers::default();
    for _ in 0..reader.varint()? {
        let at = reader.clone();
        let partition = PartitionId(u8::try_from(reader.varint()?).unwrap_or(u8::MAX));
        if partition.slot() >= MAX_PARTITIONS {
            return Err(at.error("partition id above the limit"));
        }
        if numbers.partitions >> partition.0 != 0 {
            return Err(at.error("partitions out of order"));
        }
        numbers.push(partition, reader.varint()?);
    }
    Ok(numbers)
}

/// Splits a payload into its sequence numbers and its operations, which are validated lazily.
pub(crate) fn decode(
    payload: &[u8],
) -> std::result::Result<(SequenceNumbers, Operations<'_>), DecodeError> {
    let mut reader = Reader::new(payload);
    let numbers = decode_numbers(&mut reader)?;
    let left = reader.varint()?;
    Ok((numbers, Operations { reader, left }))
}

/// The maximum number of operations passed to the callback at once.
const CHUNK: usize = 16;

/// A decoder for the operations of a batch.
#[derive(Debug)]
pub(crate) struct Operations<'a> {
    reader: Reader<'a>,
    left: u64,
}

impl<'a> Operations<'a> {
    /// Calls `each` with consecutive operations of one partition and that partition's sequence number, in order.
    ///
    /// # Errors
    /// An error from `each`, or the result of `damaged` for malformed bytes. Earlier chunks have already been
    /// delivered.
    pub(crate) fn for_each_chunk(
        mut self,
        numbers: &SequenceNumbers,
        damaged: impl Fn(Unreadable) -> Error,
        mut each: impl FnMut(PartitionId, SequenceNumber, &[Op<'a>]) -> Result<()>,
    ) -> Result<()> {
        let mut chunk = [Op::Delete { key: &[][..] }; CHUNK];
        let mut filled = 0;
        let mut current = None;
        while self.left > 0 {
            let at = self.reader.clone();
            let (partition, op) = self.take().map_err(&damaged)?;
            let assigned = numbers.get(partition).map(|sequence| (partition, sequence));
            if assigned.is_none() {
                let what = "operation on a partition without a sequence number";
                return Err(damaged(at.error(what).into()));
            }
            if let Some((partition, sequence)) = current
                && filled > 0
                && (assigned != current || filled == CHUNK)
            {
                each(partition, sequence, chunk.get(..filled).unwrap_or_default())?;
                filled = 0;
            }
            current = assigned;
            if let Some(slot) = chunk.get_mut(filled) {
                *slot = op;
                filled += 1;
            }
        }
        if let Some((partition, sequence)) = current {
            each(partition, sequence, chunk.get(..filled).unwrap_or_default())?;
        }
        self.reader.finish_known().map_err(damaged)
    }

    fn take(&mut self) -> std::result::Result<(PartitionId, Op<'a>), Unreadable> {
        self.left -= 1;
        let at = self.reader.clone();
        let kind = self.reader.u8()?;
        let partition = PartitionId(u8::try_from(self.reader.varint()?).unwrap_or(u8::MAX));
        let key = self.reader.length_prefixed()?;
        let value = match kind {
            PUT => self.reader.length_prefixed()?,
            DELETE => &[],
            _ => return Err(Unreadable::newer(at.error("an operation of a new kind"))),
        };
        if key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
            return Err(at.error("key or value exceeds its limit").into());
        }
        let op = if kind == PUT { Op::Put { key, value } } else { Op::Delete { key } };
        Ok((partition, op))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    use std::{assert_matches, path::Path};

    const ONE: PartitionId = PartitionId(1);
    const SIX: PartitionId = PartitionId(6);

    fn numbers(batch: &WriteBatch) -> SequenceNumbers {
        let mut numbers = SequenceNumbers::default();
        batch.partitions().for_each(|p| numbers.push(p, 300 + u64::from(p.0)));
        numbers
    }

    fn payload(batch: &WriteBatch) -> Vec<u8> {
        let mut payload = Vec::new();
        batch.encode_prefix(&numbers(batch), &mut payload);
        payload.extend_from_slice(batch.encoded());
        payload
    }

    type Row = (PartitionId, u64, Vec<u8>, Option<Vec<u8>>);

    /// Decodes all operations with their sequence numbers. The value is `None` for a delete.
    fn rows(payload: &[u8]) -> Result<Vec<Row>> {
        let damaged = |error: Unreadable| Error::unreadable(Path::new("log"), 0, error);
        let (numbers, operations) = decode(payload).map_err(|e| damaged(e.into()))?;
        let mut rows = Vec::new();
        operations.for_each_chunk(&numbers, damaged, |partition, sequence, ops| {
            assert!(!ops.is_empty() && ops.len() <= CHUNK, "{} operations", ops.len());
            rows.extend(ops.iter().map(|op| match op {
                Op::Put { key, value } => {
                    (partition, sequence.0, key.to_vec(), Some(value.to_vec()))
                }
                Op::Delete { key } => (partition, sequence.0, key.to_vec(), None),
            }));
            Ok(())
        })?;
        Ok(rows)
    }

    #[test]
    fn batch_round_trips_with_sequence_numbers() {
        let mut batch = WriteBatch::new();
        batch.put(SIX, b"a", b"1").expect("small");
        batch.delete(ONE, b"").expect("small");
        batch.delete(SIX, b"a").expect("small");
        let bytes = payload(&batch);
        assert_eq!(batch.len(), 3);
        assert_eq!(
            rows(&bytes).expect("intact"),
            [
                (SIX, 306, b"a".to_vec(), Some(b"1".to_vec())),
                (ONE, 301, Vec::new(), None),
                (SIX, 306, b"a".to_vec(), None),
            ]
        );
        assert_eq!(
            bytes,
            [
                2, 1, 0xad, 2, 6, 0xb2, 2, // two partitions with their numbers
                3, 0, 6, 1, b'a', 1, b'1', 1, 1, 0, 1, 6, 1, b'a' // three operations
            ]
        );
        let assigned = numbers(&batch);
        assert_eq!(assigned.get(ONE), Some(SequenceNumber(301)), "the first");
        assert_eq!(assigned.get(SIX), Some(SequenceNumber(306)), "the second");
        for other in [0, 2, 5, 7, 63, 64, 255] {
            assert_eq!(assigned.get(PartitionId(other)), None, "partition {other}");
        }
    }

    #[test]
    fn chunking_preserves_all_operations() {
        for count in [0, 1, CHUNK, CHUNK + 1, 5 * CHUNK - 1] {
            let mut batch = WriteBatch::new();
            let mut expected = Vec::new();
            for n in 0..count {
                let key = (n as u64).to_le_bytes();
                batch.put(ONE, &key, b"v").expect("small");
                expected.push((ONE, 301, key.to_vec(), Some(b"v".to_vec())));
                if n % 7 == 0 {
                    batch.delete(SIX, &key).expect("small");
                    expected.push((SIX, 306, key.to_vec(), None));
                }
            }
            assert_eq!(rows(&payload(&batch)).expect("intact"), expected, "{count} operations");
            let room = batch.payload_bytes_max();
            assert!(payload(&batch).len() as u64 <= room, "at most {room} bytes");
        }
    }

    #[test]
    fn unknown_kind_and_trailing_bytes_are_newer() {
        let mut batch = WriteBatch::new();
        batch.delete(ONE, b"k").expect("small");
        let good = payload(&batch);
        let mut kind = good.clone();
        let at = kind.len() - 4;
        assert_eq!(std::mem::replace(&mut kind[at], 2), DELETE, "kind, partition, length, key");
        for bytes in [kind, [&good[..], &[0]].concat()] {
            let error = rows(&bytes).expect_err("unknown");
            assert!(error.is_newer(), "{error}");
        }
    }

    #[test]
    fn oversized_operation_leaves_batch_unchanged() {
        let mut batch = WriteBatch::new();
        batch.put(ONE, b"k", b"v").expect("small");
        let before = batch.clone();
        let long = vec![0; MAX_VALUE_BYTES + 1];
        assert_matches!(
            batch.put(ONE, &long[..=MAX_KEY_BYTES], b""),
            Err(Error::TooLarge { what: "key", .. })
        );
        assert_matches!(batch.put(ONE, b"", &long), Err(Error::TooLarge { what: "value", .. }));
        assert_matches!(batch.put(PartitionId(64), b"", b""), Err(Error::InvalidArgument(_)));
        assert_eq!(batch, before);
        batch.put(ONE, b"", &long[1..]).expect("at the limit");
        assert_matches!(
            batch.put(ONE, b"", &long[1..]),
            Err(Error::TooLarge { what: "batch", .. })
        );
    }

    #[test]
    fn corrupt_payload_never_panics() {
        let mut batch = WriteBatch::new();
        batch.put(ONE, b"key", b"value").expect("small");
        batch.delete(SIX, b"another").expect("small");
        let good = payload(&batch);
        for len in 0..good.len() {
            assert!(rows(&good[..len]).is_err(), "cut to {len}");
        }
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            // The result may be an error or different content; only the record's checksum detects the latter.
            let _either = rows(&bad).is_ok();
        }
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(0..12_u8, 0..80)) {
            let _either = rows(&bytes).is_ok();
        }
    }
}

//! The description of a copy: stored in a checkpoint's `SNAPSHOT` file, and sent before its tables.
//!
//! ```text
//!  0  8 "LSMSNP\0\1"     8  4 format version     12  4 reserved
//! 16 16 store id        32 16 snapshot id
//! 48  8 length of the items                      56  8 length of the range, 0: the whole store
//! 64    items, as in a manifest's snapshot; range; 16 XXH3-128 of everything before
//! ```

#![deny(clippy::indexing_slicing)]

use std::path::Path;

use lsm_table::checksum;
use lsm_table::coding::{DecodeError, Reader, Unreadable, put_length_prefixed, put_varint};
use lsm_table::error::{Error, Result};
use lsm_table::format_version::Formats;
use lsm_table::types::{KeyRange, PartitionId, SequenceNumber};

use crate::manifest::edit;
use crate::manifest::state::ManifestState;

const MAGIC: [u8; 8] = *b"LSMSNP\0\x01";
const DIGEST_BYTES: usize = 16;

/// One table of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SnapshotTable {
    /// Unique ID of the table. Tables with the same uid are identical, even across stores.
    pub uid: u128,
    /// Length of the file in bytes.
    pub len: u64,
    /// XXH3-128 of the file.
    pub digest: u128,
    /// Partition of the table.
    pub partition: PartitionId,
    /// Level of the table, or [`LEVELS`](crate::LEVELS) for a blob file.
    pub level: usize,
    /// Smallest user key.
    pub smallest: Vec<u8>,
    /// Largest user key.
    pub largest: Vec<u8>,
    /// Smallest sequence number.
    pub min_sequence: SequenceNumber,
    /// Largest sequence number.
    pub max_sequence: SequenceNumber,
    /// Number of entries, counting every version and delete.
    pub entries: u64,
}

/// The key range held by an export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExportedRange {
    pub(crate) range: KeyRange,
    /// The sequence number up to which the export is complete.
    pub(crate) sequence: u64,
}

/// The metadata of a checkpoint or export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Description {
    /// The format version. No table of the copy has a higher one.
    pub(crate) formats: Formats,
    pub(crate) store_id: u128,
    pub(crate) snapshot_id: u128,
    pub(crate) state: ManifestState,
    pub(crate) exported: Option<ExportedRange>,
}

impl Description {
    /// Returns the key range and sequence number of an export, or `None` for a copy of the whole store.
    pub(crate) fn exported_range(&self) -> Option<(&KeyRange, SequenceNumber)> {
        let exported = self.exported.as_ref()?;
        Some((&exported.range, SequenceNumber(exported.sequence)))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let items = edit::encode(&self.state.snapshot());
        let range = self.exported.as_ref().map(encode_range).unwrap_or_default();
        let mut buf = MAGIC.to_vec();
        buf.extend_from_slice(&self.formats.number().to_le_bytes());
        buf.extend_from_slice(&[0; 4]);
        buf.extend_from_slice(&self.store_id.to_le_bytes());
        buf.extend_from_slice(&self.snapshot_id.to_le_bytes());
        buf.extend_from_slice(&(items.len() as u64).to_le_bytes());
        buf.extend_from_slice(&(range.len() as u64).to_le_bytes());
        buf.extend_from_slice(&items);
        buf.extend_from_slice(&range);
        let digest = checksum::digest(&buf);
        buf.extend_from_slice(&digest.to_le_bytes());
        buf
    }

    /// Decodes a description. `path` is only used in errors.
    ///
    /// # Errors
    /// `Corruption`, `UnknownVersion`, `UnknownFeature`.
    pub(crate) fn decode(bytes: &[u8], path: &Path) -> Result<Self> {
        let decode = |e: DecodeError| Error::decode(path, 0, e);
        let corrupt =
            |offset: usize, detail: String| Error::corruption(path, offset as u64, detail);
        let Some((summed, digest)) = bytes.split_last_chunk::<DIGEST_BYTES>() else {
            return Err(corrupt(bytes.len(), "ends inside its digest".to_owned()));
        };
        let mut reader = Reader::new(summed);
        if reader.array().map_err(decode)? != MAGIC {
            return Err(corrupt(
                0,
                "not the description of a snapshot: magic bytes missing".to_owned(),
            ));
        }
        let version = reader.u32().map_err(decode)?;
        if u128::from_le_bytes(*digest) != checksum::digest(summed) {
            return Err(corrupt(summed.len(), "digest mismatch".to_owned()));
        }
        let formats = Formats::read(path, version)?;
        let reserved = reader.u32().map_err(decode)?;
        if reserved != 0 {
            return Err(Error::unknown_feature(path, 12, "reserved bytes in use"));
        }
        let store_id = reader.u128().map_err(decode)?;
        let snapshot_id = reader.u128().map_err(decode)?;
        let items_len = reader.u64().map_err(decode)?;
        let range_len = reader.u64().map_err(decode)?;
        let rest = reader.remaining() as u64;
        if items_len.checked_add(range_len) != Some(rest) {
            return Err(corrupt(48, "the parts do not add up to the length".to_owned()));
        }
        let at = reader.position();
        let body = summed.get(at..).unwrap_or_default();
        let items_len = usize::try_from(items_len).unwrap_or(body.len()).min(body.len());
        let (items, range) = body.split_at(items_len);
        let items = edit::decode(items).map_err(|e| Error::unreadable(path, at as u64, e))?;
        let mut state = ManifestState::empty();
        state.apply(&items).map_err(|detail| corrupt(at, detail))?;
        let exported = match range {
            [] => None,
            range => Some(
                decode_range(range)
                    .map_err(|e| Error::unreadable(path, (at + items_len) as u64, e))?,
            ),
        };
        Ok(Self { formats, store_id, snapshot_id, state, exported })
    }

    pub(crate) fn tables(&self) -> Vec<SnapshotTable> {
        let table = |placed: &edit::PlacedTable| SnapshotTable {
            uid: placed.meta.uid,
            len: placed.meta.len,
            digest: placed.meta.digest,
            partition: PartitionId(placed.meta.partition),
            level: placed.level,
            smallest: placed.meta.smallest.user_key.clone(),
            largest: placed.meta.largest.user_key.clone(),
            min_sequence: SequenceNumber(placed.meta.min_sequence),
            max_sequence: SequenceNumber(placed.meta.max_sequence),
            entries: placed.meta.entries,
        };
        self.state.tables.values().map(table).collect()
    }
}

fn encode_range(exported: &ExportedRange) -> Vec<u8> {
    let mut buf = Vec::new();
    put_varint(&mut buf, u64::from(exported.range.partition.0));
    put_varint(&mut buf, exported.sequence);
    put_length_prefixed(&mut buf, &exported.range.start);
    put_varint(&mut buf, u64::from(exported.range.end.is_some()));
    put_length_prefixed(&mut buf, exported.range.end.as_deref().unwrap_or_default());
    buf
}

fn decode_range(bytes: &[u8]) -> std::result::Result<ExportedRange, Unreadable> {
    let mut reader = Reader::new(bytes);
    let partition = reader.varint()?;
    let Ok(partition) = u8::try_from(partition) else {
        return Err(reader.error("partition above 255").into());
    };
    let sequence = reader.varint()?;
    let start = reader.length_prefixed()?.to_vec();
    let has_end = reader.varint()?;
    let end = reader.length_prefixed()?.to_vec();
    let end = match (has_end, end.is_empty()) {
        (0, true) => None,
        (1, _) => Some(end),
        _ => return Err(reader.error("range with a contradictory end").into()),
    };
    reader.finish_known()?;
    Ok(ExportedRange {
        range: KeyRange { partition: PartitionId(partition), start, end },
        sequence,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use lsm_table::types::{FileNumber, Position};

    use super::*;
    use crate::manifest::edit::Item;
    use crate::manifest::edit::tests::sample_table;
    use crate::options::{Keep, PartitionOptions};

    fn sample(exported: Option<ExportedRange>) -> Description {
        let partition = |name: &str| PartitionOptions { name: name.to_owned(), keep: Keep::All };
        let mut state = ManifestState::create(&[partition("data"), partition("meta")]);
        let flushed = Item::Flushed {
            position: Position { index: 9, term: 2, extra: vec![1] },
            sequences: vec![(0, 4), (1, 9)],
        };
        let table = Item::AddTable(Box::new(sample_table(5)));
        let items = [
            Item::NextFile(FileNumber(64)),
            table,
            flushed,
            Item::Adopted { id: 0xabc, fresh: true },
        ];
        state.apply(&items).expect("applies");
        let formats = Formats::OLDEST;
        Description { formats, store_id: 0x77, snapshot_id: 0xabc, state, exported }
    }

    fn range(end: Option<&[u8]>) -> ExportedRange {
        let (start, end) = (b"k".to_vec(), end.map(<[u8]>::to_vec));
        ExportedRange { range: KeyRange { partition: PartitionId(1), start, end }, sequence: 300 }
    }

    #[test]
    fn round_trips_and_detects_corruption() {
        let path = Path::new("SNAPSHOT");
        for exported in [None, Some(range(None)), Some(range(Some(b""))), Some(range(Some(b"m")))] {
            let description = sample(exported);
            let good = description.encode();
            assert_eq!(Description::decode(&good, path).expect("decodes"), description);
            for bit in 0..good.len() * 8 {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                let error = Description::decode(&bad, path).expect_err("flipped bit");
                assert_matches!(error, Error::Corruption { .. }, "bit {bit}: {error}");
            }
            for len in 0..good.len() {
                assert!(Description::decode(&good[..len], path).is_err(), "cut to {len}");
            }
        }
    }

    #[test]
    fn encoding_matches_the_format() {
        let bytes = sample(Some(range(Some(b"m")))).encode();
        assert_eq!(&bytes[..16], b"LSMSNP\0\x01\x01\0\0\0\0\0\0\0", "magic and version");
        assert_eq!(&bytes[16..48], [&[0x77; 1][..], &[0; 15], &[0xbc, 0x0a], &[0; 14]].concat());
        let items = usize::from(bytes[48]) + 256 * usize::from(bytes[49]);
        assert_eq!(bytes[56], 8, "length of the range");
        let range = &bytes[64 + items..bytes.len() - 16];
        assert_eq!(range, [1, 0xAC, 0x02, 1, b'k', 1, 1, b'm'], "partition, sequence, start, end");
        let digest = checksum::digest(&bytes[..bytes.len() - 16]).to_le_bytes();
        assert_eq!(&bytes[bytes.len() - 16..], digest, "digest of everything before");
    }

    #[test]
    fn rejects_newer_version() {
        let decode = |at: usize| {
            let mut next = sample(None).encode();
            next[at] = 4;
            let summed = next.len() - 16;
            let digest = checksum::digest(&next[..summed]).to_le_bytes();
            next[summed..].copy_from_slice(&digest);
            Description::decode(&next, Path::new("SNAPSHOT")).expect_err("next version")
        };
        let error = decode(8);
        assert_matches!(error, Error::UnknownVersion { found: 4, supported: 3, .. }, "{error}");
        let error = decode(12);
        assert_matches!(error, Error::UnknownFeature { offset: 12, .. }, "{error}");
    }
}

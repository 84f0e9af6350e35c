//! Manifest edits: lists of items in tag-length-value encoding.
//!
//! Tags below 128 are mandatory; unknown higher ones are skipped. Numbers are varints. Tags are stored on disk and
//! never change; tag 5 and the drop form of tag 8 are reserved. Items are checksummed, so an unknown tag, value or
//! field must come from a newer build.

#![deny(clippy::indexing_slicing)]

use lsm_table::coding::{DecodeError, Reader, Unreadable, put_length_prefixed, put_varint};
use lsm_table::internal_key::InternalKey;
use lsm_table::sstable::blob::{BlobUses, Role};
use lsm_table::sstable::properties::{put_internal_key, read_internal_key};
use lsm_table::sstable::{QUANTILES, TableMeta};
use lsm_table::types::{FileNumber, MAX_EXTRA_BYTES, Position};

use crate::options::{BLOB_LEVEL, Keep, Separation};

const TAG_ADD_TABLE: u64 = 1;
const TAG_DELETE_TABLE: u64 = 2;
const TAG_FLUSHED: u64 = 3;
const TAG_MIN_WAL_SEGMENT: u64 = 4;
const TAG_NEXT_FILE: u64 = 6;
const TAG_FLOOR: u64 = 7;
const TAG_PARTITION: u64 = 8;
const TAG_DAMAGED: u64 = 9;
const TAG_ADOPTED: u64 = 10;
/// Like `TAG_ADD_TABLE`, followed by the role and the blob files in use; since version 2.
const TAG_ADD_TABLE_WITH_BLOBS: u64 = 11;
/// Since version 2.
const TAG_SEPARATION: u64 = 12;
const FIRST_SKIPPABLE_TAG: u64 = 128;
const TAG_KEPT_DELETES: u64 = 129;
const TAG_CONVERSION_LIMIT: u64 = 130;

/// A table and its position in the tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PlacedTable {
    /// [`BLOB_LEVEL`] for a blob file.
    pub(crate) level: usize,
    /// The age of the run within level 0; larger is newer. Stored but meaningless in other levels.
    pub(crate) l0_epoch: u64,
    pub(crate) meta: TableMeta,
}

impl PlacedTable {
    /// Places an output of a job that writes to `level`.
    pub(crate) fn output(level: usize, l0_epoch: u64, meta: TableMeta) -> Self {
        match meta.role {
            Role::Blob => Self { level: BLOB_LEVEL, l0_epoch: 0, meta },
            Role::Plain | Role::Separated => Self { level, l0_epoch, meta },
        }
    }
}

/// One change within an edit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Item {
    AddTable(Box<PlacedTable>),
    DeleteTable {
        partition: u8,
        level: usize,
        number: FileNumber,
    },
    /// The tables hold all writes up to this position and, for each partition, this sequence number.
    Flushed {
        position: Position,
        sequences: Vec<(u8, u64)>,
    },
    /// Segments of the write-ahead log below this number are not needed.
    MinWalSegment(u64),
    /// File numbers below this one may be in use; all others are unused.
    NextFile(FileNumber),
    Floor {
        partition: u8,
        sequence: u64,
    },
    /// The deletes with this sequence number are kept for as long as it is the floor.
    ///
    /// Older builds skip the item and may drop those deletes. That is safe because their first edit starts a new
    /// manifest, which no longer has the item.
    KeptDeletes {
        partition: u8,
        sequence: u64,
    },
    Partition {
        id: u8,
        name: String,
        keep: Keep,
    },
    /// The table's data for this inclusive range of user keys is corrupt.
    Damaged {
        number: FileNumber,
        smallest: Vec<u8>,
        largest: Vec<u8>,
    },
    /// The store originates from the snapshot with this id.
    Adopted {
        id: u128,
        /// Set until the snapshot is first opened as a store with a log, so that a missing log is not an error.
        fresh: bool,
    },
    /// New tables keep their large values in blob files.
    Separation(Separation),
    /// The size beyond which converting tables must not grow the store; `u64::MAX` for none. Older builds skip the item.
    ConversionLimit(u64),
}

const KEEP_ALL: u64 = 0;
const KEEP_NEWEST: u64 = 1;

impl Item {
    /// Appends the item to `buf`.
    pub(crate) fn encode(&self, buf: &mut Vec<u8>) {
        let mut body = Vec::new();
        let b = &mut body;
        let tag = match self {
            Self::AddTable(table) if table.meta.involves_blobs() => {
                encode_table(table, b);
                put_varint(b, table.meta.role as u64);
                table.meta.blob_uses.put(b);
                TAG_ADD_TABLE_WITH_BLOBS
            }
            Self::AddTable(table) => {
                encode_table(table, b);
                TAG_ADD_TABLE
            }
            Self::DeleteTable { partition, level, number } => {
                put_varint(b, u64::from(*partition));
                put_varint(b, *level as u64);
                put_varint(b, number.0);
                TAG_DELETE_TABLE
            }
            Self::Flushed { position, sequences } => {
                put_varint(b, position.index);
                put_varint(b, position.term);
                put_length_prefixed(b, &position.extra);
                put_varint(b, sequences.len() as u64);
                for (partition, sequence) in sequences {
                    put_varint(b, u64::from(*partition));
                    put_varint(b, *sequence);
                }
                TAG_FLUSHED
            }
            Self::MinWalSegment(segment) => {
                put_varint(b, *segment);
                TAG_MIN_WAL_SEGMENT
            }
            Self::NextFile(number) => {
                put_varint(b, number.0);
                TAG_NEXT_FILE
            }
            Self::Floor { partition, sequence } => {
                put_varint(b, u64::from(*partition));
                put_varint(b, *sequence);
                TAG_FLOOR
            }
            Self::KeptDeletes { partition, sequence } => {
                put_varint(b, u64::from(*partition));
                put_varint(b, *sequence);
                TAG_KEPT_DELETES
            }
            Self::Partition { id, name, keep } => {
                put_varint(b, u64::from(*id));
                put_length_prefixed(b, name.as_bytes());
                put_varint(
                    b,
                    match keep {
                        Keep::All => KEEP_ALL,
                        Keep::NewestOnly => KEEP_NEWEST,
                    },
                );
                TAG_PARTITION
            }
            Self::Damaged { number, smallest, largest } => {
                put_varint(b, number.0);
                put_length_prefixed(b, smallest);
                put_length_prefixed(b, largest);
                TAG_DAMAGED
            }
            Self::Adopted { id, fresh } => {
                b.extend_from_slice(&id.to_le_bytes());
                put_varint(b, u64::from(*fresh));
                TAG_ADOPTED
            }
            Self::Separation(separation) => {
                put_varint(b, separation.min_value_bytes as u64);
                put_varint(b, separation.head_bytes as u64);
                TAG_SEPARATION
            }
            Self::ConversionLimit(bytes) => {
                put_varint(b, *bytes);
                TAG_CONVERSION_LIMIT
            }
        };
        put_varint(buf, tag);
        put_length_prefixed(buf, &body);
    }
}

/// Encodes the items of one edit.
pub(crate) fn encode(items: &[Item]) -> Vec<u8> {
    let mut buf = Vec::new();
    for item in items {
        item.encode(&mut buf);
    }
    buf
}

/// Decodes an edit, skipping unknown optional items.
pub(crate) fn decode(payload: &[u8]) -> Result<Vec<Item>, Unreadable> {
    let mut reader = Reader::new(payload);
    let mut items = Vec::new();
    while !reader.is_empty() {
        let at = reader.position() as u64;
        let tag = reader.varint()?;
        let mut body = Reader::new(reader.length_prefixed()?);
        if tag >= FIRST_SKIPPABLE_TAG && !matches!(tag, TAG_KEPT_DELETES | TAG_CONVERSION_LIMIT) {
            continue;
        }
        let item = decode_item(tag, &mut body).and_then(|item| body.finish_known().map(|()| item));
        items.push(item.map_err(|e| e.at(at))?);
    }
    Ok(items)
}

fn decode_item(tag: u64, b: &mut Reader<'_>) -> Result<Item, Unreadable> {
    let unknown = |b: &Reader<'_>, what| Err(Unreadable::newer(b.error(what)));
    Ok(match tag {
        TAG_ADD_TABLE => Item::AddTable(Box::new(decode_table(b)?)),
        TAG_ADD_TABLE_WITH_BLOBS => {
            let mut table = decode_table(b)?;
            table.meta.role = Role::read(b)?;
            table.meta.blob_uses = BlobUses::read(b)?;
            Item::AddTable(Box::new(table))
        }
        TAG_SEPARATION => {
            let mut length = || b.varint().map(|n| usize::try_from(n).unwrap_or(usize::MAX));
            let separation = Separation::new(length()?, length()?);
            if separation.problem().is_some() {
                return unknown(b, "a separation with new limits");
            }
            Item::Separation(separation)
        }
        TAG_DELETE_TABLE => Item::DeleteTable {
            partition: read_u8(b)?,
            level: read_level(b)?,
            number: FileNumber(b.varint()?),
        },
        TAG_FLUSHED => {
            let index = b.varint()?;
            let term = b.varint()?;
            let extra = b.length_prefixed()?;
            if extra.len() > MAX_EXTRA_BYTES {
                return unknown(b, "a position with more than 256 bytes of its own");
            }
            let count = b.length()?;
            let mut sequences = Vec::new();
            for _ in 0..count {
                sequences.push((read_u8(b)?, b.varint()?));
            }
            Item::Flushed { position: Position { index, term, extra: extra.to_vec() }, sequences }
        }
        TAG_MIN_WAL_SEGMENT => Item::MinWalSegment(b.varint()?),
        TAG_NEXT_FILE => Item::NextFile(FileNumber(b.varint()?)),
        TAG_FLOOR => Item::Floor { partition: read_u8(b)?, sequence: b.varint()? },
        TAG_KEPT_DELETES => Item::KeptDeletes { partition: read_u8(b)?, sequence: b.varint()? },
        TAG_CONVERSION_LIMIT => Item::ConversionLimit(b.varint()?),
        TAG_PARTITION => {
            let id = read_u8(b)?;
            let Ok(name) = std::str::from_utf8(b.length_prefixed()?) else {
                return Err(b.error("partition name is not UTF-8").into());
            };
            let keep = match b.varint()? {
                KEEP_ALL => Keep::All,
                KEEP_NEWEST => Keep::NewestOnly,
                _ => return unknown(b, "a partition with a new retention"),
            };
            Item::Partition { id, name: name.to_owned(), keep }
        }
        TAG_DAMAGED => Item::Damaged {
            number: FileNumber(b.varint()?),
            smallest: b.length_prefixed()?.to_vec(),
            largest: b.length_prefixed()?.to_vec(),
        },
        TAG_ADOPTED => {
            let id = b.u128()?;
            match b.varint()? {
                fresh @ (0 | 1) => Item::Adopted { id, fresh: fresh == 1 },
                _ => return unknown(b, "a copy in a new state"),
            }
        }
        _ => return unknown(b, "an item of a new kind"),
    })
}

fn read_u8(b: &mut Reader<'_>) -> Result<u8, DecodeError> {
    let value = b.varint()?;
    u8::try_from(value).map_err(|_overflow| b.error("partition above 255"))
}

fn read_level(b: &mut Reader<'_>) -> Result<usize, Unreadable> {
    match usize::try_from(b.varint()?) {
        Ok(level) if level <= BLOB_LEVEL => Ok(level),
        Ok(_) | Err(_) => Err(Unreadable::newer(b.error("a level below the last one"))),
    }
}

fn encode_table(table: &PlacedTable, b: &mut Vec<u8>) {
    let meta = &table.meta;
    put_varint(b, u64::from(meta.partition));
    put_varint(b, table.level as u64);
    put_varint(b, table.l0_epoch);
    put_varint(b, meta.number.0);
    b.extend_from_slice(&meta.uid.to_le_bytes());
    put_varint(b, meta.len);
    b.extend_from_slice(&meta.digest.to_le_bytes());
    put_internal_key(b, &meta.smallest);
    put_internal_key(b, &meta.largest);
    put_varint(b, meta.min_sequence);
    put_varint(b, meta.max_sequence);
    put_varint(b, meta.entries);
    put_varint(b, meta.deletes);
    put_varint(b, meta.superseded);
    meta.superseded_at.iter().for_each(|at| put_varint(b, *at));
    b.extend_from_slice(&meta.kv_digest.to_le_bytes());
}

fn decode_table(b: &mut Reader<'_>) -> Result<PlacedTable, Unreadable> {
    let partition = read_u8(b)?;
    let level = read_level(b)?;
    let l0_epoch = b.varint()?;
    let number = FileNumber(b.varint()?);
    let uid = b.u128()?;
    let len = b.varint()?;
    let digest = b.u128()?;
    let smallest: InternalKey = read_internal_key(b)?;
    let largest = read_internal_key(b)?;
    let min_sequence = b.varint()?;
    let max_sequence = b.varint()?;
    let entries = b.varint()?;
    let deletes = b.varint()?;
    let superseded = b.varint()?;
    let mut superseded_at = [0; QUANTILES];
    for at in &mut superseded_at {
        *at = b.varint()?;
    }
    let kv_digest = b.u64()?;
    let meta = TableMeta {
        partition,
        number,
        uid,
        len,
        digest,
        smallest,
        largest,
        min_sequence,
        max_sequence,
        entries,
        deletes,
        superseded,
        superseded_at,
        kv_digest,
        role: Role::Plain,
        blob_uses: BlobUses::NONE,
    };
    Ok(PlacedTable { level, l0_epoch, meta })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample_table(number: u64) -> PlacedTable {
        PlacedTable {
            level: 3,
            l0_epoch: 9,
            meta: TableMeta {
                partition: 1,
                number: FileNumber(number),
                uid: 0xfeed,
                len: 4096,
                digest: 0xbeef,
                smallest: InternalKey { user_key: b"a".to_vec(), sequence: 7 },
                largest: InternalKey { user_key: b"z".to_vec(), sequence: 2 },
                min_sequence: 2,
                max_sequence: 7,
                entries: 3,
                deletes: 1,
                superseded: 1,
                superseded_at: [7; QUANTILES],
                kv_digest: 0xabcd,
                role: Role::Plain,
                blob_uses: BlobUses::NONE,
            },
        }
    }

    fn all_items() -> Vec<Item> {
        let mut referring = sample_table(78);
        let block = lsm_table::sstable::format::Handle { offset: 0, len: 900 };
        let reference =
            lsm_table::sstable::blob::Reference { blob: 5, block, value_len: 2000, head: b"" };
        referring.meta.role = Role::Separated;
        referring.meta.blob_uses.add(&reference);
        vec![
            Item::AddTable(Box::new(referring)),
            Item::Separation(Separation::new(1024, 41)),
            Item::AddTable(Box::new(sample_table(77))),
            Item::DeleteTable { partition: 1, level: 0, number: FileNumber(5) },
            Item::Flushed {
                position: Position { index: 100, term: 3, extra: b"x".to_vec() },
                sequences: vec![(0, 50), (1, 100)],
            },
            Item::MinWalSegment(4),
            Item::NextFile(FileNumber(128)),
            Item::Floor { partition: 0, sequence: 40 },
            Item::Partition { id: 1, name: "meta".to_owned(), keep: Keep::NewestOnly },
            Item::Damaged {
                number: FileNumber(77),
                smallest: Vec::new(),
                largest: b"\xff".to_vec(),
            },
            Item::Adopted { id: 1 << 100, fresh: true },
        ]
    }

    #[test]
    fn items_round_trip() {
        assert_eq!(decode(&encode(&all_items())).expect("decodes"), all_items(), "round trip");
    }

    #[test]
    fn damaged_and_adopted_match_golden_bytes() {
        let item = Item::Damaged {
            number: FileNumber(300),
            smallest: b"a".to_vec(),
            largest: b"bc".to_vec(),
        };
        let expected = [9, 7, 0xAC, 0x02, 1, b'a', 2, b'b', b'c'];
        assert_eq!(encode(&[item]), expected, "tag, length, number, bounds");
        let bytes = [10, 17, 0xAB, 0xCD, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
        let item = Item::Adopted { id: 0xCDAB, fresh: true };
        assert_eq!(encode(&[item]), bytes, "tag, length, id, fresh");
    }

    #[test]
    fn unknown_items_are_skipped_unless_mandatory() {
        let mut bytes = encode(&all_items());
        put_varint(&mut bytes, 200);
        put_length_prefixed(&mut bytes, b"from the future");
        assert_eq!(decode(&bytes).expect("decodes"), all_items(), "tag 200 skipped");
        put_varint(&mut bytes, 99);
        put_length_prefixed(&mut bytes, b"");
        assert!(decode(&bytes).is_err_and(|e| e.is_newer), "tag 99 is mandatory");
    }

    #[test]
    fn unknown_fields_are_newer_and_short_ones_corrupt() {
        // Tag, length, then the fields of the item.
        let cases: [(&[u8], bool); 6] = [
            (&[4, 2, 7, 1], true),
            (&[8, 3, 0, 0, 2], true),
            (&[2, 3, 0, 8, 1], true),
            (&[4, 0], false),
            (&[8, 3, 0, 1, 0xFF], false),
            (&[4, 1, 0x80], false),
        ];
        for (bytes, is_newer) in cases {
            let error = decode(bytes).expect_err("unreadable");
            assert_eq!(error.is_newer, is_newer, "{bytes:?}: {error:?}");
        }
    }

    #[test]
    fn truncated_edits_are_errors() {
        let bytes = encode(&all_items());
        let whole = (0..bytes.len()).filter(|len| decode(&bytes[..*len]).is_ok()).count();
        // A cut between items decodes; the record's checksum detects it.
        assert_eq!(whole, all_items().len(), "only cuts between items decode");
    }
}

//! The payloads of the log's records. The journal frames and checksums them.
//!
//! ```text
//! writes      format u8 = 1 | flags u8 (1 ballot, 2 truncation) | [ballot] | [truncate from u64] |
//!             commit hint u64 | entries (raft_core::codec) to the end
//! install     format u8 = 2 | 1 u8 | flags u8 (1 ballot) | [ballot] | position |
//!             index u64 | membership (raft_core::codec) to the end
//! quarantine  format u8 = 2 | 2 u8 | quarantine
//! head        format u8 = 1 | ballot | base position | last position | commit hint u64 |
//!             count u32 | (position of the first entry of a term)… |
//!             count u32 | (index u64 | length u32 | membership (raft_core::codec))…
//!             in quarantine: format u8 = 2 | the same fields | quarantine
//! ballot      term u64 | voted for u64 (0: no vote)
//! position    term u64 | index u64
//! quarantine  0 u8: none · 1 u8 | index u64: until the log reaches that index again ·
//!             2 u8 | term u64: until an entry of a later term is committed
//! ```
//!
//! Integers are little-endian. A writes, install or quarantine record is one durable unit of the core, and takes effect
//! atomically, in field order. A writes unit above [`RECORD_BYTES_MAX`] is split into several records, each a valid
//! shorter unit. An install record empties the log and moves its base to the snapshot's position. A head record starts
//! every segment and summarizes all earlier records.
//!
//! Format 2 is used only for records that format 1 cannot express, so a log without them stays readable by programs
//! that only know format 1.
//!
//! The journal's checksum proves that a record is intact. An unknown format, kind, flag or field therefore indicates a
//! newer release, never corruption.

use std::{path::Path, sync::Arc};

use bytes::{Buf as _, BufMut as _, Bytes};
use lsm_store::Error;
use raft_core::{Ballot, Entry, LogIndex, LogPos, NodeId, Quarantine, SnapshotMeta, Term, codec};

use crate::log_state::LogState;

/// The newest record format that this release supports.
pub const RECORD_FORMAT: u8 = 2;

/// The original record format.
const FIRST_FORMAT: u8 = 1;

/// Units are split so that a record's entries stay below this, except for a single larger entry.
pub(super) const RECORD_BYTES_MAX: usize = 8 << 20;

const HAS_BALLOT: u8 = 1;
const HAS_TRUNCATION: u8 = 2;

const INSTALL: u8 = 1;
const QUARANTINE: u8 = 2;

/// A decoded durable unit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Unit {
    /// A ballot, a truncation and entries.
    Write(Write),
    /// A snapshot replaces the log.
    Install {
        /// The new ballot, if it changed. It takes effect first.
        ballot: Option<Ballot>,
        /// The snapshot that becomes the log's base.
        meta: SnapshotMeta,
    },
    /// The node enters or leaves quarantine.
    Quarantine(Option<Quarantine>),
}

/// The payload of [`Unit::Write`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Write {
    pub(super) ballot: Option<Ballot>,
    pub(super) truncate_from: Option<LogIndex>,
    pub(super) entries: Vec<Entry>,
    pub(super) commit_hint: LogIndex,
}

/// An error in decoding a record.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum RecordError {
    /// The record has a newer format.
    #[error(
        "a log record of format {found}, this program reads up to {RECORD_FORMAT}: start the newer program"
    )]
    UnknownVersion {
        /// The record's format.
        found: u8,
    },
    /// A newer release extended a known format.
    #[error("a log record with another {field}")]
    Unknown {
        /// The unknown element.
        field: &'static str,
    },
    /// A field is malformed.
    #[error("a malformed {field} in a log record")]
    Malformed {
        /// The name of the field.
        field: &'static str,
    },
    /// The entries are malformed.
    #[error("malformed entries in a log record: {0}")]
    Entries(codec::DecodeError),
}

impl RecordError {
    /// Returns whether the record was written by a newer release rather than damaged.
    pub(super) const fn is_newer(&self) -> bool {
        matches!(self, Self::UnknownVersion { .. } | Self::Unknown { .. })
    }

    /// Converts this into an engine error for the record at `offset` in `file`.
    pub(super) fn at(&self, file: &Path, offset: u64) -> Error {
        match self {
            Self::UnknownVersion { found } => Error::UnknownVersion {
                file: file.to_owned(),
                found: u32::from(*found),
                supported: u32::from(RECORD_FORMAT),
            },
            Self::Unknown { .. } => Error::unknown_feature(file, offset, self.to_string()),
            Self::Malformed { .. } | Self::Entries(_) => {
                Error::corruption(file, offset, self.to_string())
            }
        }
    }
}

impl From<codec::DecodeError> for RecordError {
    fn from(error: codec::DecodeError) -> Self {
        if error.is_newer() {
            return Self::Unknown { field: "form of entries or memberships" };
        }
        Self::Entries(error)
    }
}

/// Replaces the contents of `out` with a writes record.
pub(super) fn encode_write_into(
    ballot: Option<Ballot>,
    truncate_from: Option<LogIndex>,
    commit_hint: LogIndex,
    entries: &[Entry],
    out: &mut Vec<u8>,
) {
    out.clear();
    out.put_u8(FIRST_FORMAT);
    let mut flags = 0;
    flags |= if ballot.is_some() { HAS_BALLOT } else { 0 };
    flags |= if truncate_from.is_some() { HAS_TRUNCATION } else { 0 };
    out.put_u8(flags);
    if let Some(ballot) = ballot {
        put_ballot(ballot, out);
    }
    if let Some(from) = truncate_from {
        out.put_u64_le(from.0);
    }
    out.put_u64_le(commit_hint.0);
    codec::encode_entries_into(entries, out);
}

/// Replaces the contents of `out` with an install record.
pub(super) fn encode_install_into(ballot: Option<Ballot>, meta: &SnapshotMeta, out: &mut Vec<u8>) {
    out.clear();
    out.put_slice(&[RECORD_FORMAT, INSTALL, if ballot.is_some() { HAS_BALLOT } else { 0 }]);
    if let Some(ballot) = ballot {
        put_ballot(ballot, out);
    }
    put_pos(meta.pos, out);
    out.put_u64_le(meta.membership_at.0);
    codec::encode_membership_into(&meta.membership, out);
}

/// Replaces the contents of `out` with a quarantine record.
pub(super) fn encode_quarantine_into(quarantine: Option<Quarantine>, out: &mut Vec<u8>) {
    out.clear();
    out.put_slice(&[RECORD_FORMAT, QUARANTINE]);
    put_quarantine(quarantine, out);
}

/// Decodes a durable unit. The entry bodies share the memory of `input`.
pub(super) fn decode_unit(mut input: Bytes) -> Result<Unit, RecordError> {
    let input = &mut input;
    if get_format(input)? == FIRST_FORMAT {
        return decode_write(input).map(Unit::Write);
    }
    match get_u8(input, "kind of unit")? {
        INSTALL => {
            let ballot = match get_u8(input, "flags")? {
                0 => None,
                HAS_BALLOT => Some(get_ballot(input)?),
                _ => return Err(RecordError::Unknown { field: "flag" }),
            };
            let pos = get_pos(input, "position of a snapshot")?;
            let membership_at = LogIndex(get_u64(input, "index of a membership")?);
            let membership = Arc::new(codec::decode_membership(input.split_off(0))?);
            Ok(Unit::Install { ballot, meta: SnapshotMeta { pos, membership, membership_at } })
        }
        QUARANTINE => {
            let quarantine = get_quarantine(input)?;
            check_end(input)?;
            Ok(Unit::Quarantine(quarantine))
        }
        _ => Err(RecordError::Unknown { field: "kind of unit" }),
    }
}

fn decode_write(input: &mut Bytes) -> Result<Write, RecordError> {
    let flags = get_u8(input, "flags")?;
    if flags & !(HAS_BALLOT | HAS_TRUNCATION) != 0 {
        return Err(RecordError::Unknown { field: "flag" });
    }
    let ballot = match flags & HAS_BALLOT {
        0 => None,
        _ => Some(get_ballot(input)?),
    };
    let truncate_from = match flags & HAS_TRUNCATION {
        0 => None,
        _ => Some(LogIndex(get_u64(input, "truncation")?)),
    };
    let commit_hint = LogIndex(get_u64(input, "commit hint")?);
    let entries = codec::decode_entries(input.split_off(0))?;
    Ok(Write { ballot, truncate_from, entries, commit_hint })
}

/// Appends a head record to `out`.
pub(super) fn encode_head_into(state: &LogState, out: &mut Vec<u8>) {
    out.put_u8(if state.quarantine.is_some() { RECORD_FORMAT } else { FIRST_FORMAT });
    put_ballot(state.ballot, out);
    put_pos(state.base, out);
    put_pos(state.last, out);
    out.put_u64_le(state.commit_hint.0);
    put_len(state.terms.len(), out);
    for run in &state.terms {
        put_pos(*run, out);
    }
    put_len(state.memberships.len(), out);
    for (index, membership) in &state.memberships {
        out.put_u64_le(index.0);
        let mut bytes = Vec::new();
        codec::encode_membership_into(membership, &mut bytes);
        put_len(bytes.len(), out);
        out.put_slice(&bytes);
    }
    if state.quarantine.is_some() {
        put_quarantine(state.quarantine, out);
    }
}

/// Reads a head record.
pub(super) fn decode_head(mut input: Bytes) -> Result<LogState, RecordError> {
    let input = &mut input;
    let format = get_format(input)?;
    let ballot = get_ballot(input)?;
    let base = get_pos(input, "base")?;
    let last = get_pos(input, "last position")?;
    let commit_hint = LogIndex(get_u64(input, "commit hint")?);
    let mut terms = Vec::new();
    for _ in 0..get_u32(input, "number of terms")? {
        terms.push(get_pos(input, "first position of a term")?);
    }
    let mut memberships = Vec::new();
    for _ in 0..get_u32(input, "number of memberships")? {
        let index = LogIndex(get_u64(input, "index of a membership")?);
        let len = get_u32(input, "length of a membership")? as usize;
        if len > input.len() {
            return Err(RecordError::Malformed { field: "membership" });
        }
        memberships.push((index, Arc::new(codec::decode_membership(input.split_to(len))?)));
    }
    let quarantine = if format == FIRST_FORMAT { None } else { get_quarantine(input)? };
    check_end(input)?;
    Ok(LogState { ballot, base, terms, last, commit_hint, memberships, quarantine })
}

fn get_format(input: &mut Bytes) -> Result<u8, RecordError> {
    match get_u8(input, "format")? {
        0 => Err(RecordError::Malformed { field: "format" }),
        found if found > RECORD_FORMAT => Err(RecordError::UnknownVersion { found }),
        known => Ok(known),
    }
}

fn check_end(input: &Bytes) -> Result<(), RecordError> {
    match input.is_empty() {
        true => Ok(()),
        false => Err(RecordError::Unknown { field: "field at its end" }),
    }
}

fn put_quarantine(quarantine: Option<Quarantine>, out: &mut Vec<u8>) {
    let (kind, number) = match quarantine {
        None => return out.put_u8(0),
        Some(Quarantine::Until(index)) => (1, index.0),
        Some(Quarantine::After(term)) => (2, term.0),
    };
    out.put_u8(kind);
    out.put_u64_le(number);
}

fn get_quarantine(input: &mut Bytes) -> Result<Option<Quarantine>, RecordError> {
    const FIELD: &str = "quarantine";
    Ok(match get_u8(input, FIELD)? {
        0 => None,
        1 => Some(Quarantine::Until(LogIndex(get_u64(input, FIELD)?))),
        2 => Some(Quarantine::After(Term(get_u64(input, FIELD)?))),
        _ => return Err(RecordError::Unknown { field: FIELD }),
    })
}

fn put_ballot(ballot: Ballot, out: &mut Vec<u8>) {
    out.put_u64_le(ballot.term.0);
    out.put_u64_le(ballot.voted_for.map_or(0, NodeId::get));
}

fn put_pos(pos: LogPos, out: &mut Vec<u8>) {
    out.put_u64_le(pos.term.0);
    out.put_u64_le(pos.index.0);
}

#[expect(clippy::cast_possible_truncation, reason = "checked by the assert")]
fn put_len(len: usize, out: &mut Vec<u8>) {
    assert!(len <= u32::MAX as usize, "{len} does not fit the length of a head record's list");
    out.put_u32_le(len as u32);
}

fn get_ballot(input: &mut Bytes) -> Result<Ballot, RecordError> {
    let term = Term(get_u64(input, "term of the ballot")?);
    let voted_for = NodeId::new(get_u64(input, "vote of the ballot")?);
    Ok(Ballot { term, voted_for })
}

fn get_pos(input: &mut Bytes, field: &'static str) -> Result<LogPos, RecordError> {
    let term = Term(get_u64(input, field)?);
    Ok(LogPos { term, index: LogIndex(get_u64(input, field)?) })
}

fn get_u8(input: &mut Bytes, field: &'static str) -> Result<u8, RecordError> {
    input.try_get_u8().map_err(|_short| RecordError::Malformed { field })
}

fn get_u32(input: &mut Bytes, field: &'static str) -> Result<u32, RecordError> {
    input.try_get_u32_le().map_err(|_short| RecordError::Malformed { field })
}

fn get_u64(input: &mut Bytes, field: &'static str) -> Result<u64, RecordError> {
    input.try_get_u64_le().map_err(|_short| RecordError::Malformed { field })
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, collections::BTreeMap};

    use raft_core::{Body, Membership, NodeInfo};

    use super::*;

    fn entry(term: u64, index: u64, body: &'static [u8]) -> Entry {
        let pos = LogPos { term: Term(term), index: LogIndex(index) };
        Entry { pos, body: Body::Command(Bytes::from_static(body)) }
    }

    fn head() -> LogState {
        let node = NodeId::new(1).unwrap();
        let membership =
            Membership::of_voters(BTreeMap::from([(node, NodeInfo::default())])).unwrap();
        LogState {
            ballot: Ballot { term: Term(3), voted_for: Some(node) },
            base: LogPos::default(),
            terms: vec![LogPos { term: Term(2), index: LogIndex(1) }],
            last: LogPos { term: Term(2), index: LogIndex(4) },
            commit_hint: LogIndex(3),
            memberships: vec![(LogIndex(0), Arc::new(membership))],
            quarantine: None,
        }
    }

    #[test]
    fn writes_record_matches_golden_bytes() {
        let mut bytes = Vec::new();
        let ballot = Ballot { term: Term(3), voted_for: NodeId::new(2) };
        let entries = [entry(3, 9, b"ab")];
        encode_write_into(Some(ballot), Some(LogIndex(9)), LogIndex(8), &entries, &mut bytes);
        let mut golden = vec![1, 3];
        for number in [3_u64, 2, 9, 8, 3, 9] {
            golden.extend_from_slice(&number.to_le_bytes());
        }
        golden.extend_from_slice(&[2, 2, 0, 0, 0, b'a', b'b']);
        assert_eq!(bytes, golden, "the format changed");
        let read = decode_unit(Bytes::from(bytes)).unwrap();
        let expected = Unit::Write(Write {
            ballot: Some(ballot),
            truncate_from: Some(LogIndex(9)),
            entries: entries.to_vec(),
            commit_hint: LogIndex(8),
        });
        assert_eq!(read, expected, "nothing is lost");
    }

    #[test]
    fn install_and_quarantine_records_match_golden_bytes() {
        let mut bytes = Vec::new();
        let membership = Arc::clone(&head().memberships[0].1);
        let mut encoded = Vec::new();
        codec::encode_membership_into(&membership, &mut encoded);
        let pos = LogPos { term: Term(5), index: LogIndex(70) };
        let meta = SnapshotMeta { pos, membership, membership_at: LogIndex(9) };
        let ballot = Some(Ballot { term: Term(6), voted_for: None });
        for ballot in [ballot, None] {
            encode_install_into(ballot, &meta, &mut bytes);
            let mut golden = vec![2, 1, u8::from(ballot.is_some())];
            let numbers: &[u64] = if ballot.is_some() { &[6, 0, 5, 70, 9] } else { &[5, 70, 9] };
            golden.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            golden.extend_from_slice(&encoded);
            assert_eq!(bytes, golden, "the format changed");
            let read = decode_unit(Bytes::from(bytes.clone())).unwrap();
            assert_eq!(read, Unit::Install { ballot, meta: meta.clone() }, "nothing is lost");
        }
        for (quarantine, golden) in [
            (None, &[2, 2, 0][..]),
            (Some(Quarantine::Until(LogIndex(7))), &[2, 2, 1, 7, 0, 0, 0, 0, 0, 0, 0]),
            (Some(Quarantine::After(Term(3))), &[2, 2, 2, 3, 0, 0, 0, 0, 0, 0, 0]),
        ] {
            encode_quarantine_into(quarantine, &mut bytes);
            assert_eq!(bytes, golden, "the format changed");
            let read = decode_unit(Bytes::from(bytes.clone())).unwrap();
            assert_eq!(read, Unit::Quarantine(quarantine), "nothing is lost");
            assert!(decode_unit(Bytes::from([&bytes[..], &[0]].concat())).is_err(), "more bytes");
        }
    }

    #[test]
    fn head_record_round_trips_and_rejects_truncation() {
        let quarantined = LogState { quarantine: Some(Quarantine::Until(LogIndex(9))), ..head() };
        for (head, format) in [(head(), 1), (quarantined, 2)] {
            let mut bytes = Vec::new();
            encode_head_into(&head, &mut bytes);
            assert_eq!(bytes[0], format, "the newer format only where it is needed");
            let bytes = Bytes::from(bytes);
            assert_eq!(decode_head(bytes.clone()).unwrap(), head, "nothing is lost");
            for cut in 0..bytes.len() {
                assert!(decode_head(bytes.slice(..cut)).is_err(), "cut to {cut} bytes");
            }
        }
    }

    #[test]
    fn newer_format_is_rejected() {
        let next = Bytes::from_static(&[RECORD_FORMAT + 1, 0, 0]);
        for error in [decode_unit(next.clone()).unwrap_err(), decode_head(next).unwrap_err()] {
            assert_eq!(error, RecordError::UnknownVersion { found: 3 }, "named");
        }
    }

    #[test]
    fn unknown_fields_are_distinguished_from_damage() {
        let (mut write, mut head_record) = (Vec::new(), Vec::new());
        encode_write_into(None, None, LogIndex(8), &[entry(3, 9, b"ab")], &mut write);
        encode_head_into(&head(), &mut head_record);
        let with = |at: usize, byte: u8| {
            let mut bytes = write.clone();
            bytes[at] = byte;
            bytes
        };
        // Format, flags, commit hint, then the entry: term, index, kind, length, body.
        let kind = 2 + 8 + 16;
        assert_eq!(write[kind], 2, "a command");
        let of_units = [with(1, 4), with(kind, 4), vec![2, 3], vec![2, 1, 2], vec![2, 2, 3]];
        let of_units = of_units.map(|bytes| decode_unit(Bytes::from(bytes)).unwrap_err());
        let longer = [&head_record[..], &[0]].concat();
        for error in of_units.into_iter().chain([decode_head(longer.into()).unwrap_err()]) {
            assert!(error.is_newer(), "{error}");
            let error = error.at(Path::new("1.wal"), 300);
            assert_matches!(error, Error::UnknownFeature { offset: 300, .. }, "{error}");
        }
        let cut = write[..write.len() - 1].to_vec();
        for bytes in [cut, vec![0, 0], with(kind, 0)] {
            let error = decode_unit(Bytes::from(bytes)).unwrap_err();
            assert!(!error.is_newer(), "{error}");
            assert_matches!(error.at(Path::new("1.wal"), 0), Error::Corruption { .. }, "{error}");
        }
    }
}

//! The timeline: the wall-clock time and the author of every revision in the history, from feature level 4 on.
//!
//! Writes carry only cluster time. The leader logs its wall clock whenever the difference between the two changes, so a
//! write pays nothing in the log. Consecutive revisions with the same time and author form a *span*, and a row in the `meta`
//! partition holds the spans of [`ROW_REVISIONS`] revisions.
//!
//! ```text
//! key      'h' | revision / 64 as a big-endian u64
//! row      span …
//! span     first revision % 64 u8 | milliseconds since the previous span, or the epoch, wrapping: varint | author
//! author   0 anonymous   1 foreign   2 a name follows, with a varint length   3 + n: the name of span n
//! ```
//!
//! From level 7, the timeline also records the leases that writes have created. Such a lease ends with its last key, often before a
//! backup can look up its TTL.
//!
//! ```text
//! key      the key of the revision's row | revision % 64 u8 | lease as a big-endian u64
//! row      TTL in milliseconds: varint
//! ```

use std::sync::Arc;

use kv_types::{LeaseId, Revision};
use lsm_table::coding::{DecodeError, Reader, put_length_prefixed, put_varint};

/// The first byte of the timeline's keys.
pub(crate) const TIMELINE_PREFIX: u8 = b'h';

/// The number of revisions per row. Every run rewrites the newest row, and a compaction deletes the old ones one by one.
pub(crate) const ROW_REVISIONS: u64 = 64;

const ANONYMOUS: u8 = 0;
const FOREIGN: u8 = 1;
const NEW_NAME: u8 = 2;
const FIRST_REFERENCE: u8 = 3;

/// The replicated wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct WallClock {
    /// Unix time minus cluster time in milliseconds, wrapping.
    pub(crate) offset_ms: u64,
    /// The revision from which on times are complete and never decrease; 0 until a leader has logged its clock.
    pub(crate) ordered_from: Revision,
}

impl WallClock {
    /// Converts a cluster time to Unix time, if a leader has logged its clock.
    pub(crate) fn unix_ms(self, cluster_ms: u64) -> Option<u64> {
        (self.ordered_from > Revision::ZERO).then(|| cluster_ms.wrapping_add(self.offset_ms))
    }
}

/// The author of a span.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Writer {
    /// An anonymous client, or the leader when it expires a lease.
    Anonymous,
    /// Another store or an older release. The span's time is only when this store had reached its revisions.
    Foreign,
    /// A user, by name, since the history outlives removed users.
    User(Arc<str>),
}

/// The revisions from `first` up to the next span, or to the end of the row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) first: Revision,
    pub(crate) unix_ms: u64,
    pub(crate) writer: Writer,
}

/// Returns the key of the row that holds `revision`.
pub(crate) fn row_key(revision: Revision) -> [u8; 9] {
    let mut key = [TIMELINE_PREFIX; 9];
    key[1..].copy_from_slice(&(revision.0 / ROW_REVISIONS).to_be_bytes());
    key
}

/// Returns the key that records a lease which `revision` has created.
pub(crate) fn lease_key(revision: Revision, lease: LeaseId) -> Vec<u8> {
    [&row_key(revision)[..], &[(revision.0 % ROW_REVISIONS) as u8], &lease.0.to_be_bytes()].concat()
}

/// Returns the revision, the id and the TTL of a lease, or `None` for a row of spans.
pub(crate) fn decode_lease(
    key: &[u8],
    row: &[u8],
) -> Result<Option<(Revision, LeaseId, u64)>, DecodeError> {
    let mut key = Reader::new(key);
    key.u8()?;
    let start = Revision(u64::from_be_bytes(key.array()?).saturating_mul(ROW_REVISIONS));
    if key.is_empty() {
        return Ok(None);
    }
    let revision = start + u64::from(key.u8()?);
    Ok(Some((revision, LeaseId(u64::from_be_bytes(key.array()?)), Reader::new(row).varint()?)))
}

/// Encodes the spans of one row.
pub(crate) fn encode(spans: &[Span]) -> Vec<u8> {
    let mut row = Vec::with_capacity(8 + 4 * spans.len());
    let mut previous_ms = 0;
    for (at, Span { first, unix_ms, writer }) in spans.iter().enumerate() {
        row.push((first.0 % ROW_REVISIONS) as u8);
        put_varint(&mut row, unix_ms.wrapping_sub(previous_ms));
        previous_ms = *unix_ms;
        match writer {
            Writer::Anonymous => row.push(ANONYMOUS),
            Writer::Foreign => row.push(FOREIGN),
            Writer::User(name) => {
                let mut earlier = (FIRST_REFERENCE..).zip(&spans[..at]);
                if let Some((reference, _)) = earlier.find(|(_, span)| span.writer == *writer) {
                    row.push(reference);
                } else {
                    row.push(NEW_NAME);
                    put_length_prefixed(&mut row, name.as_bytes());
                }
            }
        }
    }
    row
}

/// Decodes the spans of one row.
pub(crate) fn decode(key: &[u8], row: &[u8]) -> Result<Vec<Span>, DecodeError> {
    let mut reader = Reader::new(key);
    reader.u8()?;
    let start = Revision(u64::from_be_bytes(reader.array()?).saturating_mul(ROW_REVISIONS));
    reader.finish()?;
    let (mut reader, mut spans, mut unix_ms) = (Reader::new(row), Vec::<Span>::new(), 0_u64);
    while !reader.is_empty() {
        let first = start + u64::from(reader.u8()?);
        unix_ms = unix_ms.wrapping_add(reader.varint()?);
        let writer = match reader.u8()? {
            ANONYMOUS => Writer::Anonymous,
            FOREIGN => Writer::Foreign,
            NEW_NAME => Writer::User(String::from_utf8_lossy(reader.length_prefixed()?).into()),
            reference => match spans.get(usize::from(reference - FIRST_REFERENCE)) {
                Some(span) => span.writer.clone(),
                None => return Err(reader.error("a reference to a later span")),
            },
        };
        spans.push(Span { first, unix_ms, writer });
    }
    Ok(spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_format_is_stable_and_names_a_user_once() {
        let span = |first, unix_ms, writer| Span { first, unix_ms, writer };
        let spans = [
            span(Revision(128), 300, Writer::Foreign),
            span(Revision(130), 301, Writer::User("al".into())),
            span(Revision(131), 301, Writer::Anonymous),
            span(Revision(191), 305, Writer::User("al".into())),
        ];
        let row = encode(&spans);
        assert_eq!(row, [0, 0xac, 2, 1, 2, 1, 2, 2, b'a', b'l', 3, 0, 0, 63, 4, 4]);
        assert_eq!(decode(&row_key(Revision(150)), &row).unwrap(), spans);
        assert!(
            decode(&row_key(Revision::ZERO), &[0, 1, 3]).is_err(),
            "a span cannot refer to itself"
        );
        assert!(decode(&row_key(Revision::ZERO), &row[..9]).is_err(), "a name is cut off");
    }
}

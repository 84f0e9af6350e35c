//! Finds the end of a log: which segments are known to be complete, and where the ones being written stop.
//!
//! A prepared segment is written before its predecessor is synced, so after a power loss both of the newest segments
//! may be torn at any point. Two facts help:
//!
//! 1. A record with a non-zero synced offset proves that all older segments are complete.
//! 2. A segment that was not prepared was published only after its predecessor was complete.
//!
//! The *base* is the newest segment to which either applies, or else the oldest segment. Older segments must be
//! complete; otherwise synced data was lost. From the base on, the log continues as long as each segment reaches the
//! end offset and last checksum in its successor's link record. The log ends at the first mismatch, and later records were
//! never acknowledged.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use lsm_table::coding::Reader;
use lsm_table::error::{Error, Result};

use super::record::kind;
use super::recovery::{OnDisk, TornTail};
use super::scan::{Scanner, Step, Tail, settle_tail};
use super::segment::{SEGMENT_HEADER_BYTES, Seal, SegmentHeader, file_name};
use super::writer::LINK_BYTES;

/// The end of a log, as determined by recovery.
pub(super) struct LogEnd<'a> {
    /// The seals of the retained segments, which are the oldest ones found.
    pub(super) seals: Vec<Seal>,
    /// The seal of the last retained segment or, if none is retained, of the removed segment that preceded them.
    pub(super) seal: Seal,
    pub(super) torn: Option<TornTail>,
    /// The ranges that were read but are not covered by a synced offset, in order.
    pub(super) unconfirmed: Vec<SegmentRange<'a>>,
    /// The number of the caller's records in `unconfirmed`.
    pub(super) copied: u64,
}

/// A byte range of a segment.
pub(super) struct SegmentRange<'a> {
    pub(super) segment: &'a OnDisk,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl<'a> LogEnd<'a> {
    /// Finds the end of the log in `found`, where each segment is the predecessor of the next.
    pub(super) fn find(found: &'a [OnDisk]) -> Result<Self> {
        let mut end = Self {
            seals: Vec::new(),
            seal: Seal::default(),
            torn: None,
            unconfirmed: Vec::new(),
            copied: 0,
        };
        let links = found.iter().map(link_record).collect::<Result<Vec<_>>>()?;
        let predecessor_seal = |index: usize| -> Option<Seal> {
            let header = &found.get(index)?.header;
            if header.prepared {
                links.get(index).copied().flatten()
            } else {
                Some(header.predecessor)
            }
        };
        let mut base = found.len().saturating_sub(1);
        while base > 0 {
            let Some(segment) = found.get(base) else { break };
            if !segment.header.prepared || confirms_older(segment)? {
                if predecessor_seal(base).is_some() {
                    break;
                }
                // The link record is unreadable. Fail here if the segment is corrupt rather than torn.
                find_tail(segment, None, None)?;
            }
            base -= 1;
        }
        found.iter().skip(base).try_for_each(check_length)?;
        for (index, segment) in found.iter().enumerate() {
            let next = predecessor_seal(index + 1);
            if index < base {
                let Some(seal) = next else {
                    let newer = found.get(index + 1).map_or(&segment.path, |next| &next.path);
                    let detail = "the link record is damaged, although newer records were synced";
                    return Err(Error::corruption(newer, SEGMENT_HEADER_BYTES, detail));
                };
                if segment.len < seal.end {
                    let detail =
                        format!("the file ends here, but the segment was sealed at {}", seal.end);
                    return Err(Error::corruption(&segment.path, segment.len, detail));
                }
                end.seals.push(seal);
                end.seal = seal;
                continue;
            }
            let successor = found.get(index + 1).map(|next| &next.header);
            let (tail, continues) = find_tail(segment, next, successor)?;
            end.take(segment, &tail, index == base, predecessor_seal(index));
            if !continues {
                if tail.torn_to > tail.end {
                    end.torn = Some(TornTail {
                        segment: segment.header.number,
                        offset: tail.end,
                        bytes: tail.torn_to - tail.end,
                    });
                }
                break;
            }
        }
        Ok(end)
    }

    /// Adds a segment that was being written.
    fn take(&mut self, segment: &'a OnDisk, tail: &Tail, is_base: bool, before: Option<Seal>) {
        let nothing_confirmed =
            segment.header.prepared && tail.synced_offset == SEGMENT_HEADER_BYTES;
        match before {
            // The segment's link record may not be durable, so its predecessor is the last segment retained.
            Some(before) if is_base && nothing_confirmed => self.seal = before,
            _ if is_base => {
                self.seal = Seal {
                    segment: segment.header.number,
                    end: tail.synced_offset,
                    last_checksum: tail.synced_checksum,
                };
                self.seals.push(self.seal);
            }
            _ => {}
        }
        self.copied += tail.unconfirmed_records;
        self.unconfirmed.push(SegmentRange { segment, from: tail.synced_offset, to: tail.end });
    }
}

/// Checks that a segment that was being written is not shorter than when it was published.
fn check_length(segment: &OnDisk) -> Result<()> {
    let OnDisk { path, len, header, .. } = segment;
    let detail = if *len < SEGMENT_HEADER_BYTES {
        "the file ends inside the header".to_owned()
    } else if *len < header.published_len {
        let before = header.published_len;
        format!("the file ends here, but it was created with {before} bytes")
    } else {
        return Ok(());
    };
    Err(Error::corruption(path, *len, detail))
}

/// Returns the tail of a segment that was being written, and whether the log continues after it. `next` is the seal in
/// its successor's link record, if any.
fn find_tail(
    segment: &OnDisk,
    next: Option<Seal>,
    successor: Option<&SegmentHeader>,
) -> Result<(Tail, bool)> {
    let OnDisk { path, file, header, len } = segment;
    let tail_within = |len| {
        settle_tail(file, path, header.epoch, SEGMENT_HEADER_BYTES, header.published_end, len)
    };
    if let Some(seal) = next.filter(|seal| seal.end <= *len)
        && reaches(segment, seal)?
    {
        return Ok((tail_within(seal.end)?, true));
    }
    let tail = tail_within(*len)?;
    if tail.has_seal && successor.is_none() {
        let missing = path.with_file_name(file_name(header.number + 1));
        let detail =
            format!("the segment is missing: segment {} was sealed when it began", header.number);
        return Err(Error::corruption(&missing, 0, detail));
    }
    Ok((tail, false))
}

/// Returns whether a segment's records match the end offset and last checksum of `seal`.
fn reaches(segment: &OnDisk, seal: Seal) -> Result<bool> {
    let mut scanner = scanner(segment, seal.end);
    let mut last_checksum = 0;
    loop {
        match scanner.step()? {
            Step::Record(found) => last_checksum = found.header.checksum,
            Step::Invalid(_) => return Ok(false),
            Step::End => return Ok(last_checksum == seal.last_checksum),
        }
    }
}

/// Returns whether any record of a segment, even one after corruption, promises that all older segments were synced.
fn confirms_older(segment: &OnDisk) -> Result<bool> {
    let mut scanner = scanner(segment, segment.len);
    while let Step::Record(found) = scanner.step()? {
        if found.header.durable_to > 0 {
            return Ok(true);
        }
    }
    let mut confirms = false;
    scanner.scan_remainder(|_, header| confirms |= header.durable_to > 0)?;
    Ok(confirms)
}

pub(super) fn scanner(segment: &OnDisk, limit: u64) -> Scanner {
    let file = Arc::clone(&segment.file);
    Scanner::new(file, &segment.path, segment.header.epoch, SEGMENT_HEADER_BYTES, limit)
}

/// Returns the predecessor's seal from a prepared segment's link record, or `None` if the link record is missing or unreadable.
fn link_record(segment: &OnDisk) -> Result<Option<Seal>> {
    if !segment.header.prepared {
        return Ok(None);
    }
    let mut scanner = scanner(segment, segment.len);
    let Step::Record(found) = scanner.step()? else { return Ok(None) };
    Ok(link_seal(&segment.header, found.header.kind, found.payload))
}

/// Decodes the predecessor's seal from a segment's first record, if that record is a link record.
pub(crate) fn link_seal(header: &SegmentHeader, kind: u8, payload: &[u8]) -> Option<Seal> {
    if kind != kind::JOINT || payload.len() as u64 != LINK_BYTES {
        return None;
    }
    let mut reader = Reader::new(payload);
    let (end, last_checksum) = (reader.u64().ok()?, reader.u64().ok()?);
    Some(Seal { segment: header.predecessor.segment, end, last_checksum })
}

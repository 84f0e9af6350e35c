//! Replays the unflushed batches of the WAL into the memtables when a store is opened.

use std::collections::BTreeMap;
use std::path::Path;

use lsm_table::coding::Unreadable;
use lsm_table::error::{Error, Result};
use lsm_table::types::{Position, SequenceNumber};

use crate::journal::record::{HEADER_BYTES, kind};
use crate::journal::segment::file_name;
use crate::journal::{BorrowedRecord, Recovery};
use crate::store::Store;
use crate::store::write::run::Run;
use crate::wal::batch;

/// The state of the log after replay.
#[derive(Debug)]
pub(super) struct Replayed {
    /// The number of the last batch in the log or in tables, whichever is later.
    pub(super) last: u64,
    /// The last batch number of each non-empty segment.
    pub(super) segments: BTreeMap<u64, u64>,
}

/// Applies the unflushed batches that `recovery` reads from the log in `dir`, grouping many batches into each run.
///
/// # Errors
/// `Corruption` or `UnknownFeature` for an unreadable log, or the error of a run.
pub(super) fn replay(store: &Store, dir: &Path, recovery: &mut Recovery) -> Result<Replayed> {
    let durable = store.durable_position().index;
    let segments = BTreeMap::new();
    let mut replay = Replay { store, dir, durable, last: durable, run: None, segments };
    while let Some(record) = recovery.next_borrowed()? {
        replay.record(&record)?;
    }
    let Replay { last, run, segments, .. } = replay;
    if let Some(run) = run {
        run.publish()?;
    }
    Ok(Replayed { last, segments })
}

struct Replay<'a> {
    store: &'a Store,
    dir: &'a Path,
    /// The last flushed batch.
    durable: u64,
    /// The last batch seen.
    last: u64,
    run: Option<Run>,
    segments: BTreeMap<u64, u64>,
}

impl Replay<'_> {
    fn record(&mut self, record: &BorrowedRecord<'_>) -> Result<()> {
        let address = record.address;
        let path = || self.dir.join(file_name(address.segment));
        let damaged = |detail: String| Error::corruption(&path(), address.offset, detail);
        let unreadable = |error: Unreadable| {
            Error::unreadable(&path(), address.offset + HEADER_BYTES as u64, error)
        };
        let number = record.sequence;
        match record.kind {
            kind::HEAD => {
                let before = record.payload.try_into().map(u64::from_le_bytes);
                let before = before.map_err(|_wrong_size| {
                    damaged("the head record of the segment is malformed".into())
                })?;
                if before > self.last {
                    return Err(damaged(format!(
                        "batches {} to {before} are missing",
                        self.last + 1
                    )));
                }
                Ok(())
            }
            kind::BATCH => {
                self.segments.insert(address.segment, number);
                if number <= self.durable {
                    return Ok(());
                }
                if number != self.last + 1 {
                    return Err(damaged(format!(
                        "found batch {number}, expected {}",
                        self.last + 1
                    )));
                }
                let (numbers, operations) =
                    batch::decode(record.payload).map_err(|error| unreadable(error.into()))?;
                if self.run.as_ref().is_some_and(Run::freeze_is_due)
                    && let Some(full) = self.run.take()
                {
                    full.publish()?;
                }
                let mut run = match self.run.take() {
                    Some(run) => run,
                    None => self.store.begin(Position { index: number, ..Position::default() })?,
                };
                for (partition, sequence) in numbers.iter() {
                    let last = run.last_sequence(partition);
                    if sequence <= last || sequence > SequenceNumber::MAX {
                        let detail =
                            format!("sequence number {sequence} in {partition} follows {last}");
                        return Err(damaged(detail));
                    }
                }
                operations.for_each_chunk(&numbers, unreadable, |partition, sequence, ops| {
                    run.apply_logged(partition, sequence, ops)
                })?;
                run.advance(number);
                self.run = Some(run);
                self.last = number;
                Ok(())
            }
            other => {
                let what = format!("a record of kind {other}");
                Err(Error::unknown_feature(&path(), address.offset, what))
            }
        }
    }
}

//! Opens the log and rebuilds the core's initial state from the surviving records.
//!
//! 1. If a newer release wrote a segment or the ballot, nothing is modified. Otherwise the journal checks its last
//!    segment for a torn tail or damage.
//! 2. Every record is read once, in order. Head records are compared with the state accumulated so far, and units are
//!    applied. An inconsistent record is an error that names the file and offset.
//! 3. A new journal gets its first segment, whose head record holds the initial state, such as the initial membership.
//! 4. The later of the ballots in the log and in the ballot file wins, and is copied to the other.
//!
//! The log's base is the last position in its first head record. Earlier entries were removed with their segments.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_store::{
    Error,
    journal::{
        Journal, JournalOptions, RecordAddress,
        record::{kind, record_bytes},
    },
    vfs::{Vfs, VfsLock},
};
use raft_core::LogIndex;

use crate::{
    KIND_WRITES,
    ballot_file::{self, BallotFile},
    entry_index::EntryIndex,
    log_state::LogState,
    reader::LogReader,
    record::{RecordError, Unit, decode_head, decode_unit},
    segment_heads::SegmentHeads,
    spare,
    writer::LogWriter,
};

/// Options for opening the log.
#[derive(Debug)]
pub struct LogOptions {
    /// The id that the log is bound to.
    pub store_id: u128,
    /// The size of a segment.
    pub segment_bytes: u64,
    /// The seed for segment epochs.
    pub epoch_seed: u64,
    /// The initial state of a new log, or `None` if the log must already exist.
    pub bootstrap: Option<LogState>,
    /// Whether a background thread prepares new segments and removes old ones, so that writes do not wait for that.
    pub helper: bool,
}

/// An open log.
#[derive(Debug)]
pub struct OpenedLog {
    /// The only writer.
    pub writer: LogWriter,
    /// A reader of what the writer has synced.
    pub reader: LogReader,
    /// The state after all records.
    pub state: LogState,
    /// The approximate size of the entries.
    pub bytes: u64,
    /// A description of the torn tail that was truncated, if any.
    pub torn_tail: Option<String>,
}

/// Opens the log in `dir`. Returns `None` if it does not exist and must not be created.
///
/// # Errors
/// Returns the journal's errors, `Corruption` with the file and offset of an inconsistent record, or `UnknownVersion`
/// or `UnknownFeature` for data from a newer release.
pub fn open(
    vfs: Arc<dyn Vfs>,
    dir: &Path,
    options: LogOptions,
    lock: Arc<dyn VfsLock>,
) -> Result<Option<OpenedLog>, Error> {
    let journal_options = JournalOptions {
        segment_bytes: options.segment_bytes,
        helper: options.helper,
        ..JournalOptions::new(options.store_id, options.epoch_seed)
    };
    ballot_file::refuse_newer(&*vfs, dir, options.store_id)?;
    let (journal, recovery) = Journal::open(Arc::clone(&vfs), dir, journal_options)?;
    let torn_tail = recovery.torn_tail().map(|torn| {
        let file = segment_path(dir, torn.segment);
        format!("{} cut at byte {}: {} bytes", file.display(), torn.offset, torn.bytes)
    });
    let index = EntryIndex::default();
    let mut heads = SegmentHeads::default();
    // Entries up to here are not in the files.
    let mut missing = LogIndex(0);
    let mut state: Option<LogState> = None;
    for item in recovery {
        let (address, record) = item?;
        let at = RecordLocation { dir, address };
        match (record.kind, &mut state) {
            (kind::HEAD, state) => {
                let head = decode_head(record.payload).map_err(|error| at.unreadable(&error))?;
                heads.on_segment_start(address.segment, head.last);
                match state {
                    None => {
                        missing = head.last.index;
                        *state = Some(head);
                    }
                    Some(state) if state.agrees(&head) => {}
                    Some(state) => {
                        return Err(at.damaged(format!(
                            "the head says the log ends at {:?} under {:?}, the records before it at {:?} under {:?}",
                            head.last, head.ballot, state.last, state.ballot
                        )));
                    }
                }
            }
            (KIND_WRITES, Some(state)) => {
                let bytes = record_bytes(record.payload.len() as u64);
                let unit = decode_unit(record.payload).map_err(|error| at.unreadable(&error))?;
                let write = match unit {
                    Unit::Write(write) => write,
                    Unit::Install { ballot, meta } => {
                        state.install(ballot, &meta).map_err(|detail| at.damaged(detail))?;
                        heads.on_snapshot(address.segment, meta.pos);
                        index.insert(address, Some(LogIndex(1)), None, 0);
                        missing = meta.pos.index;
                        continue;
                    }
                    Unit::Quarantine(quarantine) => {
                        state.quarantine = quarantine;
                        continue;
                    }
                };
                // This lowers `missing` only before a snapshot installation; otherwise removed entries were committed.
                missing = write.truncate_from.map_or(missing, |from| missing.min(from.prev()));
                let ends = write.entries.first().zip(write.entries.last());
                let ends = ends.map(|(first, last)| (first.pos.index, last.pos.index));
                state
                    .apply(write.ballot, write.truncate_from, &write.entries, write.commit_hint)
                    .map_err(|detail| at.damaged(detail))?;
                index.insert(address, write.truncate_from, ends, bytes);
            }
            (KIND_WRITES, None) => {
                return Err(at.damaged("the log begins without a head record".to_owned()));
            }
            (other, _) => {
                let what = format!("a record of kind {other}");
                return Err(Error::unknown_feature(&at.file(), address.offset, what));
            }
        }
    }
    let (mut state, is_new) = match (state, options.bootstrap) {
        (Some(state), _) => (state, false),
        (None, Some(first)) => {
            missing = first.base.index;
            (first, true)
        }
        (None, None) => return Ok(None),
    };
    if !state.cut(missing) {
        let detail =
            format!("the log ends at {} and lacks everything up to {missing}", state.last.index);
        return Err(Error::corruption(dir, 0, detail));
    }
    let bytes = index.bytes();
    let reader = LogReader::new(journal.reader(), index.clone());
    let (ballots, ballot) = BallotFile::open(&*vfs, dir, options.store_id, state.ballot)?;
    let mut writer = LogWriter::new(journal, ballots, state.clone(), index, heads, lock);
    if is_new {
        writer.format()?;
    }
    if ballot != state.ballot {
        writer.adopt_ballot(Some(ballot))?;
        state.ballot = ballot;
    }
    if options.helper {
        spare::keep(&*vfs, dir);
    }
    Ok(Some(OpenedLog { writer, reader, state, bytes, torn_tail }))
}

/// The location of a record, for error messages.
struct RecordLocation<'a> {
    dir: &'a Path,
    address: RecordAddress,
}

impl RecordLocation<'_> {
    fn file(&self) -> PathBuf {
        segment_path(self.dir, self.address.segment)
    }

    fn damaged(&self, detail: String) -> Error {
        Error::corruption(&self.file(), self.address.offset, detail)
    }

    fn unreadable(&self, error: &RecordError) -> Error {
        error.at(&self.file(), self.address.offset)
    }
}

fn segment_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(lsm_store::journal::segment::file_name(segment))
}

//! [`LogReader`]: loads old entries for lagging peers and for the applier, off the log thread.

use lsm_store::{
    Error,
    error::is_damage,
    journal::{JournalReader, RecordAddress, record::record_bytes},
};
use raft_core::{Body, Entry, LogIndex};

use crate::{
    KIND_WRITES,
    entry_index::EntryIndex,
    jobs::{FetchDone, FetchError, FetchJob},
    record::{Unit, decode_unit},
};

/// A reader of old entries. It shares only the entry index with the writer, and can be cloned for each thread.
#[derive(Clone, Debug)]
pub struct LogReader {
    journal: JournalReader,
    index: EntryIndex,
}

impl LogReader {
    pub(super) const fn new(journal: JournalReader, index: EntryIndex) -> Self {
        Self { journal, index }
    }

    /// Loads the entries that `job` requests. Blocks on disk I/O.
    #[must_use]
    pub fn handle(&self, job: FetchJob) -> FetchDone {
        let result = self.fetch(job.lo, job.hi, job.max_bytes).map(Into::into);
        FetchDone { id: job.id, purpose: job.purpose, result }
    }

    /// Returns the entries from `lo` to `hi`, stopping before their bodies exceed `max_bytes`. Returns at least one.
    ///
    /// # Errors
    /// Returns [`FetchError::Unavailable`] if `lo` is not in the log. [`FetchError::Damaged`] and
    /// [`FetchError::Storage`] name the file and offset that cannot be read.
    pub fn fetch(
        &self,
        lo: LogIndex,
        hi: LogIndex,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, FetchError> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut next = lo;
        'extents: while next <= hi {
            let Some(extent) = self.index.find(next) else { break };
            let mut address = extent.address;
            loop {
                let (read, next_address) = self.read(address)?;
                let reaches_end = read.last().is_some_and(|last| last.pos.index >= extent.last);
                for entry in read {
                    let index = entry.pos.index;
                    if index < next || index > extent.last {
                        continue;
                    }
                    if index != next {
                        return Err(Self::damaged(address, &format!("entry {next} is missing")));
                    }
                    bytes += body_len(&entry);
                    if index > hi || (bytes > max_bytes && !entries.is_empty()) {
                        break 'extents;
                    }
                    entries.push(entry);
                    next = next.next();
                }
                if reaches_end {
                    break;
                }
                address = next_address;
            }
        }
        if entries.is_empty() { Err(FetchError::Unavailable) } else { Ok(entries) }
    }

    /// Returns the entries of the record at `address`, and the address of the next record.
    fn read(&self, address: RecordAddress) -> Result<(Vec<Entry>, RecordAddress), FetchError> {
        let record = self.journal.read(address).map_err(|error| {
            // The reader raced with the writer: the records were removed, or are not written yet.
            if matches!(error, Error::InvalidArgument(_)) {
                FetchError::Unavailable
            } else if is_damage(&error) {
                FetchError::Damaged { reason: error.to_string() }
            } else {
                FetchError::Storage { reason: error.to_string() }
            }
        })?;
        let offset = address.offset + record_bytes(record.payload.len() as u64);
        let next_address = RecordAddress { offset, ..address };
        if record.kind != KIND_WRITES {
            return Ok((Vec::new(), next_address));
        }
        let unit = decode_unit(record.payload).map_err(|error| match error.is_newer() {
            true => FetchError::Storage { reason: Self::describe(address, &error.to_string()) },
            false => Self::damaged(address, &error.to_string()),
        })?;
        match unit {
            Unit::Write(write) => Ok((write.entries, next_address)),
            Unit::Install { .. } | Unit::Quarantine(_) => Ok((Vec::new(), next_address)),
        }
    }

    fn damaged(address: RecordAddress, detail: &str) -> FetchError {
        FetchError::Damaged { reason: Self::describe(address, detail) }
    }

    fn describe(address: RecordAddress, detail: &str) -> String {
        let RecordAddress { segment, offset } = address;
        format!("log segment {segment} at byte {offset}: {detail}")
    }
}

fn body_len(entry: &Entry) -> usize {
    match &entry.body {
        Body::Command(command) => command.len(),
        Body::Noop | Body::Config(_) => 0,
    }
}

//! [`RepairSource`]: serves the requests of damaged members, from this node's data and from what it has set aside.

use std::sync::Arc;

use bytes::Bytes;
use kv_state::{DATA, StateReader};
use kv_types::{KeyVersion, RepairRequest, RepairResponse, Revision};
use lsm_store::{
    Store,
    repair::{Page, Region, VersionId},
};
use raft_core::{Entry, LogIndex, LogPos, codec};
use raft_log::{
    LogReader,
    parts::{SalvagedLog, implies_link},
};

use crate::repair::set_aside::SetAside;

/// The size of a response, which takes about a second on the slowest supported link.
const PAGE_BYTES: usize = 256 << 10;

/// The serving side of a repair. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RepairSource {
    pub(super) state: StateReader,
    log: LogReader,
    set_aside: SetAside,
}

impl RepairSource {
    pub(crate) const fn new(state: StateReader, log: LogReader, set_aside: SetAside) -> Self {
        Self { state, log, set_aside }
    }

    /// Serves a request. Blocks on disk I/O.
    #[must_use]
    pub fn serve(&self, request: RepairRequest) -> RepairResponse {
        match request {
            RepairRequest::Status => RepairResponse::Status {
                applied: self.state.applied().index,
                is_intact: !self.state.is_damaged(),
            },
            RepairRequest::Versions { smallest, largest, since, upto, floor, after } => {
                let (smallest, largest) = (smallest.into(), largest.into());
                let region = Region {
                    partition: DATA,
                    smallest,
                    largest,
                    since: since.0,
                    upto: upto.0,
                    floor: floor.0,
                };
                self.versions(&region, after.map(from_wire).as_ref())
            }
            RepairRequest::Rows(wanted) => {
                let wanted: Vec<VersionId> = wanted.into_iter().map(from_wire).collect();
                RepairResponse::Rows(self.store().read_values(DATA, &wanted, PAGE_BYTES))
            }
            RepairRequest::Entries { after } => {
                RepairResponse::Entries(codec::encode_entries(&self.entries_after(after)).into())
            }
            _ => RepairResponse::Unavailable { reason: "an unknown request".to_owned() },
        }
    }

    fn versions(&self, region: &Region, after: Option<&VersionId>) -> RepairResponse {
        match self.store().read_region(region, after, PAGE_BYTES) {
            Ok(Page { entries, is_last }) => {
                let versions = entries
                    .into_iter()
                    .map(|it| ((Bytes::from(it.key), Revision(it.sequence)), it.value));
                RepairResponse::Versions { versions: versions.collect(), is_last }
            }
            Err(error) => RepairResponse::Unavailable { reason: error.to_string() },
        }
    }

    /// Returns the engine, or the one that was set aside while its replacement is still empty.
    fn store(&self) -> Store {
        let is_empty = self.state.applied().index == LogIndex(0);
        let former = is_empty.then(|| self.set_aside.store()).flatten();
        former.unwrap_or_else(|| Store::clone(&self.state.engine()))
    }

    /// Returns the remains of this node's log, if it was set aside.
    pub(super) fn remains(&self) -> Option<Arc<SalvagedLog>> {
        self.set_aside.log()
    }

    /// Returns entries that are known to follow `after`, from the log or else from its remains.
    pub(super) fn entries_after(&self, after: LogPos) -> Vec<Entry> {
        let read =
            |index, bytes| self.log.fetch(index, LogIndex(u64::MAX), bytes).unwrap_or_default();
        let has_it = || read(after.index, 0).first().is_some_and(|entry| entry.pos == after);
        // Check before and after the read, because a leader may overwrite the log meanwhile.
        let had_it = has_it();
        let entries = read(after.index.next(), PAGE_BYTES);
        if entries.first().is_some_and(|next| implies_link(after, next.pos) || had_it && has_it()) {
            return entries;
        }
        self.remains().map(|log| log.entries_after(after, PAGE_BYTES)).unwrap_or_default()
    }

    /// Returns whether the log still starts at index 1.
    pub(super) fn has_whole_log(&self) -> bool {
        self.log.fetch(LogIndex(1), LogIndex(1), 0).is_ok()
    }
}

fn from_wire((key, revision): KeyVersion) -> VersionId {
    (key.into(), revision.0)
}

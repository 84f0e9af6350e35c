//! Reads the intact parts of a damaged log to find its last index and its state at a given position.

use std::{path::Path, sync::Arc};

use lsm_store::{
    Error,
    journal::{Record, Remains, Stretch, record::kind},
    vfs::Vfs,
};
use raft_core::{LogIndex, LogPos, Membership, Quarantine};

use crate::raft_log::{
    KIND_WRITES, LogState,
    record::{RecordError, Unit, Write, decode_head, decode_unit},
};

/// The information recovered from a damaged log.
#[derive(Debug)]
pub(crate) struct SalvagedLog {
    /// An upper bound on the log's last index, or `None` if it is unknown.
    pub(crate) last: Option<LogIndex>,
    /// An empty log based at the requested position, if the damaged log contained it.
    pub(crate) after: Option<LogState>,
    /// The newest membership that can be read.
    pub(crate) membership: Option<Arc<Membership>>,
    /// The last readable quarantine, if the node was still recovering from an earlier loss.
    pub(crate) quarantine: Option<Quarantine>,
}

impl SalvagedLog {
    /// Reads the damaged log in `dir`. The state machine holds its entries up to `at`.
    ///
    /// # Errors
    /// Returns `UnknownVersion` or `UnknownFeature` if a newer release wrote a readable record. Damage is no error.
    pub(crate) fn read(
        vfs: &dyn Vfs,
        dir: &Path,
        store_id: u128,
        at: LogPos,
    ) -> Result<Self, Error> {
        let remains = Remains::find(vfs, dir, store_id);
        let last = remains.last_sequence().map(LogIndex);
        let mut found = Self { last, after: None, membership: None, quarantine: None };
        for stretch in remains.stretches() {
            let Some(state) = replay_segment(stretch).map_err(|newer| newer.at(dir, 0))? else {
                continue;
            };
            found.membership =
                state.memberships.last().map(|(_at, membership)| Arc::clone(membership));
            found.quarantine = state.quarantine;
            // The state machine holds only committed entries, which no later record can have changed.
            if at.index > LogIndex(0) && state.position(at.index) == Some(at) {
                found.after = state.emptied_after(at.index);
            }
        }
        Ok(found)
    }
}

/// Returns the state after a segment's records, up to the first that does not continue the log, or `None` if the
/// segment has no head record.
///
/// # Errors
/// Fails if a newer release wrote any record in the segment.
fn replay_segment(stretch: Stretch) -> Result<Option<LogState>, RecordError> {
    let mut stretch = stretch.peekable();
    let mut state = match stretch.next_if(|record| record.kind == kind::HEAD) {
        Some(head) => skip_malformed(decode_head(head.payload))?,
        None => None,
    };
    let mut is_consistent = true;
    for record in stretch {
        let unit = skip_malformed(read_unit(record))?;
        let Some(mut next) = state.clone() else { continue };
        is_consistent = is_consistent && unit.is_some_and(|unit| apply(&mut next, unit));
        if is_consistent {
            state = Some(next);
        }
    }
    Ok(state)
}

/// Maps a malformed record to `None`. Only a record from a newer release remains an error.
fn skip_malformed<T>(read: Result<T, RecordError>) -> Result<Option<T>, RecordError> {
    match read {
        Err(newer) if newer.is_newer() => Err(newer),
        read => Ok(read.ok()),
    }
}

fn read_unit(record: Record) -> Result<Unit, RecordError> {
    match record.kind {
        KIND_WRITES => decode_unit(record.payload),
        _ => Err(RecordError::Unknown { field: "kind" }),
    }
}

/// Applies `unit`, and returns whether it continues the log.
fn apply(state: &mut LogState, unit: Unit) -> bool {
    match unit {
        Unit::Write(write) => {
            let Write { ballot, truncate_from, entries, commit_hint } = write;
            state.apply(ballot, truncate_from, &entries, commit_hint).is_ok()
        }
        Unit::Install { ballot, meta } => state.install(ballot, &meta).is_ok(),
        Unit::Quarantine(quarantine) => {
            state.quarantine = quarantine;
            true
        }
    }
}

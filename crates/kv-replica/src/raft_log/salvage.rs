//! What can be read of a damaged log: how far it went, and its state at a position.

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

/// What can be read of a damaged log.
#[derive(Debug)]
pub(crate) struct SalvagedLog {
    /// The last index that the log had, or a later one; `None` if that is not certain.
    pub(crate) last: Option<LogIndex>,
    /// An empty log that begins after the position asked for, if the damaged one had it.
    pub(crate) after: Option<LogState>,
    /// The newest membership that can be read.
    pub(crate) membership: Option<Arc<Membership>>,
    /// The node had lost something before and not got it back, as far as can be read.
    pub(crate) quarantine: Option<Quarantine>,
}

impl SalvagedLog {
    /// Reads the damaged log in `dir`, of which the state machine holds everything up to `at`.
    ///
    /// # Errors
    /// `UnknownVersion` or `UnknownFeature` if a newer program wrote some of what can be read. Damage is none.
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
            let Some(state) = sum_up(stretch).map_err(|newer| newer.at(dir, 0))? else { continue };
            found.membership =
                state.memberships.last().map(|(_at, membership)| Arc::clone(membership));
            found.quarantine = state.quarantine;
            // What the state machine holds is committed: nothing later has changed it.
            if at.index > LogIndex(0) && state.position(at.index) == Some(at) {
                found.after = state.emptied_after(at.index);
            }
        }
        Ok(found)
    }
}

/// The state after a segment, up to the first record that does not continue the log; `None` if the segment has no head.
///
/// # Errors
/// That a newer program wrote one of its records, wherever.
fn sum_up(stretch: Stretch) -> Result<Option<LogState>, RecordError> {
    let mut stretch = stretch.peekable();
    let mut state = match stretch.next_if(|record| record.kind == kind::HEAD) {
        Some(head) => known(decode_head(head.payload))?,
        None => None,
    };
    let mut makes_sense = true;
    for record in stretch {
        let unit = known(read_unit(record))?;
        let Some(mut next) = state.clone() else { continue };
        makes_sense = makes_sense && unit.is_some_and(|unit| apply(&mut next, unit));
        if makes_sense {
            state = Some(next);
        }
    }
    Ok(state)
}

/// What was read, if it makes sense; only a newer program's is an error.
fn known<T>(read: Result<T, RecordError>) -> Result<Option<T>, RecordError> {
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

/// Says whether the unit continues the log.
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

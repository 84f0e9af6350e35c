//! [`BackupTable`]: the incarnation, and a slot for each backup.
//!
//! A slot *holds* the history from its position on. A compaction still hides that history from clients, but the engine keeps it.
//! The whole table is the row `"b"` in the `meta` partition: a format byte (1), followed by the struct in `postcard` encoding.
//! From level 6, the row `"bh"` lists the size of each slot's hold in the same way.

use kv_types::{
    BACKUPS_MAX, BackupMode, BackupReport, BackupStatus, Backups, Growing, Incarnation, Revision,
};
use lsm_store::View;
use serde::{Deserialize, Serialize};

use crate::{
    apply_error::ApplyError,
    level::Level,
    model::{
        partitions::{META, MetaRow},
        row::{decode_struct, encode_struct},
        state::State,
    },
    user::UserId,
};

const KEY: &[u8] = b"b";
const SIZES_KEY: &[u8] = b"bh";

/// The cluster time after which the slot of a snapshot expires, unless it is renewed.
const SNAPSHOT_IDLE_MAX_MS: u64 = 60_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BackupTable {
    pub(crate) incarnation: Option<Incarnation>,
    /// Sorted by name.
    pub(crate) slots: Vec<Slot>,
}

/// The record of one backup. Fields without a comment are as in [`BackupStatus`] or [`BackupReport`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Slot {
    pub(crate) name: String,
    id: u64,
    mode: BackupMode,
    /// The user who reported last.
    pub(crate) owner: UserId,
    position: Revision,
    is_holding: bool,
    /// An estimate of [`State::written`] when the store was at `position`.
    written: u64,
    until_ms: u64,
    since_ms: u64,
    /// The cluster time of the latest report.
    reported_ms: u64,
    chain: u64,
    gaps: u64,
    failure: String,
    /// The size of the hold when the position or the compaction revision last changed; 0 if that was not recorded.
    #[serde(skip)]
    held_bytes: u64,
}

impl Slot {
    /// Returns whether a report is about this backup.
    pub(crate) fn is_subject_of(&self, report: &BackupReport) -> bool {
        self.name == report.name || report.id != 0 && self.id == report.id
    }

    /// Estimates the bytes that were written after the position and up to `revision`, as if all revisions had the same size.
    fn written_until(&self, revision: Revision, state: &State) -> u64 {
        let (part, all) = (revision.since(self.position), state.revision.since(self.position));
        let bytes = u128::from(state.written.saturating_sub(self.written));
        u64::try_from(bytes * u128::from(part) / u128::from(all.max(1))).unwrap_or(u64::MAX)
    }

    fn hold(&mut self, position: Revision, state: &State) {
        // History that the engine may have discarded cannot be held.
        let position = position.clamp(state.kept(), state.revision);
        self.written = match self.is_holding {
            true => self.written + self.written_until(position, state),
            false => state.written,
        };
        if (self.position, self.is_holding) != (position, true) {
            (self.position, self.is_holding, self.held_bytes) = (position, true, 0);
            self.record_size(state);
        }
    }

    /// Estimates the size of the history that is compacted but held. Later writes change the estimate, in either direction.
    fn estimate_size(&self, state: &State) -> u64 {
        let is_behind = self.is_holding && self.position < state.floor();
        if is_behind { self.written_until(state.floor(), state).max(1) } else { 0 }
    }

    fn record_size(&mut self, state: &State) {
        if state.level >= Level::SIX {
            self.held_bytes = self.held_bytes.max(self.estimate_size(state));
        }
    }
}

impl BackupTable {
    pub(crate) fn load(view: &View) -> Result<Self, ApplyError> {
        let malformed = |source| ApplyError::Row { what: "the backups", source };
        let table = view.get(META, KEY)?.map(|row| decode_struct(&row.value)).transpose();
        let mut table: Self = table.map_err(malformed)?.unwrap_or_default();
        let sizes = view.get(META, SIZES_KEY)?.map(|row| decode_struct(&row.value)).transpose();
        let sizes: Vec<u64> = sizes.map_err(malformed)?.unwrap_or_default();
        table.slots.iter_mut().zip(sizes).for_each(|(slot, bytes)| slot.held_bytes = bytes);
        Ok(table)
    }

    pub(crate) fn rows(&self, level: Level) -> Vec<MetaRow> {
        let mut rows = vec![(KEY.to_vec(), Some(encode_struct(self)))];
        if level >= Level::SIX {
            let sizes = Vec::from_iter(self.slots.iter().map(|it| it.held_bytes));
            rows.push((SIZES_KEY.to_vec(), Some(encode_struct(&sizes))));
        }
        rows
    }

    /// Records the size of each hold after a compaction.
    pub(crate) fn record_sizes(&mut self, state: &State) {
        self.slots.iter_mut().for_each(|slot| slot.record_size(state));
    }

    /// Returns the number from which lease ids count.
    pub(crate) fn base(&self) -> u64 {
        self.incarnation.map_or(0, |it| it.base)
    }

    /// Returns the oldest revision that is held, or 0.
    pub(crate) fn held(&self) -> Revision {
        self.slots
            .iter()
            .filter(|it| it.is_holding)
            .map(|it| it.position)
            .min()
            .unwrap_or(Revision::ZERO)
    }

    /// Adds or updates a slot. Returns `false` if there is no room for it.
    pub(crate) fn report(&mut self, report: &BackupReport, user: UserId, state: &State) -> bool {
        let now_ms = state.clock.unix_ms(state.cluster_time_ms);
        // A writer that could not read its destination has made a second slot, without a position.
        let known = self.slots.extract_if(.., |it| it.is_subject_of(report));
        let known = known.max_by_key(|it| it.position);
        if known.is_none() && self.slots.len() >= BACKUPS_MAX && !self.evict() {
            return false;
        }
        let mut slot =
            known.unwrap_or_else(|| Slot { since_ms: now_ms.unwrap_or(0), ..Slot::default() });
        if report.position > Revision::ZERO {
            slot.hold(report.position, state);
        }
        if report.until_ms > 0 {
            // A writer whose clock is ahead must not hide its later failure.
            slot.until_ms = report.until_ms.min(now_ms.unwrap_or(u64::MAX));
        }
        if report.chain > 0 {
            slot.gaps += u64::from(slot.chain > 0 && report.chain > slot.chain);
            slot.chain = report.chain;
        }
        if report.id > 0 {
            slot.id = report.id;
        }
        (slot.name, slot.failure) = (report.name.clone(), report.failure.clone());
        (slot.mode, slot.owner, slot.reported_ms) = (report.mode, user, state.cluster_time_ms);
        let at = self.slots.partition_point(|it| it.name < slot.name);
        self.slots.insert(at, slot);
        true
    }

    /// Removes the slot that has been silent for longest, among those that hold nothing. Returns whether there was one.
    fn evict(&mut self) -> bool {
        let unused = self.slots.iter().enumerate().filter(|(_, it)| !it.is_holding);
        let oldest = unused.min_by_key(|(_, it)| it.reported_ms).map(|(at, _)| at);
        oldest.map(|at| self.slots.remove(at)).is_some()
    }

    /// Gives up the holds at or below a position.
    pub(crate) fn release(&mut self, upto: Revision) {
        for slot in self.slots.iter_mut().filter(|it| it.position <= upto) {
            slot.is_holding = false;
        }
    }

    /// Forgets all positions, because they belong to a history that has ended.
    pub(crate) fn reset_positions(&mut self) {
        for slot in &mut self.slots {
            (slot.position, slot.is_holding) = (Revision::ZERO, false);
        }
    }

    /// Removes the slots of abandoned snapshots. Returns whether there were any.
    pub(crate) fn expire(&mut self, now_ms: u64) -> bool {
        let is_expired = |it: &mut Slot| {
            it.mode == BackupMode::Snapshot && now_ms - it.reported_ms > SNAPSHOT_IDLE_MAX_MS
        };
        self.slots.extract_if(.., is_expired).count() > 0
    }

    pub(crate) fn describe(&self, state: &State) -> Backups {
        let list = self.slots.iter().map(|slot| {
            Growing(BackupStatus {
                name: slot.name.clone(),
                mode: slot.mode,
                position: slot.position,
                is_holding: slot.is_holding,
                held_bytes: match slot.held_bytes {
                    recorded @ 1.. if slot.is_holding => recorded,
                    _ => slot.estimate_size(state),
                },
                until_ms: slot.until_ms,
                since_ms: slot.since_ms,
                gaps: slot.gaps,
                failure: slot.failure.clone(),
            })
        });
        Backups { incarnation: self.incarnation, list: list.collect() }
    }
}

//! Applies changes of users and roles to the store.

use std::sync::Arc;

use kv_types::{AccessChange, KeyRange, RESTORE_MARKER, Redacted, RestoreMode};
use lsm_store::Run;

use super::Unchanged;
use crate::{
    ApplyError,
    applier::{Applier, Effect, outcome, write_rows},
    chunk::Slots,
    session::Reply,
    state::StateChange,
    successor, transaction,
};

impl Applier {
    pub(crate) fn change_access(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        index: u64,
        change: &AccessChange,
    ) -> Result<Effect, ApplyError> {
        let (access, rows) = match self.access.changed(index, change) {
            Ok(changed) => changed,
            Err(why) => return Ok(rejected(why)),
        };
        if let AccessChange::Restore { mode, .. } = change {
            match mode {
                RestoreMode::DryRun => return Ok(accepted(self.state.revision)),
                RestoreMode::Apply => {}
                RestoreMode::Finish { claim } => {
                    let end = Some(successor(RESTORE_MARKER.as_bytes()));
                    let marker = KeyRange { start: RESTORE_MARKER.into(), end };
                    if transaction::row(run, &marker.start)?.is_none_or(|row| row.value != *claim) {
                        return Ok(rejected(Unchanged::NotRestoring));
                    }
                    self.delete_range(run, slots, &marker)?;
                }
            }
        }
        write_rows(run, &rows)?;
        self.access = Arc::new(access);
        Ok(accepted(self.state.revision))
    }

    /// Discards the token signing key, which release 0.3.0 wrote to the audit log.
    ///
    /// This is part of the entry that raises the level, so no crash can leave the key valid at level 4. Apply has no
    /// randomness, so the leader proposes the new key separately (`server/access/token_key.rs`).
    pub(crate) fn discard_token_key(
        &mut self,
        run: &mut Run,
        index: u64,
    ) -> Result<(), ApplyError> {
        if !self.access.token_key().is_empty() {
            let access = Arc::make_mut(&mut self.access);
            access.settings.token_key = Redacted::default();
            write_rows(run, &[access.begin_epoch(index)])?;
        }
        Ok(())
    }
}

fn accepted(revision: u64) -> Effect {
    let change = StateChange { outcome: outcome::ACCESS_CHANGED, ..StateChange::default() };
    Effect::of(change, Some(Reply::Written { revision }))
}

fn rejected(why: Unchanged) -> Effect {
    let why = why as u64;
    let change =
        StateChange { outcome: outcome::ACCESS_CHANGED, count: why, ..StateChange::default() };
    Effect::of(change, Some(Reply::Unchanged { why }))
}

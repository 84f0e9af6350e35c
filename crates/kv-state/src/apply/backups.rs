//! Applies the reports of backups, and starts incarnations.

use std::sync::Arc;

use kv_types::{BackupChange, Incarnation, IncarnationId, IncarnationOrigin, Revision};
use lsm_store::Run;

use crate::{
    apply::applier::{Applier, Effect, outcome},
    apply_error::ApplyError,
    level::Level,
    model::{access::Need, partitions::write_rows, session::Reply, state::StateChange},
    user::NOBODY,
};

impl Applier {
    /// Applies the change at log index `index`.
    pub(super) fn change_backups(
        &mut self,
        run: &mut Run,
        index: u64,
        change: &BackupChange,
    ) -> Result<Effect, ApplyError> {
        self.expire_snapshot_holds(run)?;
        let (user, revision) = (self.user, self.state.revision);
        let is_operator = self.access.permits(user, Need::Operate);
        let slots = &mut self.backups.slots;
        let reply = match change {
            BackupChange::Report(report) => {
                let mut known = slots.iter().filter(|it| it.is_subject_of(report));
                let is_permitted =
                    is_operator || known.all(|it| [NOBODY, user].contains(&it.owner));
                if !is_permitted || !self.backups.report(report, user, &self.state) {
                    return Ok(self.refused(None));
                }
                // A cluster that is wiped and started with the same flags has the same cluster id, but not the same hash.
                self.backups.incarnation.get_or_insert(Incarnation {
                    id: IncarnationId(self.state.hash.max(1)),
                    origin: IncarnationOrigin::Bootstrap,
                    parent: IncarnationId::default(),
                    parent_revision: Revision::ZERO,
                    base: 0,
                });
                Reply::Written { revision }
            }
            BackupChange::Drop { name } => {
                if !is_operator && slots.iter().any(|it| it.name == *name && it.owner != user) {
                    return Ok(self.refused(None));
                }
                let count = slots.extract_if(.., |it| it.name == *name).count() as u64;
                Reply::Deleted { revision, count }
            }
            BackupChange::Release { upto } => {
                self.backups.release(*upto);
                Reply::Written { revision }
            }
            BackupChange::Begin { incarnation, revision } => {
                if !self.begin_incarnation(run, index, *incarnation, *revision)? {
                    return Ok(self.refused(None));
                }
                Reply::Written { revision: self.state.revision }
            }
        };
        self.store_backups(run)?;
        let (revision, others) = (self.state.revision, self.state.held.0);
        let change = StateChange {
            outcome: outcome::BACKUPS_CHANGED,
            revision,
            others,
            ..StateChange::default()
        };
        Ok(Effect::of(change, Some(reply)))
    }

    /// Returns whether the store is in `incarnation` afterwards.
    fn begin_incarnation(
        &mut self,
        run: &mut Run,
        index: u64,
        incarnation: Incarnation,
        revision: Revision,
    ) -> Result<bool, ApplyError> {
        if self.backups.incarnation.is_some_and(|it| it.id == incarnation.id) {
            return Ok(true);
        }
        match incarnation.origin {
            IncarnationOrigin::Bootstrap => return Ok(false),
            IncarnationOrigin::Import => {}
            _ if revision <= self.state.revision => return Ok(false),
            IncarnationOrigin::Restore if Self::has_keys(run)? => return Ok(false),
            IncarnationOrigin::Restore => {
                self.skip_to(run, revision)?;
                self.end_holds(run)?;
            }
            IncarnationOrigin::Recovery => {
                self.skip_to(run, revision)?;
                // The history is the recovered cluster's own, and a backup may not have saved its end.
                match self.state.level >= Level::SIX {
                    true => self.record_hold_sizes(run)?,
                    false => self.end_holds(run)?,
                }
                // The recovery may have given up damaged keys.
                self.limits.recount(index);
                // The entries that are lost may have ended logins.
                self.discard_token_key(run, index)?;
            }
        }
        let base = incarnation.base.max(self.backups.base());
        self.backups.incarnation = Some(Incarnation { base, ..incarnation });
        write_rows(run, &Arc::make_mut(&mut self.access).begin_incarnation(base))?;
        // The epoch may not have changed.
        self.live_access.publish(Arc::clone(&self.access));
        Ok(true)
    }

    /// Compacts the history before `revision`, also for the watchers and the retries that could still use it.
    pub(super) fn hide_history(&mut self, revision: Revision) {
        self.state.compacted = self.state.compacted.max(revision);
        // Send watchers to history, which reports the compaction. The cache would report no changes.
        self.changes = None;
        self.reader.invalidate_pins_before(revision);
    }

    /// Gives up all holds, because their history is another store's.
    pub(super) fn end_holds(&mut self, run: &mut Run) -> Result<(), ApplyError> {
        if self.state.held == Revision::ZERO {
            return Ok(());
        }
        self.backups.reset_positions();
        self.store_backups(run)
    }

    pub(super) fn record_hold_sizes(&mut self, run: &mut Run) -> Result<(), ApplyError> {
        if self.state.level < Level::SIX || self.state.held == Revision::ZERO {
            return Ok(());
        }
        self.backups.record_sizes(&self.state);
        self.store_backups(run)
    }

    pub(super) fn expire_snapshot_holds(&mut self, run: &mut Run) -> Result<(), ApplyError> {
        if self.backups.expire(self.state.cluster_time_ms) {
            self.store_backups(run)
        } else {
            Ok(())
        }
    }

    fn store_backups(&mut self, run: &mut Run) -> Result<(), ApplyError> {
        self.state.held = self.backups.held();
        if self.state.held == Revision::ZERO {
            self.state.written = 0;
        }
        self.reader.publish_backups(&self.backups);
        Ok(write_rows(run, &self.backups.rows(self.state.level))?)
    }
}

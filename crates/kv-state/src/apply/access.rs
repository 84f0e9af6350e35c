//! Applies changes of users and roles to the store.

use std::{ops::Bound, sync::Arc};

use kv_types::{AccessChange, Fault, KeyRange, LeaseId, RESTORE_MARKER, RestoreMode, Revision};
use lsm_store::Run;

use crate::{
    apply::{
        applier::{Applier, Effect, outcome},
        chunk::{LoggedCommand, Slots},
    },
    apply_error::ApplyError,
    command::{Annex, Operation, STAMP_BYTES, rules_of},
    keys::successor,
    level::Level,
    model::{
        access::{Ended, Keys, Need, Rejection, Rules, leases_used},
        lease::{ATTACHMENT_BYTES, attachment, attachments_end},
        partitions::{META, write_rows},
        session::Reply,
        state::StateChange,
    },
    txn::compare,
};

impl LoggedCommand {
    pub(crate) fn rules(&self) -> Rules {
        rules_of(self.body.get(STAMP_BYTES..).unwrap_or_default())
    }
}

impl Applier {
    pub(crate) fn change_access(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        logged: &LoggedCommand,
        change: &AccessChange,
    ) -> Result<Effect, ApplyError> {
        if let AccessChange::ExtendTokens { now_ms, tokens } = change {
            write_rows(run, &self.live_access.extend_tokens(*now_ms, tokens))?;
            return Ok(accepted(self.state.revision));
        }
        if matches!(change, AccessChange::EndToken { token, .. } if token.user != self.user) {
            return Ok(rejected(Rejection::ForeignToken));
        }
        let (index, level) = (logged.index.0, self.state.level);
        let changed = if let AccessChange::EndToken { token, now_ms, until_ms } = change {
            let ended = match logged.annex {
                Some(Annex::Login(nonce)) => Ended::Nonce(token.expires, nonce),
                Some(Annex::Ttls(_)) | None => Ended::Expiry(token.expires),
            };
            self.access.changed_by(index, change, level, |next| {
                let extension = |token| self.live_access.token_expiry_ms(token);
                let mut prolonged = next.prolong_logouts(token.user, *now_ms, extension);
                let mut rows = next.end_login((token.user, ended), *now_ms, *until_ms, level)?;
                rows.iter().for_each(|(key, _row)| drop(prolonged.remove(key)));
                rows.extend(prolonged);
                Ok(rows)
            })
        } else {
            self.access.changed(index, change, level, logged.rules())
        };
        let (access, rows) = match changed {
            Ok(changed) => changed,
            Err(why) => return Ok(rejected(why)),
        };
        if let AccessChange::Restore { mode, .. } = change {
            match mode {
                RestoreMode::DryRun => return Ok(accepted(self.state.revision)),
                RestoreMode::Apply => {}
                RestoreMode::Once if self.access.epoch() != 0 => {
                    return Ok(rejected(Rejection::NotRestoring));
                }
                RestoreMode::Once => self.end_lease_hold(run, slots)?,
                RestoreMode::Finish { claim } => {
                    let end = Some(successor(RESTORE_MARKER.as_bytes()));
                    let marker = KeyRange { start: RESTORE_MARKER.into(), end };
                    if compare::row(run, &marker.start)?.is_none_or(|row| row.value != *claim) {
                        return Ok(rejected(Rejection::NotRestoring));
                    }
                    self.delete_range(run, slots, &marker)?;
                }
            }
        }
        write_rows(run, &rows)?;
        self.access = Arc::new(access);
        Ok(accepted(self.state.revision))
    }

    /// Denies an operation that revokes a lease, or attaches a key to it, unless the user may write all keys of that lease.
    pub(crate) fn authorize_lease_keys(
        &self,
        run: &Run,
        operation: &Operation,
    ) -> Result<Option<Fault>, ApplyError> {
        if self.state.level < Level::FOUR || !self.access.is_enabled() {
            return Ok(None);
        }
        let mut leases = leases_used(operation);
        let everything = KeyRange::prefix("");
        if leases.is_empty()
            || self.access.permits(self.user, Need::Write(Keys::Range(&everything)))
        {
            return Ok(None);
        }
        leases.sort_unstable();
        leases.dedup();
        for lease in leases {
            if self.leases.exists(lease) && !self.may_write_keys_of(run, lease)? {
                return Ok(Some(self.access.lease_denied(self.node, self.user, lease)));
            }
        }
        Ok(None)
    }

    /// Takes one seek per permitted range, however many keys the lease has.
    fn may_write_keys_of(&self, run: &Run, lease: LeaseId) -> Result<bool, ApplyError> {
        let (first, end) = (attachment(lease, b""), attachments_end(lease));
        let mut iter = run.iter(META, Bound::Included(&first), Bound::Excluded(&end))?;
        let mut is_valid = iter.seek_to_first()?;
        while is_valid {
            let key = iter.key().get(ATTACHMENT_BYTES..).unwrap_or_default();
            let Some(range) = self.access.writable_range(self.user, key) else { return Ok(false) };
            let Some(range_end) = &range.end else { break };
            is_valid = iter.seek(&attachment(lease, range_end))?;
        }
        Ok(true)
    }

    /// Discards the token signing key: after a recovery, or at level 4, since release 0.3.0 wrote it to the audit log.
    ///
    /// This is part of the entry that causes it, so no crash can leave the key valid. Apply has no
    /// randomness, so the leader proposes the new key separately.
    pub(crate) fn discard_token_key(
        &mut self,
        run: &mut Run,
        index: u64,
    ) -> Result<(), ApplyError> {
        if !self.access.token_key().is_empty() {
            write_rows(run, &[Arc::make_mut(&mut self.access).discard_token_key(index)])?;
        }
        Ok(())
    }
}

fn accepted(revision: Revision) -> Effect {
    let change = StateChange { outcome: outcome::ACCESS_CHANGED, ..StateChange::default() };
    Effect::of(change, Some(Reply::Written { revision }))
}

fn rejected(why: Rejection) -> Effect {
    let why = why as u64;
    let change =
        StateChange { outcome: outcome::ACCESS_CHANGED, count: why, ..StateChange::default() };
    Effect::of(change, Some(Reply::Unchanged { why }))
}

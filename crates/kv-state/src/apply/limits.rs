//! Applies changes of limits, and refuses the writes that would exceed one.
//!
//! A command is judged by its net effect, before anything is written.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::{
    ANONYMOUS, Exceeded, Fault, Import, LIMIT_SUBJECTS_MAX, Limit, LimitChange, Outcome, Resource,
    Response, Subject,
};
use lsm_store::Run;
use raft_core::LogIndex;

use crate::{
    apply::{
        applier::{Applier, Effect, outcome},
        execute::unnamed_parts,
    },
    apply_error::ApplyError,
    command::{LimitCommand, txn_view::Mode},
    model::{
        access::Need,
        limits::{Growth, Usage},
        partitions::write_rows,
        row::Row,
        session::Reply,
        state::StateChange,
    },
    txn::{
        compare,
        range_set::RangeSet,
        write_set::{Deletion, WriteSet},
    },
    user::{NOBODY, UserId},
};

/// A change of limits with its log entry.
pub(super) struct LoggedLimits {
    pub(super) index: LogIndex,
    pub(super) body: Bytes,
    pub(super) stamp_ms: u64,
    pub(super) command: LimitCommand,
}

impl Applier {
    /// Returns whether a prefix lacks the count of [`StateReader::count_prefixes`](crate::StateReader::count_prefixes).
    #[must_use]
    pub const fn is_counting_prefixes(&self) -> bool {
        self.limits.is_counting()
    }

    /// Applies a change of limits, and returns its response.
    pub(super) fn change_limits(
        &mut self,
        run: &mut Run,
        logged: &LoggedLimits,
    ) -> Result<Outcome, ApplyError> {
        self.state.cluster_time_ms = self.state.cluster_time_ms.max(logged.stamp_ms);
        let LimitCommand { author, change } = &logged.command;
        let (node, user) = (self.node, author.map_or(NOBODY, |author| author.user));
        write_rows(run, &self.limits.take_dirty_rows())?;
        let is_permitted =
            matches!(change, LimitChange::Counted(_)) || self.access.permits(user, Need::Admin);
        let (outcome, response) = if !is_permitted {
            (outcome::DENIED, Err(self.access.denied(node, user, Need::Admin)))
        } else if let Some(rows) = self.limits.change(logged.index.0, change) {
            write_rows(run, &rows)?;
            self.live_access.publish_limits(&self.limits.users);
            let written = Response::Written { revision: self.state.revision, previous: None };
            (outcome::LIMITS_CHANGED, Ok(written.into()))
        } else {
            let reason = format!(
                "at most {LIMIT_SUBJECTS_MAX} prefixes and as many users can have limits: remove some first"
            );
            (outcome::REFUSED, Err(Fault::BadInput { reason }))
        };
        self.state.fold(
            logged.index,
            &logged.body,
            &StateChange { outcome, ..StateChange::default() },
        );
        Ok(response)
    }

    /// Refuses a put of one key if it would exceed a limit.
    pub(super) fn refuse_put(&self, key: &[u8], change: Usage) -> Option<Effect> {
        let mut growth = Growth::default();
        self.limits.plan(&mut growth, key, change);
        self.limits.check(&growth).map(over_limit)
    }

    /// Refuses a transaction if it would exceed a limit.
    pub(super) fn refuse_transaction(
        &self,
        run: &Run,
        writes: &WriteSet<'_>,
        mode: Mode,
    ) -> Result<Option<Effect>, ApplyError> {
        let mut growth = Growth::default();
        for (key, write) in &writes.keys {
            let change = Usage::of_write(key, len(write.before.as_ref()), len(write.now.as_ref()));
            self.limits.plan(&mut growth, key, change);
        }
        if self.limits.check(&growth).is_none() {
            return Ok(None);
        }
        // The ranges that it deletes may make up for that.
        let mut done = RangeSet::default();
        for deletion in writes.deletions(mode) {
            let Deletion::Range { range, .. } = deletion else { continue };
            for part in unnamed_parts(writes, done.add(range)) {
                compare::scan(run, &part, |found| {
                    let change = Usage::of_write(found.key(), Some(found.value_len), None);
                    self.limits.plan(&mut growth, found.key(), change);
                    Ok(true)
                })?;
            }
        }
        Ok(self.limits.check(&growth).map(over_limit))
    }

    /// Refuses an import if its final state would exceed a limit.
    pub(super) fn refuse_import(
        &self,
        run: &Run,
        import: &Import,
    ) -> Result<Option<Effect>, ApplyError> {
        let limited = import.changes.iter().filter(|change| self.limits.covers(&change.key));
        let mut last = BTreeMap::new();
        last.extend(limited.map(|it| (&it.key, it.now.as_ref().map(|now| now.value.len()))));
        let mut growth = Growth::default();
        for (key, now) in last {
            let before = compare::lazy_row(run, key)?.map(|row| row.value_len());
            self.limits.plan(&mut growth, key, Usage::of_write(key, before, now));
        }
        Ok(self.limits.check(&growth).map(over_limit))
    }

    /// Refuses a command that would leave its author with `count` leases, if that is too many.
    pub(super) fn refuse_leases(&self, count: u64) -> Option<Effect> {
        let max = self.limits.users.max(self.access.limited_name(self.user)?, Resource::Leases)?;
        (count > max).then(|| over_limit((self.user.into(), Resource::Leases)))
    }

    /// Returns the error for a [`Reply::OverLimit`]. For a retry, it describes the limit as it is now.
    pub(super) fn limit_error(&self, subject: u64, resource: Resource) -> Fault {
        let exceeded = match UserId::try_from(subject) {
            Ok(user) if resource == Resource::Leases => {
                let name = self.access.limited_name(user).unwrap_or(ANONYMOUS);
                self.limits.users.max(name, resource).map(|max| Exceeded {
                    limit: Limit { subject: Subject::User(name.to_owned()), resource, max },
                    used: self.leases.count_of(user),
                })
            }
            Ok(_) | Err(_) => self.limits.exceeded(subject, resource),
        };
        let node = self.node;
        match exceeded {
            Some(exceeded) => Fault::LimitExceeded { node, exceeded, retry_after_ms: 0 },
            None => {
                let reason = "it exceeded a limit that has been removed since: repeat the write";
                Fault::ChangeRefused { node, reason: reason.to_owned().into(), retry_after_ms: 0 }
            }
        }
    }
}

/// Returns the length of a value, or `None` for a missing key.
pub(super) fn len(row: Option<&Row>) -> Option<usize> {
    row?.value_len
}

fn over_limit((subject, resource): (u64, Resource)) -> Effect {
    let change =
        StateChange { outcome: outcome::OVER_LIMIT, others: subject, ..StateChange::default() };
    Effect::of(change, Some(Reply::OverLimit { subject, resource }))
}

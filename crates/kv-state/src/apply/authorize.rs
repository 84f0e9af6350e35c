//! Checks the permissions of a command again when it is applied.

use kv_types::{Fault, LeaseId};

use crate::{
    apply::{applier::Applier, chunk::LoggedCommand},
    command::Operation,
    model::access::{Keys, Need, Rules, leases_used},
    user::{Author, NOBODY},
};

impl Applier {
    /// Returns the error if the operation is denied. The receiving node has checked the permissions already, so they are
    /// checked again only if the epoch has changed since.
    pub(super) fn authorize(
        &self,
        author: Option<Author>,
        operation: &Operation,
        logged: &LoggedCommand,
    ) -> Option<Fault> {
        if !self.access.is_enabled() {
            return None;
        }
        let rules = logged.rules();
        let is_checked = match author {
            Some(author) => author.epoch == self.access.epoch(),
            // The leader compacts without an author.
            None => matches!(operation, Operation::Compact { .. }),
        };
        if !is_checked && let Some(need) = self.access.missing(self.user, operation, rules) {
            return Some(self.access.denied(self.node, self.user, need));
        }
        let is_foreign =
            |lease: &LeaseId| ![NOBODY, self.user].contains(&self.leases.owner(*lease));
        let foreign = leases_used(operation).into_iter().find(is_foreign)?;
        if rules == Rules::Etcd || self.access.permits(self.user, Need::Operate) {
            return None;
        }
        Some(self.access.denied(self.node, self.user, Need::Lease(foreign)))
    }

    /// Returns whether the author is still authorized to read the previous value.
    pub(super) fn may_read_previous(&self, author: Option<Author>, operation: &Operation) -> bool {
        let is_checked = author.is_some_and(|author| author.epoch == self.access.epoch());
        is_checked
            || operation.on_one_key().is_none_or(|(key, _condition)| {
                self.access.permits(self.user, Need::Read(Keys::One(key)))
            })
    }
}

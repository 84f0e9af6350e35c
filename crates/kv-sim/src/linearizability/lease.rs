//! Leases, whose expiry deletes keys without any client request.
//!
//! A lease that was not revoked may have expired at any time after its grant, deleting every key attached to it. The
//! requests show which keys may have been attached. A chosen id can be granted again, so each of its grants may be
//! followed by an expiry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::{
    Check, Condition, LeaseId, Relation, Request, Response, Revision, Transaction,
    TransactionOperation, WriteOperation,
};

use super::observe::{Compared, Effect, Observation, Observer};
use super::ordered::unordered;
use crate::history::{History, Operation, Outcome};

/// The keys that clients tried to attach to leases.
#[derive(Default)]
pub(super) struct Attached {
    keys: BTreeMap<LeaseId, BTreeSet<Bytes>>,
    /// The ids that clients have chosen.
    chosen: BTreeSet<LeaseId>,
}

/// Collects the keys that may be attached to each lease.
pub(super) fn attached(history: &History) -> Attached {
    fn add(transaction: &Transaction, attached: &mut BTreeMap<LeaseId, BTreeSet<Bytes>>) {
        for operation in transaction.then.iter().chain(&transaction.otherwise) {
            match operation {
                TransactionOperation::Put { key, lease: lease @ LeaseId(1..), .. } => {
                    attached.entry(*lease).or_default().insert(key.clone());
                }
                TransactionOperation::Transaction(nested) => add(nested, attached),
                _ => {}
            }
        }
    }
    let mut attached = Attached::default();
    for operation in history.operations() {
        let Request::Write(write) = &operation.request else { continue };
        match &write.operation {
            WriteOperation::Transaction(transaction) => add(transaction, &mut attached.keys),
            WriteOperation::Ordered(transaction) => {
                add(&unordered(transaction), &mut attached.keys)
            }
            WriteOperation::GrantLeaseAs { lease, .. } => drop(attached.chosen.insert(*lease)),
            _ => {}
        }
    }
    attached
}

impl Attached {
    /// Returns the keys that the end of a lease may delete. An id that the store has assigned ends only once.
    fn end(&mut self, lease: LeaseId) -> BTreeSet<Bytes> {
        let keys = match self.chosen.contains(&lease) {
            true => self.keys.get(&lease).cloned(),
            false => self.keys.remove(&lease),
        };
        keys.unwrap_or_default()
    }
}

impl Observer {
    /// Records a revocation that deleted `count` keys.
    pub(super) fn revoked(
        &mut self,
        operation: &Operation,
        lease: LeaseId,
        revision: Revision,
        count: u64,
    ) {
        self.place(operation, revision, count > 0, true);
        for key in self.attached.end(lease) {
            let observation = match count {
                0 => Observation::Compared(Compared {
                    check: Check::Lease(Relation::NotEqual, lease),
                    held: true,
                    if_there: false,
                }),
                _ => Observation::changed(Effect::End(lease)),
            };
            self.record(operation, &key, revision, observation);
        }
    }

    /// Records a possible expiry for every lease that was not revoked.
    pub(super) fn add_indeterminate_lease_ends(&mut self, history: &History) {
        for operation in history.operations() {
            let Request::Write(write) = &operation.request else { continue };
            let ((_, &Outcome::Answered(Response::Lease { lease, .. }))
            | (&WriteOperation::GrantLeaseAs { lease, .. }, Outcome::Unknown)) =
                (&write.operation, &operation.outcome)
            else {
                continue;
            };
            for key in self.attached.end(lease) {
                self.add_indeterminate(operation, 0, &key, Effect::End(lease), &Condition::Always);
            }
        }
    }
}

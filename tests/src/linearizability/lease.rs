//! Leases: keys that go without anybody asking for it.
//!
//! A lease that nobody revoked may have ended at any time after it was granted, and every key that hung on it then went
//! with it. Which keys may have hung on it is known from what clients asked for. A chosen id can be granted again, so
//! each of its grants may be followed by an expiry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_rpc::{
    Check, Condition, Relation, Request, Response, Transaction, TransactionOperation,
    WriteOperation,
};

use super::observe::{Compared, Effect, Observer, What};
use super::ordered::unordered;
use crate::history::{History, Operation, Outcome};

/// The keys that clients tried to attach to leases.
#[derive(Default)]
pub(super) struct Attached {
    keys: BTreeMap<u64, BTreeSet<Bytes>>,
    /// The ids that clients have chosen.
    chosen: BTreeSet<u64>,
}

/// Finds out which keys may hang on which leases.
pub(super) fn attached(history: &History) -> Attached {
    fn add(asked: &Transaction, attached: &mut BTreeMap<u64, BTreeSet<Bytes>>) {
        for operation in asked.then.iter().chain(&asked.otherwise) {
            match operation {
                TransactionOperation::Put { key, lease: lease @ 1.., .. } => {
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
            WriteOperation::Transaction(asked) => add(asked, &mut attached.keys),
            WriteOperation::Ordered(asked) => add(&unordered(asked), &mut attached.keys),
            WriteOperation::GrantLeaseAs { lease, .. } => drop(attached.chosen.insert(*lease)),
            _ => {}
        }
    }
    attached
}

impl Attached {
    /// Returns the keys that the end of a lease may delete. An id that the store has assigned ends only once.
    fn end(&mut self, lease: u64) -> BTreeSet<Bytes> {
        let keys = match self.chosen.contains(&lease) {
            true => self.keys.get(&lease).cloned(),
            false => self.keys.remove(&lease),
        };
        keys.unwrap_or_default()
    }
}

impl Observer {
    /// Somebody ended a lease, and so many keys went with it.
    pub(super) fn revoked(&mut self, operation: &Operation, lease: u64, revision: u64, count: u64) {
        self.place(operation, revision, count > 0, true);
        for key in self.attached.end(lease) {
            let what = match count {
                0 => What::Compared(Compared {
                    check: Check::Lease(Relation::NotEqual, lease),
                    held: true,
                    if_there: false,
                }),
                _ => What::changed(Effect::End(lease)),
            };
            self.note(operation, &key, revision, what);
        }
    }

    /// The leases that nobody revoked.
    pub(super) fn perhaps_ended(&mut self, history: &History) {
        for operation in history.operations() {
            let Request::Write(write) = &operation.request else { continue };
            let ((_, &Outcome::Answered(Response::Lease { lease, .. }))
            | (&WriteOperation::GrantLeaseAs { lease, .. }, Outcome::Unknown)) =
                (&write.operation, &operation.outcome)
            else {
                continue;
            };
            for key in self.attached.end(lease) {
                self.perhaps(operation, 0, &key, Effect::End(lease), &Condition::Always);
            }
        }
    }
}

//! Decides which commands a full store rejects: those that store keys or create leases, as in etcd.
//!
//! Everything else frees space, is needed to do so (sessions, permissions), or keeps the cluster running.

use bytes::Bytes;
use kv_types::AccessChange;

use crate::command::{
    self, Operation,
    txn_view::{PutOp, Txn},
};

/// Kubernetes compacts only after it has stored the revision under this key. etcd rejects that put when it is full, and so
/// needs an operator to recover.
const KUBERNETES_COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// The length of the largest revision in decimal.
const REVISION_DIGITS: usize = 19;

/// Returns whether an encoded command may add data. A malformed one does not: validation rejects it.
pub fn adds_data(command: &Bytes) -> bool {
    command::decode(command.clone()).is_ok_and(|command| match &command.operation {
        Operation::Put { .. }
        | Operation::Update(_)
        | Operation::GrantLease { .. }
        | Operation::GrantLeaseAs { .. }
        | Operation::Access(AccessChange::Restore { .. })
        | Operation::Import(_) => true,
        Operation::Transaction(txn) => Txn::Snapshot(txn).all_puts().next().is_some(),
        Operation::Ordered(txn) => !Txn::Ordered(txn).all_puts().all(announces_compaction),
        Operation::RegisterSession
        | Operation::Delete { .. }
        | Operation::DeleteRange { .. }
        | Operation::Tick
        | Operation::RevokeLease { .. }
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::Compact { .. }
        | Operation::RaiseRevision { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Access(_)
        | Operation::Check(_)
        | Operation::SetClock { .. }
        | Operation::RecordBackup { .. }
        | Operation::Backup(_)
        | Operation::ScanRows(_) => false,
    })
}

fn announces_compaction(put: PutOp<'_>) -> bool {
    put.key == KUBERNETES_COMPACTION_KEY && put.value.len() <= REVISION_DIGITS && !put.keep_value
}

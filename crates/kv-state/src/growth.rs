//! Decides which commands a full store rejects: those that store keys or create leases, as in etcd.
//!
//! Everything else frees space, is needed to do so (sessions, permissions), or keeps the cluster running.

use bytes::Bytes;
use kv_types::{
    AccessChange, OrderedOperation, OrderedTransaction, Transaction, TransactionOperation, Update,
};

use crate::command::{self, Operation};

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
        Operation::Transaction(transaction) => puts(transaction),
        Operation::Ordered(transaction) => ordered_puts(transaction),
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
        | Operation::ScanRows(_) => false,
    })
}

fn puts(transaction: &Transaction) -> bool {
    transaction.then.iter().chain(&transaction.otherwise).any(|operation| match operation {
        TransactionOperation::Put { .. } => true,
        TransactionOperation::Transaction(nested) => puts(nested),
        TransactionOperation::Delete { .. }
        | TransactionOperation::DeleteRange { .. }
        | TransactionOperation::Get { .. }
        | TransactionOperation::Range { .. } => false,
    })
}

fn ordered_puts(transaction: &OrderedTransaction) -> bool {
    transaction.then.iter().chain(&transaction.otherwise).any(|operation| match operation {
        OrderedOperation::Put(put) => !announces_compaction(put),
        OrderedOperation::Transaction(nested) => ordered_puts(nested),
        OrderedOperation::Delete(_) | OrderedOperation::Read(_) => false,
    })
}

fn announces_compaction(put: &Update) -> bool {
    put.key == KUBERNETES_COMPACTION_KEY && put.value.len() <= REVISION_DIGITS && !put.keep_value
}

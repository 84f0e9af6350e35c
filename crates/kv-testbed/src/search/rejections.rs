//! [`Rejection`]: the errors that a request of the workload can deserve.

use etcd_wire::client::CallError;
use kv_client::ErrorKind;
use kv_sim::linearizability::UNCHECKED_PREFIX;
use kv_types::{
    LeaseId, OrderedOperation, OrderedTransaction, Request, Revision, Transaction,
    TransactionOperation, WriteOperation,
};

use super::{etcd::COMPACTED, world::World};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rejection {
    Compacted,
    FutureRevision,
    LeaseNotFound,
    /// It writes a key twice, or keeps a part of one that does not exist.
    BadInput,
}

impl Rejection {
    pub(super) const fn of_native(kind: ErrorKind) -> Option<Self> {
        match kind {
            ErrorKind::Compacted => Some(Self::Compacted),
            ErrorKind::FutureRevision => Some(Self::FutureRevision),
            ErrorKind::LeaseNotFound => Some(Self::LeaseNotFound),
            ErrorKind::BadInput => Some(Self::BadInput),
            _ => None,
        }
    }

    pub(super) fn of_etcd(error: &CallError) -> Option<Self> {
        match &*error.message {
            COMPACTED => Some(Self::Compacted),
            "etcdserver: mvcc: required revision is a future revision" => {
                Some(Self::FutureRevision)
            }
            "etcdserver: requested lease not found" => Some(Self::LeaseNotFound),
            "etcdserver: duplicate key given in txn request" | "etcdserver: key not found" => {
                Some(Self::BadInput)
            }
            _ => None,
        }
    }

    /// Returns whether `request` has a part that can cause this error.
    pub(super) fn fits(self, world: &World<'_>, request: &Request) -> bool {
        match request {
            Request::Get(get) => {
                self == Self::Compacted && get.revision.is_some_and(|it| self.fits_read(world, it))
            }
            Request::Write(write) => match &write.operation {
                WriteOperation::Transaction(transaction) => self.fits_unordered(transaction),
                WriteOperation::Ordered(transaction) => self.fits_ordered(world, transaction),
                WriteOperation::RevokeLease { .. } => self == Self::LeaseNotFound,
                _ => false,
            },
            Request::Range(_) | Request::Admin(_) | Request::Watch(_) => false,
        }
    }

    fn fits_read(self, world: &World<'_>, revision: Revision) -> bool {
        self == Self::FutureRevision
            || self == Self::Compacted && revision < world.ledger().compacted
    }

    fn fits_unordered(self, transaction: &Transaction) -> bool {
        transaction.then.iter().chain(&transaction.otherwise).any(|operation| match operation {
            TransactionOperation::Put { lease, .. } => {
                self == Self::LeaseNotFound && *lease != LeaseId::NONE
            }
            TransactionOperation::Transaction(nested) => self.fits_unordered(nested),
            _ => false,
        })
    }

    fn fits_ordered(self, world: &World<'_>, transaction: &OrderedTransaction) -> bool {
        transaction.then.iter().chain(&transaction.otherwise).any(|operation| match operation {
            OrderedOperation::Put(put) => {
                self == Self::LeaseNotFound && put.lease != LeaseId::NONE
                    || self == Self::BadInput && put.key.starts_with(UNCHECKED_PREFIX.as_bytes())
            }
            OrderedOperation::Read(read) => {
                read.revision.is_some_and(|it| self.fits_read(world, it))
            }
            OrderedOperation::Transaction(nested) => self.fits_ordered(world, nested),
            OrderedOperation::Delete(_) => false,
        })
    }
}

//! Fenced writes: transactions that the store applies only while a lock is held.

#![expect(clippy::wildcard_enum_match_arm, reason = "only transactions are fenced")]

use kv_types::{
    Compare, Nested, OrderedOperation, OrderedTransaction, Response, Transaction,
    TransactionOperation, WriteOperation,
};

use crate::error::{Effect, Error, ErrorKind, Result, mismatch};

/// The locks that a write depends on; at least one.
#[derive(Clone, Debug)]
pub(crate) struct Fence {
    /// For each lock, the condition that it is held, and the error if it is not. The condition has the full key, since the
    /// write may belong to another scope.
    locks: Vec<(Compare, Error)>,
}

impl Fence {
    pub(crate) fn new(held: Compare, lost: Error) -> Self {
        Self { locks: vec![(held, lost)] }
    }

    /// Adds these locks to those that `fence` already requires.
    pub(crate) fn add_to(&self, fence: &mut Option<Self>) {
        let locks = &mut fence.get_or_insert_with(|| self.clone()).locks;
        for lock in &self.locks {
            if !locks.contains(lock) {
                locks.push(lock.clone());
            }
        }
    }

    /// Returns the error for a failed check. It names every lock, as the store does not report which condition failed.
    fn lost(&self) -> Error {
        let causes: Vec<_> = self.locks.iter().map(|(_held, lost)| lost.to_string()).collect();
        let hint = self.locks.first().map_or("", |(_held, lost)| lost.hint());
        Error::new(ErrorKind::LockLost, Effect::None, causes.join(", or "), hint)
    }

    /// Nests a transaction in one that checks the locks.
    pub(crate) fn wrap(&self, operation: WriteOperation) -> Result<WriteOperation> {
        let when = self.locks.iter().map(|(held, _lost)| held.clone()).collect();
        match operation {
            WriteOperation::Transaction(inner) => {
                let then = vec![TransactionOperation::Transaction(Nested::new(inner))];
                Ok(WriteOperation::Transaction(Transaction { when, then, otherwise: Vec::new() }))
            }
            WriteOperation::Ordered(inner) => {
                let then = vec![OrderedOperation::Transaction(Nested::new(inner))];
                Ok(WriteOperation::Ordered(OrderedTransaction {
                    when,
                    then,
                    otherwise: Vec::new(),
                }))
            }
            _ => Err(Error::bad_input("this write cannot be fenced", "use a transaction")),
        }
    }

    /// Returns the response to the transaction that was [wrapped](Self::wrap), or fails if the lock was lost.
    pub(crate) fn inner_response(&self, response: Response) -> Result<Response> {
        match response {
            Response::Transaction { result, .. } => {
                result.into_inner().results.pop().ok_or_else(|| self.lost())
            }
            _ => Err(mismatch(Effect::Unknown)),
        }
    }
}

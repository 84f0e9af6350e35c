//! Fenced writes: transactions that the store applies only while a lock is held.

#![expect(clippy::wildcard_enum_match_arm, reason = "only transactions are fenced")]

use kv_types::{
    Compare, Nested, OrderedOperation, OrderedTransaction, Response, Transaction,
    TransactionOperation, WriteOperation,
};

use crate::error::{Effect, Error, Result};
use crate::kv::operation::mismatch;

/// The lock that a write depends on.
#[derive(Clone, Debug)]
pub(crate) struct Fence {
    /// The condition that the lock is held. It has the full key, since the write may belong to another scope.
    pub(crate) held: Compare,
    /// The error if it is not.
    pub(crate) lost: Error,
}

impl Fence {
    /// Nests a transaction in one that checks the lock.
    pub(crate) fn wrap(&self, operation: WriteOperation) -> Result<WriteOperation> {
        let when = vec![self.held.clone()];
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
                result.into_inner().results.pop().ok_or_else(|| self.lost.clone())
            }
            other => Err(mismatch("a fenced write", &other, Effect::Unknown)),
        }
    }
}

//! Runs one put or delete as a transaction, for what the plain requests cannot express: a lease or a fence.

use bytes::Bytes;
use kv_types::{
    Check, Compare, CompareKeys, Condition, Relation, Response, Transaction, TransactionOperation,
    WriteOperation, ttl::Ttls,
};

use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::error::{Effect, Result, mismatch};

/// A transaction with a single write.
pub(super) struct SingleWrite(Transaction);

impl SingleWrite {
    pub(super) fn new(write: TransactionOperation) -> Self {
        Self(Transaction { then: vec![write], ..Transaction::default() })
    }

    /// Makes the write depend on the state of `key`, which is returned if the condition fails.
    pub(super) fn when(mut self, key: Bytes, condition: Condition) -> Self {
        let check = match condition {
            Condition::Always => return self,
            Condition::Absent => Check::Absent,
            Condition::Value(value) => Check::Value(Relation::Equal, value),
            Condition::Revision(revision) => Check::ModRevision(Relation::Equal, revision),
        };
        self.0.when.push(Compare { keys: CompareKeys::One(key.clone()), check });
        self.0.otherwise.push(TransactionOperation::Get { key });
        self
    }

    /// Commits the transaction, and returns the response that the plain request would get.
    pub(super) async fn commit(
        self,
        client: &Client,
        ttls: Ttls,
        fence: Option<&Fence>,
    ) -> Result<Response> {
        let response =
            client.write_with_ttls(WriteOperation::Transaction(self.0), ttls, fence).await?;
        let Response::Transaction { revision, result } = response else {
            return Err(mismatch(Effect::Unknown));
        };
        match result.into_inner().results.pop() {
            Some(Response::Value { found, .. }) => {
                Ok(Response::Refused { revision, current: found })
            }
            Some(response) => Ok(response),
            None => Ok(Response::Written { revision, previous: None }),
        }
    }
}

//! Splits an ordered transaction into observations of single keys.
//!
//! It writes each checked key at most once. A read therefore sees a key as of the transaction's own revision if an earlier
//! operation has written it, and as of the revision before otherwise.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::{
    Condition, Nested, OrderedOperation, OrderedTransaction, Response, Revision, Transaction,
    TransactionOperation, TransactionResult, only,
};

use super::Violation;
use super::observe::{Effect, Observation, Observer, Seen, invalid};
use crate::history::{Operation, has_changed};
use crate::model::range_request;

/// Returns a transaction with the same comparisons and writes, for checks that do not depend on their order.
pub(super) fn unordered(request: &OrderedTransaction) -> Transaction {
    let convert = |operation: &OrderedOperation| match operation {
        OrderedOperation::Put(put) => Some(TransactionOperation::Put {
            key: put.key.clone(),
            value: put.value.clone(),
            lease: put.lease,
            return_previous: put.return_previous,
        }),
        OrderedOperation::Delete(range) => {
            Some(TransactionOperation::DeleteRange { range: range.clone() })
        }
        OrderedOperation::Read(_) => None,
        OrderedOperation::Transaction(nested) => {
            Some(TransactionOperation::Transaction(Nested::new(unordered(nested))))
        }
    };
    Transaction {
        when: request.when.clone(),
        then: request.then.iter().filter_map(convert).collect(),
        otherwise: request.otherwise.iter().filter_map(convert).collect(),
    }
}

/// The state of a transaction between two operations.
struct Progress {
    /// The revision before the transaction.
    before: Revision,
    /// The revision that responses carry: the transaction's own from its first write on.
    current: Revision,
    written: BTreeSet<Bytes>,
}

impl Progress {
    fn revision_of(&self, key: &Bytes) -> Revision {
        self.before + u64::from(self.written.contains(key))
    }
}

impl Observer {
    /// Records an ordered transaction that has a response.
    pub(super) fn transacted_in_order(
        &mut self,
        operation: &Operation,
        request: &OrderedTransaction,
        revision: Revision,
        result: &TransactionResult,
    ) -> Result<(), Violation> {
        let wrote = result.results.iter().any(has_changed);
        let Some(before) = revision.0.checked_sub(u64::from(wrote)).map(Revision) else {
            return Err(invalid(operation, "a write at revision 0"));
        };
        self.place(operation, revision, wrote, true);
        let mut progress = Progress { before, current: before, written: BTreeSet::new() };
        self.branch(operation, request, result, &mut progress)
    }

    fn branch(
        &mut self,
        operation: &Operation,
        request: &OrderedTransaction,
        result: &TransactionResult,
        at: &mut Progress,
    ) -> Result<(), Violation> {
        self.compared(operation, &request.when, result.succeeded, at.before)?;
        let chosen = if result.succeeded { &request.then } else { &request.otherwise };
        if chosen.len() != result.results.len() {
            return Err(invalid(operation, "not one response for each operation"));
        }
        for (request, response) in chosen.iter().zip(&result.results) {
            if self.step(operation, request, response, at)? != at.current {
                return Err(invalid(operation, "an operation with the wrong revision"));
            }
        }
        Ok(())
    }

    /// Records one operation, and returns the revision in its response.
    fn step(
        &mut self,
        operation: &Operation,
        request: &OrderedOperation,
        response: &Response,
        at: &mut Progress,
    ) -> Result<Revision, Violation> {
        let own = at.before + 1;
        match (request, response) {
            (OrderedOperation::Put(put), Response::Written { revision, previous }) => {
                if put.return_previous {
                    let seen = previous.as_ref().map(|found| Seen::of(found, true));
                    self.read(operation, &put.key, at.before, seen, true)?;
                }
                let effect = Effect::Put(put.value.clone(), put.lease);
                self.record(operation, &put.key, own, Observation::changed(effect));
                at.written.insert(put.key.clone());
                at.current = own;
                Ok(*revision)
            }
            (OrderedOperation::Delete(range), Response::Deleted { revision, count, .. }) => {
                if *count > 0 && *range == only(&range.start) {
                    let (effect, condition) = (Effect::Delete, Condition::Always);
                    let observation = Observation::Write {
                        effect,
                        condition,
                        previous: None,
                        existed: Some(true),
                    };
                    self.record(operation, &range.start, own, observation);
                } else {
                    self.deleted(operation, range, at.before, own, *count)?;
                }
                if *count > 0 {
                    at.written.extend(self.keys_in(range));
                    at.current = own;
                }
                Ok(*revision)
            }
            (OrderedOperation::Read(_), Response::Count { revision, .. }) => Ok(*revision),
            (OrderedOperation::Read(read), Response::Page { revision, items, more }) => {
                let seen_at = |key: &Bytes| read.revision.unwrap_or_else(|| at.revision_of(key));
                let fresh = read.revision.is_none();
                self.items(operation, &range_request(read), seen_at, fresh, (items, *more))?;
                Ok(*revision)
            }
            (OrderedOperation::Transaction(nested), Response::Transaction { revision, result }) => {
                self.branch(operation, nested, result, at)?;
                Ok(*revision)
            }
            (_, _) => Err(invalid(operation, "a response that does not match its operation")),
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{
        KeyValue, LeaseId, OrderedRead, Projection, Request, Update, WriteOperation, WriteRequest,
    };

    use super::*;
    use crate::history::{ClientId, History};
    use crate::linearizability::check;

    #[test]
    fn read_sees_only_earlier_writes_of_its_transaction() {
        let (key, value) = (Bytes::from("a"), Bytes::from("1"));
        let read = OrderedOperation::Read(OrderedRead {
            range: only(&key),
            revision: None,
            limit: None,
            reverse: false,
            projection: Projection::KeyValues,
        });
        let put = Update { key: key.clone(), value: value.clone(), ..Update::default() };
        let then = vec![read.clone(), OrderedOperation::Put(put), read];
        let operation = WriteOperation::Ordered(OrderedTransaction { then, ..Default::default() });
        let item = KeyValue {
            key,
            value,
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            lease: LeaseId::NONE,
        };
        let page = |revision, is_found: bool| Response::Page {
            revision,
            items: is_found.then(|| item.clone()).into_iter().collect(),
            more: false,
        };
        for (first, last, is_valid) in [
            (page(Revision(1), false), page(Revision(2), true), true),
            (page(Revision(1), false), page(Revision(2), false), false),
            (page(Revision(1), true), page(Revision(2), true), false),
            (page(Revision(2), false), page(Revision(2), true), false),
        ] {
            let mut history = History::new();
            let request = WriteRequest { tag: None, operation: operation.clone() };
            let id = history.invoke(ClientId(1), Request::Write(request));
            let results =
                vec![first, Response::Written { revision: Revision(2), previous: None }, last];
            let result = Nested::new(TransactionResult { succeeded: true, results });
            history.answer(id, Response::Transaction { revision: Revision(2), result });
            assert_eq!(check(&history).is_ok(), is_valid, "{}", history.operation(id));
        }
    }
}

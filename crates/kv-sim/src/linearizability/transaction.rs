//! Splits a transaction into observations of single keys.
//!
//! Comparisons and reads see the revision before the transaction's own. A transaction that changes nothing has no
//! revision of its own and sees the current one. If the outcome is unknown, each write may have happened, and the
//! writes of one branch happen atomically.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::{
    Compare, CompareKeys, Condition, Consistency, RangeRequest, Response, Revision, Transaction,
    TransactionOperation, TransactionResult,
};

use super::Violation;
use super::observe::{Compared, Effect, Observation, Observer, Seen, invalid};
use crate::history::{Operation, has_changed};

/// Adds every key that a transaction refers to.
pub(super) fn add_keys(request: &Transaction, keys: &mut BTreeSet<Bytes>) {
    for compare in &request.when {
        if let CompareKeys::One(key) = &compare.keys {
            keys.insert(key.clone());
        }
    }
    for operation in request.then.iter().chain(&request.otherwise) {
        match operation {
            TransactionOperation::Put { key, .. }
            | TransactionOperation::Delete { key, .. }
            | TransactionOperation::Get { key } => {
                keys.insert(key.clone());
            }
            TransactionOperation::Transaction(nested) => add_keys(nested, keys),
            TransactionOperation::DeleteRange { .. } | TransactionOperation::Range { .. } => {}
        }
    }
}

/// The revisions at which a transaction reads and writes.
#[derive(Clone, Copy)]
struct Revisions {
    before: Revision,
    own: Revision,
}

impl Observer {
    /// Records a transaction that has a response.
    pub(super) fn transacted(
        &mut self,
        operation: &Operation,
        request: &Transaction,
        revision: Revision,
        result: &TransactionResult,
    ) -> Result<(), Violation> {
        let wrote = result.results.iter().any(has_changed);
        let Some(before) = revision.0.checked_sub(u64::from(wrote)).map(Revision) else {
            return Err(invalid(operation, "a write at revision 0"));
        };
        self.place(operation, revision, wrote, true);
        self.record_branch(operation, request, result, Revisions { before, own: revision })
    }

    fn record_branch(
        &mut self,
        operation: &Operation,
        request: &Transaction,
        result: &TransactionResult,
        at: Revisions,
    ) -> Result<(), Violation> {
        self.compared(operation, &request.when, result.succeeded, at.before)?;
        let chosen = if result.succeeded { &request.then } else { &request.otherwise };
        if chosen.len() != result.results.len() {
            return Err(invalid(operation, "not one response for each operation"));
        }
        for (request, response) in chosen.iter().zip(&result.results) {
            self.record_operation(operation, request, response, at)?;
        }
        Ok(())
    }

    fn record_operation(
        &mut self,
        operation: &Operation,
        request: &TransactionOperation,
        response: &Response,
        at: Revisions,
    ) -> Result<(), Violation> {
        let Revisions { before, own } = at;
        match (request, response) {
            (
                TransactionOperation::Put { key, value, lease, return_previous },
                Response::Written { revision, previous },
            ) if *revision == own => {
                if *return_previous {
                    let seen = previous.as_ref().map(|found| Seen::of(found, true));
                    self.read(operation, key, before, seen, true)?;
                }
                let effect = Effect::Put(value.clone(), *lease);
                self.record(operation, key, own, Observation::changed(effect));
                Ok(())
            }
            (
                TransactionOperation::Delete { key, .. },
                Response::Deleted { revision, count: 0, previous: None },
            ) if *revision == own => self.read(operation, key, before, None, true),
            (
                TransactionOperation::Delete { key, return_previous },
                Response::Deleted { revision, count: 1, previous },
            ) if *revision == own => {
                let previous = return_previous.then_some(previous.as_ref());
                let effect = Effect::Delete;
                let previous = previous.map(|found| found.map(|found| Seen::of(found, true)));
                let (condition, existed) = (Condition::Always, Some(true));
                self.record(
                    operation,
                    key,
                    own,
                    Observation::Write { effect, condition, previous, existed },
                );
                Ok(())
            }
            (
                TransactionOperation::DeleteRange { range },
                Response::Deleted { revision, count, previous: None },
            ) if *revision == own => self.deleted(operation, range, before, own, *count),
            (TransactionOperation::Get { key }, Response::Value { revision, found })
                if *revision == before && found.as_ref().is_none_or(|found| found.key == *key) =>
            {
                let seen = found.as_ref().map(|found| Seen::of(found, true));
                self.read(operation, key, before, seen, true)
            }
            (TransactionOperation::Range { .. }, Response::Count { revision, .. })
                if *revision == before =>
            {
                Ok(())
            }
            (
                TransactionOperation::Range { range, limit, reverse, projection },
                Response::Page { revision, items, more },
            ) if *revision == before => {
                let request = RangeRequest {
                    range: range.clone(),
                    limit: *limit,
                    reverse: *reverse,
                    projection: *projection,
                    revision: None,
                    consistency: Consistency::Linearizable,
                };
                self.items(operation, &request, |_key| before, true, (items, *more))
            }
            (
                TransactionOperation::Transaction(nested),
                Response::Transaction { revision, result },
            ) if *revision == own => self.record_branch(operation, nested, result, at),
            (_, _) => Err(invalid(operation, "a response that does not match its operation")),
        }
    }

    /// Records the result of the comparisons. A failure is attributed only if there is a single comparison.
    pub(super) fn compared(
        &mut self,
        operation: &Operation,
        when: &[Compare],
        held: bool,
        at: Revision,
    ) -> Result<(), Violation> {
        if when.is_empty() && !held {
            return Err(invalid(operation, "nothing was compared, and yet it did not hold"));
        }
        for Compare { keys, check } in when.iter().filter(|_| held || when.len() == 1) {
            let compared =
                |if_there| Observation::Compared(Compared { check: check.clone(), held, if_there });
            match keys {
                CompareKeys::One(key) => self.record(operation, key, at, compared(false)),
                CompareKeys::Range(range) if held => {
                    for key in self.keys_in(range) {
                        self.record(operation, &key, at, compared(true));
                    }
                }
                // The response does not show which key in the range failed.
                CompareKeys::Range(_) => {}
            }
        }
        Ok(())
    }

    /// Records a transaction with an unknown outcome.
    pub(super) fn add_indeterminate_txn(&mut self, operation: &Operation, request: &Transaction) {
        let mut lists = vec![&request.then, &request.otherwise];
        let mut list = 0;
        while let Some(operations) = lists.get(list).copied() {
            for request in operations {
                let (keys, effect) = match request {
                    TransactionOperation::Put { key, value, lease, .. } => {
                        (vec![key.clone()], Effect::Put(value.clone(), *lease))
                    }
                    TransactionOperation::Delete { key, .. } => (vec![key.clone()], Effect::Delete),
                    TransactionOperation::DeleteRange { range } => {
                        (self.keys_in(range), Effect::Delete)
                    }
                    TransactionOperation::Transaction(nested) => {
                        lists.extend([&nested.then, &nested.otherwise]);
                        continue;
                    }
                    TransactionOperation::Get { .. } | TransactionOperation::Range { .. } => {
                        continue;
                    }
                };
                for key in &keys {
                    self.add_indeterminate(
                        operation,
                        list,
                        key,
                        effect.clone(),
                        &Condition::Always,
                    );
                }
            }
            list += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{
        Check, GetRequest, KeyValue, LeaseId, Nested, Relation, Request, WriteOperation,
        WriteRequest,
    };

    use super::*;
    use crate::history::{ClientId, History};
    use crate::linearizability::check;

    fn put(key: &'static str, value: &'static str) -> TransactionOperation {
        let (key, value) = (key.into(), value.into());
        TransactionOperation::Put { key, value, lease: LeaseId::NONE, return_previous: false }
    }

    fn transaction(when: &[(&'static str, Check)], then: Vec<TransactionOperation>) -> Request {
        let when = when.iter().cloned();
        let when = when.map(|(key, check)| Compare { keys: CompareKeys::One(key.into()), check });
        let otherwise = vec![TransactionOperation::Get { key: "a".into() }];
        let operation =
            WriteOperation::Transaction(Transaction { when: when.collect(), then, otherwise });
        Request::Write(WriteRequest { tag: None, operation })
    }

    fn get(key: &'static str) -> Request {
        let consistency = Consistency::Linearizable;
        Request::Get(GetRequest { key: key.into(), revision: None, consistency })
    }

    fn held(key: &'static str, value: &'static str, revision: Revision) -> Option<KeyValue> {
        Some(KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        })
    }

    fn txn_response(revision: Revision, succeeded: bool, results: Vec<Response>) -> Response {
        let result = Nested::new(TransactionResult { succeeded, results });
        Response::Transaction { revision, result }
    }

    fn call(history: &mut History, request: Request, response: Response) {
        let id = history.invoke(ClientId(1), request);
        history.answer(id, response);
    }

    /// Returns whether `response` is valid for `request`, given that `a` was set to `1` at revision 2.
    fn is_valid(request: Request, response: Response) -> bool {
        let mut history = History::new();
        let written = |revision| Response::Written { revision, previous: None };
        call(
            &mut history,
            transaction(&[], vec![put("a", "1")]),
            txn_response(Revision(2), true, vec![written(Revision(2))]),
        );
        call(&mut history, request, response);
        check(&history).is_ok()
    }

    #[test]
    fn comparisons_and_reads_see_the_previous_revision() {
        let written = |revision| Response::Written { revision, previous: None };
        let found = |revision, found| vec![Response::Value { revision, found }];
        let held_since = |relation, revision| ("a", Check::ModRevision(relation, revision));
        for (holds, check) in [
            (true, ("a", Check::Exists)),
            (false, ("a", Check::Absent)),
            (false, ("b", Check::Exists)),
            (true, ("b", Check::Version(Relation::Equal, 0))),
            (true, ("a", Check::Value(Relation::Equal, "1".into()))),
            (true, ("a", Check::Value(Relation::NotEqual, "2".into()))),
            (true, held_since(Relation::Equal, Revision(2))),
            (true, held_since(Relation::Less, Revision(3))),
            (false, held_since(Relation::Greater, Revision(2))),
            (false, ("a", Check::Lease(Relation::NotEqual, LeaseId::NONE))),
        ] {
            let request = transaction(std::slice::from_ref(&check), vec![put("c", "3")]);
            let succeeded = is_valid(
                request.clone(),
                txn_response(Revision(3), true, vec![written(Revision(3))]),
            );
            assert_eq!(succeeded, holds, "{check:?} held");
            let failed = is_valid(
                request,
                txn_response(Revision(2), false, found(Revision(2), held("a", "1", Revision(2)))),
            );
            assert_eq!(failed, !holds, "{check:?} did not hold");
        }
        let request = || transaction(&[("a", Check::Absent)], Vec::new());
        assert!(
            !is_valid(request(), txn_response(Revision(2), false, found(Revision(2), None))),
            "it read something else"
        );
        assert!(
            !is_valid(request(), txn_response(Revision(2), false, Vec::new())),
            "a response is missing"
        );
    }

    #[test]
    fn indeterminate_transaction_is_atomic() {
        for (revision, whole) in [(2, true), (3, false)] {
            let mut history = History::new();
            let lost = transaction(&[], vec![put("a", "1"), put("b", "2")]);
            let lost = history.invoke(ClientId(2), lost);
            history.give_up(lost);
            let found = held("a", "1", Revision(2));
            call(&mut history, get("a"), Response::Value { revision: Revision(3), found });
            let found = held("b", "2", Revision(revision));
            call(&mut history, get("b"), Response::Value { revision: Revision(3), found });
            assert_eq!(check(&history).is_ok(), whole, "b since revision {revision}");
        }
    }
}

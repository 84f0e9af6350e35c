//! What a transaction says about each key it names.
//!
//! Everything that it compared and read it saw as of the revision before its own; if it changed nothing it has none,
//! and saw the store as it was. Of a transaction of unknown outcome only the writes are known, each of which may have
//! happened; those of one list happen together.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_rpc::{
    Compare, CompareKeys, Condition, Consistency, RangeRequest, Response, Transaction,
    TransactionOperation, TransactionResult,
};

use super::Violation;
use super::observe::{Compared, Effect, Observer, Seen, What, nonsense};
use crate::history::{Operation, has_changed};

/// Adds every key that a transaction names.
pub(super) fn add_keys(asked: &Transaction, keys: &mut BTreeSet<Bytes>) {
    for compare in &asked.when {
        if let CompareKeys::One(key) = &compare.keys {
            keys.insert(key.clone());
        }
    }
    for operation in asked.then.iter().chain(&asked.otherwise) {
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

/// The revision that a transaction saw, and the one that its writes have.
#[derive(Clone, Copy)]
struct Revisions {
    before: u64,
    own: u64,
}

impl Observer {
    /// A transaction that was answered.
    pub(super) fn transacted(
        &mut self,
        operation: &Operation,
        asked: &Transaction,
        revision: u64,
        result: &TransactionResult,
    ) -> Result<(), Violation> {
        let wrote = result.results.iter().any(has_changed);
        let Some(before) = revision.checked_sub(u64::from(wrote)) else {
            return Err(nonsense(operation, "a write at revision 0"));
        };
        self.place(operation, revision, wrote, true);
        self.decided(operation, asked, result, Revisions { before, own: revision })
    }

    fn decided(
        &mut self,
        operation: &Operation,
        asked: &Transaction,
        result: &TransactionResult,
        at: Revisions,
    ) -> Result<(), Violation> {
        self.compared(operation, &asked.when, result.succeeded, at.before)?;
        let chosen = if result.succeeded { &asked.then } else { &asked.otherwise };
        if chosen.len() != result.results.len() {
            return Err(nonsense(operation, "not one answer for each operation"));
        }
        for (asked, told) in chosen.iter().zip(&result.results) {
            self.done(operation, asked, told, at)?;
        }
        Ok(())
    }

    fn done(
        &mut self,
        operation: &Operation,
        asked: &TransactionOperation,
        told: &Response,
        at: Revisions,
    ) -> Result<(), Violation> {
        let Revisions { before, own } = at;
        match (asked, told) {
            (
                TransactionOperation::Put { key, value, lease, return_previous },
                Response::Written { revision, previous },
            ) if *revision == own => {
                if *return_previous {
                    let seen = previous.as_ref().map(|found| Seen::of(found, true));
                    self.read(operation, key, before, seen, true)?;
                }
                let effect = Effect::Put(value.clone(), *lease);
                self.note(operation, key, own, What::changed(effect));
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
                self.note(
                    operation,
                    key,
                    own,
                    What::Write { effect, condition, previous, existed },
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
                let asked = RangeRequest {
                    range: range.clone(),
                    limit: *limit,
                    reverse: *reverse,
                    projection: *projection,
                    revision: None,
                    consistency: Consistency::Linearizable,
                };
                self.items(operation, &asked, |_key| before, true, (items, *more))
            }
            (
                TransactionOperation::Transaction(nested),
                Response::Transaction { revision, result },
            ) if *revision == own => self.decided(operation, nested, result, at),
            (_, _) => Err(nonsense(operation, "not an answer to what a transaction asked")),
        }
    }

    /// All comparisons held, or one did not: which one is known if there was only one.
    pub(super) fn compared(
        &mut self,
        operation: &Operation,
        when: &[Compare],
        held: bool,
        at: u64,
    ) -> Result<(), Violation> {
        if when.is_empty() && !held {
            return Err(nonsense(operation, "nothing was compared, and yet it did not hold"));
        }
        for Compare { keys, check } in when.iter().filter(|_| held || when.len() == 1) {
            let compared =
                |if_there| What::Compared(Compared { check: check.clone(), held, if_there });
            match keys {
                CompareKeys::One(key) => self.note(operation, key, at, compared(false)),
                CompareKeys::Range(range) if held => {
                    for key in self.keys_in(range) {
                        self.note(operation, &key, at, compared(true));
                    }
                }
                // One of its keys did not satisfy it: nobody knows which.
                CompareKeys::Range(_) => {}
            }
        }
        Ok(())
    }

    /// A transaction of unknown outcome.
    pub(super) fn perhaps_transacted(&mut self, operation: &Operation, asked: &Transaction) {
        let mut lists = vec![&asked.then, &asked.otherwise];
        let mut list = 0;
        while let Some(operations) = lists.get(list).copied() {
            for asked in operations {
                let (keys, effect) = match asked {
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
                    self.perhaps(operation, list, key, effect.clone(), &Condition::Always);
                }
            }
            list += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_rpc::{
        Check, GetRequest, KeyValue, Nested, Relation, Request, WriteOperation, WriteRequest,
    };

    use super::*;
    use crate::history::{ClientId, History};
    use crate::linearizability::check;

    fn put(key: &'static str, value: &'static str) -> TransactionOperation {
        let (key, value) = (key.into(), value.into());
        TransactionOperation::Put { key, value, lease: 0, return_previous: false }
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

    fn held(key: &'static str, value: &'static str, revision: u64) -> Option<KeyValue> {
        Some(KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        })
    }

    fn told(revision: u64, succeeded: bool, results: Vec<Response>) -> Response {
        let result = Nested::new(TransactionResult { succeeded, results });
        Response::Transaction { revision, result }
    }

    fn call(history: &mut History, request: Request, response: Response) {
        let id = history.invoke(ClientId(1), request);
        history.answer(id, response);
    }

    /// Whether an order explains a transaction about `a`, which holds `1` since revision 2, that was answered like this.
    fn explains(asked: Request, answer: Response) -> bool {
        let mut history = History::new();
        let written = |revision| Response::Written { revision, previous: None };
        call(&mut history, transaction(&[], vec![put("a", "1")]), told(2, true, vec![written(2)]));
        call(&mut history, asked, answer);
        check(&history).is_ok()
    }

    #[test]
    fn what_a_transaction_compared_and_read_has_to_be_what_was_there_before_it() {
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
            (true, held_since(Relation::Equal, 2)),
            (true, held_since(Relation::Less, 3)),
            (false, held_since(Relation::Greater, 2)),
            (false, ("a", Check::Lease(Relation::NotEqual, 0))),
        ] {
            let asked = transaction(std::slice::from_ref(&check), vec![put("c", "3")]);
            let succeeded = explains(asked.clone(), told(3, true, vec![written(3)]));
            assert_eq!(succeeded, holds, "{check:?} held");
            let failed = explains(asked, told(2, false, found(2, held("a", "1", 2))));
            assert_eq!(failed, !holds, "{check:?} did not hold");
        }
        let asked = || transaction(&[("a", Check::Absent)], Vec::new());
        assert!(!explains(asked(), told(2, false, found(2, None))), "it read something else");
        assert!(!explains(asked(), told(2, false, Vec::new())), "an answer is missing");
    }

    #[test]
    fn a_transaction_of_unknown_outcome_happens_as_a_whole() {
        for (revision, whole) in [(2, true), (3, false)] {
            let mut history = History::new();
            let lost = transaction(&[], vec![put("a", "1"), put("b", "2")]);
            let lost = history.invoke(ClientId(2), lost);
            history.give_up(lost);
            let found = held("a", "1", 2);
            call(&mut history, get("a"), Response::Value { revision: 3, found });
            let found = held("b", "2", revision);
            call(&mut history, get("b"), Response::Value { revision: 3, found });
            assert_eq!(check(&history).is_ok(), whole, "b since revision {revision}");
        }
    }
}

//! Compares the outcomes that clients saw with the log.
//!
//! A write reported as having no effect must not be applied. A confirmed write must be applied once, as reported.

use bytes::Bytes;
use kv_state::command;
use kv_types::{
    OrderedOperation, OrderedTransaction, Request, Response, Transaction, TransactionOperation,
    WriteOperation, WriteRequest,
};

use super::world::World;
use crate::history::{Operation, Outcome, has_changed, puts};
use crate::model::Expected;

impl World {
    /// Compares the outcome of every write with the log.
    pub fn check_claims(&mut self) {
        if !self.checkers.enabled() {
            return;
        }
        let mut wrong = None;
        for operation in self.history.operations() {
            let Request::Write(write) = &operation.request else { continue };
            if let Err(what) = self.check_claim(operation, write) {
                wrong = Some(format!("{what}\n  {operation}"));
                break;
            }
        }
        if let Some(what) = wrong {
            self.fail(what);
        }
    }

    /// Returns the outcome, according to the log, of a write whose client never learned it.
    pub(super) fn true_outcome(&self, operation: &Operation) -> Outcome {
        let Request::Write(write) = &operation.request else { return Outcome::Unknown };
        let model = &self.checkers.model;
        let modeled = match write.tag {
            Some(tag) => model.executed(tag),
            // Values are unique, so a value identifies its write.
            None if !puts(&write.operation).is_empty() => {
                let Ok(command) = command::decode(command::encode(write)) else {
                    return Outcome::Unknown;
                };
                model.executed_untagged(&command.operation)
            }
            None => return Outcome::Unknown,
        };
        match modeled {
            Some(Expected::Response(response)) => Outcome::Answered(response.clone()),
            Some(_) | None => Outcome::NoEffect,
        }
    }

    fn check_claim(&self, operation: &Operation, write: &WriteRequest) -> Result<(), String> {
        let model = &self.checkers.model;
        let stored = match &operation.outcome {
            Outcome::Answered(response) => stored(&write.operation, response),
            Outcome::NoEffect | Outcome::Unknown => Vec::new(),
        };
        for (_key, value) in puts(&write.operation) {
            let times = model.times_put(value);
            let applied = match &operation.outcome {
                Outcome::Answered(_) => times == u64::from(stored.contains(&value)),
                Outcome::NoEffect => times == 0,
                Outcome::Unknown => times <= 1,
            };
            if !applied {
                return Err(format!("the value is in the log {times} times"));
            }
        }
        let Some(tag) = write.tag else { return Ok(()) };
        match (&operation.outcome, model.executed(tag)) {
            (Outcome::NoEffect, Some(Expected::Response(modeled)))
                if took_effect(&write.operation, modeled) =>
            {
                Err(format!("an effect was denied, but {tag:?} was executed"))
            }
            (Outcome::Answered(_), None) => {
                Err(format!("answered, but {tag:?} was never executed"))
            }
            (Outcome::Answered(_) | Outcome::NoEffect | Outcome::Unknown, _) => Ok(()),
        }
    }
}

/// Returns whether a write with this response had an effect.
fn took_effect(requested: &WriteOperation, modeled: &Response) -> bool {
    match requested {
        WriteOperation::RegisterSession
        | WriteOperation::GrantLease { .. }
        | WriteOperation::RevokeLease { .. }
        | WriteOperation::Compact { .. }
        | WriteOperation::Access(_) => true,
        WriteOperation::GrantLeaseAs { .. } => matches!(modeled, Response::Lease { .. }),
        WriteOperation::Put { .. }
        | WriteOperation::Update(_)
        | WriteOperation::Delete { .. }
        | WriteOperation::DeleteRange { .. }
        | WriteOperation::Transaction(_)
        | WriteOperation::Ordered(_)
        | WriteOperation::RaiseRevision { .. }
        | WriteOperation::Import(_) => has_changed(modeled),
    }
}

/// Returns the values that a write stored, according to its response.
fn stored<'a>(requested: &'a WriteOperation, modeled: &Response) -> Vec<&'a Bytes> {
    fn add<'a>(requested: &'a Transaction, modeled: &Response, found: &mut Vec<&'a Bytes>) {
        let Response::Transaction { result, .. } = modeled else { return };
        let chosen = if result.succeeded { &requested.then } else { &requested.otherwise };
        for (operation, modeled) in chosen.iter().zip(&result.results) {
            match operation {
                TransactionOperation::Put { value, .. } => found.push(value),
                TransactionOperation::Transaction(nested) => add(nested, modeled, found),
                _ => {}
            }
        }
    }
    fn add_ordered<'a>(
        requested: &'a OrderedTransaction,
        modeled: &Response,
        found: &mut Vec<&'a Bytes>,
    ) {
        let Response::Transaction { result, .. } = modeled else { return };
        let chosen = if result.succeeded { &requested.then } else { &requested.otherwise };
        for (operation, modeled) in chosen.iter().zip(&result.results) {
            match operation {
                OrderedOperation::Put(put) => found.push(&put.value),
                OrderedOperation::Transaction(nested) => add_ordered(nested, modeled, found),
                OrderedOperation::Delete(_) | OrderedOperation::Read(_) => {}
            }
        }
    }
    let mut found = Vec::new();
    match (requested, modeled) {
        (WriteOperation::Ordered(requested), modeled) => {
            add_ordered(requested, modeled, &mut found)
        }
        (WriteOperation::Put { value, .. }, Response::Written { .. }) => found.push(value),
        (WriteOperation::Update(update), Response::Written { .. }) if !update.keep_value => {
            found.push(&update.value);
        }
        (WriteOperation::Transaction(requested), modeled) => add(requested, modeled, &mut found),
        _ => {}
    }
    found
}

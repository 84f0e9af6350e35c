//! What a command is about, in a word.

use bytes::Bytes;
use kv_types::{Compare, CompareKeys, OrderedOperation, TransactionOperation};

use crate::command::{Operation, decode};

/// The key that a command is about, or the first that it names. For people.
pub fn first_key(command: Bytes) -> Option<Bytes> {
    let operation = decode(command).ok()?.operation;
    if let Some((key, _condition)) = operation.on_one_key() {
        return Some(key.clone());
    }
    if let Operation::DeleteRange { range } = operation {
        return Some(range.start);
    }
    let compared = |when: Vec<Compare>| {
        when.into_iter().next().map(|compare| match compare.keys {
            CompareKeys::One(key) => key,
            CompareKeys::Range(range) => range.start,
        })
    };
    if let Operation::Ordered(transaction) = operation {
        return compared(transaction.when).or_else(|| {
            match transaction.then.into_iter().next()? {
                OrderedOperation::Put(update) => Some(update.key),
                OrderedOperation::Delete(range) => Some(range.start),
                OrderedOperation::Read(read) => Some(read.range.start),
                OrderedOperation::Transaction(_) => None,
            }
        });
    }
    let Operation::Transaction(transaction) = operation else { return None };
    compared(transaction.when).or_else(|| match transaction.then.into_iter().next()? {
        TransactionOperation::Put { key, .. }
        | TransactionOperation::Delete { key, .. }
        | TransactionOperation::Get { key } => Some(key),
        TransactionOperation::DeleteRange { range } | TransactionOperation::Range { range, .. } => {
            Some(range.start)
        }
        TransactionOperation::Transaction(_) => None,
    })
}

//! The key that represents a command in the slow-request log.

use bytes::Bytes;
use kv_types::CompareKeys;

use crate::command::{
    Operation, decode,
    txn_view::{PutOp, RangeOp, Txn, TxnOp},
};

/// Returns the first key that a command names, for diagnostics.
pub fn first_key(command: Bytes) -> Option<Bytes> {
    let operation = decode(command).ok()?.operation;
    if let Some((key, _condition)) = operation.on_one_key() {
        return Some(key.clone());
    }
    if let Operation::DeleteRange { range } = operation {
        return Some(range.start);
    }
    let txn = Txn::of(&operation)?;
    let key = match txn.comparisons().first().map(|compare| &compare.keys) {
        Some(CompareKeys::One(key)) => key,
        Some(CompareKeys::Range(range)) => &range.start,
        None => match txn.branch(true).next()? {
            TxnOp::Put(PutOp { key, .. }) | TxnOp::Delete { key, .. } | TxnOp::Get(key) => key,
            TxnOp::DeleteRange(range) | TxnOp::Range(RangeOp { range, .. }) => &range.start,
            TxnOp::Nested(_) => return None,
        },
    };
    Some(key.clone())
}

//! Translates to and from ordered transactions, for [`Txn::in_order`](crate::kv::transaction::Txn::in_order).

use std::vec;

use kv_types::{
    Nested, OrderedOperation, OrderedRead, OrderedTransaction, Projection, Response, Transaction,
    TransactionOperation, TransactionResult, Update, only,
};

/// Converts a transaction to its ordered form.
pub(crate) fn ordered(transaction: &Transaction) -> OrderedTransaction {
    let list =
        |operations: &[TransactionOperation]| operations.iter().flat_map(operation).collect();
    OrderedTransaction {
        when: transaction.when.clone(),
        then: list(&transaction.then),
        otherwise: list(&transaction.otherwise),
    }
}

/// Converts an operation. A delete that returns the previous value becomes a read followed by a delete.
fn operation(operation: &TransactionOperation) -> Vec<OrderedOperation> {
    let read = |range, projection| OrderedRead {
        range,
        revision: None,
        limit: None,
        reverse: false,
        projection,
    };
    let get = |key| OrderedOperation::Read(read(only(key), Projection::KeyValues));
    match operation {
        TransactionOperation::Put { key, value, lease, return_previous } => {
            vec![OrderedOperation::Put(Update {
                key: key.clone(),
                value: value.clone(),
                lease: *lease,
                return_previous: *return_previous,
                ..Update::default()
            })]
        }
        TransactionOperation::Delete { key, return_previous: true } => {
            vec![get(key), OrderedOperation::Delete(only(key))]
        }
        TransactionOperation::Delete { key, return_previous: false } => {
            vec![OrderedOperation::Delete(only(key))]
        }
        TransactionOperation::DeleteRange { range } => {
            vec![OrderedOperation::Delete(range.clone())]
        }
        TransactionOperation::Get { key } => vec![get(key)],
        TransactionOperation::Range { range, limit, reverse, projection } => {
            let read = read(range.clone(), *projection);
            vec![OrderedOperation::Read(OrderedRead { limit: *limit, reverse: *reverse, ..read })]
        }
        TransactionOperation::Transaction(nested) => {
            vec![OrderedOperation::Transaction(Nested::new(ordered(nested)))]
        }
    }
}

/// Converts the results of [`ordered`] back to those of the original transaction. Returns `None` if one is missing.
pub(crate) fn convert_results(
    original: &Transaction,
    result: TransactionResult,
) -> Option<TransactionResult> {
    let TransactionResult { succeeded, results } = result;
    let operations = if succeeded { &original.then } else { &original.otherwise };
    let mut ordered = results.into_iter();
    let results = operations.iter().map(|operation| convert_result(operation, &mut ordered));
    Some(TransactionResult { succeeded, results: results.collect::<Option<_>>()? })
}

fn convert_result(
    operation: &TransactionOperation,
    ordered: &mut vec::IntoIter<Response>,
) -> Option<Response> {
    let first = ordered.next()?;
    Some(match (operation, first) {
        (TransactionOperation::Get { .. }, Response::Page { revision, mut items, .. }) => {
            Response::Value { revision, found: items.pop() }
        }
        (TransactionOperation::Delete { .. }, Response::Page { mut items, .. }) => {
            let Response::Deleted { revision, count, .. } = ordered.next()? else { return None };
            Response::Deleted { revision, count, previous: items.pop() }
        }
        (TransactionOperation::Transaction(nested), Response::Transaction { revision, result }) => {
            let result = Nested::new(convert_results(nested, result.into_inner())?);
            Response::Transaction { revision, result }
        }
        (_, convert_result) => convert_result,
    })
}

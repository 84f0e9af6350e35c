//! Rejects the requests that no node could decode. It would close the connection, and the outcome would look unknown.

use kv_types::{
    CLIENT_FRAME_BYTES, NESTING_MAX, Request, WriteOperation, decode_budget, encoded_len, ttl::Ttls,
};

use crate::error::{Effect, Error, ErrorKind, Result};

/// The most comparisons and operations that any node accepts in a transaction.
pub(crate) const OPERATIONS_MAX: usize = 100_000;
/// The frame less its header, the timeout and the session tag.
const REQUEST_BYTES_MAX: usize = CLIENT_FRAME_BYTES - 128;

/// Checks any request but a write.
pub(crate) fn check_request(request: &Request) -> Result<()> {
    let bytes = encoded_len(request);
    if let Request::Watch(watch) = request
        && watch.ranges.len() > decode_budget::items(bytes)
    {
        let message = format!("a watch cannot have {} ranges", watch.ranges.len());
        return Err(Error::bad_input(message, "split it"));
    }
    check_bytes(bytes)
}

/// Checks a write.
#[expect(clippy::wildcard_enum_match_arm, reason = "other writes have no parts")]
pub(crate) fn check_write(operation: &WriteOperation, ttls: &Ttls) -> Result<()> {
    let (count, depth) = match operation {
        WriteOperation::Transaction(it) => (it.operation_count(), it.depth()),
        WriteOperation::Ordered(it) => (it.operation_count(), it.depth()),
        _ => (0, 0),
    };
    if count > OPERATIONS_MAX {
        return Err(too_large(format!(
            "transaction has {count} comparisons and operations, the maximum is {OPERATIONS_MAX} (limits.operations)"
        )));
    }
    if depth > NESTING_MAX {
        let message = format!("transactions are nested more than {NESTING_MAX} levels deep");
        return Err(Error::bad_input(message, "flatten them; a fence counts as one level"));
    }
    check_bytes(encoded_len(&(operation, ttls)))
}

fn check_bytes(bytes: usize) -> Result<()> {
    if bytes <= REQUEST_BYTES_MAX {
        return Ok(());
    }
    let limit = CLIENT_FRAME_BYTES >> 20;
    Err(too_large(format!("request is {bytes} bytes, limit is {limit} MiB")))
}

fn too_large(message: String) -> Error {
    Error::new(ErrorKind::TooLarge, Effect::None, message, "split it")
}

#[cfg(test)]
mod tests {
    use kv_types::{Nested, Transaction, TransactionOperation};

    use super::*;

    fn check(then: Vec<TransactionOperation>) -> Result<(), ErrorKind> {
        let transaction = Transaction { then, ..Transaction::default() };
        check_write(&WriteOperation::Transaction(transaction), &Ttls::default())
            .map_err(|error| error.kind())
    }

    #[test]
    fn operations_are_counted() {
        let of = |count| check(vec![TransactionOperation::Get { key: "k".into() }; count]);
        assert_eq!(
            [OPERATIONS_MAX, OPERATIONS_MAX + 1].map(of),
            [Ok(()), Err(ErrorKind::TooLarge)]
        );
    }

    #[test]
    fn nesting_is_limited() {
        let nest = |then, _level| {
            let inner = Transaction { then, ..Transaction::default() };
            vec![TransactionOperation::Transaction(Nested::new(inner))]
        };
        let of = |depth| check((1..depth).fold(Vec::new(), nest));
        assert_eq!([NESTING_MAX, NESTING_MAX + 1].map(of), [Ok(()), Err(ErrorKind::BadInput)]);
    }
}

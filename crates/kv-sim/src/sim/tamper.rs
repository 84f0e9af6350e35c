//! Changes that a sabotaged driver makes to entries on their way to the applier.

use kv_state::command::{self, Command, Operation};
use kv_types::{WriteOperation, WriteRequest};
use raft_core::{Body, Entry};

/// Withholds every seventh command from the applier.
pub(super) fn skip_commands(entries: &mut std::sync::Arc<[Entry]>) {
    let skipped = entries.iter().cloned().map(|mut entry| {
        if entry.pos.index.0 % 7 == 0 && matches!(entry.body, Body::Command(_)) {
            entry.body = Body::Noop;
        }
        entry
    });
    *entries = skipped.collect();
}

/// Removes the comparisons from all transactions.
pub(super) fn skip_compares(entries: &mut std::sync::Arc<[Entry]>) {
    let skipped =
        entries.iter().cloned().map(|mut entry| {
            if let Body::Command(body) = &mut entry.body
                && let Ok((
                    _,
                    Command { tag, operation: Operation::Transaction(mut transaction), .. },
                )) = command::decode_stamped(body.clone())
            {
                transaction.when.clear();
                let operation = WriteOperation::Transaction(transaction);
                let command = command::encode(&WriteRequest { tag, operation });
                *body = [&body[..size_of::<u64>()], &command].concat().into();
            }
            entry
        });
    *entries = skipped.collect();
}

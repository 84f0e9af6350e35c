//! Drops the response to an applied write while there is no memory for it, and builds it again later.

use bytes::Bytes;
use kv_types::{Outcome, Response, Withheld, WriteKind};
use raft_core::NodeId;

use crate::{
    apply::response::key_of,
    command::{self, txn_view::Txn},
    read::{events::HistoryPin, reader::StateReader, response_size::memory_bytes},
    txn::compare::TxnTrace,
};

/// Returns the stand-in of `node` for the response to a write, if that has keys or values.
#[must_use]
#[expect(clippy::wildcard_enum_match_arm, reason = "other responses to writes are tiny")]
pub fn withhold(node: NodeId, response: &Response) -> Option<Withheld> {
    let (kind, revision) = match *response {
        Response::Written { revision, .. } => (WriteKind::Written, revision),
        Response::Deleted { revision, .. } => (WriteKind::Deleted, revision),
        Response::Refused { revision, .. } => (WriteKind::Refused, revision),
        Response::Transaction { revision, .. } => {
            (WriteKind::Transacted { wrote: has_written(response) }, revision)
        }
        _ => return None,
    };
    let bytes = memory_bytes(response);
    (bytes > 0).then_some(Withheld { node, kind, revision, bytes })
}

/// Builds the response to `command`, once `reader` has applied its revision. `pin` must precede the write. Without one,
/// the revision must not be compacted.
///
/// # Errors
/// As [`Withheld::lost`], if the history cannot be read.
pub fn rebuild(
    withheld: Withheld,
    command: Bytes,
    reader: &StateReader,
    pin: Option<HistoryPin>,
) -> Outcome<Response> {
    let (reader, revision) = (reader.with_pin(pin), withheld.revision);
    let lost = |error: &dyn std::fmt::Display| withheld.lost(reader.node, error);
    let operation = command::decode(command).map_err(|error| lost(&error))?.operation;
    let (key, before) = (key_of(&operation), revision - 1);
    let response =
        match (withheld.kind, Txn::of(&operation)) {
            (WriteKind::Written, _) => {
                reader.get_at(&key, before).map(|previous| Response::Written { revision, previous })
            }
            (WriteKind::Deleted, _) => reader
                .get_at(&key, before)
                .map(|previous| Response::Deleted { revision, count: 1, previous }),
            (WriteKind::Refused, _) => {
                reader.get_at(&key, revision).map(|current| Response::Refused { revision, current })
            }
            (WriteKind::Transacted { wrote }, Some(txn)) => {
                reader.txn_response(txn, revision, wrote, &TxnTrace::default())
            }
            (WriteKind::Transacted { .. }, None) => return Err(lost(&"it is not a transaction")),
        };
    response.map_err(|error| lost(&error))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other results are those of reads")]
fn has_written(response: &Response) -> bool {
    match response {
        Response::Written { .. } | Response::Deleted { count: 1.., .. } => true,
        Response::Transaction { result, .. } => result.results.iter().any(has_written),
        _ => false,
    }
}

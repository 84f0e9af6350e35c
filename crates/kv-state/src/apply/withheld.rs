//! [`Withheld`]: stands in for the response to an applied write while there is no memory for it.
//!
//! A response is a function of the command, its outcome and the history, so any node that has applied the write can build it
//! later. The stand-in travels as `OutcomeUnknown`. A receiver that does not recognize it retries the write, and gets the
//! response from its session.

use bytes::Bytes;
use kv_types::{Response, WireError};

use crate::{
    apply::response::{APPLIED, key_of},
    command::{self, txn_view::Txn},
    jobs::Answer,
    read::{events::HistoryPin, reader::StateReader, response_size::memory_bytes},
    txn::compare::TxnTrace,
};

/// The start of the error's reason. Followers parse the reason, so it must not change.
const PREFIX: &str = "the response waits for memory:";

/// The outcome of a write whose response has been dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Withheld {
    kind: Kind,
    /// The store's revision after the write.
    pub revision: u64,
    /// The memory that the response needs.
    pub bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Written,
    Deleted,
    Refused,
    Transacted { wrote: bool },
}

const KINDS: [(Kind, &str); 5] = [
    (Kind::Written, "written"),
    (Kind::Deleted, "deleted"),
    (Kind::Refused, "refused"),
    (Kind::Transacted { wrote: true }, "committed"),
    (Kind::Transacted { wrote: false }, "evaluated"),
];

impl Withheld {
    /// Returns the stand-in for the response to a write, if that has keys or values.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "other responses to writes are tiny")]
    pub fn of(response: &Response) -> Option<Self> {
        let (kind, revision) = match *response {
            Response::Written { revision, .. } => (Kind::Written, revision),
            Response::Deleted { revision, .. } => (Kind::Deleted, revision),
            Response::Refused { revision, .. } => (Kind::Refused, revision),
            Response::Transaction { revision, .. } => {
                (Kind::Transacted { wrote: has_written(response) }, revision)
            }
            _ => return None,
        };
        let bytes = memory_bytes(response);
        (bytes > 0).then_some(Self { kind, revision, bytes })
    }

    /// Encodes the stand-in as an error of `node`.
    #[must_use]
    pub fn into_error(self, node: u64) -> WireError {
        let kind = KINDS.iter().find(|it| it.0 == self.kind).map_or("", |it| it.1);
        let reason = format!("{PREFIX} {kind} at {}, {} bytes", self.revision, self.bytes);
        WireError::OutcomeUnknown { node, reason }
    }

    /// Decodes the result of [`into_error`](Self::into_error).
    #[must_use]
    pub fn from_error(error: &WireError) -> Option<Self> {
        let WireError::OutcomeUnknown { reason, .. } = error else { return None };
        let (kind, rest) = reason.strip_prefix(PREFIX)?.trim_start().split_once(" at ")?;
        let (revision, bytes) = rest.strip_suffix(" bytes")?.split_once(", ")?;
        let kind = KINDS.iter().find(|it| it.1 == kind)?.0;
        Some(Self { kind, revision: revision.parse().ok()?, bytes: bytes.parse().ok()? })
    }

    /// Builds the response to `command`, once `reader` has applied its revision. `pin` must precede the write.
    ///
    /// # Errors
    /// As [`lost`](Self::lost), if the history cannot be read.
    pub fn rebuild(self, command: Bytes, reader: &StateReader, pin: HistoryPin) -> Answer {
        let (reader, revision) = (reader.with_pin(pin), self.revision);
        let lost = |error: &dyn std::fmt::Display| self.lost(reader.node, error);
        let operation = command::decode(command).map_err(|error| lost(&error))?.operation;
        let (key, before) = (key_of(&operation), revision.saturating_sub(1));
        let response =
            match (self.kind, Txn::of(&operation)) {
                (Kind::Written, _) => reader
                    .get_at(&key, before)
                    .map(|previous| Response::Written { revision, previous }),
                (Kind::Deleted, _) => reader
                    .get_at(&key, before)
                    .map(|previous| Response::Deleted { revision, count: 1, previous }),
                (Kind::Refused, _) => reader
                    .get_at(&key, revision)
                    .map(|current| Response::Refused { revision, current }),
                (Kind::Transacted { wrote }, Some(txn)) => {
                    reader.txn_response(txn, revision, wrote, &TxnTrace::default())
                }
                (Kind::Transacted { .. }, None) => return Err(lost(&"it is not a transaction")),
            };
        response.map_err(|error| lost(&error))
    }

    /// Returns the error that reports the write as applied, although `cause` prevents its response.
    #[must_use]
    pub fn lost(self, node: u64, cause: &dyn std::fmt::Display) -> WireError {
        let reason = format!("{APPLIED} {}, but its response is lost: {cause}", self.revision);
        WireError::OutcomeUnknown { node, reason }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other results are those of reads")]
fn has_written(response: &Response) -> bool {
    match response {
        Response::Written { .. } | Response::Deleted { count: 1.., .. } => true,
        Response::Transaction { result, .. } => result.results.iter().any(has_written),
        _ => false,
    }
}

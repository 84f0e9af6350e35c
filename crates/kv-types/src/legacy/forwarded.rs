//! The conventions of forwarded writes, and of their results.

use crate::{
    Nested, Outcome, Response, Success, TransactionResult, WireError, Withheld, WriteKind,
};

const WITHHELD: &str = "the response waits for memory: ";
const KINDS: [(WriteKind, &str); 5] = [
    (WriteKind::Written, "written"),
    (WriteKind::Deleted, "deleted"),
    (WriteKind::Refused, "refused"),
    (WriteKind::Transacted { wrote: true }, "committed"),
    (WriteKind::Transacted { wrote: false }, "evaluated"),
];

/// Converts the timeout of a forwarded command, in either direction. With its highest bit, a follower of release 0.5.0
/// lets the leader defer the response. This release neither sets nor uses it.
#[must_use]
pub const fn timeout(timeout_ms: u32) -> u32 {
    timeout_ms & (u32::MAX >> 1)
}

/// Converts an outcome for a client, or for a caller of the released API.
///
/// # Errors
/// The request has failed, or its response is withheld.
pub fn answer(outcome: Outcome) -> Result<Response, WireError> {
    forwarded_answer(outcome, false)
}

/// Converts the outcome of a command that a follower has forwarded with this `return_previous`.
///
/// # Errors
/// The write has failed, or its response is withheld. A follower before protocol version 10 then retries it.
pub fn forwarded_answer(outcome: Outcome, return_previous: bool) -> Result<Response, WireError> {
    match outcome? {
        Success::AtRevision { response, revision, has_effect } if return_previous => {
            let result = TransactionResult { succeeded: has_effect, results: vec![response] };
            Ok(Response::Transaction { revision, result: Nested::new(result) })
        }
        Success::Response(response) | Success::AtRevision { response, .. } => Ok(response),
        Success::Withheld(Withheld { node, kind, revision, bytes }) => {
            let kind = KINDS.iter().find(|it| it.0 == kind).map_or("", |it| it.1);
            let reason = format!("{WITHHELD}{kind} at {revision}, {bytes} bytes");
            Err(WireError::OutcomeUnknown { node, reason })
        }
    }
}

/// Reverses [`forwarded_answer`].
///
/// # Errors
/// The write has failed.
pub fn outcome(answer: Result<Response, WireError>) -> Outcome {
    match answer {
        Ok(Response::Transaction { revision, result }) => Ok(match &*result.results {
            // No transaction of a client has such a result.
            [response @ (Response::Compacted { .. } | Response::Lease { .. })] => {
                let (response, has_effect) = (response.clone(), result.succeeded);
                Success::AtRevision { response, revision, has_effect }
            }
            _ => Response::Transaction { revision, result }.into(),
        }),
        Ok(response) => Ok(response.into()),
        Err(error) => withheld(&error).map(Success::Withheld).ok_or_else(|| error.into()),
    }
}

fn withheld(error: &WireError) -> Option<Withheld> {
    let WireError::OutcomeUnknown { node, reason } = error else { return None };
    let (kind, rest) = reason.strip_prefix(WITHHELD)?.split_once(" at ")?;
    let (revision, bytes) = rest.strip_suffix(" bytes")?.split_once(", ")?;
    let kind = KINDS.iter().find(|it| it.1 == kind)?.0;
    let (revision, bytes) = (revision.parse().ok()?, bytes.parse().ok()?);
    Some(Withheld { node: *node, kind, revision, bytes })
}

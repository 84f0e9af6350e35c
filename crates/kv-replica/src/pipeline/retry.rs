//! The decision to retry a request or to respond.
//!
//! | result of an attempt | decision |
//! |---|---|
//! | no leader, or another one | retry: the attempt had no effect |
//! | outcome unknown | retry if the client cannot and the request is idempotent |
//! | a pooled session has expired | retry in a new session, unless an earlier attempt may have committed |
//! | a queue is full, or a read is rejected for any lack of capacity | retry if the client cannot |
//! | a forwarded read needs a revision that the leader has yet to apply | retry if the client cannot |
//! | anything else, or no time left | respond |

use std::time::Duration;

use bytes::Bytes;
use kv_state::command;
use kv_types::{AdminRequest, Fault, Outcome, Overload};
use raft_core::NodeId;

/// The longest that a node retries after the first failure. etcd gives up on an election after the same time.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(7);

/// Returns the part of a request's `timeout` in which a node starts new attempts. A client that retries needs the rest for other
/// nodes. Any other only needs to receive the error.
#[must_use]
pub fn retry_time(timeout: Duration, server_retries: bool) -> Duration {
    if server_retries { timeout - timeout / 10 } else { timeout / 2 }
}

/// The properties of a request that matter for a retry.
#[derive(Clone, Copy, Debug)]
pub enum RequestKind<'a> {
    /// A write, with its encoded command.
    Write(&'a Bytes),
    /// A request that only the leader can serve.
    Admin(&'a AdminRequest),
    /// A read.
    Read,
}

/// The circumstances of one attempt.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The node that took the request.
    pub node: NodeId,
    /// The request.
    pub kind: RequestKind<'a>,
    /// Whether the node retries, and owns the session, on behalf of a client that cannot.
    pub server_retries: bool,
    /// Whether there is time for another attempt.
    pub has_time: bool,
}

/// The next step after an attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Send this response to the client.
    Respond(Outcome),
    /// Dispatch the request again.
    Retry {
        /// The leader that another node has named. Without one, wait for an election or a short pause.
        redirect: Option<NodeId>,
    },
    /// Dispatch the write again at once, with a tag of another session.
    NewSession,
}

/// The retry state of one request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retries {
    /// Whether an earlier attempt may have taken effect.
    is_indeterminate: bool,
}

impl Retries {
    /// Decides on the result of an attempt. `None` stands for no result by the deadline.
    pub fn decide(&mut self, attempt: &Attempt<'_>, result: Option<Outcome>) -> Decision {
        let node = attempt.node;
        let error = match (result, attempt.kind) {
            (Some(Ok(response)), _) => return Decision::Respond(Ok(response)),
            (Some(Err(error)), _) => error,
            (None, RequestKind::Read) => Fault::Timeout { node },
            (None, RequestKind::Write(_) | RequestKind::Admin(_)) => {
                let reason = "no answer within the deadline".to_owned();
                Fault::OutcomeUnknown { node, reason }
            }
        };
        match self.retry(attempt, &error).filter(|_| attempt.has_time) {
            Some(retry) => retry,
            // That this attempt had no effect says nothing about the earlier ones.
            None if self.is_indeterminate && claims_no_effect(&error) => {
                let reason = error.to_string();
                Decision::Respond(Err(Fault::OutcomeUnknown { node, reason }))
            }
            None => Decision::Respond(Err(error)),
        }
    }

    fn retry(&mut self, attempt: &Attempt<'_>, error: &Fault) -> Option<Decision> {
        let should_retry = match (error, attempt.kind) {
            (Fault::NotLeader { node, hint, .. }, _) => {
                // The dispatcher already knows the leader that this node would name.
                let redirect = hint.filter(|hint| *node != attempt.node && hint != node);
                return Some(Decision::Retry { redirect });
            }
            (Fault::NoLeader { .. }, _) => true,
            // The leader runs release 0.7.0, and this node has asked it to raise the feature level.
            (Fault::Unsupported { .. }, RequestKind::Write(_)) => true,
            _ if !attempt.server_retries => false,
            (
                Fault::Overloaded { .. } | Fault::Saturated { .. } | Fault::TooStale { .. },
                RequestKind::Read,
            ) => true,
            (Fault::Saturated { cause: Overload::ReadQueue | Overload::WriteQueue, .. }, _) => true,
            (Fault::SessionExpired { .. } | Fault::BadSequence { .. }, _) => {
                return (!self.is_indeterminate).then_some(Decision::NewSession);
            }
            (Fault::OutcomeUnknown { .. } | Fault::Storage { .. }, kind) => {
                self.is_indeterminate = true;
                is_idempotent(kind)
            }
            _ => false,
        };
        should_retry.then_some(Decision::Retry { redirect: None })
    }
}

fn is_idempotent(kind: RequestKind<'_>) -> bool {
    match kind {
        RequestKind::Write(command) => command::is_retry_safe(command),
        RequestKind::Admin(request) => {
            matches!(
                request,
                AdminRequest::KeepAlive { .. } | AdminRequest::Leases | AdminRequest::Lease { .. }
            )
        }
        // A storage error would only repeat.
        RequestKind::Read => false,
    }
}

const fn claims_no_effect(error: &Fault) -> bool {
    matches!(
        error,
        Fault::NotLeader { .. }
            | Fault::NoLeader { .. }
            | Fault::Overloaded { .. } | Fault::Saturated { .. }
            | Fault::DiskFull { .. }
            | Fault::QuotaExceeded { .. }
            // A refusal at apply time is the stored response, but one for a rate is not.
            | Fault::LimitExceeded { retry_after_ms: 1.., .. }
            | Fault::Timeout { .. }
            | Fault::ShuttingDown { .. }
            | Fault::BadInput { .. }
            | Fault::Unsupported { .. }
            | Fault::SessionExpired { .. }
            | Fault::BadSequence { .. }
    ) || error.is_too_large()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use kv_state::Author;
    use kv_types::{LeaseId, Revision, SessionTag, WriteOperation, WriteRequest};

    use super::*;

    const ONE: NodeId = NodeId::new(1).unwrap();
    const TAG: SessionTag = SessionTag { session: 5, sequence: 1, lowest_unacknowledged: 1 };
    const UNKNOWN: Fault =
        Fault::OutcomeUnknown { node: NodeId::new(2).unwrap(), reason: String::new() };
    const EXPIRED: Fault = Fault::SessionExpired { session: 5 };
    const RETRY: Decision = Decision::Retry { redirect: None };

    fn write(tag: Option<SessionTag>) -> Bytes {
        let operation = WriteOperation::RevokeLease { lease: LeaseId(7) };
        command::sign(
            &command::encode(&WriteRequest { tag, operation }),
            Author { user: 3, epoch: 9 },
        )
    }

    fn attempt(command: &Bytes) -> Attempt<'_> {
        let (node, kind) = (ONE, RequestKind::Write(command));
        Attempt { node, kind, server_retries: true, has_time: true }
    }

    fn first(attempt: &Attempt<'_>, error: Fault) -> Decision {
        Retries::default().decide(attempt, Some(Err(error)))
    }

    #[test]
    fn only_a_tagged_write_is_retried_after_an_unknown_outcome() {
        let (tagged, untagged) = (write(Some(TAG)), write(None));
        assert_eq!(first(&attempt(&tagged), UNKNOWN), RETRY);
        assert_eq!(first(&attempt(&untagged), UNKNOWN), Decision::Respond(Err(UNKNOWN)));
        let native = Attempt { server_retries: false, ..attempt(&tagged) };
        assert_eq!(first(&native, UNKNOWN), Decision::Respond(Err(UNKNOWN)));
    }

    #[test]
    fn a_lost_response_is_not_retried() {
        let reason = "what was there before is compacted".to_owned();
        let lost =
            Fault::ResponseLost { node: NodeId::new(2).unwrap(), revision: Revision(7), reason };
        assert_eq!(first(&attempt(&write(Some(TAG))), lost.clone()), Decision::Respond(Err(lost)));
    }

    #[test]
    fn a_write_waits_for_the_leader_to_reach_the_baseline() {
        let error = Fault::Unsupported {
            node: NodeId::new(2).unwrap(),
            reason: String::new(),
            advice: String::new(),
        };
        let command = write(None);
        assert_eq!(first(&attempt(&command), error.clone()), RETRY);
        let late = Attempt { has_time: false, ..attempt(&command) };
        assert_eq!(first(&late, error.clone()), Decision::Respond(Err(error)));
    }

    #[test]
    fn an_indeterminate_write_is_never_reported_as_having_no_effect() {
        let command = write(Some(TAG));
        let last = Attempt { has_time: false, ..attempt(&command) };
        assert_eq!(first(&attempt(&command), EXPIRED), Decision::NewSession);
        for (attempt, error) in [
            (last, Fault::NoLeader { node: ONE }),
            (attempt(&command), EXPIRED),
            (attempt(&command), Fault::ShuttingDown { node: NodeId::new(2).unwrap() }),
        ] {
            let mut retries = Retries::default();
            assert_eq!(
                retries.decide(&Attempt { has_time: true, ..attempt }, Some(Err(UNKNOWN))),
                RETRY
            );
            let decision = retries.decide(&attempt, Some(Err(error)));
            assert_matches!(
                decision,
                Decision::Respond(Err(Fault::OutcomeUnknown { node: ONE, .. }))
            );
        }
    }
}

//! Errors with etcd's codes and messages. Clients compare the messages, so they must match exactly.

use std::{
    error::Error,
    fmt::{self, Display},
    sync::Arc,
};

use kv_types::{Fault, LoginRefusal, Overload, calls::UnexpectedResponse};
use tonic::{Code, Status, metadata::MetadataValue};

/// The result of a gRPC method.
pub(crate) type GrpcResult<T> = Result<T, Status>;

/// Returns an error with etcd's prefix.
pub(crate) fn error(code: Code, text: &str) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

pub(crate) fn bad_input(text: &str) -> Status {
    error(Code::InvalidArgument, text)
}

/// The source of an error that the node has not counted, because the request never reached it.
#[derive(Debug)]
struct Unrecorded;

impl Display for Unrecorded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("rejected by the gateway")
    }
}

impl Error for Unrecorded {}

/// Marks the rejection of a request that is not passed on to the node. It is counted when the call ends.
pub(crate) fn rejected(mut status: Status) -> Status {
    status.set_source(Arc::new(Unrecorded));
    status
}

/// Rejects a request that fails the gateway's validation.
pub(crate) fn invalid(text: &str) -> Status {
    rejected(bad_input(text))
}

/// Returns the error to record for a [`rejected`] request.
pub(crate) fn unrecorded(status: &Status) -> Option<Fault> {
    let is_unrecorded = status.source()?.is::<Unrecorded>();
    is_unrecorded.then(|| Fault::BadInput { reason: status.message().to_owned() })
}

/// Returns an internal error, such as a failure to encode or decode a message.
pub(crate) fn internal(error: impl Display) -> Status {
    Status::internal(error.to_string())
}

/// Reports a response of the wrong kind. It omits the response, which may hold values.
pub(crate) fn mismatch() -> Status {
    internal(UnexpectedResponse)
}

pub(crate) fn too_many_operations() -> Status {
    bad_input("too many operations in txn request")
}

pub(crate) fn too_large() -> Status {
    bad_input("request is too large")
}

pub(crate) fn no_key() -> Status {
    invalid("key is not provided")
}

pub(crate) fn key_not_found() -> Status {
    bad_input("key not found")
}

pub(crate) fn compacted() -> Status {
    let mut status = error(Code::OutOfRange, "mvcc: required revision has been compacted");
    status.set_source(Arc::new(Compacted));
    status
}

/// The source of [`compacted`], by which callers recognize it.
#[derive(Debug, thiserror::Error)]
#[error("the revision is compacted")]
struct Compacted;

pub(crate) fn is_compacted(status: &Status) -> bool {
    status.source().is_some_and(<dyn Error>::is::<Compacted>)
}

pub(crate) fn future_revision() -> Status {
    error(Code::OutOfRange, "mvcc: required revision is a future revision")
}

/// Returns the error for an unauthenticated client.
pub(crate) fn unauthenticated() -> Status {
    bad_input("user name is empty")
}

pub(crate) fn invalid_token() -> Status {
    error(Code::Unauthenticated, "invalid auth token")
}

pub(crate) fn timed_out() -> Status {
    error(Code::Unavailable, "request timed out")
}

/// Reports a write that took effect without a response. Unlike a timeout, this code does not invite a retry.
pub(crate) fn response_lost(reason: &str) -> Status {
    error(Code::Internal, &format!("the write was {reason}"))
}

fn response_too_large(limit: u64, advice: &str) -> Status {
    let message = format!("the response is larger than {} MiB: {advice}", limit >> 20);
    error(Code::ResourceExhausted, &message)
}

pub(crate) fn no_leader() -> Status {
    error(Code::Unavailable, "no leader")
}

pub(crate) fn stopped() -> Status {
    error(Code::Unavailable, "server stopped")
}

pub(crate) fn duplicate_key() -> Status {
    invalid("duplicate key given in txn request")
}

/// Formats the cancel reason of a watch in the form that etcd's clients compare.
pub(crate) fn cancel_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Clients recognize the error by its exact message, so the cause is a header.
pub(crate) fn saturated(cause: Overload) -> Status {
    let mut status = error(Code::ResourceExhausted, "too many requests");
    status.metadata_mut().insert("kv-overload-cause", MetadataValue::from_static(cause.as_str()));
    status
}

/// Translates a native error into its etcd equivalent.
pub(crate) fn status_of(native: &Fault) -> Status {
    match native {
        // Clients take this error to another node.
        Fault::NotLeader { .. } | Fault::NoLeader { .. } | Fault::Recovering { .. } => no_leader(),
        Fault::Overloaded { .. } => error(Code::ResourceExhausted, "too many requests"),
        Fault::Saturated { cause, .. } => saturated(*cause),
        Fault::ResponseLost { revision, reason, .. } => {
            response_lost(&format!("applied at revision {revision}, but {reason}"))
        }
        Fault::Timeout { .. } | Fault::OutcomeUnknown { .. } | Fault::TooStale { .. } => {
            timed_out()
        }
        Fault::ResponseTooLarge { limit, .. } => response_too_large(
            *limit,
            "request fewer keys at a time, with a limit or a smaller range; nothing was written",
        ),
        Fault::ResponseExceedsMemory { limit, .. } => response_too_large(
            *limit,
            "request fewer keys at a time, with a limit, or raise `limits.client-memory`",
        ),
        Fault::TooLarge { .. } => too_large(),
        Fault::BadInput { reason } => bad_input(reason),
        Fault::Compacted { .. } => compacted(),
        Fault::FutureRevision { .. } => future_revision(),
        Fault::ShuttingDown { .. } => stopped(),
        Fault::Storage { .. } => error(Code::DataLoss, "corrupt cluster"),
        Fault::DiskFull { .. } | Fault::QuotaExceeded { .. } => {
            error(Code::ResourceExhausted, "mvcc: database space exceeded")
        }
        // etcd's Go client retries only `Unavailable`. Its own messages with this code would make Kubernetes and Patroni blame the
        // whole cluster.
        Fault::LimitExceeded { .. } => error(Code::ResourceExhausted, &native.to_string()),
        Fault::LeaseNotFound { .. } => error(Code::NotFound, "requested lease not found"),
        Fault::Denied { .. } => error(Code::PermissionDenied, "permission denied"),
        Fault::LoginRefused { reason: LoginRefusal::StaleToken, .. } => {
            bad_input("revision of auth store is old")
        }
        Fault::LoginRefused { .. } => invalid_token(),
        Fault::ChangeRefused { reason, .. } => error(Code::FailedPrecondition, &reason.to_string()),
        Fault::Unsupported { reason, advice, .. } => {
            Status::failed_precondition(format!("{reason}: {advice}"))
        }
        Fault::SessionExpired { .. } | Fault::BadSequence { .. } => internal(native),
    }
}

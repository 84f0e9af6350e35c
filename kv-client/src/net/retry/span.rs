//! The tracing span of a call. It never holds a key or a value, which may be secret.

use kv_types::{Request, WriteOperation};
use tracing::{Span, debug_span, field::Empty};

/// Returns the span for the attempts of a call. The fields are filled in as they become known.
pub(super) fn of_call() -> Span {
    debug_span!(target: "kv_client", "call", operation = Empty, endpoint = Empty, attempts = Empty, error = Empty)
}

/// Records that the `number`th attempt of `operation` goes to `endpoint`.
pub(super) fn record_attempt(span: &Span, number: u32, operation: &str, endpoint: &str) {
    if number == 1 {
        span.record("operation", operation);
    }
    span.record("attempts", number).record("endpoint", endpoint);
}

pub(super) const fn operation(request: &Request) -> &'static str {
    match request {
        Request::Get(_) => "get",
        Request::Range(_) => "range",
        Request::Watch(_) => "watch",
        Request::Admin(_) => "admin",
        Request::Write(write) => match write.operation {
            WriteOperation::Put { .. } | WriteOperation::Update(_) => "put",
            WriteOperation::Delete { .. } | WriteOperation::DeleteRange { .. } => "delete",
            WriteOperation::Transaction(_) | WriteOperation::Ordered(_) => "transaction",
            WriteOperation::GrantLease { .. }
            | WriteOperation::GrantLeaseAs { .. }
            | WriteOperation::RevokeLease { .. } => "lease",
            WriteOperation::RegisterSession => "session",
            WriteOperation::Compact { .. }
            | WriteOperation::RaiseRevision { .. }
            | WriteOperation::Access(_)
            | WriteOperation::Import(_) => "admin",
        },
    }
}

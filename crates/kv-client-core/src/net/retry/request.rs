//! [`Retried`]: the kinds of requests that a call makes attempts at.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use kv_types::{Consistency, Fault, ManageRequest, ManageResponse, Request, Response, Since as _};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{ATTEMPT_MIN, Attempt, Call, span};
use crate::net::connection::Link;
use crate::net::job::{ControlJob, ManageJob};
use crate::net::transport::has_secret;

/// A request, as the retry loop sees it.
pub(super) trait Retried {
    type Response;

    /// Returns the name of the operation, for the call's span.
    fn name(&self) -> &'static str;

    /// Returns the protocol version that introduced the request.
    fn version(&self) -> u16;

    fn has_secret(&self) -> bool {
        false
    }

    /// Returns whether it refers to a revision that the client got from the cluster earlier.
    fn names_revision(&self) -> bool {
        false
    }

    /// Returns a number that is the same for all requests that should take the same connection.
    fn affinity(&self) -> Option<u16> {
        None
    }

    /// Sends it once, to the endpoint at `position`.
    fn attempt(
        self,
        call: &mut Call<'_>,
        position: usize,
        link: &Link,
    ) -> impl Future<Output = Attempt<Self::Response>> + Send;
}

impl Retried for Request {
    type Response = Response;

    fn name(&self) -> &'static str {
        span::operation(self)
    }

    fn version(&self) -> u16 {
        self.since()
    }

    fn has_secret(&self) -> bool {
        has_secret(self)
    }

    /// A node keeps the history for the next poll of a watch only on the connection of the last one.
    fn affinity(&self) -> Option<u16> {
        let Self::Watch(watch) = self else { return None };
        let [low, high, ..] =
            BuildHasherDefault::<DefaultHasher>::new().hash_one(&watch.ranges).to_le_bytes();
        Some(u16::from_le_bytes([low, high]))
    }

    fn names_revision(&self) -> bool {
        let is_known = |consistency| matches!(consistency, Consistency::AtLeast(1..));
        match self {
            Self::Watch(_) => true,
            Self::Get(get) => get.revision.is_some() || is_known(get.consistency),
            Self::Range(range) => range.revision.is_some() || is_known(range.consistency),
            Self::Write(_) | Self::Admin(_) => false,
        }
    }

    async fn attempt(self, call: &mut Call<'_>, position: usize, link: &Link) -> Attempt<Response> {
        let (reply, mut received) = oneshot::channel();
        let attempt = call.attempt(position, link, self, reply, &mut received).await;
        if call.is_write && matches!(attempt, Attempt::Overtaken { sent: true }) {
            call.overtaken = Some(received);
        } else if let Attempt::Response(Err(error)) = &attempt
            && let Some(earlier) = call
                .overtaken
                .take_if(|_| is_refusal(error) || matches!(error, Fault::ResponseLost { .. }))
        {
            // A former leader that is healthy has forwarded the write, and reports its outcome within the time of an attempt.
            let wait = call.attempt_limit.unwrap_or_default().max(ATTEMPT_MIN);
            let until = call.deadline.at.min(Instant::now() + wait);
            match timeout_at(until, earlier).await {
                Ok(Ok(Ok(response))) => return Attempt::Response(Ok(response)),
                Ok(Ok(Err(first))) if is_refusal(&first) && is_refusal(error) => {
                    call.unknown = None
                }
                Ok(_) | Err(_) => {}
            }
        }
        attempt
    }
}

/// Returns whether an attempt had no effect, and repeating it is of no use.
const fn is_refusal(error: &Fault) -> bool {
    matches!(
        error,
        Fault::SessionExpired { .. }
            | Fault::BadInput { .. }
            | Fault::Compacted { .. }
            | Fault::FutureRevision { .. }
            | Fault::ResponseTooLarge { .. }
            | Fault::DiskFull { .. }
            | Fault::QuotaExceeded { .. }
            | Fault::LimitExceeded { retry_after_ms: 0, .. }
            | Fault::Denied { .. }
    )
}

impl Retried for ManageRequest {
    type Response = ManageResponse;

    fn name(&self) -> &'static str {
        "admin"
    }

    fn version(&self) -> u16 {
        self.first_version()
    }

    async fn attempt(
        self,
        call: &mut Call<'_>,
        position: usize,
        link: &Link,
    ) -> Attempt<ManageResponse> {
        let (last, (reply, response)) = (call.deadline.at, oneshot::channel());
        let deadline = call
            .attempt_limit
            .and_then(|limit| Instant::now().checked_add(limit))
            .map_or(last, |at| at.min(last));
        link.control(ControlJob::Manage(ManageJob { request: self, deadline, reply }));
        match timeout_at(deadline, response).await {
            Ok(Ok(Some(outcome))) => {
                // A node that lags, as with a full disk, would time out again.
                if matches!(outcome, Err(Fault::Timeout { .. })) {
                    call.avoid = Some(position);
                }
                Attempt::Response(outcome)
            }
            Ok(Ok(None)) => Attempt::Failed { sent: false },
            // The job has no ticket, so one that may have found a connection counts as sent.
            Ok(Err(_dropped)) => Attempt::Failed { sent: link.node().is_some() },
            Err(_elapsed) if deadline < last => Attempt::TimedOut { sent: true },
            Err(_elapsed) => Attempt::DeadlineExceeded { sent: true },
        }
    }
}

//! [`Retried`]: the kinds of requests that a call makes attempts at.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use futures::stream::{FuturesUnordered, StreamExt as _};
use kv_types::{
    Consistency, Fault, ManageRequest, ManageResponse, OLDEST_VERSION, Request, Response, Revision,
};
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

    /// Returns the oldest protocol version that has the request.
    fn version(&self) -> u16 {
        OLDEST_VERSION
    }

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
        let is_known = |consistency| matches!(consistency, Consistency::AtLeast(Revision(1..)));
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
            call.overtaken.push(received);
        } else if let Attempt::Response(Err(error)) = &attempt
            && (is_refusal(error) || matches!(error, Fault::ResponseLost { .. }))
            && let Some(response) = call.settle_overtaken().await
        {
            return Attempt::Response(Ok(response));
        }
        attempt
    }
}

impl Call<'_> {
    /// Waits for the overtaken attempts, and returns the first success. An attempt that is refused has had no effect.
    async fn settle_overtaken(&mut self) -> Option<Response> {
        // A former leader that is healthy has forwarded the write, and reports its outcome within the time of an attempt.
        let wait = self.attempt_limit.unwrap_or_default().max(ATTEMPT_MIN);
        let until = self.deadline.at.min(Instant::now() + wait);
        let mut responses = FuturesUnordered::from_iter(self.overtaken.drain(..));
        while let Ok(Some(response)) = timeout_at(until, responses.next()).await {
            match response {
                Ok(Ok(response)) => return Some(response),
                Ok(Err(error)) if is_refusal(&error) => self.unsettled -= 1,
                Ok(Err(_)) | Err(_) => {}
            }
        }
        self.unknown.take_if(|_| self.unsettled == 0);
        None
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

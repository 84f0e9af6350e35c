//! [`Retried`]: the kinds of requests that a call makes attempts at.

use kv_types::{
    Consistency, Fault, ManageRequest, ManageResponse, Request, Response, Since as _, TYPED_VERSION,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Attempt, Call, span};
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

    fn names_revision(&self) -> bool {
        let is_known = |consistency| matches!(consistency, Consistency::AtLeast(1..));
        match self {
            Self::Watch(_) => true,
            Self::Get(get) => get.revision.is_some() || is_known(get.consistency),
            Self::Range(range) => range.revision.is_some() || is_known(range.consistency),
            Self::Write(_) | Self::Admin(_) => false,
        }
    }

    fn attempt(
        self,
        call: &mut Call<'_>,
        position: usize,
        link: &Link,
    ) -> impl Future<Output = Attempt<Response>> + Send {
        call.attempt(position, link, self)
    }
}

impl Retried for ManageRequest {
    type Response = ManageResponse;

    fn name(&self) -> &'static str {
        "admin"
    }

    fn version(&self) -> u16 {
        TYPED_VERSION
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

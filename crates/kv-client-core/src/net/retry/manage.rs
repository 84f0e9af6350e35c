//! The attempts of an operator's request. Each kind is idempotent, and any node of release 0.6.0 serves it.

use kv_types::{Fault, ManageRequest, ManageResponse, TYPED_VERSION};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Call, CallError, Deadline, Next};
use crate::error::Result;
use crate::net::endpoints::Directory;
use crate::net::job::{ControlJob, Lane, ManageJob};

/// Sends `request` to one node after another, until one responds.
pub(crate) async fn manage(
    directory: &Directory,
    request: ManageRequest,
    deadline: Deadline,
) -> Result<ManageResponse> {
    let mut call = Call::new(directory, Lane::Stale, deadline);
    call.is_write = matches!(request, ManageRequest::ChangeLimits(_));
    (call.needed, call.is_idempotent) = (TYPED_VERSION, true);
    loop {
        let (position, endpoint) = directory.route(call.lane, call.avoid, call.needed);
        let (link, (reply, response)) = (endpoint.link(), oneshot::channel());
        link.control(ControlJob::Manage(ManageJob {
            request: request.clone(),
            deadline: deadline.at,
            reply,
        }));
        let next = match timeout_at(deadline.at, response).await {
            Ok(Ok(Some(Ok(response)))) => return Ok(response),
            Ok(Ok(Some(Err(error)))) => {
                // A node that lags, as with a full disk, would time out again.
                if matches!(error, Fault::Timeout { .. }) {
                    call.avoid = Some(position);
                }
                call.handle_error(position, error)
            }
            Ok(Ok(None)) => call.connection_failed(position, &endpoint, link, false),
            // A job has no ticket, so one that may have found a connection counts as sent.
            Ok(Err(_dropped)) => {
                call.connection_failed(position, &endpoint, link, link.node().is_some())
            }
            Err(_elapsed) => {
                call.record_timeout(&endpoint, true);
                return Err(call.final_error());
            }
        };
        let pause = match next {
            Ok(Next::Now) => continue,
            Ok(Next::Pause) => call.backoff.next_delay(),
            Ok(Next::After(pause)) => pause,
            Err(CallError::Failed(error)) => return Err(error),
            Err(CallError::SessionExpired) => return Err(call.final_error()),
        };
        if Instant::now() + pause >= deadline.at {
            return Err(call.final_error());
        }
        call.tried = 0;
        sleep_until(Instant::now() + pause).await;
    }
}

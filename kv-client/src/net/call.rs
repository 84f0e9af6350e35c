//! The RPCs of a connection, as a single type, so that they fit into one set of futures.

use std::time::{Duration, UNIX_EPOCH};

use futures::TryFutureExt as _;
use futures::future::try_join;
use kv_types::{ManageResponse, NodeDescription, Outcome, Request, TimedRequest, ttl::Ttls};
use raft_rpc::{NativeClient, call_within};
use tarpc::{client::RpcError, context::Context};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::net::job::{Lane, ManageJob, Managed, NodeInfo, WireResult};

/// The timeout for a ping or a request for the status.
const CONTROL_TIMEOUT: Duration = Duration::from_millis(2500);

/// A slower response is too imprecise to estimate clock skew.
const CLOCK_PRECISION: Duration = Duration::from_millis(250);

/// Returns how far a node's clock is ahead, if the response was fast enough to tell.
fn clock_ahead_ms(info: &NodeDescription, took: Duration) -> Option<i64> {
    let now = kv_runtime::wall_clock().duration_since(UNIX_EPOCH).ok()?.as_millis();
    let precise = info.unix_ms > 0 && took <= CLOCK_PRECISION;
    precise.then_some(i64::try_from(info.unix_ms).ok()? - i64::try_from(now).ok()?)
}

/// The result of a call.
pub(crate) enum Done {
    Batch {
        lane: Lane,
        replies: Vec<oneshot::Sender<WireResult>>,
        result: Result<Vec<WireResult>, RpcError>,
    },
    /// A batch whose callers have all gone.
    Abandoned(Lane),
    Status {
        reply: Option<oneshot::Sender<NodeInfo>>,
        result: Result<Box<NodeInfo>, RpcError>,
    },
    Manage {
        reply: oneshot::Sender<Managed>,
        result: Result<Outcome<ManageResponse>, RpcError>,
    },
    Ping(Result<(), RpcError>),
}

impl Done {
    /// Returns whether the node responded.
    pub(crate) const fn has_response(&self) -> bool {
        match self {
            Self::Batch { result, .. } => result.is_ok(),
            Self::Abandoned(_) => false,
            Self::Status { result, .. } => result.is_ok(),
            Self::Manage { result, .. } => result.is_ok(),
            Self::Ping(result) => result.is_ok(),
        }
    }
}

/// An RPC to a node.
pub(crate) enum Call {
    Batch {
        lane: Lane,
        timeout: Duration,
        requests: Vec<(TimedRequest, Ttls)>,
        /// True for a single watch that a node may have accepted before.
        is_resumed: bool,
        replies: Vec<oneshot::Sender<WireResult>>,
    },
    Status {
        reply: Option<oneshot::Sender<NodeInfo>>,
    },
    Manage(ManageJob),
    Ping,
}

/// Makes a call.
pub(crate) async fn perform(client: NativeClient, call: Call) -> Done {
    match call {
        Call::Batch { lane, timeout, requests, is_resumed, mut replies } => {
            let call = |context| execute(&client, context, requests, is_resumed);
            kv_runtime::select! {
                biased;
                result = call_within(timeout, call) => Done::Batch { lane, replies, result },
                // This cancels the call, so that the node drops the writes that it has not proposed.
                () = abandoned(&mut replies), if lane == Lane::Write => Done::Abandoned(lane),
            }
        }
        Call::Status { reply } => {
            let status = call_within(CONTROL_TIMEOUT, |context| client.status(context));
            let result = if reply.is_some() {
                let sent_at = Instant::now();
                let description = call_within(CONTROL_TIMEOUT, |context| client.describe(context))
                    .map_ok(|info| (clock_ahead_ms(&info, sent_at.elapsed()), info.into_inner()));
                try_join(status, description).await.map(
                    |(status, (clock_ahead_ms, description))| NodeInfo {
                        status,
                        description,
                        clock_ahead_ms,
                    },
                )
            } else {
                status.await.map(NodeInfo::without_description)
            };
            Done::Status { reply, result: result.map(Box::new) }
        }
        Call::Manage(ManageJob { request, deadline, reply }) => {
            let left = deadline.saturating_duration_since(Instant::now());
            let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
            let result = call_within(left + CONTROL_TIMEOUT, |context| {
                client.manage(context, request, timeout_ms)
            })
            .await;
            Done::Manage { reply, result }
        }
        Call::Ping => {
            Done::Ping(call_within(CONTROL_TIMEOUT, |context| client.ping(context)).await)
        }
    }
}

/// Completes once no caller waits for a response.
async fn abandoned(replies: &mut [oneshot::Sender<WireResult>]) {
    for reply in replies {
        reply.closed().await;
    }
}

/// Sends a batch with the call that suits it.
async fn execute(
    client: &NativeClient,
    context: Context,
    mut batch: Vec<(TimedRequest, Ttls)>,
    is_resumed: bool,
) -> Result<Vec<WireResult>, RpcError> {
    if let Some((TimedRequest { request: Request::Watch(watch), timeout_ms }, _)) =
        batch.pop_if(|_| is_resumed)
    {
        client.resume_watch(context, watch, timeout_ms).await
    } else if batch.iter().all(|(_, ttls)| ttls.is_empty()) {
        client.execute(context, batch.into_iter().map(|(request, _)| request).collect()).await
    } else {
        client.execute_with_ttls(context, batch).await
    }
}

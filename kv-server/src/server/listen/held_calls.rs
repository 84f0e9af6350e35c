//! Decides how long a call of etcd's API waits for a node that does not serve clients yet.

use std::time::Duration;

use etcd_gateway::{Body, early};
use futures::FutureExt as _;
use hyper::{Request, Response, Version};
use kv_net::IncomingBody;
use tokio::time::{Instant, sleep};

use crate::server::{
    http::handover::LateHandler,
    listen::{
        held::{HELD_STREAMS_MAX, POLL_INTERVAL},
        lobby::Lobby,
        socket::Remote,
    },
};

/// A call without a deadline is rejected once the node has shown no progress for this long.
const STALL_MAX: Duration = Duration::from_secs(30);

impl Lobby {
    /// Passes a call to `handler` once the node serves, unless it is a health check or cannot wait that long.
    pub(super) async fn hold_call(
        &self,
        request: Request<IncomingBody>,
        remote: &Remote,
        activity: &str,
        handler: LateHandler,
    ) -> Response<Body> {
        if early::is_health_check(&request) {
            return early::not_serving(request, activity, |it| handler.call(it).boxed());
        }
        let permit =
            (request.version() == Version::HTTP_2).then(|| self.held_streams.try_acquire());
        let Ok(permit) = permit.transpose() else {
            let reason = format!("{activity}; {HELD_STREAMS_MAX} requests are waiting, the limit");
            return early::unavailable(&request, &reason);
        };
        let timeout = early::timeout(&request);
        let progress = || {
            (self.closed_to(remote), self.node.get().map(|it| it.service.view().applied().index))
        };
        let expired = async {
            match timeout {
                Some(timeout) => sleep(timeout).await,
                None if self.awaits_operator(remote).await => {}
                None => stalled(progress).await,
            }
        };
        kv_runtime::select! {
            () = self.opened_to(remote) => {}
            () = expired => {}
            () = self.stopping() => {}
        }
        drop(permit);
        match self.closed_to(remote) {
            Some(activity) => early::unavailable(&request, &activity),
            None => handler.call(request).await,
        }
    }
}

/// Completes once `progress` has returned the same for [`STALL_MAX`].
async fn stalled<T: PartialEq>(progress: impl Fn() -> T) {
    let (mut last, mut since) = (progress(), Instant::now());
    while since.elapsed() < STALL_MAX {
        sleep(POLL_INTERVAL).await;
        let current = progress();
        if current != last {
            (last, since) = (current, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn call_waits_as_long_as_the_node_makes_progress() {
        for busy in [Duration::ZERO, 10 * STALL_MAX] {
            let start = Instant::now();
            stalled(|| start.elapsed().min(busy).as_secs() / 20).await;
            assert_eq!(start.elapsed(), busy + STALL_MAX);
        }
    }
}

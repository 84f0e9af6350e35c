//! Takes a cluster to [`Level::BASELINE`] while a node of release 0.7.0 leads it, since that one waits for an operator.

use std::{sync::Arc, time::Duration};

use kv_state::level::Level;
use kv_types::AdminRequest;
use tokio::time::{Instant, timeout};

use crate::{base::presence::Caller, dispatch::dispatcher::Job, monitor::Monitor};

/// The time that a leader has to raise the level by itself, and between two requests.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until this node has applied the baseline.
pub(crate) async fn request_baseline(monitor: Arc<Monitor>) {
    let Monitor { local, consensus, dispatcher, .. } = &*monitor;
    let mut level = consensus.level.subscribe();
    while timeout(INTERVAL, level.wait_for(|it| *it >= Level::BASELINE)).await.is_err()
        && !local.lifecycle.is_stopping()
    {
        if consensus.role().leader.is_some_and(|leader| leader != local.id) {
            let request = AdminRequest::RaiseLevel { to: Level::BASELINE.get() };
            let (job, deadline) = (Job::Admin(request, Caller::NODE), Instant::now() + INTERVAL);
            // `kvctl upgrade` shows the member that a refusal would name.
            drop(dispatcher.dispatch([job].into_iter(), deadline, None));
        }
    }
}

//! Takes a cluster to [`Level::BASELINE`] while a node of release 0.7.0 leads it, since that one waits for an operator.

use std::{sync::Arc, time::Duration};

use kv_state::level::Level;
use kv_types::{AdminRequest, Fault};
use tokio::time::{Instant, timeout};

use crate::{base::presence::Caller, dispatch::dispatcher::Job, monitor::Monitor};

const LOG_TARGET: &str = "kv_server::server::members";

/// The time that a leader has to raise the level by itself, and between two requests.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until this node has applied the baseline.
pub(crate) async fn request_baseline(monitor: Arc<Monitor>) {
    let Monitor { local, consensus, dispatcher, .. } = &*monitor;
    let (mut level, mut logged) = (consensus.level.subscribe(), None);
    while timeout(INTERVAL, level.wait_for(|it| *it >= Level::BASELINE)).await.is_err()
        && !local.lifecycle.is_stopping()
    {
        if consensus.role().leader.is_some_and(|leader| leader != local.id) {
            let request = AdminRequest::RaiseLevel { to: Level::BASELINE.get() };
            let (job, deadline) = (Job::Admin(request, Caller::NODE), Instant::now() + INTERVAL);
            let batch = dispatcher.dispatch([job].into_iter(), deadline, None);
            if let Some(Some(Err(error @ Fault::ChangeRefused { .. }))) =
                batch.wait_until(deadline).await.pop()
                && logged.replace(error.clone()).as_ref() != Some(&error)
            {
                tracing::warn!(target: LOG_TARGET, %error, "the leader cannot raise the feature level, so some writes through this node fail");
            }
        }
    }
}

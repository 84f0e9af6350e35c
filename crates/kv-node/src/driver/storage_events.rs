//! Logs disk and storage engine events, and reports them to consensus and to the repair thread.
//!
//! The log target is `kv_server::server::storage_events`.

use std::{fmt, sync::Arc};

use kv_replica::{ReplicaInput, SetAside, Space, SpaceWatch};
use lsm_store::events::{Event, EventSink, Listener};
use raft_core::NodeId;

use crate::{
    base::{
        events::EventKind,
        inbox::{Inbox, Load},
        local::LocalNode,
    },
    driver::capacity::Capacity,
    handle::ConsensusHandle,
};
use kv_telemetry::jobs::{BackgroundJob, FailingJobs};

const LOG_TARGET: &str = "kv_server::server::storage_events";

/// The listener for the engine's events.
struct EngineListener {
    node: NodeId,
    repair: Arc<Inbox<()>>,
    jobs: Arc<FailingJobs>,
}

/// Returns the event sink for the engine, and the inbox that it notifies of damage.
pub(crate) fn listen(node: NodeId, jobs: Arc<FailingJobs>) -> (EventSink, Arc<Inbox<()>>) {
    let repair = Arc::new(Inbox::new(Load::NONE, Load::NONE));
    let listener = EngineListener { node, repair: Arc::clone(&repair), jobs };
    (EventSink::new(Arc::new(listener)), repair)
}

impl fmt::Debug for EngineListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineListener").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Listener for EngineListener {
    fn on_event(&self, event: &Event) {
        let node = self.node;
        // Other events are covered by metrics, or are of no use to an operator.
        if let Event::Damaged { file, offset, detail } = event {
            tracing::error!(target: LOG_TARGET, node = node.get(), "{} is damaged at byte {offset}: {detail}", file.display());
            self.repair.push(());
        } else if let Event::JobFailed { job, error } = event {
            tracing::warn!(target: LOG_TARGET, node = node.get(),
                job,
                error,
                "a background job of the storage engine failed; retrying"
            );
            let job = match *job {
                "flush" => BackgroundJob::Flush,
                "scrub" => BackgroundJob::Scrub,
                _compaction => BackgroundJob::Compaction,
            };
            self.jobs.failed(job, error);
        } else if let Event::Flushed { .. } = event {
            self.jobs.succeeded(BackgroundJob::Flush);
        }
    }
}

/// Measures the free disk space, and reports to consensus when it becomes low or sufficient.
pub(crate) fn check_space(
    node: NodeId,
    consensus: &ConsensusHandle,
    capacity: &Capacity,
    watch: &mut SpaceWatch,
) {
    let Some(space) = watch.measure() else { return };
    let Space { free, needed, is_full, is_short } = space;
    if is_full {
        tracing::error!(target: LOG_TARGET, node = node.get(),
            free,
            needed,
            "the disk is full: writes are refused, reads and deletes still work"
        );
    } else if is_short {
        tracing::warn!(target: LOG_TARGET, node = node.get(), free, "disk space is low: old history is discarded");
    } else {
        tracing::info!(target: LOG_TARGET, node = node.get(), free, "there is enough free disk space again");
    }
    capacity.disk.send_replace(Some(space));
    consensus.queue.push(ReplicaInput::Space(space).into());
}

/// Logs that the node has lost data, or that it has recovered everything; then removes the damaged files.
pub(crate) fn report_recovery(local: &LocalNode, is_recovered: bool, set_aside: &SetAside) {
    let node = local.node();
    if !is_recovered {
        let what =
            "this node has lost data: it does not vote until it has recovered it from the others";
        tracing::warn!(target: LOG_TARGET, node = node.get(), "{what}");
        local
            .events
            .add(EventKind::Repair, "the node has lost data, and recovers it from the others");
        return;
    }
    tracing::info!(target: LOG_TARGET, node = node.get(), "all lost data has been recovered");
    local.events.add(EventKind::Repair, "all lost data has been recovered");
    let set_aside = set_aside.clone();
    // Removing large files is slow, and consensus must not block on the disk.
    let removed = local.lifecycle.spawn("kv-remove", move || {
        if let Err(error) = set_aside.remove() {
            tracing::warn!(target: LOG_TARGET, %error, "the damaged files cannot be removed; the next start tries again");
        }
    });
    if let Err(error) = removed {
        tracing::warn!(target: LOG_TARGET, %error, "cannot spawn a thread to remove the damaged files; the next start tries again");
    }
}

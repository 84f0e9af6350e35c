//! Logs disk and storage engine events, and reports them to consensus.
//!
//! The log target is `kv_server::server::storage_events`.

use std::{
    fmt,
    sync::{Arc, Weak},
};

use kv_replica::{ConsensusInput, SetAside, Space, SpaceWatch};
use lsm_store::events::{Event, EventSink, Listener};
use parking_lot::Mutex;
use raft_core::NodeId;

use crate::{
    base::local::LocalNode,
    driver::capacity::Capacity,
    handle::{ConsensusHandle, Queue, work::Work},
};

const LOG_TARGET: &str = "kv_server::server::storage_events";

/// The listener for the engine's events.
struct EngineListener {
    node: u64,
    receiver: Mutex<Receiver>,
}

#[derive(Default)]
struct Receiver {
    /// Weak, because the engine may outlive the node. It refers to the queue alone, because the node owns the engine,
    /// and an engine thread could otherwise end up dropping the engine here.
    inbox: Weak<Queue>,
    /// Damage that was reported before the queue existed.
    early: Vec<String>,
}

/// The engine events that must reach consensus.
pub(crate) struct EngineEvents(Arc<EngineListener>);

/// Returns the event sink for the engine, and its receiving end.
pub(crate) fn listen(node: NodeId) -> (EventSink, EngineEvents) {
    let receiver = Mutex::default();
    let listener = Arc::new(EngineListener { node: node.get(), receiver });
    (EventSink::new(Arc::<EngineListener>::clone(&listener)), EngineEvents(listener))
}

impl EngineEvents {
    /// Starts forwarding events to consensus. If `is_same` is false, earlier events belong to an engine that was set
    /// aside, and are discarded.
    pub(crate) fn forward_to(self, consensus: &ConsensusHandle, is_same: bool) {
        let mut receiver = self.0.receiver.lock();
        receiver.inbox = Arc::downgrade(&consensus.queue);
        if !is_same {
            receiver.early.clear();
        }
        consensus.queue.push_all(receiver.early.drain(..).map(damaged));
    }
}

const fn damaged(reason: String) -> Work {
    Work::Input(ConsensusInput::Damaged(reason))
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
            let reason = format!("{} is damaged at byte {offset}: {detail}", file.display());
            tracing::error!(target: LOG_TARGET, node, "{reason}");
            let mut receiver = self.receiver.lock();
            match receiver.inbox.upgrade() {
                Some(inbox) => inbox.push(damaged(reason)),
                None => receiver.early.push(reason),
            }
        } else if let Event::JobFailed { job, error } = event {
            tracing::warn!(target: LOG_TARGET, node,
                job,
                error,
                "a background job of the storage engine failed; retrying"
            );
        }
    }
}

/// Measures the free disk space, and reports to consensus when it becomes low or sufficient.
pub(crate) fn check_space(
    node: u64,
    consensus: &ConsensusHandle,
    capacity: &Capacity,
    watch: &mut SpaceWatch,
) {
    let Some(space) = watch.measure() else { return };
    let Space { free, needed, is_full, is_short } = space;
    if is_full {
        tracing::error!(target: LOG_TARGET, node,
            free,
            needed,
            "the disk is full: writes are refused, reads and deletes still work"
        );
    } else if is_short {
        tracing::warn!(target: LOG_TARGET, node, free, "disk space is low: old history is discarded");
    } else {
        tracing::info!(target: LOG_TARGET, node, free, "there is enough free disk space again");
    }
    capacity.disk.send_replace(Some(space));
    consensus.queue.push(Work::Input(ConsensusInput::Space(space)));
}

/// Logs that the node has lost data, or that it has recovered everything; then removes the damaged files.
pub(crate) fn report_recovery(local: &LocalNode, is_whole: bool, set_aside: &SetAside) {
    let node = local.node();
    if !is_whole {
        let what =
            "this node has lost data: it does not vote until it has recovered it from the others";
        tracing::warn!(target: LOG_TARGET, node, "{what}");
        return;
    }
    tracing::info!(target: LOG_TARGET, node, "all lost data has been recovered");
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

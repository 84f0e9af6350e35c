//! What happens to the disk and the files of a node: logged, and reported to consensus.
//!
//! A module of its own, so that the log can be filtered for just this: `kv_server::server::storage_events`.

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

/// Takes the engine's events.
struct EngineListener {
    node: u64,
    receiver: Mutex<Receiver>,
}

#[derive(Default)]
struct Receiver {
    /// Weak, since the engine may outlive the node; and only the inbox, since the node holds the engine, which one of
    /// its own threads would then drop here.
    inbox: Weak<Queue>,
    /// Damage that was found before the node had its inbox.
    early: Vec<String>,
}

/// The engine's events that consensus has to know of.
pub(crate) struct EngineEvents(Arc<EngineListener>);

/// The sink that the engine writes its events to, and the end where they come out.
pub(crate) fn listen(node: NodeId) -> (EventSink, EngineEvents) {
    let receiver = Mutex::default();
    let listener = Arc::new(EngineListener { node: node.get(), receiver });
    (EventSink::new(Arc::<EngineListener>::clone(&listener)), EngineEvents(listener))
}

impl EngineEvents {
    /// From here on, they go to consensus. Unless `is_same`, the earlier ones are of an engine that was set aside.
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
        // All others are counted, or of no use to an operator.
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
    // Large files take long to remove; consensus waits for no disk.
    let removed = local.lifecycle.spawn("kv-remove", move || {
        if let Err(error) = set_aside.remove() {
            tracing::warn!(target: LOG_TARGET, %error, "the damaged files cannot be removed; the next start tries again");
        }
    });
    if let Err(error) = removed {
        tracing::warn!(target: LOG_TARGET, %error, "no thread to remove the damaged files; the next start tries again");
    }
}

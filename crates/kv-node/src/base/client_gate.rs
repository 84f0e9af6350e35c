//! [`ClientGate`]: keeps clients off a node whose cluster may still have to import etcd's data, or that a takeover has superseded.

use kv_config::operations::OperationsConfig;
use kv_types::{
    EtcdImport, SUPERSEDED_VERSION,
    takeover::{HistoryEnd, SUPERSEDED, SUPERSEDED_ADVICE},
};
use parking_lot::Mutex;
use raft_rpc::{Hello, Refusal, Refused};
use tokio::sync::watch;

/// Describes a superseded node and what to do about it, as a phrase that follows "is".
pub(crate) fn superseded() -> String {
    format!("{SUPERSEDED}: {SUPERSEDED_ADVICE}")
}

/// Decides whether a node accepts clients. While it is closed, the node takes part in consensus, but is not ready.
#[derive(Debug)]
pub struct ClientGate {
    /// The node's activity while the gate is closed, as a phrase that follows "is".
    closed: watch::Sender<Option<String>>,
    import: Mutex<Option<EtcdImport>>,
    /// Set if a takeover has superseded the node.
    end: Option<HistoryEnd>,
}

impl ClientGate {
    pub(crate) fn new(settings: &OperationsConfig, end: Option<HistoryEnd>) -> Self {
        let closed =
            end.map(|_| superseded()).or(settings.holds_clients.then(|| "starting".to_owned()));
        Self {
            closed: watch::Sender::new(closed),
            end,
            import: Mutex::new(settings.etcd_import.clone()),
        }
    }

    /// Returns the node's activity if the gate is closed.
    #[must_use]
    pub fn closed(&self) -> Option<String> {
        self.closed.borrow().clone()
    }

    /// Returns whether a takeover has superseded the node, in which case the gate never opens.
    #[must_use]
    pub const fn is_superseded(&self) -> bool {
        self.end.is_some()
    }

    /// Returns what the node tells the sender of a handshake, if it is superseded.
    #[must_use]
    pub fn superseded_refusal(&self, theirs: &Hello) -> Option<Refused> {
        let end = self.end?;
        Some(match theirs.versions.highest {
            SUPERSEDED_VERSION.. => Refused {
                refusal: Refusal::Superseded(end),
                advice: Some(SUPERSEDED_ADVICE.to_owned()),
            },
            _ => {
                Refused { refusal: Refusal::Stopping, advice: Some(format!("is {}", superseded())) }
            }
        })
    }

    /// Closes the gate to new connections. Returns whether `activity` differs from the previous one.
    pub fn close(&self, activity: &str) -> bool {
        !self.is_superseded()
            && self.closed.send_replace(Some(activity.to_owned())).as_deref() != Some(activity)
    }

    /// Opens the gate.
    pub fn open(&self) {
        if !self.is_superseded() {
            self.closed.send_replace(None);
        }
    }

    /// Waits until the gate is open.
    pub async fn opened(&self) {
        // The sender is borrowed, so it outlives the wait.
        drop(self.closed.subscribe().wait_for(Option::is_none).await);
    }

    /// Returns the import that this node reports to its peers.
    pub(crate) fn import(&self) -> Option<EtcdImport> {
        self.import.lock().clone()
    }

    /// Sets the import that this node reports to its peers.
    pub fn announce(&self, import: EtcdImport) {
        *self.import.lock() = Some(import);
    }
}

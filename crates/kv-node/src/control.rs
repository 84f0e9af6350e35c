//! [`Control`]: what the process around a node asks it and tells it, from any thread and without waiting.

use std::{io, sync::Arc};

use raft_core::RoleKind;
use tokio::sync::oneshot;

use crate::{
    auth::Auth,
    base::{
        inbox::{Class, Load},
        local::LocalNode,
    },
    config::{operations::OperationsConfig, server::ServerConfig},
    driver::snapshots::Pace,
    handle::{ConsensusHandle, work::Work},
    monitor::health::HANGS_AFTER,
    telemetry::Telemetry,
};

/// See the module. It keeps the data directory open, so it has to be dropped before the node can start again.
#[derive(Clone, Debug)]
pub struct Control {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) pace: Arc<Pace>,
}

impl Control {
    /// Asks the node to stop.
    pub fn stop(&self) {
        self.local.lifecycle.stop();
    }

    /// Whether consensus has taken turns lately. To be asked every second or so: it is woken for the next time.
    pub fn is_live(&self) -> bool {
        let silent = self.consensus.idle_for();
        let (sender, _nobody_waits) = oneshot::channel();
        let load = Load { items: 1, bytes: 0 };
        // A full queue wakes it as well.
        drop(self.consensus.queue.offer(Class::Client, load, Work::Status(sender)));
        silent < HANGS_AFTER
    }

    /// What the node does, in a few words.
    pub fn activity(&self) -> String {
        if self.local.lifecycle.is_stopping() {
            return "stopping".to_owned();
        }
        let known = self.consensus.role();
        match (known.role, known.leader) {
            (RoleKind::Leader, _) => format!("leads since term {}", known.term),
            (_, Some(leader)) => format!("follows node {leader}"),
            (_, None) => "knows no leader: are enough other nodes up?".to_owned(),
        }
    }

    /// Uses other settings from now on. Only those may differ that take effect at once (`Setting::is_live`).
    ///
    /// # Errors
    /// The audit log cannot be written; then nothing has changed.
    pub fn reload(&self, config: &ServerConfig, operations: &OperationsConfig) -> io::Result<()> {
        self.telemetry.audit.write_to(operations.audit_file.as_deref(), operations.audit_writes)?;
        self.pace.change(config.storage.snapshot_bytes_a_second);
        self.local.settings.store(Arc::new(operations.clone()));
        // Connections that the new settings do not allow are closed.
        self.auth.epoch.send_modify(|_same| {});
        Ok(())
    }
}

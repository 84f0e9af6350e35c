//! [`Control`]: what the process around a node asks it and tells it, from any thread and without waiting.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use raft_core::{Micros, RoleKind};
use tokio::sync::oneshot;

use crate::{
    config::{OperationsConfig, ServerConfig},
    node::{
        base::inbox::{Class, Load},
        driver::snapshots::Pace,
        handle::shared::{Shared, Work},
        monitor::health::HANGS_AFTER,
    },
};

/// See the module. It keeps the data directory open, so it has to be dropped before the node can start again.
#[derive(Debug)]
pub(crate) struct Control {
    pub(crate) shared: Arc<Shared>,
    pub(crate) pace: Arc<Pace>,
}

impl Control {
    /// Asks the node to stop.
    pub(crate) fn stop(&self) {
        self.shared.lifecycle.stop();
    }

    /// Whether consensus has taken turns lately. To be asked every second or so: it is woken for the next time.
    pub(crate) fn is_live(&self) -> bool {
        let last = Micros(self.shared.last_turn.load(Ordering::Relaxed));
        let silent = self.shared.clock.now().since(last);
        let (sender, _nobody_waits) = oneshot::channel();
        let load = Load { items: 1, bytes: 0 };
        // A full queue wakes it as well.
        drop(self.shared.inbox.offer(Class::Client, load, Work::Status(sender)));
        silent < HANGS_AFTER
    }

    /// What the node does, in a few words.
    pub(crate) fn activity(&self) -> String {
        if self.shared.lifecycle.is_stopping() {
            return "stopping".to_owned();
        }
        let known = *self.shared.leadership.borrow();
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
    pub(crate) fn reload(
        &self,
        config: &ServerConfig,
        operations: &OperationsConfig,
    ) -> io::Result<()> {
        self.shared.audit.write_to(operations.audit_file.as_deref(), operations.audit_writes)?;
        self.pace.change(config.storage.snapshot_bytes_a_second);
        self.shared.operations.store(Arc::new(operations.clone()));
        // Connections that the new settings do not allow are closed.
        self.shared.access_epoch.send_modify(|_same| {});
        Ok(())
    }
}

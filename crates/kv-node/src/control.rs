//! [`Control`]: lets the host process query, reconfigure and stop a node from any thread.

use std::{io, sync::Arc};

use kv_config::{operations::OperationsConfig, server::ServerConfig};
use kv_net::Port;
use kv_telemetry::Telemetry;
use raft_core::RoleKind;
use tokio::sync::{oneshot, watch};

use crate::{
    auth::Auth,
    base::{
        inbox::{Class, Load},
        local::LocalNode,
    },
    cluster::tls::listener::Listener,
    driver::snapshots::RateLimiter,
    handle::{ConsensusHandle, work::Work},
    monitor::health::LIVENESS_TIMEOUT,
};

/// A handle to a running node. It keeps the data directory open, so it must be dropped before the node restarts.
#[derive(Clone, Debug)]
pub struct Control {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) rate_limiter: Arc<RateLimiter>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) published: watch::Receiver<bool>,
}

impl Control {
    /// Requests a shutdown.
    pub fn stop(&self) {
        self.local.lifecycle.stop();
    }

    /// Returns whether the node stops only because a takeover needs a restart.
    pub fn is_restarting(&self) -> bool {
        self.local.lifecycle.is_restarting()
    }

    /// Returns whether consensus has run recently. Call this about once per second: each call wakes consensus for the
    /// next.
    pub fn is_live(&self) -> bool {
        let silent = self.consensus.idle_for();
        let (sender, _nobody_waits) = oneshot::channel();
        let load = Load { items: 1, bytes: 0 };
        // A full queue wakes it as well.
        drop(self.consensus.queue.offer(Class::Client, load, Work::Status(sender)));
        silent < LIVENESS_TIMEOUT
    }

    /// Returns whether the leader has accepted or refused the node's name and URLs, which shows that it was a member then.
    pub fn is_published(&self) -> bool {
        *self.published.borrow()
    }

    /// Returns a short description of the node's current role.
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

    /// Applies new settings. Only reloadable settings may differ from the current ones.
    ///
    /// # Errors
    /// The audit log cannot be opened, or no peer could connect any more. No setting changes in that case.
    pub fn reload(&self, config: &ServerConfig, operations: &OperationsConfig) -> io::Result<()> {
        for listener in self.listeners.iter().filter(|it| it.port == Port::Peer) {
            let checked = operations.check_peer_listener(listener.address, listener.scheme);
            checked.map_err(io::Error::other)?;
        }
        self.telemetry.audit.write_to(operations.audit_file.as_deref(), operations.audit_writes)?;
        self.rate_limiter.set_rate(config.storage.snapshot_bytes_a_second);
        self.local.settings.store(Arc::new(operations.clone()));
        // Connections that the new settings do not allow are closed.
        self.auth.epoch.send_modify(|_same| {});
        Ok(())
    }

    /// Raises the alarm `settings` with the reason why a reload was refused, or clears it.
    pub fn report_reload(&self, refusal: Option<&str>) {
        // The first colon and space end the finding.
        *self.telemetry.refused_reload.lock() = refusal.map(|reason| {
            format!(
                "the node does not run with its configuration file: a reload was refused ({reason}); correct the file and reload it, or \
                 restart the node"
            )
        });
    }
}

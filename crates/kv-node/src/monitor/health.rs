//! [`Health`]: liveness and readiness checks for supervisors and load balancers.
//!
//! | endpoint | meaning | check |
//! |---|---|---|
//! | `/livez` | the node needs no restart | consensus makes progress |
//! | `/readyz` | the node can serve clients | a linearizable read succeeds |

use std::{sync::Arc, time::Duration};

use kv_state::access::Access;
use kv_types::{Fault, STANDBY_MARKER};
use tokio::{sync::Mutex, time::Instant};

use crate::{
    base::read_request::ReadRequest,
    handle::data_age::BEHIND,
    monitor::{Monitor, description::read_restoring},
};

/// Consensus is considered hung if it has not run for this long despite being woken.
pub(crate) const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of the readiness read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which the result of the readiness read is cached.
const READ_CACHE_TTL: Duration = Duration::from_secs(1);

/// The reason why a cluster on standby serves no clients.
pub const ON_STANDBY: &str = "waiting for the cut-over from etcd";

/// Returns whether the cluster mirrors an etcd that still serves the clients.
pub fn is_on_standby(access: &Access) -> bool {
    access.is_importing() && access.report().roles.iter().any(|role| role.name == STANDBY_MARKER)
}

/// The result of a health check, with a short reason if it failed.
pub type Verdict = Result<(), String>;

/// The health checks of a node.
#[derive(Debug)]
pub struct Health {
    monitor: Arc<Monitor>,
    last_read: Mutex<Option<(Instant, Verdict)>>,
}

impl Health {
    /// Creates the checks of the node that `monitor` observes.
    pub fn new(monitor: Arc<Monitor>) -> Self {
        Self { monitor, last_read: Mutex::new(None) }
    }

    /// Checks that the node does not need a restart.
    ///
    /// # Errors
    /// The node has failed, or consensus hangs.
    pub async fn is_live(&self) -> Verdict {
        if let Some(failure) = self.monitor.local.lifecycle.failure() {
            return Err(failure.to_string());
        }
        // Wakes consensus if it is asleep.
        drop(self.monitor.replica_status().await);
        let silent = self.monitor.consensus.idle_for();
        if silent >= LIVENESS_TIMEOUT {
            return Err(format!("consensus has been hanging for {} s", silent.as_secs()));
        }
        Ok(())
    }

    /// Checks that the node can serve clients. Calls within one second share a single read.
    ///
    /// # Errors
    /// The node is stopping or on standby, or cannot complete a linearizable read in time.
    pub async fn is_ready(&self) -> Verdict {
        if self.monitor.local.lifecycle.is_stopping() {
            return Err("stopping".to_owned());
        }
        if let Some(activity) = self.monitor.local.client_gate.closed() {
            return Err(activity);
        }
        // The read comes first, because a restarted node may not have applied the standby yet.
        self.read().await?;
        if is_on_standby(&self.monitor.state.access().now()) {
            return Err(ON_STANDBY.to_owned());
        }
        Ok(())
    }

    async fn read(&self) -> Verdict {
        let mut last = self.last_read.lock().await;
        if let Some((at, verdict)) = &*last
            && at.elapsed() < READ_CACHE_TTL
        {
            return verdict.clone();
        }
        // Unlike a barrier, this needs a reader thread, as the clients' reads do.
        let verdict = match self
            .monitor
            .dispatcher
            .read_internal(ReadRequest::Members, Instant::now() + READ_TIMEOUT)
            .await
        {
            Ok(_members) => Ok(()),
            Err(Fault::NoLeader { .. } | Fault::NotLeader { .. }) => Err("no leader".to_owned()),
            Err(Fault::Timeout { .. }) if self.monitor.replica_status().await.status.is_stalled => {
                Err("storage is stalled".to_owned())
            }
            Err(Fault::Timeout { .. }) if self.monitor.consensus.data_age.is_behind() => {
                Err(BEHIND.to_owned())
            }
            Err(Fault::Timeout { .. }) => {
                Err(format!("no quorum has answered within {} s", READ_TIMEOUT.as_secs()))
            }
            Err(other) => Err(other.to_string()),
        };
        *last = Some((Instant::now(), verdict.clone()));
        verdict
    }

    /// Checks that the node can serve reads from its own state.
    ///
    /// # Errors
    /// The node is not live, is still recovering its data, or knows that it has fallen behind.
    pub async fn serves_stale_reads(&self) -> Verdict {
        self.is_live().await?;
        if self.monitor.consensus.data_age.is_behind() {
            return Err(BEHIND.to_owned());
        }
        read_restoring(&self.monitor, READ_TIMEOUT)
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    }
}

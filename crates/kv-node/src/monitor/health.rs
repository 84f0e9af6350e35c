//! [`Health`]: whether a node works, as supervisors and load balancers ask.
//!
//! | question | asked by | answered by |
//! |---|---|---|
//! | would a restart help? | `/livez` | consensus takes turns |
//! | can this node be used now? | `/readyz` | a linearizable read |

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use raft_rpc::{StorageState, WireError};
use tokio::sync::Mutex;

use crate::{base::read_request::ReadRequest, monitor::Monitor};

/// Consensus hangs if it has not taken a turn for so long although it was asked to.
pub(crate) const HANGS_AFTER: Duration = Duration::from_secs(10);
/// How long the read that shows readiness may take.
const READ_TIME: Duration = Duration::from_secs(1);
/// How long its result is given to all who ask.
const READ_COUNTS_FOR: Duration = Duration::from_secs(1);

/// Nothing, or why not, in a few words.
pub type Verdict = Result<(), String>;

/// See the module.
#[derive(Debug)]
pub struct Health {
    monitor: Arc<Monitor>,
    last_read: Mutex<Option<(Instant, Verdict)>>,
}

impl Health {
    pub(crate) fn new(monitor: Arc<Monitor>) -> Self {
        Self { monitor, last_read: Mutex::new(None) }
    }

    /// Whether there is no reason to restart the node.
    pub async fn is_live(&self) -> Verdict {
        if let Some(failure) = self.monitor.local.lifecycle.failure() {
            return Err(failure.to_string());
        }
        // Wakes it if it sleeps.
        drop(self.monitor.ask().await);
        let silent = self.monitor.consensus.idle_for();
        if silent >= HANGS_AFTER {
            return Err(format!("consensus has been hanging for {} s", silent.as_secs()));
        }
        Ok(())
    }

    /// Whether clients can use the node. All who ask within a second share one read.
    pub async fn is_ready(&self) -> Verdict {
        if self.monitor.local.lifecycle.is_stopping() {
            return Err("stopping".to_owned());
        }
        let mut last = self.last_read.lock().await;
        if let Some((at, verdict)) = &*last
            && at.elapsed() < READ_COUNTS_FOR
        {
            return verdict.clone();
        }
        let verdict = match self
            .monitor
            .dispatcher
            .read_internal(ReadRequest::Members, Instant::now() + READ_TIME)
            .await
        {
            Ok(_members) => Ok(()),
            Err(WireError::NoLeader { .. } | WireError::NotLeader { .. }) => {
                Err("no leader".to_owned())
            }
            Err(WireError::Timeout { .. }) if self.monitor.ask().await.status.is_stalled => {
                Err("storage is stalled".to_owned())
            }
            Err(WireError::Timeout { .. }) => {
                Err(format!("no quorum has answered within {} s", READ_TIME.as_secs()))
            }
            Err(other) => Err(other.to_string()),
        };
        *last = Some((Instant::now(), verdict.clone()));
        verdict
    }

    /// Whether the disk has room for writes.
    pub async fn has_space(&self) -> bool {
        self.monitor.collect().await.storage != StorageState::Full
    }
}

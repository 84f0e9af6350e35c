//! etcd's alarms: replicated flags that block writes until an administrator disarms them.
//!
//! A node enforces an alarm from the moment that it applies it. With `etcd.strict`, exceeding the quota raises one.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use kv_state::adds_data;
use kv_types::{
    AccessChange, AlarmKind, ClusterAlarm, Fault, Request, WriteOperation, WriteRequest,
};
use raft_core::NodeId;

use super::{Op, Operation, Service};

const LOG_TARGET: &str = "kv_server::server::capacity";

const RAISE_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Returns the replicated alarms, and those that the storage of this node warrants.
    pub async fn alarms(&self) -> BTreeSet<ClusterAlarm> {
        self.monitor.cluster_alarms().await
    }

    /// Returns whether an alarm has been raised through the log, and so can be disarmed.
    #[must_use]
    pub fn is_raised(&self, alarm: ClusterAlarm) -> bool {
        self.auth.live.now().alarms().contains(&alarm)
    }

    /// Rejects a write that an alarm blocks.
    pub(super) fn check_alarms(&self, operation: Operation, command: &Bytes) -> Result<(), Fault> {
        let changes_data = || !matches!(operation, Operation::Admin | Operation::Session);
        for alarm in self.auth.live.now().alarms() {
            let node = NodeId::new(alarm.member).unwrap_or(self.local.id);
            match alarm.kind {
                AlarmKind::NoSpace if adds_data(command) => {
                    return Err(Fault::QuotaExceeded { node });
                }
                AlarmKind::Corrupt if changes_data() => {
                    return Err(Fault::Storage { node, reason: alarm.to_string() });
                }
                AlarmKind::NoSpace | AlarmKind::Corrupt => {}
            }
        }
        Ok(())
    }

    /// Raises `NOSPACE` for a member that is over its quota. If that fails, the next rejected write tries again.
    pub(super) async fn raise_quota_alarm(&self, member: NodeId) {
        let alarm = ClusterAlarm { member: member.get(), kind: AlarmKind::NoSpace };
        // All writes in flight are rejected together, and one proposal is enough.
        let Ok(_raising) = self.raising_alarm.try_acquire() else { return };
        if self.is_raised(alarm) {
            return;
        }
        let operation = WriteOperation::Access(AccessChange::SetAlarm { alarm, is_active: true });
        let op = Op::new(Request::Write(WriteRequest { tag: None, operation }), RAISE_TIMEOUT);
        let ctx = self.internal_context();
        if let Ok(pending) = self.admit(&ctx, &self.auth_of(&ctx), op).await
            && self.call_alone(pending).await.answer.is_ok()
        {
            tracing::warn!(target: LOG_TARGET, "the quota is exceeded, and {alarm}");
        }
    }
}

//! Keeps clients off a cluster that mirrors etcd until a cut-over, and removes the cut-over's records afterwards.

use std::{sync::Arc, time::Duration};

use kv_telemetry::jobs::BackgroundJob;
use kv_types::{
    AccessChange, AdminRequest, CompareKeys, Fault, Request, STANDBY_MARKER, WriteOperation,
    WriteRequest,
};

use super::{Op, RequestContext, Service};
use kv_node::monitor::health::{ON_STANDBY, is_on_standby};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether a cluster on standby serves a request.
pub(super) fn is_exempt(ctx: &RequestContext, request: &Request) -> bool {
    // The mirror lags, so even a read would mislead a client of etcd.
    if ctx.protocol.is_etcd() {
        return matches!(request, Request::Admin(AdminRequest::Members));
    }
    let Request::Write(write) = request else { return true };
    match &write.operation {
        WriteOperation::RegisterSession
        | WriteOperation::Import(_)
        | WriteOperation::GrantLeaseAs { .. }
        | WriteOperation::RevokeLease { .. }
        | WriteOperation::Compact { .. }
        | WriteOperation::Access(_) => true,
        WriteOperation::Transaction(transaction) => transaction
            .when
            .first()
            .is_some_and(|it| matches!(&it.keys, CompareKeys::One(key) if key == STANDBY_MARKER)),
        WriteOperation::Put { .. }
        | WriteOperation::Delete { .. }
        | WriteOperation::DeleteRange { .. }
        | WriteOperation::GrantLease { .. }
        | WriteOperation::RaiseRevision { .. }
        | WriteOperation::Update(_)
        | WriteOperation::Ordered(_) => false,
    }
}

impl Service {
    /// Rejects a client while the cluster is on standby.
    ///
    /// # Errors
    /// The cluster is on standby.
    pub async fn check_standby(&self, ctx: &RequestContext) -> Result<(), Fault> {
        if !is_on_standby(&self.auth.live.now()) {
            return Ok(());
        }
        // The client may have learned of the cut-over before this node.
        Box::pin(self.catch_up()).await;
        if !is_on_standby(&self.auth.live.now()) {
            return Ok(());
        }
        let node = self.local.node();
        Err(match ctx.protocol.is_etcd() {
            // etcd's clients try another endpoint after this error.
            true => Fault::NoLeader { node },
            false => Fault::Denied {
                node,
                reason: format!("this cluster is {ON_STANDBY}"),
                advice: "write to etcd until `kvctl import --cut-over` has finished".to_owned(),
            },
        })
    }
}

/// Removes the user and the roles that a finished cut-over leaves. Runs until the node stops.
///
/// `kvctl` cannot do that, because its last write may have enabled authentication.
pub(crate) async fn clean_up_after_cut_over(service: Arc<Service>) {
    let (ctx, mut epoch) = (service.internal_context(), service.auth.epoch.subscribe());
    let next_removal = || {
        let access = service.auth.live.now();
        if access.is_importing() {
            return None;
        }
        let role = access.report().roles.into_iter().find(|it| it.name.starts_with(STANDBY_MARKER));
        role.map(|it| AccessChange::RemoveRole { role: it.name }).or_else(|| {
            access
                .user(STANDBY_MARKER)
                .map(|_| AccessChange::RemoveUser { user: STANDBY_MARKER.to_owned() })
        })
    };
    while epoch.wait_for(|_epoch| next_removal().is_some()).await.is_ok() {
        if service.dispatcher.consensus.is_leader()
            && let Some(change) = next_removal()
        {
            let write = WriteRequest { tag: None, operation: WriteOperation::Access(change) };
            let removed =
                service.call(&ctx, Op::new(Request::Write(write), PROPOSAL_TIMEOUT)).await;
            service.local.jobs.record(BackgroundJob::CleanUp, &removed);
            if removed.is_ok() {
                continue;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

//! Reports about the node, and exports. None of these go through the log.

use std::{sync::Arc, time::Duration};

use kv_replica::pipeline::{Attempt, Decision, RETRY_TIME_MAX, RequestKind, Retries, retry_time};
use kv_state::{
    StateReader,
    access::{Keys, Need, Rules},
    jobs::Applied,
    level::Level,
};
use kv_telemetry::audit::{Record, ResponseRecord};
use kv_types::{
    AccessBackup, Consistency, Fault, GetRequest, Inspection, NodeDescription, NodeStatus, Outcome,
    Response, Revision,
};
use raft_core::{Micros, NodeId, RoleKind};
use rustix::process::{Resource, getrlimit};
use tokio::time::{Instant, sleep};

use super::{Format, NodeSummary, Operation, RequestContext, Service};
use kv_node::{
    base::{
        holds::{Hold, Purpose},
        read_request::ReadRequest,
    },
    monitor::{
        description::{Redact, describe, is_restoring, read_restoring},
        exposition::Exposition,
        inspection::inspect,
    },
};

const LOG_TARGET: &str = "kv_server::server::etcd::snapshot";

/// How long a description waits for the leader to raise the feature level.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(1);
/// The uptime until which it does. Later, a low level means that the node lags, or that an upgrade is blocked.
const STARTUP_TIME: Micros = Micros(10_000_000);
const BARRIER_PAUSE: Duration = Duration::from_millis(20);
const INCOMPLETE: &str =
    "a restore or an import is incomplete, so keys may be missing: wait for it, or run it again";

impl Service {
    /// Returns the status of this node, redacted unless the principal is an operator.
    pub async fn status(&self, ctx: &RequestContext) -> NodeStatus {
        self.disclose(ctx, self.monitor.status().await)
    }

    /// Like [`status`](Self::status), but without the alarms about peers.
    pub async fn own_status(&self, ctx: &RequestContext) -> NodeStatus {
        let replica = self.monitor.replica_status().await.status;
        let alarms = self.monitor.own_alarms(&replica);
        self.disclose(ctx, NodeStatus { alarms, ..self.monitor.describe(&replica) })
    }

    /// Returns the description of this node, redacted unless the principal is an operator.
    pub async fn describe(&self, ctx: &RequestContext) -> NodeDescription {
        // Otherwise the client of a new cluster would be advised to finish an upgrade.
        if self.local.clock.now() < STARTUP_TIME && self.view.role().leader.is_some() {
            let mut level = self.dispatcher.consensus.level.subscribe();
            let raised = level.wait_for(|level| *level >= Level::BASELINE);
            drop(tokio::time::timeout(BASELINE_TIMEOUT, raised).await);
        }
        self.disclose(ctx, describe(&self.monitor).await)
    }

    /// Returns a report on any member, redacted unless the principal is an operator.
    pub async fn inspect(&self, ctx: &RequestContext, node: u64) -> Inspection {
        let mut inspection = inspect(&self.monitor, node).await;
        if let Inspection::Report(report) = &mut inspection
            && !self.may_read_all(ctx)
        {
            let json = &mut report.0.node_json;
            let mut summary: NodeSummary = serde_json::from_str(json).unwrap_or_default();
            summary.hide_keys();
            *json = serde_json::to_string(&summary).unwrap_or_default();
        }
        self.disclose(ctx, inspection)
    }

    /// Returns whether the principal may read all keys, and so may see those that a report names.
    #[must_use]
    pub fn may_read_all(&self, ctx: &RequestContext) -> bool {
        self.permits(ctx, Need::Read(Keys::ALL))
    }

    /// Returns a warning while a restore or an import from etcd is incomplete.
    pub async fn restore_warning(&self) -> Option<String> {
        is_restoring(&self.monitor).await.then(|| INCOMPLETE.to_owned())
    }

    fn disclose<T: Redact>(&self, ctx: &RequestContext, report: T) -> T {
        // etcd shows its status to every user.
        let need = if self.rules(ctx) == Rules::Etcd { Need::Login } else { Need::Operate };
        match self.auth_of(ctx).permits(need) {
            true => report,
            false => report.redact(),
        }
    }

    /// Returns the summary of this node for the web console.
    ///
    /// # Errors
    /// The principal is not an operator.
    pub async fn summary(&self, ctx: &RequestContext) -> Result<NodeSummary, Fault> {
        self.authorize(ctx, Operation::Admin, "status", Need::Operate)?;
        let (status, description) = (self.monitor.status().await, describe(&self.monitor).await);
        let mut summary = NodeSummary::new(&self.monitor, &status, &description);
        if !self.may_read_all(ctx) {
            summary.hide_keys();
        }
        Ok(summary)
    }

    /// Returns all metrics.
    ///
    /// # Errors
    /// The principal is not an operator, or the node is stopping.
    pub async fn metrics(&self, ctx: &RequestContext, format: Format) -> Result<String, Fault> {
        self.authorize(ctx, Operation::Admin, "metrics", Need::Metrics)?;
        let text = Exposition { monitor: Arc::clone(&self.monitor) }.text(format).await;
        text.ok_or(Fault::ShuttingDown { node: self.local.node() })
    }

    /// Returns whether the node refuses clients until authentication is enabled.
    #[must_use]
    pub fn awaits_auth(&self) -> bool {
        self.monitor.protection().awaits_auth
    }

    /// Returns the variables of etcd's `/debug/vars` that do not describe the Go runtime, as JSON.
    ///
    /// # Errors
    /// The principal is not an operator.
    pub async fn debug_vars(&self, ctx: &RequestContext) -> Result<String, Fault> {
        self.authorize(ctx, Operation::Admin, "debug_vars", Need::Operate)?;
        let status = self.monitor.replica_status().await.status;
        let state = match status.role {
            RoleKind::Leader => "StateLeader",
            RoleKind::Candidate => "StateCandidate",
            RoleKind::PreCandidate => "StatePreCandidate",
            RoleKind::Follower | RoleKind::Halted => "StateFollower",
        };
        let vars = serde_json::json!({
            "file_descriptor_limit": getrlimit(Resource::Nofile).current,
            "raft.status": {
                "id": format!("{:x}", self.local.node().get()),
                "lead": format!("{:x}", status.leader.map_or(0, NodeId::get)),
                "raftState": state,
                "term": status.term.0,
                "commit": status.commit_index.0,
                "applied": status.applied.index.0,
            },
        });
        Ok(vars.to_string())
    }

    /// Waits until this node has applied every write that was acknowledged before the call, and returns the position of a
    /// state that is at least as new.
    ///
    /// # Errors
    /// There was no leader or quorum in time.
    pub async fn barrier(&self, timeout: Duration) -> Result<Applied, Fault> {
        let barrier = |deadline| self.dispatcher.read_internal(ReadRequest::Barrier, deadline);
        self.retry_read(timeout, barrier).await.map(|_| self.view.applied())
    }

    /// Like [`barrier`](Self::barrier), but a node that lags only learns the leader's revision, users and roles, which takes
    /// one round trip. Returns that revision.
    ///
    /// # Errors
    /// There was no leader or quorum in time.
    pub async fn refresh(&self, timeout: Duration) -> Result<Revision, Fault> {
        let barrier = |deadline| self.dispatcher.read_anywhere(ReadRequest::Barrier, deadline);
        self.retry_read(timeout, barrier).await.map(|_| self.view.known_revision())
    }

    /// Waits until this node has applied `revision`.
    ///
    /// # Errors
    /// It has not by the deadline.
    pub async fn await_revision(&self, revision: Revision, deadline: Instant) -> Result<(), Fault> {
        if self.view.applied().revision < revision {
            let consistency = Consistency::AtLeast(revision);
            let get = GetRequest { key: "\0".into(), revision: None, consistency };
            self.dispatcher.read_internal(ReadRequest::Get(get), deadline).await?;
        }
        Ok(())
    }

    /// Makes attempts at a read of the node's own, as for a client that does not retry.
    pub(super) async fn retry_read<F: Future<Output = Outcome<Response>>>(
        &self,
        timeout: Duration,
        read: impl Fn(Instant) -> F,
    ) -> Outcome<Response> {
        let (begun, mut retries) = (Instant::now(), Retries::default());
        let mut retry_until = begun + retry_time(timeout, true);
        loop {
            let result = read(begun + timeout).await;
            let attempt = Attempt {
                node: self.local.id,
                kind: RequestKind::Read,
                server_retries: true,
                has_time: Instant::now() < retry_until,
            };
            match retries.decide(&attempt, Some(result.map(Into::into))) {
                Decision::Respond(response) => return response?.into_response(),
                Decision::Retry { .. } | Decision::NewSession => sleep(BARRIER_PAUSE).await,
            }
            retry_until = retry_until.min(Instant::now() + RETRY_TIME_MAX);
        }
    }

    /// Returns the whole state, with password hashes, for a backup. Without a quorum, that is the local
    /// state, since disaster recovery begins with a snapshot of a survivor.
    ///
    /// # Errors
    /// The principal may not export it, the node is recovering its data, or a restore is incomplete.
    pub async fn export(
        &self,
        ctx: &RequestContext,
        timeout: Duration,
    ) -> Result<(StateReader, AccessBackup), Fault> {
        self.maintain(ctx, "snapshot", self.auth_of(ctx).check_export())?;
        let has_leader = self.view.role().leader.is_some();
        let wait = if has_leader { timeout } else { timeout.min(self.view.leaderless_max()) };
        // Half of the client's time is left for the transfer.
        if let Err(error) = self.barrier(wait / 2).await {
            tracing::warn!(target: LOG_TARGET, %error, "no quorum confirms the snapshot, so it may lack the latest writes");
        }
        if read_restoring(&self.monitor, timeout).await? {
            let (node, reason) = (self.local.node(), INCOMPLETE.to_owned().into());
            return Err(Fault::ChangeRefused { node, reason, retry_after_ms: 0 });
        }
        Ok((self.state.clone(), self.auth.live.applied().backup()))
    }

    /// Registers the history that an [export](Self::export) is about to pin. The export must end once the hold is revoked.
    #[must_use]
    pub fn hold_for_export(&self, ctx: &RequestContext) -> Hold {
        self.holds.hold(ctx.client_id(), Purpose::Snapshot, self.state.pin_history())
    }

    /// Records the start of a long task, or its denial. The client may disconnect before the task ends.
    pub(super) fn maintain(
        &self,
        ctx: &RequestContext,
        action: &str,
        checked: Result<(), Fault>,
    ) -> Result<(), Fault> {
        let record = ResponseRecord::Always(Record::action(action));
        self.record(ctx, Operation::Admin, record, checked.as_ref().err(), Duration::ZERO);
        checked
    }
}

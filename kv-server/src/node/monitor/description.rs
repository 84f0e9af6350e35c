//! The [`NodeDescription`] of this node, and the parts of a report that need no permission.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use kv_state::level::RELEASE;
use raft_rpc::{
    Consistency, GetRequest, Growing, Inspection, NodeDescription, NodeStatus, RESTORE_MARKER,
    Response, SelfReport,
};

use crate::node::{
    auth::Pass,
    handle::{
        pending::{Batch, ReadJob, ReadRequest},
        shared::Shared,
    },
    monitor::status::StatusSource,
    telemetry::divergence::Verdict,
};

/// A node must describe itself even if its disk hangs.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// Describes this node.
pub(crate) async fn describe(shared: &Shared, status: &StatusSource) -> NodeDescription {
    let is_restoring = is_restoring(shared).await;
    let (plain_peers, plain_clients) = shared.plain_text.all();
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let members = Arc::clone(shared.cluster.borrow().membership());
    let verdict = shared.state_checks.lock().verdict(&members);
    NodeDescription {
        release: RELEASE.to_owned(),
        levels: shared.levels(),
        leads_for_ms: shared.leads_for_ms(),
        advice: shared.advice.load().to_vec(),
        settings: shared.comparable.clone(),
        unix_ms: u64::try_from(unix.as_millis()).unwrap_or_default(),
        has_certificate: shared.operations.load().tls.is_some(),
        plain_peers,
        plain_clients,
        has_disk_space: status.has_disk_space(),
        is_diverged: verdict != Verdict::Fine,
        is_restoring,
        is_misaddressed: shared.addresses.problem().is_some(),
        client_addr_hint: shared.addresses.client_hint(),
    }
}

async fn is_restoring(shared: &Shared) -> bool {
    let request = ReadRequest::Get(GetRequest {
        key: Bytes::from_static(RESTORE_MARKER.as_bytes()),
        revision: None,
        consistency: Consistency::Stale { max_age_ms: None },
    });
    let (batch, deadline) = (Batch::new(shared.node(), 1), Instant::now() + READ_TIMEOUT);
    let pass = Pass::of_node(&shared.access);
    shared.gate.serve(ReadJob::new(Arc::clone(&batch), vec![(0, request)], deadline, pass));
    let response = batch.wait_until(deadline).await.pop().flatten();
    matches!(response, Some(Ok(Response::Value { found: Some(_), .. })))
}

/// A report with details that only operators may see.
pub(crate) trait Redact {
    /// Keeps what any client needs in order to find the leader and to tell whether the cluster works.
    fn redact(self) -> Self;
}

impl Redact for NodeStatus {
    fn redact(self) -> Self {
        Self { alarms: Vec::new(), peers: Vec::new(), state_hash: String::new(), ..self }
    }
}

impl Redact for NodeDescription {
    fn redact(self) -> Self {
        Self {
            release: self.release,
            levels: self.levels,
            leads_for_ms: self.leads_for_ms,
            has_disk_space: self.has_disk_space,
            is_diverged: self.is_diverged,
            is_restoring: self.is_restoring,
            is_misaddressed: self.is_misaddressed,
            ..Self::default()
        }
    }
}

impl Redact for Inspection {
    fn redact(self) -> Self {
        match self {
            Self::Report(report) => {
                let SelfReport { status, description, .. } = report.into_inner();
                Self::Report(Box::new(Growing(SelfReport {
                    status: status.redact(),
                    description: Growing(description.into_inner().redact()),
                    node_json: String::new(),
                })))
            }
            Self::Connected { .. } => self,
            Self::Misaddressed(_) => Self::Misaddressed(
                "the node is running, but its peers cannot connect to it: see its log".to_owned(),
            ),
            Self::Unreachable(_) => Self::Unreachable("not connected".to_owned()),
        }
    }
}

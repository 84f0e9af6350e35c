//! The [`NodeDescription`] of this node, and the parts of a report that need no permission.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use kv_state::level::RELEASE;
use kv_telemetry::divergence::Verdict;
use kv_types::{
    CertifiedClient, Consistency, Fault, GetRequest, Growing, Inspection, NodeDescription,
    NodeStatus, RESTORE_MARKER, Response, SelfReport, TlsReport,
    reported_settings::{AUTH_REQUIRED, INSECURE, TLS_REQUIRED},
};
use raft_core::Voters;
use serde_json::json;
use tokio::time::Instant;

use crate::{
    base::read_request::ReadRequest,
    monitor::{Monitor, summary::NodeSummary},
};

/// A node must describe itself even if its disk hangs.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// Describes this node.
pub async fn describe(monitor: &Monitor) -> NodeDescription {
    let is_restoring = is_restoring(monitor).await;
    let replica = monitor.replica_status().await;
    let mut stuck = BTreeSet::from_iter(replica.blocking_voters());
    stuck.extend(monitor.telemetry.progress.lock().stuck(&replica.peers));
    let (plain_peers, plain_clients) = monitor.telemetry.plaintext.all();
    let members = Arc::clone(monitor.cluster.current().membership());
    let verdict = monitor.telemetry.divergence.lock().verdict(&members);
    let named = members.attributes().iter().filter(|(_, it)| !it.name.is_empty());
    NodeDescription {
        release: RELEASE.to_owned(),
        levels: monitor.cluster.levels(),
        leads_for_ms: monitor.consensus.leads_for_ms(),
        advice: monitor.telemetry.advice.load().to_vec(),
        settings: settings(monitor),
        unix_ms: kv_types::unix_ms(kv_runtime::wall_clock()),
        has_certificate: monitor.tls.as_ref().is_some_and(|tls| tls.serves(kv_net::Port::Client)),
        plain_peers,
        plain_clients,
        has_disk_space: monitor.has_disk_space(),
        etcd_import: monitor.local.client_gate.import(),
        is_diverged: verdict != Verdict::Fine,
        is_restoring,
        is_misaddressed: monitor.telemetry.addresses.problem().is_some(),
        client_addr_hint: monitor.telemetry.addresses.client_hint(),
        member_names: named.map(|(id, it)| (id.get(), it.name.clone())).collect(),
        backup_unix_ms: monitor.state.applied().backup_unix_ms,
        stuck_members: stuck.into_iter().collect(),
        tls: describe_tls(monitor),
        denials: monitor.auth.denials(),
        protection: monitor.protection(),
        superseded_members: monitor.cluster.superseded_members(),
        switching: match members.voters() {
            Voters::Joint { old, new } => {
                Some([old, new].map(|ids| ids.iter().map(|id| id.get()).collect()))
            }
            Voters::Uniform(_) => None,
        },
        priority: monitor.local.settings.load().priority,
    }
}

/// Returns the settings that should be equal on all nodes, including those that can be reloaded.
fn settings(monitor: &Monitor) -> Vec<(String, String)> {
    let requires_tls = monitor.tls.as_ref().is_some_and(|tls| tls.is_required());
    let live = [
        (AUTH_REQUIRED, monitor.local.settings.load().auth.required.to_string()),
        (INSECURE, monitor.local.settings.load().insecure.to_string()),
        (TLS_REQUIRED, requires_tls.to_string()),
    ];
    let live = live.into_iter().map(|(name, value)| (name.to_owned(), value));
    monitor.local.comparable.iter().cloned().chain(live).collect()
}

fn describe_tls(monitor: &Monitor) -> TlsReport {
    let Some(tls) = &monitor.tls else { return TlsReport::default() };
    let clients = monitor.telemetry.certified.list().into_iter().map(|(it, idle)| {
        let idle_ms = idle.map_or(0, |it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX).max(1));
        (CertifiedClient { idle_ms, ..it.client }, it.validity.not_after)
    });
    let (clients, client_expiries) = clients.unzip();
    TlsReport { own: tls.authorities(), expires: tls.expires_at(), clients, client_expiries }
}

/// Returns whether a restore or an import from etcd is known to be incomplete.
pub async fn is_restoring(monitor: &Monitor) -> bool {
    read_restoring(monitor, READ_TIMEOUT).await.unwrap_or(false)
}

/// Like [`is_restoring`], but fails if the local state cannot be read in time.
///
/// # Errors
/// The read has failed or timed out.
pub async fn read_restoring(monitor: &Monitor, timeout: Duration) -> Result<bool, Fault> {
    if monitor.state.access().now().is_importing() {
        return Ok(true);
    }
    let request = ReadRequest::Get(GetRequest {
        key: Bytes::from_static(RESTORE_MARKER.as_bytes()),
        revision: None,
        consistency: Consistency::Stale { max_age_ms: None },
    });
    let response = monitor.dispatcher.read_internal(request, Instant::now() + timeout).await?;
    Ok(matches!(response, Response::Value { found: Some(_), .. }))
}

/// A report with details that only operators may see.
pub trait Redact {
    /// Keeps only the fields that any client needs to find the leader, check the health of the cluster, and read its clock.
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
            unix_ms: self.unix_ms,
            leads_for_ms: self.leads_for_ms,
            has_disk_space: self.has_disk_space,
            is_diverged: self.is_diverged,
            is_restoring: self.is_restoring,
            is_misaddressed: self.is_misaddressed,
            member_names: self.member_names,
            stuck_members: self.stuck_members,
            superseded_members: self.superseded_members,
            switching: self.switching,
            // A backup records it, and a connection would show it anyway.
            protection: self.protection,
            ..Self::default()
        }
    }
}

impl Redact for Inspection {
    fn redact(self) -> Self {
        match self {
            Self::Report(report) => {
                let SelfReport { status, description, node_json } = report.into_inner();
                let summary: NodeSummary = serde_json::from_str(&node_json).unwrap_or_default();
                Self::Report(Box::new(Growing(SelfReport {
                    status: status.redact(),
                    description: Growing(description.into_inner().redact()),
                    node_json: json!({ "cluster_time_ms": summary.cluster_time_ms }).to_string(),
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

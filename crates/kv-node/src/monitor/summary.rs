//! [`NodeSummary`]: the status of a node for the web console. Later releases may add fields.

use std::{sync::atomic::Ordering, time::Duration};

use kv_state::level::RELEASE;
use kv_telemetry::{alarms::Alarm, rates::Rates, slow_requests::SlowRequest};
use kv_types::{NodeDescription, NodeStatus, Revision, Role, StorageState, health::Member};
use serde::{Deserialize, Serialize};

use crate::monitor::Monitor;

/// The status of a node, as served at `/node.json`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSummary {
    /// The id of the node.
    pub id: u64,
    /// The release that the node runs.
    pub release: String,
    /// The name of its role, such as `leader` or `recovering`.
    pub role: String,
    /// The current Raft term.
    pub term: u64,
    /// The leader that the node knows of.
    pub leader: Option<u64>,
    /// The seconds since the node became the leader, or 0 if it is not.
    pub leads_for_s: u64,
    /// `node.priority`.
    pub priority: u8,
    /// Whether the node is ready to take over from a leader with a lower priority.
    pub is_contender: bool,
    /// The applied revision.
    pub revision: Revision,
    /// An upper bound on the age of its data in milliseconds, unless no leader has confirmed that data since the start.
    pub data_age_ms: Option<u64>,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The cluster time of that entry, in milliseconds.
    pub cluster_time_ms: Option<u64>,
    /// Whether the node is a healthy member that can replicate.
    #[serde(rename = "is_sound")]
    pub is_healthy: bool,
    /// Whether writes are refused because of the disk or the quota.
    pub is_full: bool,
    /// Whether writing or applying the log has stalled.
    pub is_stalled: bool,
    /// Whether the divergence check has found a mismatch.
    pub is_diverged: bool,
    /// Whether a restore is incomplete.
    pub is_restoring: bool,
    /// The state hash, in hexadecimal.
    pub state_hash: String,
    /// The active alarms.
    pub alarms: Vec<AlarmView>,
    /// The number of client connections.
    pub connections: u64,
    /// The free disk space in bytes, if known.
    pub disk_free: Option<u64>,
    /// The load of the last second.
    #[serde(rename = "figures")]
    pub rates: Rates,
    /// The size of the keys, values and history in bytes.
    pub data_bytes: Option<u64>,
    /// `quota.size` in bytes, or 0 for no limit.
    pub quota_bytes: u64,
    /// The latest slow requests, newest first.
    pub slow_requests: Vec<SlowRequest>,
}

/// An active alarm.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmView {
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) for_s: u64,
}

impl NodeSummary {
    /// Creates the view of this node.
    pub fn new(monitor: &Monitor, status: &NodeStatus, description: &NodeDescription) -> Self {
        let now = Duration::from_micros(monitor.local.clock.now().0);
        let view = |alarm: &Alarm| AlarmView {
            name: alarm.kind.as_str().to_owned(),
            text: alarm.text.clone(),
            for_s: now.saturating_sub(alarm.since).as_secs(),
        };
        let alarms = monitor.telemetry.alarms.lock().all().map(view).collect();
        let (id, is_voter) = (status.id, status.voter);
        let member = Member { id, is_voter, is_up: true, status: Some(status), description };
        let is_candidate = matches!(status.role, Role::PreCandidate | Role::Candidate);
        let usage = monitor.capacity.usage();
        Self {
            id: status.id,
            release: RELEASE.to_owned(),
            role: role_name(status.role).to_owned(),
            term: status.term,
            leader: status.leader,
            leads_for_s: monitor.consensus.leads_for_ms() / 1000,
            priority: monitor.local.settings.load().priority,
            is_contender: monitor.is_contender.load(Ordering::Relaxed),
            revision: status.revision,
            data_age_ms: monitor
                .consensus
                .data_age
                .get()
                .and_then(|age| age.as_millis().try_into().ok()),
            last_index: status.last_index,
            applied_index: status.applied_index,
            cluster_time_ms: Some(monitor.state.applied().cluster_time_ms),
            is_healthy: member.reports_no_fault() && !is_candidate,
            is_full: status.storage == StorageState::Full,
            is_stalled: status.storage == StorageState::Stalled,
            is_diverged: description.is_diverged,
            is_restoring: description.is_restoring,
            state_hash: status.state_hash.clone(),
            alarms,
            connections: monitor.telemetry.metrics.connections.clients.get(),
            disk_free: monitor.disk_free(),
            rates: Rates::clone(&monitor.telemetry.rates.load()),
            data_bytes: Some(usage.used),
            quota_bytes: usage.quota,
            slow_requests: monitor.telemetry.slow_requests.recent(),
        }
    }

    /// Removes the keys of slow requests and the key prefixes, for an operator who may not read all keys.
    pub fn hide_keys(&mut self) {
        self.slow_requests.iter_mut().for_each(|request| request.key = None);
        self.rates.load.prefixes.clear();
    }
}

const fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Quarantined => "recovering",
        Role::Halted => "halted",
    }
}

//! [`NodeSummary`]: the status of a node for the web console. Later releases may add fields.

use std::time::Duration;

use kv_state::level::RELEASE;
use raft_rpc::{NodeDescription, NodeStatus, Role, StorageState};
use serde::{Deserialize, Serialize};

use crate::{
    monitor::Monitor,
    telemetry::{alarms::Alarm, rates::Rates},
};

/// The status of a node, as served at `/node.json`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSummary {
    pub id: u64,
    pub release: String,
    pub role: String,
    pub term: u64,
    pub leader: Option<u64>,
    pub leads_for_s: u64,
    pub revision: u64,
    pub last_index: u64,
    pub applied_index: u64,
    pub is_sound: bool,
    pub is_full: bool,
    pub is_stalled: bool,
    pub is_diverged: bool,
    pub is_restoring: bool,
    pub state_hash: String,
    pub alarms: Vec<AlarmView>,
    pub connections: u64,
    pub disk_free: Option<u64>,
    pub figures: Rates,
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
    pub(crate) fn new(
        monitor: &Monitor,
        status: &NodeStatus,
        description: &NodeDescription,
    ) -> Self {
        let now = Duration::from_micros(monitor.local.clock.now().0);
        let view = |alarm: &Alarm| AlarmView {
            name: alarm.kind.word().to_owned(),
            text: alarm.text.clone(),
            for_s: now.saturating_sub(alarm.since).as_secs(),
        };
        let alarms = monitor.telemetry.alarms.lock().all().map(view).collect();
        let is_member = matches!(status.role, Role::Follower | Role::Leader | Role::Learner);
        let is_full = status.storage == StorageState::Full;
        // A node over its quota still replicates.
        let stores = status.storage == StorageState::Ok || is_full && description.has_disk_space;
        Self {
            id: status.id,
            release: RELEASE.to_owned(),
            role: word(status.role).to_owned(),
            term: status.term,
            leader: status.leader,
            leads_for_s: monitor.consensus.leads_for_ms() / 1000,
            revision: status.revision,
            last_index: status.last_index,
            applied_index: status.applied_index,
            is_sound: is_member && stores,
            is_full,
            is_stalled: status.storage == StorageState::Stalled,
            is_diverged: description.is_diverged,
            is_restoring: description.is_restoring,
            state_hash: status.state_hash.clone(),
            alarms,
            connections: monitor.telemetry.metrics.connections.clients.get(),
            disk_free: monitor.disk_free(),
            figures: Rates::clone(&monitor.telemetry.rates.load()),
        }
    }
}

const fn word(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Quarantined => "recovering",
        Role::Halted => "halted",
    }
}

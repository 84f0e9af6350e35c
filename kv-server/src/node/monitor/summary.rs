//! [`NodeView`]: what a node says of itself to the page, its own and that of others. Later releases may add fields.

use std::time::Duration;

use kv_state::level::RELEASE;
use raft_rpc::{NodeDescription, NodeStatus, Role, StorageState};
use serde::{Deserialize, Serialize};

use crate::node::{handle::shared::Shared, telemetry::alarms::Alarm};

/// As JSON, from `/node.json`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeView {
    pub(crate) id: u64,
    pub(crate) release: String,
    pub(crate) role: String,
    pub(crate) term: u64,
    pub(crate) leader: Option<u64>,
    pub(crate) leads_for_s: u64,
    pub(crate) revision: u64,
    pub(crate) last_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) is_sound: bool,
    pub(crate) is_full: bool,
    pub(crate) is_stalled: bool,
    pub(crate) is_diverged: bool,
    pub(crate) is_restoring: bool,
    pub(crate) state_hash: String,
    pub(crate) alarms: Vec<AlarmView>,
    pub(crate) connections: u64,
    pub(crate) disk_free: Option<u64>,
    pub(crate) figures: Figures,
}

/// An alarm that lasts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AlarmView {
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) for_s: u64,
}

/// What happened within the last second.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Figures {
    /// Requests of clients that are connected to this node.
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    /// How long they took, in milliseconds.
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) log_write_p99_ms: f64,
    /// The client with most of the requests, and its share from 0 to 1.
    pub(crate) busiest: Option<(String, f64)>,
    /// When the disk will be full if it fills as in the last hour, in seconds.
    pub(crate) disk_full_in_s: Option<u64>,
}

impl NodeView {
    /// Creates the view of this node.
    pub(crate) fn new(
        shared: &Shared,
        status: &NodeStatus,
        description: &NodeDescription,
        disk_free: Option<u64>,
    ) -> Self {
        let now = Duration::from_micros(shared.clock.now().0);
        let view = |alarm: &Alarm| AlarmView {
            name: alarm.kind.word().to_owned(),
            text: alarm.text.clone(),
            for_s: now.saturating_sub(alarm.since).as_secs(),
        };
        let alarms = shared.alarms.lock().all().map(view).collect();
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
            leads_for_s: shared.leads_for_ms() / 1000,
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
            connections: shared.metrics.connections.clients.get(),
            disk_free,
            figures: Figures::clone(&shared.figures.load()),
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

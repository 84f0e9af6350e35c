//! Moves leadership to the healthy voter with the highest `node.priority`.
//!
//! That voter requests an ordinary transfer, so elections know nothing of priorities. A node may be a healthy follower and still
//! fail as the leader. It therefore counts its attempts on disk, where a crash does not reset them, and waits ten times as long
//! after each one that has not lasted.

use std::{
    cmp::Reverse,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use kv_runtime::spawn_blocking;
use kv_telemetry::{alarms::Kind, jobs::BackgroundJob};
use kv_types::{Inspection, NodeStatus, SelfReport, Threshold};
use lsm_store::small_file;
use raft_core::{NodeId, Term};
use tokio::time::{Instant, sleep};

use crate::{
    base::{events::EventKind, local::LocalNode},
    monitor::{
        Monitor,
        detour::{is_connected, transfer},
        inspection::inspect,
        summary::NodeSummary,
    },
};

const LOG_TARGET: &str = "kv_server::server::priority";

const TICK: Duration = Duration::from_secs(1);
/// The ticks for which a node must have been healthy under one leader.
const HEALTHY_TICKS: Threshold = Threshold::new("ticks before a preferred node leads", 30);
/// How often it then compares itself with the others in that time. The first comparison waits too, for rivals that are nearly ready.
const COMPARISONS: usize = 6;
/// The time for which a node must lead before its attempts are forgotten.
const PROBATION: Duration = Duration::from_secs(60 * 60);
const BACKOFF_MIN: Duration = Duration::from_secs(5 * 60);
const BACKOFF_MAX: Duration = Duration::from_secs(24 * 60 * 60);

const FILE: &str = "PRIORITY";
const NAME: &str = "kv-server priority";
const VERSION: u32 = 1;

/// Runs until the node shuts down.
pub(crate) async fn lead_if_preferred(monitor: Arc<Monitor>) {
    let ticks = async {
        let local = Arc::clone(&monitor.local);
        let attempts = spawn_blocking(move || read_attempts(&local)).await.ok().flatten();
        let mut preference = Preference {
            monitor: &monitor,
            attempts: attempts.unwrap_or(0),
            waiting_since: Instant::now(),
            term: Term(0),
            healthy_ticks: 0,
        };
        loop {
            sleep(TICK).await;
            preference.tick().await;
        }
    };
    kv_runtime::select! {
        biased;
        () = monitor.local.lifecycle.winding_down() => {}
        () = ticks => {}
    }
}

struct Preference<'a> {
    monitor: &'a Monitor,
    /// The transfers that this node has requested since it last led for [`PROBATION`].
    attempts: u32,
    /// The latest of its start, its last attempt and the end of its leadership.
    waiting_since: Instant,
    /// The term for which `healthy_ticks` counts.
    term: Term,
    healthy_ticks: usize,
}

impl Preference<'_> {
    async fn tick(&mut self) {
        let Monitor { local, consensus, cluster, is_contender, .. } = self.monitor;
        let (priority, role) = (local.settings.load().priority, consensus.role());
        let is_learner = cluster.current().membership().learners().contains(&local.id);
        let has_lasted = Duration::from_millis(consensus.leads_for_ms()) >= PROBATION;
        if self.attempts > 0 && (priority == 0 || is_learner || has_lasted) {
            self.record_attempts(0).await;
        }
        if consensus.is_leader() {
            self.waiting_since = Instant::now();
        }
        let is_same_term = std::mem::replace(&mut self.term, role.term) == role.term;
        let is_healthy = priority > 0 && is_same_term && self.is_healthy_follower().await;
        self.healthy_ticks = if is_healthy { self.healthy_ticks + 1 } else { 0 };
        let ready_ticks = self.healthy_ticks.checked_sub(HEALTHY_TICKS.get());
        let ready_ticks =
            ready_ticks.filter(|_| self.waiting_since.elapsed() >= backoff(self.attempts));
        is_contender.store(ready_ticks.is_some(), Ordering::Relaxed);
        if ready_ticks.is_some_and(|ticks| {
            ticks > 0 && ticks.is_multiple_of(HEALTHY_TICKS.get().div_ceil(COMPARISONS))
        }) && let Some(leader) = role.leader
            && self.is_preferred(priority, leader).await
            && self.record_attempts(self.attempts.saturating_add(1)).await
        {
            let text = format!(
                "node {} asks node {leader} to hand over, because it has the priority {priority}",
                local.id
            );
            tracing::info!(target: LOG_TARGET, next_attempt_after = ?backoff(self.attempts), "{text}");
            local.events.add(EventKind::Election, &text);
            self.waiting_since = Instant::now();
            transfer(self.monitor, leader, local.id).await;
        }
    }

    async fn is_healthy_follower(&self) -> bool {
        let Monitor { local, consensus, telemetry, .. } = self.monitor;
        let status = self.monitor.replica_status().await.status;
        let is_fault =
            |kind| matches!(kind, Kind::DiskSlow | Kind::Diverged | Kind::Memory | Kind::Files);
        status.leader.is_some_and(|leader| leader != local.id)
            && status.membership.is_voter(local.id)
            && !status.membership.is_joint()
            && status.is_whole
            && !status.is_stalled
            && status.damage.is_none()
            && status.space.is_none()
            // A transfer suspends writes until this node has caught up. The age includes the interval between two probes.
            && consensus.data_age.get().is_some_and(|age| age <= 3 * local.election_timeout)
            && !telemetry.alarms.lock().all().any(|alarm| is_fault(alarm.kind))
    }

    /// Returns whether this node outranks the leader and every contender, and reaches every member that the leader does.
    async fn is_preferred(&self, priority: u8, leader: NodeId) -> bool {
        let Some((theirs, _)) =
            self.report_of(leader).await.filter(|(_, it)| it.priority < priority)
        else {
            return false;
        };
        let own_id = self.monitor.local.id;
        let members = Arc::clone(self.monitor.cluster.current().membership());
        // An idle link between two followers looks intact even if it is cut, so only a response counts.
        let others =
            members.nodes().keys().filter(|id| **id != own_id && is_connected(&theirs, **id));
        let reports = join_all(others.map(|id| self.report_of(*id))).await;
        let rank = (priority, Reverse(own_id.get()));
        reports.into_iter().all(|report| {
            report.is_some_and(|(_, it)| !it.is_contender || (it.priority, Reverse(it.id)) < rank)
        })
    }

    async fn report_of(&self, node: NodeId) -> Option<(NodeStatus, NodeSummary)> {
        let Inspection::Report(report) = inspect(self.monitor, node.get()).await else {
            return None;
        };
        let SelfReport { status, node_json, .. } = report.into_inner();
        Some((status, serde_json::from_str(&node_json).ok()?))
    }

    /// Sets the number of attempts, and returns whether that is durable.
    async fn record_attempts(&mut self, attempts: u32) -> bool {
        let local = Arc::clone(&self.monitor.local);
        let write = move || {
            let (file, fields) = (local.data_dir.join(FILE), [("attempts", attempts.to_string())]);
            small_file::write(&*local.vfs, &file, NAME, VERSION, &fields).map_err(io::Error::other)
        };
        let written = spawn_blocking(write).await.map_err(io::Error::other).flatten();
        self.monitor.local.jobs.record(BackgroundJob::Priority, &written);
        if written.is_ok() {
            self.attempts = attempts;
        }
        written.is_ok()
    }
}

/// A damaged file counts as missing, since the next attempt replaces it.
fn read_attempts(local: &LocalNode) -> Option<u32> {
    let mut fields =
        small_file::read(&*local.vfs, &local.data_dir.join(FILE), NAME, VERSION).ok()??;
    fields.take("attempts", |text| text.parse().ok()).ok()
}

fn backoff(attempts: u32) -> Duration {
    let Some(repeated) = attempts.checked_sub(1) else { return Duration::ZERO };
    BACKOFF_MIN.saturating_mul(10_u32.saturating_pow(repeated)).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_up_to_a_day() {
        let minutes = [0, 1, 2, 3, 4, u32::MAX].map(|attempts| backoff(attempts).as_secs() / 60);
        assert_eq!(minutes, [0, 5, 50, 500, 1_440, 1_440]);
    }
}

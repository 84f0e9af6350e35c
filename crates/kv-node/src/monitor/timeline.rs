//! [`Timeline`]: derives events from the state that the sampler sees each second.

use std::time::Duration;

use kv_state::level::Level;
use kv_telemetry::{alarms::Change, metrics::Counts, rates::Rates};
use kv_types::IncarnationOrigin;
use raft_core::Membership;

use crate::{base::events::EventKind, monitor::Monitor};

/// The node is overloaded if requests wait this long on average, or are rejected.
const OVERLOADED_WAIT: Duration = Duration::from_millis(250);
/// A lasting overload is recorded again after this time.
const OVERLOAD_PERIOD: Duration = Duration::from_secs(5 * 60);
const HEAVIEST_USERS: usize = 3;

/// The previous samples.
#[derive(Default)]
pub(super) struct Timeline {
    rejected: u64,
    queue: Counts,
    overloaded_at: Option<Duration>,
}

impl Timeline {
    /// Records the changes since the last call. `now` is the time since the node started.
    pub(super) fn observe(
        &mut self,
        monitor: &Monitor,
        now: Duration,
        rates: &Rates,
        alarms: &[Change],
    ) {
        let (events, cluster) = (&monitor.local.events, monitor.cluster.current());
        let (members, applied) = (cluster.committed().0, monitor.gate.applied());
        // A node that replays its log would report the past as news, and a new cluster the levels that it passes.
        if applied.index >= monitor.local.log_end
            && applied.level >= Level::BASELINE
            && !members.nodes().is_empty()
            && !members.is_joint()
        {
            events.add_if_changed(EventKind::Members, &describe_members(members));
            events.add_if_changed(
                EventKind::Upgrade,
                &format!("the feature level is {}", applied.level.get()),
            );
            if let Some(it) = monitor
                .state
                .backups()
                .incarnation
                .filter(|it| it.origin != IncarnationOrigin::Bootstrap)
            {
                let text = format!(
                    "incarnation {} began with a {} at revision {}",
                    it.id,
                    it.origin.name(),
                    it.parent_revision
                );
                let text = if it.origin == IncarnationOrigin::Import {
                    format!("incarnation {} began with an import from etcd", it.id)
                } else {
                    text
                };
                events.add_if_changed(EventKind::Restore, &text);
            }
        }
        for change in alarms {
            match change {
                Change::Raised(alarm) => {
                    events.add_incident(
                        EventKind::Alarm,
                        &format!("{} was raised: {}", alarm.kind.as_str(), alarm.text),
                    );
                }
                Change::Cleared(alarm) => {
                    events.add(EventKind::Alarm, &format!("{} has ended", alarm.kind.as_str()))
                }
            }
        }
        if let Some(text) = self.overload(monitor, now, rates) {
            events.add_incident(EventKind::Overload, &text);
        }
    }

    fn overload(&mut self, monitor: &Monitor, now: Duration, rates: &Rates) -> Option<String> {
        let metrics = &monitor.telemetry.metrics;
        let (rejected, queue) = (metrics.requests.overloaded(), metrics.queue.counts());
        let wait = Duration::from_secs_f64(queue.since(&self.queue).mean().unwrap_or(0.0));
        let rejected = rejected - std::mem::replace(&mut self.rejected, rejected);
        self.queue = queue;
        if rejected == 0 && wait < OVERLOADED_WAIT
            || self.overloaded_at.is_some_and(|at| now - at < OVERLOAD_PERIOD)
        {
            return None;
        }
        self.overloaded_at = Some(now);
        let users = rates.load.users.iter().take(HEAVIEST_USERS);
        let users =
            Vec::from_iter(users.map(|it| format!("{} ({:.0} %)", it.name, it.share * 100.0)));
        let heaviest = if users.is_empty() {
            String::new()
        } else {
            format!("; the heaviest: {}", users.join(", "))
        };
        Some(format!(
            "requests waited for {} ms, and {rejected} were rejected in a second{heaviest}",
            wait.as_millis()
        ))
    }
}

fn describe_members(members: &Membership) -> String {
    let list = |are_voters: bool| {
        let nodes = members.nodes().iter().filter(|(id, _)| members.is_voter(**id) == are_voters);
        Vec::from_iter(nodes.map(|(id, info)| format!("{id} ({})", info.peer_addr))).join(", ")
    };
    match list(false) {
        learners if learners.is_empty() => format!("the voters are {}", list(true)),
        learners => format!("the voters are {}; the learners are {learners}", list(true)),
    }
}

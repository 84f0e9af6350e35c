//! [`Incidents`]: what the data directory records about kept data and past repairs, as an alarm and as advice.

use std::time::Duration;

use kv_replica::kept::{self, Kept};
use kv_types::Event;

use crate::base::{events::EventKind, local::LocalNode};

/// The time for which a repair is reported.
const REPAIR_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const REPAIRS_MAX: usize = 8;

/// The findings in the data directory. Each is a description, a colon, and the remedy.
#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// The text of the alarm `kept_data`.
    pub(super) alarm: Option<String>,
    pub(super) advice: Vec<String>,
}

impl Incidents {
    /// Reads the data directory. Returns `None` if that fails, which says nothing about the alarm.
    pub(super) fn read(local: &LocalNode) -> Option<Self> {
        let kept = kept::list(&*local.vfs, &local.data_dir).ok()?;
        let now = kv_runtime::unix_time();
        let kinds = [EventKind::Repair, EventKind::Image].map(EventKind::name);
        let events = local.events.list().into_iter();
        let repairs =
            Vec::from_iter(events.filter(|it| it.is_incident && kinds.contains(&&*it.kind)));
        let latest = &repairs[repairs.len().saturating_sub(REPAIRS_MAX)..];
        let advice = latest.iter().filter_map(|Event { unix_ms, text, .. }| {
            let age = now.saturating_sub(Duration::from_millis(*unix_ms));
            let age = Some(age).filter(|age| *age < REPAIR_AGE_MAX)?;
            let (age, text) = (show_age(age), text.replace(": ", ", "));
            Some(format!("{age}, {text}: if this recurs, check the disk and how it is restored"))
        });
        let mut advice: Vec<String> = advice.collect();
        advice.dedup();
        Some(Self { alarm: kept.first().map(|first| describe(first, kept.len() - 1)), advice })
    }
}

fn describe(Kept { dir, reason, has_data }: &Kept, others: usize) -> String {
    let what = if *has_data { "its former data is kept in" } else { "this is recorded in" };
    let others = if others > 0 { format!(" (and {others} more)") } else { String::new() };
    format!(
        "{}; {what} {}{others}: see \"A node has kept data aside\" in docs/emergencies.md",
        reason.text,
        dir.display()
    )
}

fn show_age(age: Duration) -> String {
    match age.as_secs() / 3600 {
        0 => "within the last hour".to_owned(),
        1 => "an hour ago".to_owned(),
        hours @ 2..48 => format!("{hours} hours ago"),
        hours => format!("{} days ago", hours / 24),
    }
}

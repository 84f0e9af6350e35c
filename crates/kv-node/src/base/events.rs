//! [`EventLog`]: the timeline of what this node has observed, kept in the file `EVENTS`.
//!
//! Each line has the milliseconds since the Unix epoch, the kind, `!` for an incident or else `-`, and the text. Each kind has its
//! own bound, so that a flapping alarm cannot displace last month's restore. The file is a record for people: the node works
//! without it, and skips lines that it cannot read.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kv_replica::EVENTS_FILE;
use kv_telemetry::jobs::{BackgroundJob, FailingJobs};
use kv_types::{Event, unix_ms};
use lsm_store::{small_file, vfs::Vfs};
use parking_lot::Mutex;

const LOG_TARGET: &str = "kv_server::server::events";

const PER_KIND_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 600;

/// The kinds of events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the manual describes each by its name")]
pub enum EventKind {
    Start,
    Stop,
    Election,
    Members,
    Upgrade,
    Restore,
    Snapshot,
    Repair,
    Image,
    Alarm,
    Overload,
    Limit,
    History,
}

impl EventKind {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Election => "election",
            Self::Members => "members",
            Self::Upgrade => "upgrade",
            Self::Restore => "restore",
            Self::Snapshot => "snapshot",
            Self::Repair => "repair",
            Self::Image => "image",
            Self::Alarm => "alarm",
            Self::Overload => "overload",
            Self::Limit => "limit",
            Self::History => "history",
        }
    }
}

/// The events of one node. Only opening and saving it block on the disk.
#[derive(Debug)]
pub struct EventLog {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    state: Mutex<State>,
    /// Held while saving. True if the last attempt has failed.
    saving: Mutex<bool>,
}

#[derive(Debug)]
struct State {
    events: Vec<Event>,
    is_saved: bool,
}

impl EventLog {
    pub(crate) fn open(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Self {
        let path = data_dir.join(EVENTS_FILE);
        let bytes = small_file::read_bytes(&*vfs, &path).ok().flatten().unwrap_or_default();
        let events = String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect();
        Self {
            vfs,
            path,
            state: Mutex::new(State { events, is_saved: true }),
            saving: Mutex::new(false),
        }
    }

    /// Returns the events in the order in which they were added.
    pub(crate) fn list(&self) -> Vec<Event> {
        self.state.lock().events.clone()
    }

    /// Adds something that was planned, or is harmless.
    pub fn add(&self, kind: EventKind, text: &str) {
        self.state.lock().push(event(kind, text, false));
    }

    /// Adds something that `kvctl doctor` should mention.
    pub(crate) fn add_incident(&self, kind: EventKind, text: &str) {
        self.state.lock().push(event(kind, text, true));
    }

    /// Adds a description of the current state, unless the last event of its kind says the same.
    pub(crate) fn add_if_changed(&self, kind: EventKind, text: &str) {
        let (event, mut state) = (event(kind, text, false), self.state.lock());
        if state
            .events
            .iter()
            .rfind(|it| it.kind == event.kind)
            .is_none_or(|it| it.text != event.text)
        {
            state.push(event);
        }
    }

    /// Adds an event, unless the same has happened within `period`.
    pub fn add_once_in(&self, period: Duration, kind: EventKind, text: &str) {
        let (event, mut state) = (event(kind, text, false), self.state.lock());
        let is_recent =
            |it: &Event| u128::from(event.unix_ms.abs_diff(it.unix_ms)) < period.as_millis();
        if !state.events.iter().rev().any(|it| is_recent(it) && it.text == event.text) {
            state.push(event);
        }
    }

    /// Records the start of the node, and whether its last run has ended without a shutdown.
    pub(crate) fn add_start(&self, release: &str) {
        let [start, stop] = [EventKind::Start, EventKind::Stop].map(EventKind::name);
        let last = self.list().into_iter().rfind(|it| it.kind == start || it.kind == stop);
        match last.is_some_and(|it| it.kind == start) {
            true => self.add_incident(
                EventKind::Start,
                &format!("release {release} started after a crash, a kill or a power cut"),
            ),
            false => self.add(EventKind::Start, &format!("release {release} started")),
        }
    }

    /// Writes the file, if there is anything new. A failure is logged, and the next call tries again.
    pub(crate) fn save(&self, jobs: &FailingJobs) {
        let mut has_failed = self.saving.lock();
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_saved, true) {
            return;
        }
        let text = String::from_iter(state.events.iter().map(line));
        drop(state);
        let result = small_file::replace(&*self.vfs, &self.path, text.as_bytes());
        if let Err(error) = &result {
            self.state.lock().is_saved = false;
            if !*has_failed {
                tracing::warn!(target: LOG_TARGET, %error, "cannot save the events; trying again");
            }
        }
        jobs.record(BackgroundJob::Events, &result);
        *has_failed = result.is_err();
    }
}

impl State {
    fn push(&mut self, event: Event) {
        let mut same = self.events.iter().enumerate().filter(|(_, it)| it.kind == event.kind);
        if let Some((oldest, _)) = same.next()
            && same.count() + 1 >= PER_KIND_MAX
        {
            self.events.remove(oldest);
        }
        self.events.push(event);
        self.is_saved = false;
    }
}

fn event(kind: EventKind, text: &str, is_incident: bool) -> Event {
    let text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ");
    Event {
        unix_ms: unix_ms(kv_runtime::wall_clock()),
        kind: kind.name().to_owned(),
        text,
        is_incident,
    }
}

fn line(Event { unix_ms, kind, text, is_incident }: &Event) -> String {
    format!("{unix_ms} {kind} {} {text}\n", if *is_incident { '!' } else { '-' })
}

fn parse(line: &str) -> Option<Event> {
    let mut fields = line.splitn(4, ' ');
    let (unix_ms, kind) = (fields.next()?.parse().ok()?, fields.next()?.to_owned());
    let is_incident = fields.next()? == "!";
    let text = fields.next()?.replace(char::is_control, " ");
    Some(Event { unix_ms, kind, text, is_incident })
}

#[cfg(test)]
mod tests {
    use lsm_store::vfs::RealVfs;

    use super::*;

    #[test]
    fn events_survive_a_restart_and_a_flood_of_another_kind() {
        let dir = tempfile::tempdir().unwrap();
        let open = || EventLog::open(Arc::new(RealVfs), dir.path());
        let log = open();
        log.add_start("1.0");
        for _ in 0..2 {
            log.add_if_changed(EventKind::Restore, "two\nlines");
        }
        (0..1_000)
            .for_each(|n| log.add_incident(EventKind::Alarm, &format!("{n}{}", "é".repeat(999))));
        log.save(&FailingJobs::default());
        let mut damaged = std::fs::read(dir.path().join(EVENTS_FILE)).unwrap();
        damaged.extend(b"\xff\0 12\n17 x");
        std::fs::write(dir.path().join(EVENTS_FILE), damaged).unwrap();

        let reopened = open();
        assert_eq!(reopened.list(), log.list());
        reopened.add_start("1.0");
        let events = reopened.list();
        assert_eq!(events.len(), PER_KIND_MAX + 3);
        assert_eq!(events[1].text, "two lines");
        assert!(events[2].text.starts_with("936é"), "{}", events[2].text);
        assert!(!events[0].is_incident && events.last().unwrap().is_incident, "it has not stopped");
    }
}

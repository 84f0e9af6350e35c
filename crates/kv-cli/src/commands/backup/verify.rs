//! `backup verify`: reads every file of a backup, and reports what can be restored.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;

use futures::StreamExt as _;
use kv_client_core::internals::bytes_text;

use super::catalog::{Catalog, Checked, Index, checked};
use super::destination::Destination;
use super::segment::{self, Link, Segment};
use super::snapshots::SnapshotId;
use super::{time_text, utc_text};
use crate::args::{Format, Global};
use crate::commands::snapshot::{Head, SavedAccess};
use crate::failure::Failure;
use crate::json::Object;
use crate::output::{Output, counted, narrate};
use crate::progress::Progress;

/// A period in which every revision and every time can be restored.
#[derive(Clone, Copy, Debug)]
struct Period {
    first: u64,
    last: u64,
    from_ms: u64,
    until_ms: u64,
}

/// The state of a walk through the files, in the order of their segment numbers.
#[derive(Default, Debug)]
struct Report {
    cluster_id: String,
    periods: Vec<Period>,
    /// The end of the last period, while the next segment can still extend it.
    link: Option<Link>,
    access: SavedAccess,
    /// Each missing or damaged file, with its segment number.
    problems: Vec<(u64, String)>,
    snapshots: u64,
    segments: u64,
    bytes: u64,
}

pub(super) async fn verify(global: &Global, destination: &Path) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let from = Destination::open(destination)?;
    let catalog = Catalog::read_existing(&from).await?;
    let mut report = Report::default();
    report.walk(&from, &catalog).await?;
    // A running writer may have deleted expired files in the meantime.
    if let Ok(index) = checked(Index::read(&from).await)?
        && let Some(oldest) = index.snapshots.first()
    {
        report.problems.retain(|(segment, _)| *segment >= oldest.segment);
    }
    report.problems.extend(catalog.index.err().map(|problem| (catalog.last, problem)));
    report.print(&mut output)?;
    if report.problems.is_empty() { Ok(()) } else { Err(Failure::Problem) }
}

impl Report {
    async fn walk(&mut self, from: &Destination, catalog: &Catalog) -> Result<(), Failure> {
        // First, because downloads of segments would time out while they wait for a large snapshot.
        let mut snapshots = BTreeMap::new();
        for (id, bytes) in &catalog.snapshots {
            snapshots.insert(*id, checked(id.verify(from).await)?);
            self.bytes += bytes.unwrap_or_default();
        }
        let first = catalog.snapshots.keys().next().map_or(0, |id| id.segment);
        let mut listed = segment::list(from, first).await?;
        listed.retain(|(number, _)| *number <= catalog.last);
        self.bytes += listed.iter().map(|(_, bytes)| bytes).sum::<u64>();

        let progress = Progress::new(Some(listed.len() as u64));
        let mut segments = pin!(Segment::read_each(from, listed.iter().map(|(number, _)| *number)));
        let mut expected = first;
        loop {
            let next = segments.next().await;
            let number =
                next.as_ref().map_or(catalog.last.saturating_add(1), |(number, _)| *number);
            // Each snapshot follows its own segment, which may be missing.
            while let Some(snapshot) =
                snapshots.first_entry().filter(|it| it.key().segment < number)
            {
                let (id, head) = snapshot.remove_entry();
                self.add_missing(from, expected, id.segment + 1);
                expected = expected.max(id.segment + 1);
                self.add_snapshot(id, head);
                self.cover(catalog.idle_until(id.segment));
            }
            self.add_missing(from, expected, number);
            let Some((_, segment)) = next else { return Ok(()) };
            if let Err(problem) = checked(segment.and_then(|segment| self.add_segment(segment)))? {
                self.add_problem(number, problem);
            }
            self.cover(catalog.idle_until(number));
            expected = number.saturating_add(1);
            progress.show(self.segments, self.segments, "segments");
        }
    }

    /// Records that the segments from `first` up to, but excluding, `end` are missing.
    fn add_missing(&mut self, from: &Destination, first: u64, end: u64) {
        let name = from.name_of(&segment::path(first));
        let problem = match end.saturating_sub(first) {
            0 => return,
            1 => format!("{name} is missing"),
            _ => format!("{name} to {} are missing", segment::path(end - 1)),
        };
        self.add_problem(end - 1, problem);
    }

    fn add_problem(&mut self, segment: u64, problem: String) {
        self.problems.push((segment, problem));
        self.link = None;
    }

    fn add_snapshot(&mut self, id: SnapshotId, head: Checked<Head>) {
        let head = match head {
            Ok(head) => head,
            // The segments may still cover its period.
            Err(problem) => return self.problems.push((id.segment, problem)),
        };
        self.snapshots += 1;
        if self.link.is_none() {
            let SnapshotId { revision, time_ms, .. } = id;
            let period =
                Period { first: revision, last: revision, from_ms: time_ms, until_ms: time_ms };
            self.periods.push(period);
            self.link = Some(Link { revision, checksum: None });
            (self.cluster_id, self.access) = (head.cluster_id, head.access);
        }
    }

    fn add_segment(&mut self, mut segment: Segment) -> Result<(), Failure> {
        if let Some(link) = self.link {
            segment.check_follows(&self.cluster_id, link)?;
        }
        while segment.next()?.is_some() {}
        self.segments += 1;
        self.cover(Some(segment.header.from_ms));
        self.link = self.link.filter(|_| !segment.header.follows_gap()).map(|_| segment.link());
        self.cover(Some(segment.header.until_ms));
        if let (Some(_), Some(access)) = (self.link, segment.access) {
            self.access = access;
        }
        Ok(())
    }

    /// Extends the last period, unless it has ended.
    fn cover(&mut self, until_ms: Option<u64>) {
        if let (Some(link), Some(period)) = (self.link, self.periods.last_mut()) {
            period.last = link.revision;
            period.until_ms = period.until_ms.max(until_ms.unwrap_or_default());
        }
    }

    fn print(&self, output: &mut Output) -> Result<(), Failure> {
        let row = |it: &Period| {
            vec![
                it.first.to_string(),
                it.last.to_string(),
                time_text(it.from_ms),
                time_text(it.until_ms),
            ]
        };
        match output.format() {
            Format::Json => output.line(&self.to_json().to_line())?,
            Format::Table => {
                let header = ["FIRST REVISION", "LAST REVISION", "FROM", "UNTIL"];
                output.table(&header, self.periods.iter().map(row).collect())?;
            }
            Format::Plain | Format::Raw => {
                self.periods.iter().try_for_each(|it| output.line(&row(it).join("\t")))?;
            }
        }
        output.flush()?;
        for pair in self.periods.windows(2) {
            let (before, after) = (pair[0].last, pair[1].first);
            narrate(&format!("warning: there is a gap between revisions {before} and {after}"));
        }
        if self.problems.is_empty() && self.link.is_none() {
            narrate("warning: the newest changes follow a gap, and have no snapshot yet");
        }
        self.problems.iter().for_each(|(_, problem)| narrate(&format!("error: {problem}")));
        if self.problems.is_empty() {
            narrate(&format!(
                "valid: {} and {} of cluster {}, {}",
                counted(self.snapshots, "snapshot"),
                counted(self.segments, "segment"),
                self.cluster_id,
                bytes_text(self.bytes)
            ));
            narrate(&self.access.describe());
        } else {
            narrate(
                "hint: to make the current state restorable, take a new snapshot: kvctl backup run DEST --once --snapshot-every 1s",
            );
        }
        Ok(())
    }

    fn to_json(&self) -> Object {
        let period = |it: &Period| {
            Object::new()
                .with("first_revision", it.first)
                .with("last_revision", it.last)
                .with("from", utc_text(it.from_ms))
                .with("until", utc_text(it.until_ms))
        };
        let problems: Vec<&str> = self.problems.iter().map(|(_, it)| it.as_str()).collect();
        Object::new()
            .with("cluster_id", self.cluster_id.as_str())
            .with_list("covered", self.periods.iter().map(period).collect())
            .with("snapshots", self.snapshots)
            .with("segments", self.segments)
            .with("bytes", self.bytes)
            .and(self.access.summary())
            .with("problems", problems)
    }
}

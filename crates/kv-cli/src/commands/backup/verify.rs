//! `backup verify`: prints what a backup can restore, and its problems.

use std::path::Path;

use kv_backup::continuous::{self, Destination, Period, Report, time_text};
use kv_client_core::internals::bytes_text;
use kv_jsonl::Object;
use kv_units::counted;

use super::utc_text;
use crate::args::{Format, Global};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::terminal;

pub(super) async fn verify(global: &Global, destination: &Path) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let report = continuous::verify(&Destination::open(destination, terminal())?).await?;
    print(&report, &mut output)?;
    if report.problems.is_empty() { Ok(()) } else { Err(Failure::Problem) }
}

fn print(report: &Report, output: &mut Output) -> Result<(), Failure> {
    let row = |it: &Period| {
        vec![
            it.first.to_string(),
            it.last.to_string(),
            time_text(it.from_ms),
            time_text(it.until_ms),
        ]
    };
    match output.format() {
        Format::Json => output.line(&to_json(report).to_line())?,
        Format::Table => {
            let header = ["FIRST REVISION", "LAST REVISION", "FROM", "UNTIL"];
            output.table(&header, report.periods.iter().map(row).collect())?;
        }
        Format::Plain | Format::Raw => {
            report.periods.iter().try_for_each(|it| output.line(&row(it).join("\t")))?;
        }
    }
    output.flush()?;
    for pair in report.periods.windows(2) {
        let (before, after) = (pair[0].last, pair[1].first);
        narrate(&format!("warning: there is a gap between revisions {before} and {after}"));
    }
    if report.problems.is_empty() && !report.covers_newest() {
        narrate("warning: the newest changes follow a gap, and have no snapshot yet");
    }
    report.problems.iter().for_each(|(_, problem)| narrate(&format!("error: {problem}")));
    if report.problems.is_empty() {
        narrate(&format!(
            "valid: {} and {} of cluster {}, {}",
            counted(report.snapshots, "snapshot"),
            counted(report.segments, "segment"),
            report.cluster_id,
            bytes_text(report.bytes)
        ));
        narrate(&report.access.describe());
    } else {
        narrate(
            "hint: to make the current state restorable, take a new snapshot: kvctl backup run DEST --once --snapshot-every 1s",
        );
    }
    Ok(())
}

fn to_json(report: &Report) -> Object {
    let period = |it: &Period| {
        Object::new()
            .with("first_revision", it.first)
            .with("last_revision", it.last)
            .with("from", utc_text(it.from_ms))
            .with("until", utc_text(it.until_ms))
    };
    let problems: Vec<&str> = report.problems.iter().map(|(_, it)| it.as_str()).collect();
    Object::new()
        .with("cluster_id", report.cluster_id.as_str())
        .with_list("covered", report.periods.iter().map(period).collect())
        .with("snapshots", report.snapshots)
        .with("segments", report.segments)
        .with("bytes", report.bytes)
        .and(report.access.summary())
        .with("problems", problems)
}

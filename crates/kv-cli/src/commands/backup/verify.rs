//! `backup verify`: prints what a backup can restore, and its problems.

use std::time::{Duration, SystemTime};

use kv_backup::continuous::{self, Destination, Period, Report, time_text};
use kv_client::tools::{bytes_text, system_time};
use kv_formats::jsonl::Object;
use kv_types::units::{Warning, counted, show_duration};

use super::utc_text;
use crate::args::{BackupVerify, Format, Global};
use crate::failure::Failure;
use crate::output::{Output, Print as _, narrate};
use crate::progress::terminal;

/// How far the end of a backup may be ahead of this machine's clock before its age counts as unknown.
const SKEW_MAX: Duration = Duration::from_secs(60);

pub(super) async fn verify(global: &Global, args: &BackupVerify) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    // Reading a large backup takes a while, during which it must not seem to age.
    let started = SystemTime::now();
    let from = Destination::open(&args.destination, terminal())?.with_keys(args.identities.keys()?);
    let report = continuous::verify(&from).await?;
    let age = args.max_age.or(report.age_max).and_then(|max| too_old(&report, started, max));
    let missed = report
        .has_missed_takeover
        .then(|| "the backup has missed a takeover, and has none of the writes since".to_owned());
    let tail = report.problems.is_empty() && !report.covers_newest();
    let tail = tail.then(|| "the newest changes follow a gap, and have no snapshot yet".to_owned());
    let (gaps, mut problems) =
        (gaps(&report), Vec::from_iter(report.problems.iter().map(|(_, it)| it.as_str())));
    problems.extend(
        gaps.iter()
            .filter(|_| !args.allow_gaps)
            .chain(&tail)
            .chain(&missed)
            .chain(&age)
            .map(String::as_str),
    );
    print(&report, &problems, &mut output)?;
    gaps.iter().filter(|_| args.allow_gaps).for_each(|gap| narrate(gap));
    for (first, last) in &report.untimed {
        Warning::IncompleteHistory.print(format!(
            "revisions {first} to {last} have no times, so only their numbers select them"
        ));
    }
    problems.iter().for_each(|problem| narrate(&format!("error: {problem}")));
    if !report.problems.is_empty() {
        narrate(match report.request_snapshot(&from).await {
            Ok(false) => {
                "hint: the current state can be restored, and the damaged files will expire"
            }
            Ok(true) => {
                "hint: `kvctl backup run` now takes a new snapshot, which makes the current state restorable"
            }
            Err(_read_only) => {
                "hint: to make the current state restorable, verify the backup with credentials that can write to it"
            }
        });
    }
    if !gaps.is_empty() && !args.allow_gaps {
        narrate(
            "hint: the listed periods can be restored; once the cause is fixed, pass --allow-gaps until the gap has expired",
        );
    }
    if missed.is_some() {
        narrate(
            "hint: run `kvctl backup run` on a node that has taken over, with this destination",
        );
    } else if age.is_some() {
        narrate(
            "hint: the listed periods can be restored; check `kvctl backup run`, or pass a longer --max-age",
        );
    }
    if !problems.is_empty() {
        return Err(Failure::Problem);
    }
    narrate(&format!(
        "valid: {} and {} of cluster {}, {}",
        counted(report.snapshots, "snapshot"),
        counted(report.segments, "segment"),
        report.cluster_id,
        bytes_text(report.bytes)
    ));
    narrate(&match report.undecrypted {
        0 => report.access.describe(),
        files => format!(
            "only the checksums of {} were verified; --identity FILE with their key also decrypts them",
            counted(files, "encrypted file")
        ),
    });
    Ok(())
}

fn gaps(report: &Report) -> Vec<String> {
    // As a rule, no changes are missing where an operator has continued the backup into another incarnation.
    let is_gap = |pair: &&[Period]| {
        pair[1].follows_loss
            || pair[0]
                .incarnation
                .zip(pair[1].incarnation)
                .is_none_or(|(before, after)| before == after)
    };
    let describe = |pair: &[Period]| {
        format!("there is a gap between revisions {} and {}", pair[0].last, pair[1].first)
    };
    report.periods.windows(2).filter(is_gap).map(describe).collect()
}

/// Returns the problem if the backup is not known to be younger than `max_age`.
fn too_old(report: &Report, now: SystemTime, max_age: Duration) -> Option<String> {
    let until_ms = report.periods.last()?.until_ms;
    let (until, text) = (system_time(until_ms), time_text(until_ms));
    if until > SystemTime::now() + SKEW_MAX {
        return Some(format!("the backup ends in the future, at {text}, so a clock is wrong"));
    }
    let is_old = now.duration_since(until).is_ok_and(|age| age > max_age);
    is_old.then(|| format!("the backup ends at {text}, more than {} ago", show_duration(max_age)))
}

fn print(report: &Report, problems: &[&str], output: &mut Output) -> Result<(), Failure> {
    let row = |it: &Period| {
        vec![
            it.first.to_string(),
            it.last.to_string(),
            time_text(it.from_ms),
            time_text(it.until_ms),
        ]
    };
    match output.format() {
        Format::Json => output.line(&to_json(report, problems).to_line())?,
        Format::Table => {
            let header = ["FIRST REVISION", "LAST REVISION", "FROM", "UNTIL"];
            output.table(&header, report.periods.iter().map(row).collect())?;
        }
        Format::Plain | Format::Raw => {
            report.periods.iter().try_for_each(|it| output.line(&row(it).join("\t")))?;
        }
    }
    output.flush()
}

fn to_json(report: &Report, problems: &[&str]) -> Object {
    let period = |it: &Period| {
        Object::new()
            .with("first_revision", it.first.0)
            .with("last_revision", it.last.0)
            .with("from", utc_text(it.from_ms))
            .with("until", utc_text(it.until_ms))
    };
    Object::new()
        .with("cluster_id", report.cluster_id.as_str())
        .with_list("covered", report.periods.iter().map(period).collect())
        .with("snapshots", report.snapshots)
        .with("segments", report.segments)
        .with("bytes", report.bytes)
        .with("undecrypted", report.undecrypted)
        .and(report.access.summary())
        .with("problems", problems.to_vec())
}

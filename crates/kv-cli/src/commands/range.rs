//! `range`: lists keys and values in key order, or counts them.

use futures::StreamExt as _;
use kv_formats::jsonl::{Object, item};
use kv_types::KeyValue;

use super::{bounds_range, client, consistency, revision_at};
use crate::args::{Format, Global, Range};
use crate::failure::Failure;
use crate::output::{LongTable, Output, escape, key_cell};
use crate::progress::{Progress, SHOWN_EVERY};
use crate::value::View;

/// The table header for keys with values.
pub(super) const HEADER: [&str; 4] = ["key", "value", "revision", "version"];

/// Returns the table row for a key.
pub(super) fn row(view: View, found: &KeyValue) -> Vec<String> {
    let numbers = [found.mod_revision.0, found.version].map(|number| number.to_string());
    [key_cell(&found.key), view.show(&found.value).cell()].into_iter().chain(numbers).collect()
}

/// Formats a key and its value in the plain format.
pub(super) fn plain(view: View, found: &KeyValue) -> String {
    format!("{}\t{}", escape(&found.key), view.show(&found.value).field())
}

pub(crate) async fn range(global: &Global, args: Range) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let view = View::of_results(global, output.format());
    let kv = client(global)?;
    let consistency = consistency(&args.stale);
    let range = bounds_range(args.bounds)?;
    let revision = revision_at(&kv, args.at.point).await.map_err(Failure::Read)?;
    if args.count {
        let operation = kv.count(range).consistency(consistency);
        let operation = match revision {
            Some(revision) => operation.at(revision),
            None => operation,
        };
        let counted = operation.await.map_err(Failure::Read)?;
        output.line(&match output.format() {
            Format::Json => Object::new()
                .with("count", counted.count)
                .with("revision", counted.revision.0)
                .to_line(),
            Format::Table => format!("{} keys at revision {}", counted.count, counted.revision),
            Format::Plain | Format::Raw => counted.count.to_string(),
        })?;
        return output.flush();
    }
    if args.limit == Some(0) {
        return output.flush();
    }
    let mut operation = kv.range(range).consistency(consistency);
    if let Some(limit) = args.limit {
        operation = operation.limit(limit);
    }
    if let Some(revision) = revision {
        operation = operation.at(revision);
    }
    if args.keys_only {
        operation = operation.keys_only();
    }
    if args.reverse {
        operation = operation.reverse();
    }
    let mut items = operation.stream();
    let progress = Progress::beside_output();
    let header: &[&str] = if args.keys_only { &["key", "revision", "version"] } else { &HEADER };
    let (mut count, mut table) = (0_u64, LongTable::new(header));
    while let Some(found) = items.next().await {
        let found = found.map_err(Failure::Read)?;
        count += 1;
        if count.is_multiple_of(SHOWN_EVERY) {
            progress.show(0, count, "keys");
        }
        match output.format() {
            Format::Json if args.keys_only => output.line(&item(&found, true).to_line())?,
            Format::Json => output.line(&view.item(&found).to_line())?,
            Format::Plain | Format::Raw if args.keys_only => output.line(&escape(&found.key))?,
            Format::Plain | Format::Raw => output.line(&plain(view, &found))?,
            Format::Table => {
                let mut row = row(view, &found);
                if args.keys_only {
                    row.remove(1);
                }
                table.push(&mut output, row)?;
            }
        }
    }
    drop(progress);
    if output.format() == Format::Table {
        table.finish(&mut output)?;
    }
    output.flush()
}

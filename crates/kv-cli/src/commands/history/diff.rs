//! `diff`: the net changes between two points in the history.

use std::collections::BTreeMap;

use kv_client::tools::Point;
use kv_types::{Change, KeyValue, Revision};

use super::source::{History, Stamps};
use crate::args::{Diff, Format, Global};
use crate::change_table::ChangeTable;
use crate::commands::prefix_range;
use crate::commands::watch::{kind_of, print_change};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::Progress;
use crate::value::View;

const HEADER: [&str; 5] = ["change", "revision", "key", "old value", "new value"];

/// Prints the differences between two revisions. Keys that were changed back are not listed.
pub(crate) async fn diff(global: &Global, args: &Diff) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let history = History::open(global, &args.backup).await?;
    let range = prefix_range(args.prefix.as_ref());
    let from = match (args.from, args.since) {
        (Some(from), _) => history.revision_of(from).await?,
        (None, Some(since)) => match history.point(since).await {
            Point::Revision(revision) => (revision - 1).max(Revision::FIRST),
            Point::Time(time) => history.revision_before(time).await?,
        },
        (None, None) => return Err(Failure::usage("no revision was given", "kvctl diff --help")),
    };
    let to = match args.to.or(args.until) {
        Some(to) => history.revision_of(to).await?,
        None => history.newest().await?,
    };
    // Report a revision that cannot be read, even if nothing has changed.
    for revision in [from, to] {
        history.check(&range, revision).await?;
    }
    if from > to {
        let message = format!("revision {from} is newer than {to}");
        return Err(Failure::usage(
            message,
            "give the older revision first: kvctl diff OLDER [NEWER]",
        ));
    }
    let (mut changed, progress) = (BTreeMap::new(), Progress::new(Some(to.since(from))));
    let keep_last = |change: Change, _stamp| {
        changed.insert(change.key.clone(), change);
        Ok(())
    };
    history.replay(&range, (from, to), Stamps::Unneeded, progress, keep_last).await?;
    if let Some(prefix) = args.prefix.as_ref().filter(|it| !it.0.is_empty())
        && changed.is_empty()
        && history.is_empty(&range, to).await?
    {
        narrate(&format!("no key starts with \"{prefix}\" in revisions {from} to {to}"));
        return Err(Failure::No);
    }
    // A watch could supply the old values, but not those of a large delete, which exceed the size of a response.
    let keys: Vec<_> = changed.keys().map(|key| (&**key, from)).collect();
    let (mut before, mut differs) = (history.values(&keys).await?, false);
    let view = View::of_results(global, output.format());
    let mut table = ChangeTable::new(&HEADER, view);
    for (index, change) in changed.into_values().enumerate() {
        let (previous, value) = (before.get(index)?, |it: &KeyValue| it.value.clone());
        if previous.as_ref().map(value) != change.now.as_ref().map(value) {
            differs = true;
            let change = Change { previous, ..change };
            match output.format() {
                Format::Table => {
                    let cells = vec![kind_of(&change).to_owned(), change.revision.to_string()];
                    let values =
                        [&change.previous, &change.now].map(|it| it.as_ref().map(|it| &*it.value));
                    table.push(&mut output, cells, &change.key, values)?;
                }
                Format::Plain | Format::Json | Format::Raw => {
                    print_change(&mut output, view, &change, true)?
                }
            }
        }
    }
    table.print(&mut output)?;
    output.flush()?;
    if differs { Err(Failure::No) } else { Ok(()) }
}

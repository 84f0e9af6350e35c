//! `diff`: the net changes between two points in the history.

use std::collections::BTreeMap;

use kv_types::{Change, KeyValue};

use super::source::{History, Stamps};
use crate::args::{Diff, Global};
use crate::commands::prefix_range;
use crate::commands::watch::print_change;
use crate::failure::Failure;
use crate::output::Output;
use crate::progress::Progress;

/// Prints the differences between two revisions. Keys that were changed back are not listed.
pub(crate) async fn diff(global: &Global, args: &Diff) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let history = History::open(global, &args.backup).await?;
    let range = prefix_range(args.prefix.as_deref());
    let from = history.revision_of(args.from).await?;
    let to = match args.to {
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
    let (mut changed, progress) = (BTreeMap::new(), Progress::new(Some(to - from)));
    let keep_last = |change: Change, _stamp| {
        changed.insert(change.key.clone(), change);
        Ok(())
    };
    history.replay(&range, (from, to), Stamps::Unneeded, progress, keep_last).await?;
    // A watch could supply the old values, but not those of a large delete, which exceed the size of a response.
    let keys: Vec<_> = changed.keys().map(|key| (&**key, from)).collect();
    let (mut before, mut differs) = (history.values(&keys).await?, false);
    for (index, change) in changed.into_values().enumerate() {
        let (previous, value) = (before.get(index)?, |it: &KeyValue| it.value.clone());
        if previous.as_ref().map(value) != change.now.as_ref().map(value) {
            differs = true;
            print_change(&mut output, &Change { previous, ..change }, true)?;
        }
    }
    output.flush()?;
    if differs { Err(Failure::No) } else { Ok(()) }
}

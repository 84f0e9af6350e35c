//! `diff`: the net changes between two points in the history.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_client_core::{Client, internals::read_together};
use kv_types::{Change, KeyRange, KeyValue};

use super::replay;
use crate::args::{Diff, Global};
use crate::commands::watch::print_change;
use crate::commands::{client, prefix_range, revision_of};
use crate::failure::Failure;
use crate::output::Output;
use crate::progress::Progress;

/// The number of old values that are requested together.
const READS_PER_ROUND: usize = 10_000;

/// Prints the differences between two revisions. Keys that were changed back are not listed.
pub(crate) async fn diff(global: &Global, args: Diff) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let from = revision_of(&kv, args.from).await?;
    let to = match args.to {
        Some(to) => revision_of(&kv, to).await?,
        None => kv.revision().await.map_err(Failure::Read)?,
    };
    let mut differs = false;
    for change in net_changes(&kv, prefix_range(args.prefix.as_deref()), from, to).await? {
        let value = |found: &Option<KeyValue>| found.as_ref().map(|it| it.value.clone());
        if value(&change.previous) != value(&change.now) {
            differs = true;
            print_change(&mut output, &change, true)?;
        }
    }
    output.flush()?;
    if differs { Err(Failure::No) } else { Ok(()) }
}

/// Returns the last change to each key between two revisions, in key order. Its `previous` is the key at `from`.
pub(super) async fn net_changes(
    kv: &Client,
    range: KeyRange,
    from: u64,
    to: u64,
) -> Result<Vec<Change>, Failure> {
    // Report a revision that cannot be read, even if nothing has changed.
    for revision in [from, to] {
        let read = kv.range(range.clone()).limit(1).keys_only().at(revision);
        drop(read.await.map_err(Failure::Read)?);
    }
    if from > to {
        let message = format!("revision {from} is newer than {to}");
        return Err(Failure::usage(
            message,
            "give the older revision first: kvctl diff OLDER [NEWER]",
        ));
    }
    let mut changed: BTreeMap<Bytes, Change> = BTreeMap::new();
    replay(kv, range, (from, to), Progress::new(Some(to - from)), async |changes| {
        changed.extend(changes.into_iter().map(|change| (change.key.clone(), change)));
        Ok(())
    })
    .await?;
    // A watch could supply the old values, but not those of a large delete, which exceed the size of a response.
    let mut changes: Vec<Change> = changed.into_values().collect();
    for changes in changes.chunks_mut(READS_PER_ROUND) {
        let reads = changes.iter().map(|change| kv.get(&change.key)).collect();
        let old = read_together(reads, Some(from)).await.map_err(Failure::Read)?;
        changes.iter_mut().zip(old).for_each(|(change, old)| change.previous = old);
    }
    Ok(changes)
}

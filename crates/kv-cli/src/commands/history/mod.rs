//! The commands that read or undo the history of keys, and the replay of changes that they share.

mod diff;
mod log;
mod revert;

use std::ffi::OsString;

use futures::StreamExt as _;
use kv_client_core::{Client, WatchEvent, only};
use kv_types::{Change, KeyRange};

pub(crate) use self::{diff::diff, log::log, revert::revert};
use super::{bytes, prefix_range};
use crate::failure::Failure;
use crate::output::{escape, narrate};
use crate::progress::Progress;

/// Returns the range of a key, or else of a prefix.
fn selected(key: Option<OsString>, prefix: Option<OsString>) -> KeyRange {
    key.map_or_else(|| prefix_range(prefix.as_deref()), |key| only(bytes(key)))
}

/// Suggests `--prefix` after an empty result for a key that looks like a prefix.
fn suggest_prefix(range: &KeyRange) {
    if let Some(key) = range.single_key().filter(|key| key.ends_with(b"/")) {
        narrate(&format!("hint: for the keys below it, use --prefix {}", escape(key)));
    }
}

/// Calls `each` with the changes of every revision after `after` and up to `upto` that changed `range`, in order.
async fn replay(
    kv: &Client,
    range: KeyRange,
    (after, upto): (u64, u64),
    progress: Progress,
    mut each: impl AsyncFnMut(Vec<Change>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if after >= upto {
        return Ok(());
    }
    let mut count = 0;
    let mut events = kv.watch(range).from_revision(after + 1).settled(upto).open();
    while let Some(event) = events.next().await {
        let event = event.map_err(Failure::Read)?;
        let seen = event.revision();
        if let WatchEvent::Changes { revision, changes } = event
            && revision <= upto
        {
            count += changes.len() as u64;
            each(changes).await?;
        }
        progress.show(seen.min(upto) - after, count, "changes");
        if seen >= upto {
            break;
        }
    }
    Ok(())
}

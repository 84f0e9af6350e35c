//! `log`, `diff` and `edit`: the history of keys, and editing a value without overwriting concurrent changes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{Read as _, Write as _};

use bytes::Bytes;
use futures::StreamExt as _;
use tokio::process::Command;

use super::watch::emit_change;
use super::{bytes, client, prefix_range};
use crate::kvctl::args::{Diff, Format, Global};
use crate::kvctl::failure::Failure;
use crate::kvctl::output::{Output, narrate};
use crate::kvctl::progress::Progress;
use crate::{Change, Client, Conditional, KeyRange, KeyValue, WatchEvent, only};

/// Calls `each` for the changes to `range` after revision `after` and up to `upto`, in order.
async fn changes_between(
    kv: &Client,
    range: KeyRange,
    after: u64,
    upto: u64,
    mut each: impl FnMut(Change) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if after >= upto {
        return Ok(());
    }
    let progress = Progress::new(Some(upto - after));
    let mut count = 0;
    let mut events = kv.watch(range).from_revision(after + 1).previous().settled(upto).open();
    while let Some(event) = events.next().await {
        let event = event.map_err(Failure::Read)?;
        let seen = event.revision();
        if let WatchEvent::Changes { revision, changes } = event
            && revision <= upto
        {
            count += changes.len() as u64;
            changes.into_iter().try_for_each(&mut each)?;
        }
        progress.show(seen.min(upto) - after, count, "changes");
        if seen >= upto {
            break;
        }
    }
    Ok(())
}

/// Prints all values of a key that are still in the history.
pub(crate) async fn log(global: &Global, key: OsString) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let key = bytes(key);
    // If the first revision cannot be read, the error names the oldest one that can.
    let oldest = match kv.get(&key).at(1).await {
        Ok(_) => 1,
        Err(error) => error.oldest_revision().ok_or(Failure::Read(error))?,
    };
    let newest = kv.revision().await.map_err(Failure::Read)?;
    let mut all = Vec::new();
    if let Some(found) = kv.get(&key).at(oldest).await.map_err(Failure::Read)? {
        let (revision, key) = (found.mod_revision, found.key.clone());
        all.push(Change { revision, key, now: Some(found), previous: None });
    }
    changes_between(&kv, only(&key), oldest, newest, |change| {
        all.push(change);
        Ok(())
    })
    .await?;
    for change in &all {
        emit_change(&mut output, None, change, false).await?;
    }
    output.flush()?;
    if all.is_empty() { Err(Failure::No) } else { Ok(()) }
}

/// Prints the differences between two revisions. Keys that were changed back are not listed.
pub(crate) async fn diff(global: &Global, args: Diff) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let to = match args.to {
        Some(to) => to,
        None => kv.revision().await.map_err(Failure::Read)?,
    };
    let range = prefix_range(args.prefix.as_deref());
    // Report a revision that cannot be read, even if nothing has changed.
    for revision in [args.from, to] {
        let read = kv.range(range.clone()).limit(1).keys_only().at(revision);
        drop(read.await.map_err(Failure::Read)?);
    }
    if args.from > to {
        let message = format!("revision {} is newer than {to}", args.from);
        return Err(Failure::usage(
            message,
            "give the older revision first: kvctl diff OLDER [NEWER]",
        ));
    }
    let mut changed: BTreeMap<Bytes, (Option<KeyValue>, Change)> = BTreeMap::new();
    changes_between(&kv, range, args.from, to, |change| {
        let first = change.previous.clone();
        let before = changed.remove(&change.key).map_or(first, |(before, _last)| before);
        changed.insert(change.key.clone(), (before, change));
        Ok(())
    })
    .await?;
    let mut differs = false;
    for (before, mut change) in changed.into_values() {
        let value = |found: &Option<KeyValue>| found.as_ref().map(|it| it.value.clone());
        if value(&before) == value(&change.now) {
            continue;
        }
        differs = true;
        change.previous = before;
        emit_change(&mut output, None, &change, true).await?;
    }
    output.flush()?;
    if differs { Err(Failure::No) } else { Ok(()) }
}

/// Opens the value of a key in an editor, and stores the result unless the key has changed in the meantime.
pub(crate) async fn edit(global: &Global, key: OsString) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let key = bytes(key);
    let found = kv.get(&key).await.map_err(Failure::Read)?;
    let before = found.as_ref().map_or_else(Bytes::new, |found| found.value.clone());
    let io = |error| Failure::io("the file to edit", error);
    let mut file = tempfile::Builder::new().prefix("kvctl-edit-").tempfile().map_err(io)?;
    file.write_all(&before).map_err(io)?;
    let editor = ["KVCTL_EDITOR", "VISUAL", "EDITOR"].into_iter().find_map(std::env::var_os);
    let mut command = editor.unwrap_or_else(|| "vi".into());
    command.push(" \"$1\"");
    // Use a shell, because the variable may include arguments.
    let mut child = Command::new("sh");
    child.arg("-c").arg(&command).arg("kvctl").arg(file.path());
    let status = child.status().await.map_err(|error| Failure::io("the editor", error))?;
    if !status.success() {
        narrate(&format!("nothing was stored: the editor ended with {status}"));
        return Err(Failure::No);
    }
    let mut after = Vec::new();
    // Reopen the file, because the editor may have replaced it.
    std::fs::File::open(file.path()).and_then(|mut it| it.read_to_end(&mut after)).map_err(io)?;
    if after == before && found.is_some() {
        narrate("nothing was changed");
        return Ok(());
    }
    let put = kv.put(&key, after);
    let stored = match &found {
        Some(found) => put.replacing(found).await,
        None => put.if_absent().await,
    };
    match stored.map_err(Failure::Write)? {
        Conditional::Applied(written) => {
            output.line(&match output.format() {
                Format::Json => {
                    crate::kvctl::json::Object::new().with("revision", written.revision).to_line()
                }
                Format::Plain | Format::Raw | Format::Table => written.revision.to_string(),
            })?;
            output.flush()
        }
        Conditional::Refused { .. } => {
            let kept = file.into_temp_path().keep().map_err(|error| io(error.error))?;
            narrate(&format!(
                "somebody else has changed the key meanwhile: nothing was stored, yours is in {}",
                kept.display()
            ));
            Err(Failure::No)
        }
    }
}

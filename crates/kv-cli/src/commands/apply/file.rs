//! Loads the keys that a prefix should have.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use kv_client_core::KEY_BYTES_MAX;
use kv_jsonl::lines::{self, Lines};
use kv_units::counted;

use crate::args::{Apply, KeyForm, Reading};
use crate::commands::import::{is_skipped, prefixed};
use crate::failure::Failure;
use crate::formats::{self, Entry, Item, Place, Stop};
use crate::output::{cell, narrate};

/// The limits of a file, which is held in memory. They exceed those of a transaction, since only changes are written.
const KEYS_MAX: usize = 1_000_000;
const BYTES_MAX: usize = 64 << 20;

/// The content of a file, with full keys.
pub(super) struct Wanted {
    /// The keys and their values, in key order.
    pub(super) pairs: Vec<(Bytes, Bytes)>,
    /// The keys that had a lease when they were exported. They are neither written nor pruned.
    pub(super) leased: BTreeSet<Bytes>,
}

type Entries = BTreeMap<Bytes, (Place, Bytes)>;

pub(super) async fn load(args: &Apply) -> Result<Wanted, Failure> {
    if args.reading.skip_bad {
        let hint = "correct the file, or use `kvctl import --skip-bad`";
        return Err(Failure::usage(
            "apply takes a whole file, and cannot skip its invalid lines",
            hint,
        ));
    }
    let (name, prefix) = (lines::name(&args.file), &args.prefix);
    let (path, options) = (args.file.clone(), Reading { is_strict: true, ..args.reading.clone() });
    let (entries, leased) = tokio::task::spawn_blocking(move || read(&path, &options))
        .await
        .map_err(|error| Failure::io(&name, io::Error::other(error)))?
        .map_err(|stop| stop.into_failure(&name))?;
    // A failed download or template leaves an empty file, which must neither pass a check nor prune everything.
    if entries.is_empty() {
        let hint = "check the step that produces it; to delete all keys, use `kvctl del --prefix`";
        return Err(Failure::usage(format!("{name} has no keys"), hint));
    }
    let has_prefix = |key: &Bytes| key.starts_with(prefix.as_bytes());
    if args.keys.is_none() && entries.keys().all(has_prefix) {
        return Err(Failure::usage(
            format!("every key in {name} already starts with {prefix}"),
            format!(
                "pass --keys full to store them as they are, or --keys relative to store them under {prefix}{prefix}"
            ),
        ));
    }
    let full =
        |key: Bytes| if args.keys == Some(KeyForm::Full) { key } else { prefixed(prefix, &key) };
    let pairs = entries.into_iter().map(|(key, (place, value))| {
        let key = full(key);
        let (problem, hint) = if !has_prefix(&key) {
            (format!("does not start with {prefix}"), "remove the key, or omit --keys full")
        } else if key.len() > KEY_BYTES_MAX {
            (format!("is longer than {KEY_BYTES_MAX} bytes"), "shorten the key")
        } else {
            return Ok((key, value));
        };
        Err(Failure::usage(format!("{name} {place}: \"{}\" {problem}", cell(&key)), hint))
    });
    Ok(Wanted {
        pairs: pairs.collect::<Result<_, _>>()?,
        leased: leased.into_iter().map(full).collect(),
    })
}

/// Returns the entries, and separately the keys that had a lease.
fn read(path: &Path, options: &Reading) -> Result<(Entries, Vec<Bytes>), Stop> {
    let stop = |place, reason, hint: &str| {
        Err(Stop::Unreadable { place: Some(place), reason, hint: hint.to_owned() })
    };
    let (mut entries, mut bytes, mut leased) = (BTreeMap::new(), 0, Vec::new());
    let reader = Lines::open(path).map_err(Stop::Io)?.into_reader();
    formats::read(reader, path, options, &mut |item| {
        match item {
            Item::Entry(place, Entry { key, value, leased: had_lease }) => {
                bytes += key.len() + value.len();
                if is_skipped(&key, had_lease, false) {
                    leased.push(key);
                } else if let Some((earlier, _)) = entries.insert(key.clone(), (place, value)) {
                    let reason = format!("\"{}\" is already defined on {earlier}", cell(&key));
                    return stop(place, reason, "remove one of the two");
                }
                if entries.len() + leased.len() > KEYS_MAX || bytes > BYTES_MAX {
                    let reason =
                        format!("apply reads at most a million keys and {} MiB", BYTES_MAX >> 20);
                    return stop(place, reason, "split the file, or use `kvctl import`");
                }
            }
            Item::Deletion(place, _) => {
                return stop(place, "it deletes a key".to_owned(), "use `kvctl import`");
            }
            Item::Invalid { place, reason, fix } => return stop(place, reason, fix),
            Item::Warning(place, text) => {
                narrate(&format!("warning: {} {place}: {text}", lines::name(path)));
            }
        }
        Ok(())
    })?;
    if !leased.is_empty() {
        narrate(&format!(
            "skipping {} that had a lease, and would never expire",
            counted(leased.len() as u64, "key")
        ));
    }
    Ok((entries, leased))
}

//! Detects a file whose keys already include the prefix, as those of an export do.
//!
//! A section may also be named like the prefix on purpose, so the stored keys decide.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use kv_client::Client;

use super::file::Wanted;
use crate::args::Apply;
use crate::failure::Failure;
use crate::output::cell;

/// Fails if `--keys` is needed to tell what the user means.
pub(super) async fn check(kv: &Client, args: &Apply, wanted: &Wanted) -> Result<(), Failure> {
    if args.keys.is_some() {
        return Ok(());
    }
    let prefix = &args.prefix;
    let as_written = wanted.entries.keys().map(|key| &key[prefix.len()..]);
    let doubtful = BTreeSet::from_iter(as_written.filter(|key| key.starts_with(prefix.as_bytes())));
    if doubtful.is_empty() {
        return Ok(());
    }
    // Those that would be created under the doubled prefix, and those that exist as written, but would be left behind.
    let (mut created, mut abandoned) = (doubtful.clone(), BTreeSet::new());
    let mut stored = kv.range(kv_client::prefix(prefix.as_bytes())).keys_only().stream();
    while let Some(found) = stored.try_next().await.map_err(Failure::Read)? {
        if wanted.entries.contains_key(&found.key) {
            created.remove(&found.key[prefix.len()..]);
        } else {
            abandoned.extend(doubtful.get(&*found.key).copied());
        }
    }
    let is_settled = created.is_empty() && abandoned.is_empty();
    let hint = format!(
        "pass --keys full to store them as they are, or --keys relative to store them under {prefix}{prefix}"
    );
    if let Some(name) = wanted.prefixed_file.as_ref().filter(|_| !is_settled) {
        return Err(Failure::usage(
            format!("every key in {name} already starts with {prefix}"),
            hint,
        ));
    }
    if let Some(moved) = created.intersection(&abandoned).next() {
        let problem = format!(
            "some keys already start with {prefix}, such as the existing \"{}\"",
            cell(moved)
        );
        return Err(Failure::usage(problem, hint));
    }
    Ok(())
}

//! [`Surplus`]: the items that stored lists have beyond those of a file. A list is one value, so an import deletes them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_client::Client;
use kv_types::units::counted;
use tokio::runtime::Handle;

use crate::commands::lists::{SMALL_SURPLUS_KEYS, parts_of};
use crate::failure::Failure;
use crate::formats::{Place, Stop};

/// The keys to delete, each with the place of its list.
pub(super) type Deletions = BTreeMap<Bytes, Place>;

#[derive(Default)]
pub(super) struct Surplus {
    /// The stored parts of the file's lists that it has not replaced so far.
    keys: Deletions,
    replaced: usize,
    /// The name of the last list that was read, with a slash. Its parts include those of the lists in it.
    outer: Option<Vec<u8>>,
    has_skipped: bool,
}

impl Surplus {
    /// Reads the stored parts of a list. Blocks.
    pub(super) fn add_list(&mut self, kv: &Client, place: Place, name: &Bytes) -> Result<(), Stop> {
        if self.outer.as_ref().is_some_and(|outer| name.starts_with(outer)) {
            return Ok(());
        }
        let parts = Handle::current().block_on(parts_of(kv, name));
        let parts = parts.map_err(|error| Stop::Failed(Failure::Import(error)))?;
        self.keys.extend(parts.into_iter().map(|key| (key, place)));
        self.outer = Some([name, &b"/"[..]].concat());
        Ok(())
    }

    pub(super) fn add_entry(&mut self, key: &Bytes) {
        self.replaced += usize::from(self.keys.remove(key).is_some());
    }

    /// Records an invalid line. It may be an item, so none is known to be surplus.
    pub(super) const fn add_skipped(&mut self) {
        self.has_skipped = true;
    }

    /// Returns the keys to delete, unless they are so many that the file is more likely incomplete.
    pub(super) fn finish(self, max_delete: Option<usize>) -> Result<Deletions, Stop> {
        let keys = if self.has_skipped { Deletions::new() } else { self.keys };
        let count = keys.len();
        if count <= max_delete.unwrap_or(self.replaced.max(SMALL_SURPLUS_KEYS)) {
            return Ok(keys);
        }
        Err(Stop::file(
            format!(
                "refusing to delete {} that the stored lists have beyond those of the file",
                counted(count as u64, "key")
            ),
            format!("check that the file is complete; if it is, pass --max-delete {count}"),
        ))
    }
}

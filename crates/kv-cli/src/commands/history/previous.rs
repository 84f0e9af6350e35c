//! Tracks the value that each change in `log` replaces.
//!
//! A backup does not record those values, and a watch cannot send them for a large delete.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_backup::continuous::Values;
use kv_types::{Change, Revision, units::Warning};

use super::selection::Selection;
use super::source::{History, Stamps};
use crate::failure::Failure;
use crate::output::Print as _;
use crate::progress::Progress;

/// The latest value of each key that a selected change overwrites. Many values go to a temporary file.
pub(super) struct Previous {
    /// Sorted, and in the order of `values`.
    keys: Vec<Box<[u8]>>,
    values: Values,
}

impl Previous {
    pub(super) fn none() -> Self {
        Self { keys: Vec::new(), values: Values::new(0) }
    }

    /// Finds the keys that are overwritten in a period, and reads them as they were at its start.
    pub(super) async fn load(
        history: &History,
        selection: &Selection,
        (after, upto): (Revision, Revision),
    ) -> Result<Self, Failure> {
        let mut keys = BTreeMap::<Box<[u8]>, Revision>::new();
        let find = |Change { key, now, .. }, stamp| {
            if let Some(now) = now.filter(|it| it.version > 1)
                && selection.matches_key(&key)
                && selection.matches_author(&stamp)
            {
                // A key that was created within the period needs no read.
                keys.entry(key[..].into()).or_insert(if now.create_revision > after {
                    Revision::ZERO
                } else {
                    after
                });
            }
            Ok(())
        };
        let stamps = if selection.has_author() { Stamps::Needed } else { Stamps::Unneeded };
        let progress = Progress::new(Some(upto.since(after)));
        history.replay(&selection.range, (after, upto), stamps, progress, find).await?;
        let wanted = Vec::from_iter(keys.iter().map(|(key, at)| (&**key, *at)));
        // A backup's changes can be listed even if its snapshots are damaged.
        let values = history.values(&wanted).await.unwrap_or_else(|_failure| {
            Warning::IncompleteHistory.print(format!(
                "cannot read revision {after}, so the first change to each key is not compared"
            ));
            Values::new(keys.len())
        });
        Ok(Self { keys: keys.into_keys().collect(), values })
    }

    /// Records a change, whether or not it is selected, and returns the value before it.
    pub(super) fn replace(&mut self, change: &Change) -> Result<Option<Bytes>, Failure> {
        let Ok(index) = self.keys.binary_search_by(|it| (**it).cmp(&change.key)) else {
            return Ok(None);
        };
        let old = self.values.get(index)?;
        self.values.set(index, change.now.clone())?;
        Ok(old.map(|it| it.value))
    }
}

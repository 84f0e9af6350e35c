//! [`Pruned`]: a history without the obsolete changes that exceed the cluster's limits.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_types::{Change, ChangeLog, LeaseId, Revision};

use super::copy::size;
use crate::KEY_BYTES_MAX;

/// A [`ChangeLog`] that equals its source from its own compaction revision on.
pub(super) struct Pruned {
    source: Arc<dyn ChangeLog>,
    /// For each key, the last revision whose change is left out.
    omitted: HashMap<Bytes, Revision>,
    oldest: Revision,
}

impl Pruned {
    /// Leaves nothing out.
    pub(super) fn new(source: &Arc<dyn ChangeLog>) -> Self {
        Self { source: Arc::clone(source), omitted: HashMap::new(), oldest: source.oldest() }
    }

    /// Leaves out overlong keys and revisions of at least `refused` bytes, except for current values. Reads the whole history.
    pub(super) fn prune(&mut self, refused: usize) -> io::Result<()> {
        // The keys whose latest value cannot be imported.
        let mut unfit = HashSet::new();
        self.source.for_each_revision(&mut |changes| {
            let is_large = size(&changes) >= refused;
            for Change { revision, key, now, .. } in changes {
                let (was_unfit, is_unfit) =
                    (unfit.remove(&key), is_large || key.len() > KEY_BYTES_MAX);
                if is_unfit && now.is_some() {
                    unfit.insert(key.clone());
                }
                if was_unfit || is_unfit && now.is_none() {
                    self.omitted.insert(key, revision - u64::from(now.is_some()));
                    self.oldest = self.oldest.max(revision);
                }
            }
            Ok(())
        })
    }

    /// Returns whether the version that `key` has at `revision` is left out.
    fn omits(&self, key: &Bytes, revision: Revision) -> bool {
        self.omitted.get(key).is_some_and(|last| revision <= *last)
    }

    /// Keeps the changes of a key that the cluster has at `revision`, so that its deletion is not missed.
    pub(super) fn keep(&mut self, key: &Bytes, revision: Revision) {
        if self.omits(key, revision) {
            self.omitted.remove(key);
        }
    }
}

impl ChangeLog for Pruned {
    fn oldest(&self) -> Revision {
        self.oldest
    }

    fn leases(&self) -> &[(LeaseId, Duration)] {
        self.source.leases()
    }

    fn for_each_revision(
        &self,
        take: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.source.for_each_revision(&mut |mut changes| {
            changes.retain(|it| !self.omits(&it.key, it.revision));
            if changes.is_empty() { Ok(()) } else { take(changes) }
        })
    }
}

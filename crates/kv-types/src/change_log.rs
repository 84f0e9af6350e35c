//! [`ChangeLog`]: the source of an [`Import`](crate::Import).

use std::{io, time::Duration};

use crate::Change;

/// The history and the leases of another store.
pub trait ChangeLog: Send + Sync {
    /// Returns the compaction revision. The store is at this revision if it has no later change.
    fn oldest(&self) -> u64;

    /// Returns the id and the TTL of each lease.
    fn leases(&self) -> &[(u64, Duration)];

    /// Passes the changes of each revision to `take`, oldest first and sorted by key. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if `take` fails, or if the history is damaged or cannot be read.
    fn for_each_revision(
        &self,
        take: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> io::Result<()>;
}

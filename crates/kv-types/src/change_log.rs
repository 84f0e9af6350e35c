//! The source and the progress of an [`Import`](crate::Import).

use std::{io, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Change, LeaseId, Revision};

/// The id of a lease without keys that suspends the expiry of all others, so that imported leases outlive the import until their
/// owners connect. Granting it requires the `admin` permission. The first write to a key that is not an import ends it.
pub const LEASE_HOLD: LeaseId = LeaseId(0xFFFF_FFFF_686F_6C64);

/// The id of a lease without keys that a takeover or a recovery grants. While it exists, no older lease can be renewed. Clients can
/// neither list, grant nor revoke it.
pub const LEASE_FENCE: LeaseId = LeaseId(0xFFFF_FFFF_6665_6E63);

/// The history and the leases of another store.
pub trait ChangeLog: Send + Sync {
    /// Returns the compaction revision. The store is at this revision if it has no later change.
    fn oldest(&self) -> Revision;

    /// Returns the id and the TTL of each lease.
    fn leases(&self) -> &[(LeaseId, Duration)];

    /// Passes the changes of each revision to `take`, oldest first and sorted by key. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if `take` fails, or if the history is damaged or cannot be read.
    fn for_each_revision(
        &self,
        take: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> io::Result<()>;
}

/// The etcd database that a node was founded on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EtcdImport {
    /// The revision of the database.
    pub revision: Revision,
    /// A hash of its history, leases, users and roles.
    pub hash: String,
    /// The progress of the import.
    pub stage: ImportStage,
}

/// The progress of an [`EtcdImport`], as one node knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ImportStage {
    /// The node does not know yet whether all founders have this database.
    Comparing,
    /// All founders have it, and the leader imports it.
    Agreed,
    /// The import has ended.
    Done,
}

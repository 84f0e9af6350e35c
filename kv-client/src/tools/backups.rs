//! The cluster's record of its backups and its incarnation, for `kvctl` and the import.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other response is a bug in the node")]

use std::time::SystemTime;

use kv_types::{
    AdminRequest, BackupChange, BackupRequest, Backups, Incarnation, IncarnationId,
    IncarnationOrigin, Response, Revision, WriteOperation, calls, unix_ms,
};

use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};
use crate::kv::history::system_time;

impl Client {
    /// Records that a backup holds the state of the store as of `covers`, for the backup's age in the metrics and in
    /// `kvctl doctor`. Requires read access to all keys, and creates no revision.
    ///
    /// # Errors
    /// Fails like a write.
    pub async fn record_backup(&self, covers: SystemTime) -> Result<()> {
        self.administer(AdminRequest::RecordBackup { unix_ms: unix_ms(covers) }).await.map(drop)
    }

    /// Raises the revision of an empty store and discards its history, so that the data of another store can be
    /// restored into it: revisions of the other store are then reported as compacted. Returns the revision.
    ///
    /// # Errors
    /// [`Refused`](ErrorKind::Refused) if the store has keys, or is already at this revision or a later one;
    /// [`BadInput`](ErrorKind::BadInput) if the revision is too high; or any write error.
    pub async fn raise_revision(&self, revision: Revision) -> Result<Revision> {
        match self.write(WriteOperation::RaiseRevision { revision }, None).await? {
            Response::Written { revision, .. } => Ok(revision),
            Response::Refused { revision: current, .. } => Err(Error::new(
                ErrorKind::Refused,
                Effect::None,
                format!(
                    "cannot raise the revision to {revision}: the store has keys, or is already at revision {current}"
                ),
                "restore into an empty store",
            )),
            _ => Err(mismatch(Effect::Unknown)),
        }
    }

    /// Returns the backups and the incarnation.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn backups(&self) -> Result<Backups> {
        self.call(calls::backups()).await
    }

    /// Changes the record of the backups.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn change_backups(&self, change: BackupChange) -> Result<Response> {
        self.administer(AdminRequest::Backup(BackupRequest::Change(change))).await
    }

    /// Describes a new incarnation without a parent, whose numbers are above `reached`.
    pub async fn new_incarnation(&self, origin: IncarnationOrigin, reached: u64) -> Incarnation {
        let (clocks, own_ms) = (self.cluster().clocks().await, unix_ms(kv_runtime::wall_clock()));
        // A clock that is behind could repeat numbers, while one that is ahead only skips some.
        let in_doubt = || own_ms.max(clocks.best_ms().unwrap_or_default());
        let now = system_time(clocks.confirmed_ms(own_ms).unwrap_or_else(in_doubt));
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let random = kv_runtime::entropy().max(1);
        Incarnation {
            id: IncarnationId(random),
            origin,
            parent: IncarnationId::default(),
            parent_revision: Revision::ZERO,
            base: Incarnation::base_after(reached, now, random),
        }
    }
}

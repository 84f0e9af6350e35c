//! The cluster's record of its backups and its incarnation, for `kvctl` and the import.

use std::time::SystemTime;

use kv_types::{
    AdminRequest, BackupChange, BackupRequest, Backups, Incarnation, IncarnationId,
    IncarnationOrigin, Response, Revision, calls, unix_ms,
};

use crate::client::Client;
use crate::error::Result;
use crate::kv::history::system_time;

impl Client {
    /// Returns the backups and the incarnation. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn backups(&self) -> Result<Backups> {
        self.call(calls::backups()).await
    }

    /// Changes the record of the backups. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn change_backups(&self, change: BackupChange) -> Result<Response> {
        self.administer(AdminRequest::Backup(BackupRequest::Change(change))).await
    }

    /// Describes a new incarnation without a parent, whose numbers are above `reached`. For [tools](crate::tools).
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

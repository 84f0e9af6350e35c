//! [`Copy`]: writes etcd's changes and leases to this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_types::{
    BackupChange, CLIENT_FRAME_BYTES, Change, Import, IncarnationOrigin, LEASE_HOLD, LeaseId,
    Response, Revision, WriteOperation, decode_budget,
};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::{ImportError, replay::replay};
use crate::{Client, Effect, Error, ErrorKind, KEY_BYTES_MAX};

/// The approximate size of one import command.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// The overhead of a change, in addition to its key and value.
const CHANGE_BYTES: usize = 64;
/// Concurrent grants or revocations share a write to the log.
pub(super) const IN_FLIGHT: usize = 64;
/// Keys in messages are truncated to this length.
const KEY_BYTES_SHOWN: usize = 200;
/// How often to check whether renewals are due. A lease with a short TTL may be added at any time.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The maximum interval between renewals, so that each lease has nearly its full TTL when the import ends.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// How long leases are kept after an import, unless a client writes earlier.
pub const HOLD_TTL: Duration = Duration::from_secs(60 * 60);

/// The copied leases and their TTLs. Their owners are still connected to etcd, so the import keeps them alive: with the
/// [`LEASE_HOLD`], which is among them, and with renewals, because a leader of release 0.3.0 ignores that.
type Leases = Arc<Mutex<BTreeMap<LeaseId, Duration>>>;

/// An import in progress.
#[derive(Debug)]
pub struct Copy {
    kv: Client,
    /// The cluster's current revision.
    stored: Revision,
    waiting: Vec<Change>,
    bytes: usize,
    /// etcd's compaction revision.
    oldest: Revision,
    leases: Leases,
    renewing: AbortHandle,
    has_incarnation: bool,
}

impl Drop for Copy {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}

async fn renew(kv: Client, leases: Leases) {
    let mut renewed = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let pause =
            leases.lock().values().fold(RENEWAL_INTERVAL_MAX, |pause, ttl| pause.min(*ttl / 4));
        if renewed.elapsed() < pause {
            continue;
        }
        renewed = Instant::now();
        let ids: Vec<LeaseId> = leases.lock().keys().copied().collect();
        for ids in ids.chunks(10_000) {
            // A failed renewal is retried in the next round.
            drop(kv.renew_leases(ids).await);
        }
    }
}

/// Returns the size of a change's key and value.
fn bytes(change: &Change) -> usize {
    change.key.len() + change.now.as_ref().map_or(0, |now| now.value.len())
}

/// Returns what changes add to a batch.
pub(super) fn batched_bytes(changes: &[Change]) -> usize {
    changes.iter().map(|change| bytes(change) + CHANGE_BYTES).sum()
}

/// Returns the bytes that count towards the cluster's limit, or the size of a frame if the changes may not fit in one.
pub(super) fn size(changes: &[Change]) -> usize {
    let size: usize = changes.iter().map(bytes).sum();
    let fits = size + changes.len() * CHANGE_BYTES < CLIENT_FRAME_BYTES
        && changes.len() <= decode_budget::items(size);
    if fits { size } else { CLIENT_FRAME_BYTES }
}

impl Copy {
    /// Starts a copy into a cluster that is at revision `stored`.
    pub fn new(kv: Client, stored: Revision) -> Self {
        let leases = Leases::default();
        let renewing = kv_runtime::spawn(renew(kv.clone(), Arc::clone(&leases))).abort_handle();
        Self {
            kv,
            stored,
            waiting: Vec::new(),
            bytes: 0,
            oldest: Revision::FIRST,
            leases,
            renewing,
            has_incarnation: false,
        }
    }

    /// Continues with another client of the same cluster.
    pub fn set_client(&mut self, kv: Client) {
        self.renewing.abort();
        self.renewing =
            kv_runtime::spawn(renew(kv.clone(), Arc::clone(&self.leases))).abort_handle();
        self.kv = kv;
    }

    /// Returns the last revision stored.
    pub const fn revision(&self) -> Revision {
        self.stored
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.kv
    }

    pub(crate) const fn set_oldest(&mut self, oldest: Revision) {
        self.oldest = oldest;
    }

    /// Returns whether the lease has been copied.
    pub fn has_lease(&self, id: LeaseId) -> bool {
        self.leases.lock().contains_key(&id)
    }

    /// Takes over the leases that an interrupted import created.
    ///
    /// # Errors
    /// A request to the cluster fails.
    pub async fn adopt_leases(&self) -> Result<(), ImportError> {
        let found = self.kv.leases().await.map_err(ImportError::Read)?;
        let found = found.into_iter().map(|it| (it.lease, Duration::from_millis(it.ttl_ms)));
        self.leases.lock().extend(found);
        if self.leases.lock().is_empty() { Ok(()) } else { self.hold_leases().await }
    }

    /// Suspends the expiry of leases for the full [`HOLD_TTL`].
    pub(crate) async fn hold_leases(&self) -> Result<(), ImportError> {
        self.grant(LEASE_HOLD, HOLD_TTL).await?;
        self.kv.renew_leases(&[LEASE_HOLD]).await.map(drop).map_err(ImportError::Write)
    }

    /// Copies a lease, which does not expire during the import.
    ///
    /// # Errors
    /// A request to the cluster fails.
    pub async fn add_lease(&self, id: LeaseId, ttl: Duration) -> Result<(), ImportError> {
        if !self.has_lease(LEASE_HOLD) {
            self.hold_leases().await?;
        }
        self.grant(id, ttl).await
    }

    async fn grant(&self, id: LeaseId, ttl: Duration) -> Result<(), ImportError> {
        match self.kv.lease(ttl).id(id).await {
            Ok(_lease) => {}
            // An earlier attempt succeeded, but its response was lost.
            Err(error) if error.kind() == ErrorKind::Refused => {}
            Err(error) => return Err(ImportError::Write(error)),
        }
        self.leases.lock().insert(id, ttl);
        Ok(())
    }

    /// Returns the ids of the copied leases.
    pub fn lease_ids(&self) -> BTreeSet<LeaseId> {
        self.leases.lock().keys().copied().filter(|id| *id != LEASE_HOLD).collect()
    }

    /// Revokes leases that no longer exist in etcd. They must have no keys.
    ///
    /// # Errors
    /// A request to the cluster fails.
    pub async fn drop_leases(&self, ids: &BTreeSet<LeaseId>) -> Result<(), ImportError> {
        let revoked = stream::iter(ids).map(async |id| {
            self.leases.lock().remove(id);
            match self.kv.revoke_lease(*id).await {
                Err(error) if error.kind() != ErrorKind::LeaseNotFound => {
                    Err(ImportError::Write(error))
                }
                Ok(_) | Err(_) => Ok(()),
            }
        });
        revoked.buffer_unordered(IN_FLIGHT).try_collect().await
    }

    /// Buffers the changes of one revision, which are sorted by key.
    ///
    /// # Errors
    /// A request to the cluster fails.
    pub async fn add(&mut self, changes: Vec<Change>) -> Result<(), ImportError> {
        let more = batched_bytes(&changes);
        if self.bytes + more > BATCH_BYTES {
            self.store(Revision::ZERO).await?;
        }
        self.bytes += more;
        self.waiting.extend(changes);
        Ok(())
    }

    /// Writes the buffered changes, and advances the store to `revision` if that is later.
    ///
    /// # Errors
    /// A request to the cluster fails.
    pub async fn store(&mut self, revision: Revision) -> Result<(), ImportError> {
        if self.stored == Revision::FIRST && !std::mem::replace(&mut self.has_incarnation, true) {
            self.begin_incarnation().await?;
        }
        let changes = std::mem::take(&mut self.waiting);
        self.bytes = 0;
        match self.import(&changes, revision).await {
            Err(error) if error.is_too_large() => {}
            imported => return imported,
        }
        let revisions: Vec<_> = changes.chunk_by(|a, b| a.revision == b.revision).collect();
        for changes in revisions {
            self.store_revision(changes).await?;
        }
        self.import(&[], revision).await
    }

    /// Writes one revision, even if it deletes more keys than a command can list.
    async fn store_revision(&mut self, changes: &[Change]) -> Result<(), ImportError> {
        let (refusal, revision) =
            match (self.import(changes, Revision::ZERO).await, changes.first()) {
                (Err(error), Some(first)) if error.is_too_large() => (error, first.revision),
                (imported, _) => return imported,
            };
        self.import(&[], revision - 1).await?;
        if !replay(&self.kv, changes).await? {
            return Err(refusal);
        }
        self.stored = revision;
        // Unlike an import command, that write has ended the hold.
        if self.has_lease(LEASE_HOLD) { self.hold_leases().await } else { Ok(()) }
    }

    async fn import(&mut self, changes: &[Change], revision: Revision) -> Result<(), ImportError> {
        let last = changes.last().map_or(self.stored, |it| it.revision).max(revision);
        if last == self.stored {
            return Ok(());
        }
        let oldest = self.oldest.min(last);
        let response = self
            .send(Import { after: self.stored, changes: changes.to_vec(), revision: last, oldest })
            .await?;
        if let Response::Written { .. } = response {
            self.stored = last;
            return Ok(());
        }
        let revision = if let Response::Refused { revision, .. } = response {
            revision
        } else {
            Revision::ZERO
        };
        Err(ImportError::refused(
            format!("somebody wrote to this cluster at revision {revision}"),
            "import into a new cluster again, and keep programs away from it until the end",
        ))
    }

    /// Keeps the cluster from reusing lease ids and auth revisions of the source.
    async fn begin_incarnation(&self) -> Result<(), ImportError> {
        let incarnation = self.kv.new_incarnation(IncarnationOrigin::Import, 0).await;
        let begin = BackupChange::Begin { incarnation, revision: Revision::ZERO };
        self.kv.change_backups(begin).await.map(drop).map_err(ImportError::Write)
    }

    /// Fails if the changes of a revision are beyond the cluster's limits. Stores nothing, as no store is at revision 0.
    pub(crate) async fn check(&self, changes: Vec<Change>) -> Result<(), ImportError> {
        let Some(revision) = changes.last().map(|it| it.revision) else { return Ok(()) };
        self.send(Import { after: Revision::ZERO, changes, revision, oldest: Revision::FIRST })
            .await
            .map(drop)
    }

    async fn send(&self, import: Import) -> Result<Response, ImportError> {
        let largest =
            import.changes.iter().max_by_key(|it| (it.key.len() > KEY_BYTES_MAX, bytes(it)));
        let largest = largest.map(|it| (it.revision, it.key.clone()));
        let response = if size(&import.changes) < CLIENT_FRAME_BYTES {
            self.kv.write(WriteOperation::Import(import), None).await
        } else {
            let hint = "import into a new cluster once these keys have been deleted or rewritten";
            Err(Error::new(ErrorKind::TooLarge, Effect::None, "the revision is too large", hint))
        };
        response.map_err(|error| match largest {
            Some((revision, mut key)) if error.kind() == ErrorKind::TooLarge => {
                let cut = if key.len() > KEY_BYTES_SHOWN { "…" } else { "" };
                key.truncate(KEY_BYTES_SHOWN);
                let place = format!("revision {revision}, key {}{cut}", key.escape_ascii());
                ImportError::Change { place, error }
            }
            Some(_) | None => ImportError::Write(error),
        })
    }
}

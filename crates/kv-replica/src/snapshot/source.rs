//! [`SnapshotSource`]: one checkpoint of the engine, shared by all receivers.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use kv_state::{LiveStore, StoreHome};
use kv_types::{
    DESCRIPTION_TABLE, SnapshotAsk, SnapshotChunk, SnapshotDescription, SnapshotPart,
    SnapshotRefusal,
};
use lsm_store::{Checkpoint, Error};
use raft_core::{LogIndex, Micros, SnapshotMeta, codec};

use crate::snapshot::chunk_digest;

/// The maximum size of a chunk, well below the frame limit of a peer port.
const CHUNK_BYTES_MAX: u32 = 2 << 20;

/// A checkpoint that has been idle for this long is not shared with new receivers. They get a fresh one, so that they
/// need less log afterwards.
const SHARING_WINDOW: Duration = Duration::from_secs(10);

/// An idle checkpoint is removed after this time, because it pins tables that the engine has replaced.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The sending side of snapshot transfer. Owned by one thread, which may block on disk I/O.
#[derive(Debug)]
pub struct SnapshotSource {
    node: u64,
    store: LiveStore,
    /// The parent of the checkpoint directories.
    dir: PathBuf,
    made: u64,
    active: Option<ActiveCheckpoint>,
}

#[derive(Debug)]
struct ActiveCheckpoint {
    checkpoint: Checkpoint,
    meta: SnapshotMeta,
    /// The tables whose digests have been verified.
    verified: BTreeSet<u128>,
    last_used_at: Micros,
}

/// Statistics of a newly created snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MadeSnapshot {
    /// The last index it covers.
    pub index: LogIndex,
    /// The number of tables.
    pub tables: usize,
    /// The total size of the tables.
    pub bytes: u64,
}

impl SnapshotSource {
    /// Creates a source, removing any checkpoints that an earlier process left in `dir`.
    pub(crate) fn open(node: u64, store: LiveStore, dir: PathBuf) -> Result<Self, Error> {
        let vfs = &*store.home().vfs;
        let io = |source| Error::Io { op: "list", path: dir.clone(), source };
        if vfs.exists(&dir).map_err(io)? {
            for left in vfs.list(&dir).map_err(io)? {
                Checkpoint::discard(vfs, &left)?;
            }
        }
        Ok(Self { node, store, dir, made: 0, active: None })
    }

    /// Returns the applied index, which a snapshot can cover after a flush.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.store.now().visible_position().index)
    }

    /// Waits until everything up to `index` is flushed. The caller must trigger the flush.
    ///
    /// # Errors
    /// Returns [`SnapshotRefusal::NotNow`] if the flush fails or times out.
    pub fn wait_for_tables(&self, index: LogIndex) -> Result<(), SnapshotRefusal> {
        let waited = self.store.now().wait_durable(index.0);
        waited.map(drop).map_err(|error| self.refusal(&error))
    }

    /// Returns whether serving `ask` requires [a new snapshot](Self::make). A snapshot only holds flushed data, so
    /// submit [`ApplyJob::Flush`](kv_state::jobs::ApplyJob::Flush) first.
    #[must_use]
    pub fn has_to_make(&self, now: Micros, ask: &SnapshotAsk) -> bool {
        match *ask {
            SnapshotAsk::Read { .. } => false,
            SnapshotAsk::Describe { at_least, begun } => {
                !self.active.as_ref().is_some_and(|active| {
                    let continued = begun == Some(active.checkpoint.id());
                    let shared = now.since(active.last_used_at) < SHARING_WINDOW;
                    active.meta.pos.index >= at_least && (continued || shared)
                })
            }
        }
    }

    /// Creates a snapshot of the flushed state, replacing the previous one. `meta_of` should call
    /// [`Consensus::snapshot_meta`](crate::Consensus::snapshot_meta). Blocks for hard links and a few syncs.
    ///
    /// # Errors
    /// Returns [`SnapshotRefusal::Damaged`] if the engine has detected damage, or else [`SnapshotRefusal::NotNow`].
    pub fn make(
        &mut self,
        now: Micros,
        meta_of: impl FnOnce(LogIndex) -> Option<SnapshotMeta>,
    ) -> Result<MadeSnapshot, SnapshotRefusal> {
        self.remove();
        self.made += 1;
        let dir = self.dir.join(self.made.to_string());
        let made = self.store.now().checkpoint(&dir);
        let checkpoint = made.map_err(|error| self.refusal(&error))?;
        let position = checkpoint.position();
        let (index, term) = (LogIndex(position.index), position.term);
        let Some(meta) = meta_of(index).filter(|meta| meta.pos.term.0 == term) else {
            discard(self.store.home(), &dir);
            let reason = format!("its log does not reach back to index {index}");
            return Err(SnapshotRefusal::NotNow { node: self.node, reason });
        };
        let tables = checkpoint.tables();
        let made = MadeSnapshot {
            index,
            tables: tables.len(),
            bytes: tables.iter().map(|table| table.len).sum(),
        };
        self.active = Some(ActiveCheckpoint {
            checkpoint,
            meta,
            verified: BTreeSet::new(),
            last_used_at: now,
        });
        Ok(made)
    }

    /// Serves a request. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns a [`SnapshotRefusal`] if the requested snapshot is unknown or cannot be read.
    pub fn answer(
        &mut self,
        now: Micros,
        ask: SnapshotAsk,
    ) -> Result<SnapshotPart, SnapshotRefusal> {
        let unknown = SnapshotRefusal::Unknown { node: self.node };
        let Some(active) = &mut self.active else { return Err(unknown) };
        active.last_used_at = now;
        let (snapshot, table, offset, max_bytes) = match ask {
            SnapshotAsk::Describe { at_least, .. } if active.meta.pos.index >= at_least => {
                return Ok(SnapshotPart::Description(active.describe()));
            }
            SnapshotAsk::Describe { .. } => return Err(unknown),
            SnapshotAsk::Read { snapshot, table, offset, max_bytes } => {
                (snapshot, table, offset, max_bytes)
            }
        };
        if snapshot != active.checkpoint.id() {
            return Err(unknown);
        }
        match active.read(table, offset, max_bytes.min(CHUNK_BYTES_MAX)) {
            Ok(bytes) if bytes.is_empty() => Err(unknown),
            Ok(bytes) => {
                let digest = chunk_digest(table, offset, &bytes);
                Ok(SnapshotPart::Chunk(SnapshotChunk { bytes, digest }))
            }
            Err(error) => {
                // Discard the checkpoint, so that the next request gets a fresh one.
                let refusal = self.refusal(&error);
                self.remove();
                Err(refusal)
            }
        }
    }

    /// Returns when to call [`SnapshotSource::expire`].
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.active.as_ref().map(|active| active.last_used_at.after(IDLE_TIMEOUT))
    }

    /// Removes the snapshot if it has been idle for too long.
    pub fn expire(&mut self, now: Micros) {
        if self.deadline().is_some_and(|due| due <= now) {
            self.remove();
        }
    }

    fn remove(&mut self) {
        if let Some(active) = self.active.take() {
            discard(self.store.home(), active.checkpoint.dir());
        }
    }

    fn refusal(&self, error: &Error) -> SnapshotRefusal {
        let (node, reason) = (self.node, error.to_string());
        if matches!(error, Error::Corruption { .. }) {
            SnapshotRefusal::Damaged { node, reason }
        } else {
            SnapshotRefusal::NotNow { node, reason }
        }
    }
}

impl ActiveCheckpoint {
    fn describe(&self) -> SnapshotDescription {
        let mut membership = Vec::new();
        codec::encode_membership_into(&self.meta.membership, &mut membership);
        SnapshotDescription {
            id: self.checkpoint.id(),
            pos: self.meta.pos,
            membership: membership.into(),
            membership_at: self.meta.membership_at,
            description_bytes: self.checkpoint.description().len() as u64,
        }
    }

    /// Reads up to `max_bytes` of a table. Returns no bytes past its end.
    fn read(&mut self, table: u128, offset: u64, max_bytes: u32) -> Result<Bytes, Error> {
        if table == DESCRIPTION_TABLE {
            let description = self.checkpoint.description();
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(description.len());
            let to = from.saturating_add(max_bytes as usize).min(description.len());
            return Ok(Bytes::copy_from_slice(description.get(from..to).unwrap_or_default()));
        }
        // Verification leaves the table in the page cache, so the disk is read only once.
        if !self.verified.contains(&table) {
            self.checkpoint.verify_table(table)?;
            self.verified.insert(table);
        }
        let mut bytes = vec![0; max_bytes as usize];
        let len = self.checkpoint.read(table, offset, &mut bytes)?;
        bytes.truncate(len);
        Ok(bytes.into())
    }
}

/// Removes a checkpoint. On failure, the next start removes it.
fn discard(home: &StoreHome, dir: &Path) {
    let _removed_later = Checkpoint::discard(&*home.vfs, dir).is_err();
}

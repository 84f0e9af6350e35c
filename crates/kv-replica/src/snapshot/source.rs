//! [`SnapshotSource`]: the checkpoints of the engine that other nodes are fetching.
//!
//! Receivers share a checkpoint if it is recent enough for them. A newer one never displaces one that is in use. A
//! checkpoint pins the tables that the engine replaces, so it is removed as soon as its receivers seem to be gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use kv_state::LiveStore;
use kv_types::{
    DESCRIPTION_TABLE, SnapshotAsk, SnapshotChunk, SnapshotDescription, SnapshotPart,
    SnapshotRefusal,
};
use lsm_store::{Checkpoint, Error};
use raft_core::{LogIndex, Micros, NodeId, SnapshotMeta, codec};

use crate::snapshot::{chunk_digest, retired::Retired};

/// The maximum size of a chunk, well below the frame limit of a peer port.
const CHUNK_BYTES_MAX: u32 = 2 << 20;

/// A checkpoint that has been idle for this long is not shared with new receivers. They get a fresh one, so that they
/// need less log afterwards.
const SHARING_WINDOW: Duration = Duration::from_secs(10);

/// The idle time after which a checkpoint is removed if its last response completed a table, as that of a finished
/// transfer does. A receiver that has only paused there keeps its tables for the next checkpoint.
const FINISHED_TIMEOUT: Duration = Duration::from_secs(12);

/// The idle time after which a checkpoint is removed if a transfer was interrupted.
const INTERRUPTED_TIMEOUT: Duration = Duration::from_secs(300);

/// While disk space is low, a checkpoint in use may pin the free space divided by this number.
const PINNED_DIVISOR: u64 = 4;

/// The limit on checkpoints. Beyond it, the least recently used one is removed.
const CHECKPOINTS_MAX: usize = 8;

/// The sending side of snapshot transfer. Owned by one thread, which may block on disk I/O.
#[derive(Debug)]
pub struct SnapshotSource {
    node: NodeId,
    store: LiveStore,
    /// The parent of the checkpoint directories.
    dir: PathBuf,
    made: u64,
    /// From oldest to newest.
    active: Vec<ActiveCheckpoint>,
    retired: Retired,
}

#[derive(Debug)]
struct ActiveCheckpoint {
    checkpoint: Checkpoint,
    meta: SnapshotMeta,
    /// The length of each table, by uid.
    lengths: BTreeMap<u128, u64>,
    /// The tables whose digests have been verified.
    verified: BTreeSet<u128>,
    last_used_at: Micros,
    /// Whether the last response completed a table.
    seems_finished: bool,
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

impl MadeSnapshot {
    /// Returns how much additional log to retain for its receivers. If their link is faster than the writes, the log
    /// grows by less than the size of the snapshot during the transfer. The rest is a margin for bursts, and for a low
    /// `storage.snapshot-rate`.
    pub(crate) fn log_allowance(&self) -> u64 {
        self.bytes.saturating_mul(2).max(1 << 30)
    }
}

impl SnapshotSource {
    /// Creates a source, removing any checkpoints that an earlier process left in `dir`.
    pub(crate) fn open(node: NodeId, store: LiveStore, dir: PathBuf) -> Result<Self, Error> {
        let vfs = &*store.home().vfs;
        let io = |source| Error::Io { op: "list", path: dir.clone(), source };
        if vfs.exists(&dir).map_err(io)? {
            for left in vfs.list(&dir).map_err(io)? {
                Checkpoint::discard(vfs, &left)?;
            }
        }
        Ok(Self { node, store, dir, made: 0, active: Vec::new(), retired: Retired::default() })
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

    /// Checks that the engine knows of no damage, which a snapshot would spread. This is much cheaper than the flush
    /// that precedes [`SnapshotSource::make`].
    ///
    /// # Errors
    /// Returns [`SnapshotRefusal::NotNow`] until the damage is repaired.
    pub fn check_undamaged(&self) -> Result<(), SnapshotRefusal> {
        let damage = self.store.now().damage().map_err(|error| self.refusal(&error))?;
        damage.first().map_or(Ok(()), |damage| {
            let reason = format!("{} is damaged, and not yet repaired", damage.file.display());
            Err(SnapshotRefusal::NotNow { node: self.node, reason })
        })
    }

    /// Returns whether serving `ask` requires [a new snapshot](Self::make). A snapshot only holds flushed data, so
    /// submit [`ApplyJob::Flush`](kv_state::jobs::ApplyJob::Flush) first.
    #[must_use]
    pub fn has_to_make(&self, now: Micros, ask: &SnapshotAsk) -> bool {
        match *ask {
            SnapshotAsk::Read { .. } => false,
            SnapshotAsk::Describe { at_least, begun } => {
                !self.active.iter().any(|active| active.suits(now, at_least, begun))
            }
        }
    }

    /// Creates a snapshot of the flushed state. `meta_of` should call
    /// [`Consensus::snapshot_meta`](crate::Consensus::snapshot_meta). Blocks for hard links and a few syncs.
    ///
    /// # Errors
    /// Returns [`SnapshotRefusal::NotNow`], or [`SnapshotRefusal::Damaged`] if it comes across new damage.
    pub fn make(
        &mut self,
        now: Micros,
        meta_of: impl FnOnce(LogIndex) -> Option<SnapshotMeta>,
    ) -> Result<MadeSnapshot, SnapshotRefusal> {
        self.check_undamaged()?;
        let is_full = self.active.len() >= CHECKPOINTS_MAX;
        let oldest_use = self.active.iter().map(|it| it.last_used_at).min().filter(|_| is_full);
        self.retire(now, |it| it.expires_at() <= now || Some(it.last_used_at) == oldest_use);
        self.made += 1;
        let dir = self.dir.join(self.made.to_string());
        let made = self.store.now().checkpoint(&dir);
        let checkpoint = made.map_err(|error| self.refusal(&error))?;
        let position = checkpoint.position();
        let (index, term) = (LogIndex(position.index), position.term);
        let Some(meta) = meta_of(index).filter(|meta| meta.pos.term.0 == term) else {
            self.retired.push(now, &self.store, checkpoint);
            self.retired.remove_due(now);
            let reason = format!("its log does not reach back to index {index}");
            return Err(SnapshotRefusal::NotNow { node: self.node, reason });
        };
        let tables = checkpoint.tables();
        let made = MadeSnapshot {
            index,
            tables: tables.len(),
            bytes: tables.iter().map(|table| table.len).sum(),
        };
        self.active.push(ActiveCheckpoint {
            checkpoint,
            meta,
            lengths: tables.iter().map(|table| (table.uid, table.len)).collect(),
            verified: BTreeSet::new(),
            last_used_at: now,
            seems_finished: false,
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
        let (snapshot, table, offset, max_bytes) = match ask {
            SnapshotAsk::Describe { at_least, begun } => {
                // The one that the receiver has begun, or else the newest.
                let active = self.active.iter_mut().filter(|it| it.meta.pos.index >= at_least);
                let active = active.max_by_key(|it| {
                    (Some(it.checkpoint.id()) == begun, it.suits(now, at_least, begun))
                });
                let active = active.ok_or(unknown)?;
                (active.last_used_at, active.seems_finished) = (now, false);
                return Ok(SnapshotPart::Description(active.describe()));
            }
            SnapshotAsk::Read { snapshot, table, offset, max_bytes } => {
                (snapshot, table, offset, max_bytes)
            }
        };
        let Some(active) = self.active.iter_mut().find(|it| it.checkpoint.id() == snapshot) else {
            return Err(unknown);
        };
        active.last_used_at = now;
        match active.read(table, offset, max_bytes.min(CHUNK_BYTES_MAX)) {
            Ok(bytes) if bytes.is_empty() => Err(unknown),
            Ok(bytes) => {
                let end = offset + bytes.len() as u64;
                active.seems_finished = active.lengths.get(&table) == Some(&end);
                let digest = chunk_digest(table, offset, &bytes);
                Ok(SnapshotPart::Chunk(SnapshotChunk { bytes, digest }))
            }
            Err(error) => {
                // The engine shares the file, and reports its own findings, which start the repair.
                let _reported = self.store.now().verify_table(table).is_err();
                self.retire(now, |it| it.checkpoint.id() == snapshot);
                Err(self.refusal(&error))
            }
        }
    }

    /// Returns when to call [`SnapshotSource::expire`], or `None` if there is no checkpoint on disk.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.active.iter().map(ActiveCheckpoint::expires_at).chain(self.retired.deadline()).min()
    }

    /// Removes the snapshots that have been idle for too long. Large ones take several calls.
    pub fn expire(&mut self, now: Micros) {
        self.retire(now, |it| it.expires_at() <= now);
    }

    /// Frees disk space at once. Call it periodically while space is low. A snapshot in use is kept unless it pins much
    /// of what is left; its receivers then continue with a newer one.
    pub fn release_space(&mut self, now: Micros) {
        let (store, home) = (self.store.now(), self.store.home());
        let pinned_max = home.vfs.free_space(&home.dir).unwrap_or(0) / PINNED_DIVISOR;
        self.retire(now, |it| {
            let pinned: u64 = store.replaced_tables(&it.checkpoint).iter().map(|it| it.len).sum();
            let is_idle = now.since(it.last_used_at) >= FINISHED_TIMEOUT;
            pinned > if is_idle { 0 } else { pinned_max }
        });
        self.retired.remove_all();
    }

    /// Stops serving the checkpoints that match `condition`, and continues the removal of all such.
    fn retire(&mut self, now: Micros, mut condition: impl FnMut(&ActiveCheckpoint) -> bool) {
        for active in self.active.extract_if(.., |it| condition(it)) {
            self.retired.push(now, &self.store, active.checkpoint);
        }
        self.retired.remove_due(now);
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
    /// Returns whether to offer this to a receiver that needs the index `at_least`, and has a part of `begun`.
    fn suits(&self, now: Micros, at_least: LogIndex, begun: Option<u128>) -> bool {
        let is_continued = begun == Some(self.checkpoint.id());
        let is_shared = now.since(self.last_used_at) < SHARING_WINDOW;
        self.meta.pos.index >= at_least && (is_continued || is_shared)
    }

    fn expires_at(&self) -> Micros {
        let timeout = if self.seems_finished { FINISHED_TIMEOUT } else { INTERRUPTED_TIMEOUT };
        self.last_used_at.after(timeout)
    }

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
        // Verification leaves the table in the page cache, so the disk is read only once. A receiver that starts a table
        // again may have found damage that is more recent than the last verification.
        if offset == 0 || !self.verified.contains(&table) {
            self.checkpoint.verify_table(table)?;
            self.verified.insert(table);
        }
        let mut bytes = vec![0; max_bytes as usize];
        let len = self.checkpoint.read(table, offset, &mut bytes)?;
        bytes.truncate(len);
        Ok(bytes.into())
    }
}

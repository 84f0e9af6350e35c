//! Syncs a segment's file from any thread, after everything that must be durable before it.
//!
//! Only one thread syncs a segment at a time, because the kernel reports a failure only once. The first failure poisons
//! the journal.
//!
//! A prepared segment is written before its predecessor is synced and before its own directory entry is durable
//! ([`Handover`]). Until both have happened, it promises nothing: [`Syncer::synced`] returns 0.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::perf::{self, Count};
use lsm_table::vfs::{Vfs, VfsFile};
use parking_lot::Mutex;

use super::record::{self, Meta, Place, kind, record_bytes};
use super::recovery::TMP_DIR;

/// Syncs one segment's file.
#[derive(Debug)]
pub(super) struct Syncer {
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) path: PathBuf,
    /// The offset below which this segment, and all older ones, are durable.
    synced: AtomicU64,
    /// The handover to complete first. The lock is held during a sync.
    before: Mutex<Option<Handover>>,
    poison: Arc<OnceLock<String>>,
}

/// The work left to finish a segment whose successor is already being written.
#[derive(Debug)]
pub(super) struct Handover {
    pub(super) vfs: Arc<dyn Vfs>,
    /// The journal's directory.
    pub(super) dir: PathBuf,
    pub(super) old: Arc<Syncer>,
    pub(super) epoch: u64,
    /// The end of the old segment's last record.
    pub(super) end: u64,
    pub(super) last_sequence: u64,
    /// The durable length of the successor when it was published.
    pub(super) published_end: u64,
    /// The length below which the old segment must not be truncated.
    pub(super) min_len: u64,
}

impl Handover {
    /// Makes the successor's directory entry durable, then syncs the old segment and appends a seal record, so that the
    /// loss of the newest segment can be detected. The seal is not synced, because the log does not depend on it.
    /// Preallocated space after the seal is released.
    fn settle(&self) -> Result<()> {
        sync_names(&*self.vfs, &self.dir)?;
        self.old.sync(self.end)?;
        match self.seal() {
            // The seal may lie beyond the preallocated space. A crash could lose it too.
            Err(error) if error.is_full_disk() => Ok(()),
            sealed => sealed,
        }
    }

    fn seal(&self) -> Result<()> {
        let mut seal = Vec::new();
        let place = Place { epoch: self.epoch, offset: self.end };
        let meta = Meta { kind: kind::SEAL, sequence: self.last_sequence, durable_to: self.end };
        record::encode(&mut seal, place, meta, &[]);
        let Syncer { file, path, .. } = &*self.old;
        file.write_all_at(&seal, self.end).context("write", path)?;
        let keep = (self.end + record_bytes(0)).max(self.min_len);
        if file.len().context("read the length of", path)? > keep {
            file.set_len(keep).context("shorten", path)?;
        }
        Ok(())
    }
}

/// Makes a rename durable: first the new name, then the removal of the old one. A crash in between may leave both
/// names, but never neither.
pub(super) fn sync_names(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    vfs.sync_dir(dir).context("sync", dir)?;
    let tmp_dir = dir.join(TMP_DIR);
    vfs.sync_dir(&tmp_dir).context("sync", &tmp_dir)
}

impl Syncer {
    /// Creates a syncer for a file that is durable below `synced`, once any handover in `before` has completed.
    pub(super) fn new(
        file: Arc<dyn VfsFile>,
        path: PathBuf,
        synced: u64,
        before: Option<Handover>,
        poison: Arc<OnceLock<String>>,
    ) -> Self {
        let synced = AtomicU64::new(if before.is_some() { 0 } else { synced });
        Self { file, path, synced, before: Mutex::new(before), poison }
    }

    /// Returns the offset that a record may promise: the bytes below it and all older segments are durable.
    pub(super) fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Makes all older segments durable, then the bytes below `upto`, which must already have been written.
    pub(super) fn sync(&self, upto: u64) -> Result<()> {
        let mut before = self.before.lock();
        self.settle(&mut before)?;
        if self.synced() < upto {
            let synced = perf::time(Count::SyncNanos, || self.file.sync_data());
            self.poison_on_error(synced.context("sync", &self.path))?;
            self.synced.store(upto, Ordering::Release);
        }
        Ok(())
    }

    /// Makes all older segments durable.
    pub(super) fn finish_handover(&self) -> Result<()> {
        self.settle(&mut self.before.lock())
    }

    /// Returns whether [`Syncer::finish_handover`] has nothing to do.
    pub(super) fn is_settled(&self) -> bool {
        self.synced() > 0
    }

    fn settle(&self, before: &mut Option<Handover>) -> Result<()> {
        check_alive(&self.poison)?;
        if let Some(handover) = before {
            self.poison_on_error(handover.settle())?;
            self.synced.fetch_max(handover.published_end, Ordering::AcqRel);
            *before = None;
        }
        Ok(())
    }

    /// Poisons the journal on failure, before another thread can retry: a second sync would find no dirty pages and
    /// succeed.
    fn poison_on_error<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result {
            self.poison.get_or_init(|| error.to_string());
        }
        result
    }
}

pub(super) fn check_alive(poison: &OnceLock<String>) -> Result<()> {
    match poison.get() {
        None => Ok(()),
        Some(reason) => Err(Error::Poisoned { reason: reason.clone() }),
    }
}

/// A deferred sync, which any thread can run concurrently with the writer.
#[derive(Debug)]
pub struct PendingSync {
    pub(super) syncer: Arc<Syncer>,
    pub(super) upto: u64,
}

impl PendingSync {
    /// Performs the sync. Records appended afterwards promise that the synced range is durable.
    ///
    /// # Errors
    /// `Io`, which poisons the journal; `Poisoned`.
    pub fn run(&self) -> Result<()> {
        self.syncer.sync(self.upto)
    }
}

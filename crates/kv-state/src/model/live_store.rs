//! A shared handle to the current engine, which is swapped when a snapshot is adopted.
//!
//! A read loads the handle once and uses one view. Views of a replaced engine stay readable, so a read in flight returns a
//! consistent earlier state, and the next read sees the new one.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::{ArcSwap, Guard};
use lsm_store::{Error, Executor, IncomingSnapshot, Options, StagedSnapshot, Store, vfs::Vfs};
use raft_core::LogPos;

/// The location of the engine on disk.
#[derive(Clone, Debug)]
pub struct StoreHome {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The engine's directory.
    pub dir: PathBuf,
}

/// The current engine. Clones share it.
#[derive(Clone, Debug)]
pub struct LiveStore {
    store: Arc<ArcSwap<Store>>,
    home: StoreHome,
}

impl StoreHome {
    /// Creates a location without accessing the disk.
    pub fn new(vfs: Arc<dyn Vfs>, dir: &Path) -> Self {
        Self { vfs, dir: dir.to_owned() }
    }

    /// Returns the staged snapshot, if it is complete and ends at `at`.
    ///
    /// # Errors
    /// `Io` or `Corruption`.
    pub fn staged(&self, at: LogPos) -> Result<Option<StagedSnapshot>, Error> {
        let incoming = IncomingSnapshot::resume(Arc::clone(&self.vfs), &self.dir)?;
        let complete = incoming.filter(|incoming| {
            let position = incoming.position();
            incoming.wanted().is_empty()
                && (position.index, position.term) == (at.index.0, at.term.0)
        });
        complete.map(IncomingSnapshot::finish).transpose()
    }

    /// Opens the engine for a log that starts after `base`. If a crash interrupted the adoption of the snapshot at `base`,
    /// this completes it.
    ///
    /// # Errors
    /// The engine cannot be opened, or the snapshot cannot be adopted.
    pub fn open(
        &self,
        options: Options,
        executor: Executor,
        base: LogPos,
    ) -> Result<LiveStore, Error> {
        if base.index.0 > 0
            && let Some(staged) = self.staged(base)?
        {
            staged.adopt(&options, executor)?;
        }
        let store = Store::open(Arc::clone(&self.vfs), &self.dir, options, executor)?;
        Ok(LiveStore { store: Arc::new(ArcSwap::from_pointee(store)), home: self.clone() })
    }
}

impl LiveStore {
    /// Returns the current engine.
    #[inline]
    pub fn now(&self) -> Guard<Arc<Store>> {
        self.store.load()
    }

    /// Returns the location of the engine.
    pub const fn home(&self) -> &StoreHome {
        &self.home
    }

    pub(crate) fn replace(&self, store: Store) {
        self.store.store(Arc::new(store));
    }
}

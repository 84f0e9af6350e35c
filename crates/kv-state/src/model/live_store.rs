//! The engine in force: one handle for everybody who reads, replaced as a whole when a snapshot is adopted.
//!
//! A read takes the handle once and works on one view of it. Views of an engine that was replaced stay
//! readable, so a read under way ends with a right answer of an earlier moment; the next one sees the new state.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::{ArcSwap, Guard};
use lsm_store::{Error, Executor, IncomingSnapshot, Options, StagedSnapshot, Store, vfs::Vfs};
use raft_core::LogPos;

/// Where the engine is on disk, open or not.
#[derive(Clone, Debug)]
pub struct StoreHome {
    pub vfs: Arc<dyn Vfs>,
    pub dir: PathBuf,
}

/// The engine in force. Clones share it.
#[derive(Clone, Debug)]
pub struct LiveStore {
    store: Arc<ArcSwap<Store>>,
    home: StoreHome,
}

impl StoreHome {
    pub fn new(vfs: Arc<dyn Vfs>, dir: &Path) -> Self {
        Self { vfs, dir: dir.to_owned() }
    }

    /// The snapshot that waits beside the engine, if it is complete and stands at `at`.
    ///
    /// # Errors
    /// The engine's: `Io`, `Corruption`.
    pub fn staged(&self, at: LogPos) -> Result<Option<StagedSnapshot>, Error> {
        let incoming = IncomingSnapshot::resume(Arc::clone(&self.vfs), &self.dir)?;
        let complete = incoming.filter(|incoming| {
            let position = incoming.position();
            incoming.wanted().is_empty()
                && (position.index, position.term) == (at.index.0, at.term.0)
        });
        complete.map(IncomingSnapshot::finish).transpose()
    }

    /// Opens the engine for a log that begins after `base`: if that is because of a snapshot which the engine
    /// had no time to take over, it does so now.
    ///
    /// # Errors
    /// The engine's.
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
    /// The engine as of now.
    pub fn now(&self) -> Guard<Arc<Store>> {
        self.store.load()
    }

    /// Where it is.
    pub const fn home(&self) -> &StoreHome {
        &self.home
    }

    /// Another engine is in force from now on.
    pub(crate) fn replace(&self, store: Store) {
        self.store.store(Arc::new(store));
    }
}

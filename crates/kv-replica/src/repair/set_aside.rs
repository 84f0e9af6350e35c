//! [`SetAside`]: the directory `damaged/`, which holds a node's damaged parts until it has recovered.
//!
//! Their intact contents may be the last copy of what another member has lost, so they remain readable for its repair.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_store::{Executor, Options, Store, vfs::Vfs};
use parking_lot::Mutex;
use raft_core::LogPos;
use raft_log::parts::SalvagedLog;

use crate::{
    directories::{DAMAGED_DIR, LOG_DIR, STORE_DIR},
    kept,
};

/// The damaged files that were set aside in a data directory.
#[derive(Clone, Debug)]
pub struct SetAside {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    contents: Arc<Mutex<Contents>>,
}

/// The newest engine and log in the directory. Each is read on first use.
#[derive(Debug)]
struct Contents {
    /// The options to open the engine with, until that is attempted.
    store_options: Option<Options>,
    store: Option<Store>,
    /// The id of the log and the base of its replacement, until the log is read.
    log_id: Option<(u128, LogPos)>,
    log: Option<Arc<SalvagedLog>>,
}

impl SetAside {
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        data_dir: &Path,
        store_options: Options,
        log_id: (u128, LogPos),
    ) -> Self {
        let (store_options, log_id) = (Some(store_options), Some(log_id));
        let contents = Contents { store_options, store: None, log_id, log: None };
        Self { vfs, data_dir: data_dir.to_owned(), contents: Arc::new(Mutex::new(contents)) }
    }

    /// Returns whether any files may be set aside.
    pub(crate) fn exists(&self) -> bool {
        !kept::disposable(&*self.vfs, &self.data_dir).is_ok_and(|paths| paths.is_empty())
    }

    /// Returns the newest engine that was set aside, if it can be opened.
    pub(crate) fn store(&self) -> Option<Store> {
        let mut contents = self.contents.lock();
        if let Some((options, dir)) = contents.store_options.take().zip(self.newest(STORE_DIR)) {
            contents.store =
                Store::open(Arc::clone(&self.vfs), &dir, options, Executor::Inline).ok();
        }
        contents.store.clone()
    }

    /// Returns the remains of the newest log that was set aside.
    pub(crate) fn log(&self) -> Option<Arc<SalvagedLog>> {
        let mut contents = self.contents.lock();
        if let Some(((id, base), dir)) = contents.log_id.take().zip(self.newest(LOG_DIR)) {
            contents.log = SalvagedLog::read(&*self.vfs, &dir, id, base).ok().map(Arc::new);
        }
        contents.log.clone()
    }

    fn newest(&self, name: &str) -> Option<PathBuf> {
        names(&self.data_dir, name).take_while(|path| self.vfs.exists(path).unwrap_or(false)).last()
    }

    /// Removes the files, except for data that is kept for the operator. Call it once the node has recovered. May block for
    /// a long time; leftovers are removed after the next start.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    pub fn remove(&self) -> io::Result<()> {
        *self.contents.lock() =
            Contents { store_options: None, store: None, log_id: None, log: None };
        kept::remove_disposable(&*self.vfs, &self.data_dir)
    }
}

/// Returns the paths that parts called `name` get, in order.
pub(crate) fn names(data_dir: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    (1_u64..).map(move |number| data_dir.join(DAMAGED_DIR).join(format!("{name}-{number}")))
}

//! [`Retiring`]: a stopped node whose data moves to another store.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use kv_state::{StateReader, identity::IDENTITY_FILE};
use lsm_store::vfs::{Vfs, VfsLock};
use raft_core::Membership;

use crate::{
    directories::remove_tree,
    startup::{
        claim::lock_directory,
        open::Engine,
        recover::{RecoverError, Recovery, copy_failed, copy_node},
        unassigned::{BOOTSTRAP_FILE, NODE_DATA},
    },
};

/// The directory in which the rest of the log is applied, since the node itself may apply only committed entries.
const SCRATCH_DIR: &str = "exporting";

/// The state at the end of a node's log. If a majority has the same one, it includes every acknowledged write.
#[derive(Debug)]
pub struct FinalState {
    /// The keys, leases and users.
    pub state: StateReader,
    /// The node's latest membership.
    pub membership: Arc<Membership>,
    /// The node, and the end of its log.
    pub recovery: Recovery,
}

/// A data directory that no node can open meanwhile.
#[derive(Debug)]
pub struct Retiring {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    _lock: Arc<dyn VfsLock>,
}

impl Retiring {
    /// Locks `dir`.
    ///
    /// # Errors
    /// The node is running.
    pub fn lock(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<Self, RecoverError> {
        Ok(Self { _lock: lock_directory(&**vfs, dir)?, vfs: Arc::clone(vfs), dir: dir.to_owned() })
    }

    /// Locks `dir`, and passes the final state of its node to `export`. It needs space for a second copy meanwhile.
    ///
    /// # Errors
    /// The node is running or damaged, or the disk fails.
    pub fn read<T>(
        vfs: &Arc<dyn Vfs>,
        dir: &Path,
        seed: u64,
        export: impl FnOnce(&FinalState) -> T,
    ) -> Result<(Self, T), RecoverError> {
        let scratch = dir.join(SCRATCH_DIR);
        let (recovery, membership, copy) = copy_node(vfs, (dir, Engine::Intact), &scratch, seed)?;
        let this = Self::lock(vfs, dir)?;
        let exported =
            export(&FinalState { state: copy.state_reader.clone(), membership, recovery });
        drop(copy);
        remove_tree(&**vfs, &scratch).map_err(copy_failed)?;
        Ok((this, exported))
    }

    /// Moves the node's files and `others` into the directory `to`. It can be repeated after a crash.
    ///
    /// # Errors
    /// The disk fails.
    pub fn move_files(&self, others: &[&str], to: &Path) -> io::Result<()> {
        // The identity goes first, because data without one is refused.
        for names in [&[IDENTITY_FILE, BOOTSTRAP_FILE], others, &NODE_DATA] {
            for name in names {
                if self.vfs.exists(&self.dir.join(name))? {
                    self.vfs.rename(&self.dir.join(name), &to.join(name))?;
                }
            }
            self.vfs.sync_dir(to)?;
            self.vfs.sync_dir(&self.dir)?;
        }
        Ok(())
    }
}

//! [`UnassignedDir`]: a data directory whose node has no id yet, and its `BOOTSTRAP` file.
//!
//! The node draws a storage id before it contacts any peer, so that a cluster can reserve a node id for exactly this storage.
//! It draws another at each start until it has an assignment: the directory may be an image, whose original has used the id since.
//! The file goes through these states, each written durably:
//!
//! | state | `storage_id` | assignment | meaning |
//! |---|---|---|---|
//! | vacant | yes | no | the node is looking for its cluster |
//! | assigned | yes | yes | the directory is being formatted |
//! | spent | no | yes | the node may have voted, so the storage id must never be offered again |

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use kv_state::{
    identity::{IDENTITY_FILE, Identity},
    level::Level,
};
use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::{Vfs, VfsLock},
};
use raft_core::{Membership, NodeId, codec};
use raft_log::parts::SUMMARY_FILE;

use crate::directories::{DAMAGED_DIR, LOG_DIR, SNAPSHOT_DIR, STORE_DIR, remove_entries};
use crate::halted::HALTED_FILE;
use crate::kept::{self, KEEP_FILE, Reason};
use crate::repair::PATCH_FILE;
use crate::roll_call::{MARKS_FILE, UNCHECKED_FILE};
use crate::startup::{
    claim::{lock_directory, refuse_unclaimed_data},
    error::OpenError,
    etcd_directory::refuse_etcd_directory,
    former::FormerLog,
    rebuild::{DIVERGED_MARKER, NEW_LOG_DIR},
};

pub(crate) const BOOTSTRAP_FILE: &str = "BOOTSTRAP";
const NAME: &str = "kv-server bootstrap";
const VERSION: u32 = 1;
const ABSENT: &str = "none";

/// A node's place in a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The cluster id.
    pub cluster_id: u128,
    /// The node id.
    pub node_id: NodeId,
    /// The initial membership, or `None` if the node receives the membership from the leader.
    pub founders: Option<Membership>,
}

/// The contents of the `BOOTSTRAP` file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct BootstrapFile {
    pub(crate) storage_id: Option<u128>,
    /// The cluster that removed the directory's previous node.
    former_cluster: Option<u128>,
    pub(crate) assignment: Option<Assignment>,
}

impl BootstrapFile {
    fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Self, SmallFileError> {
        let Some(mut fields) = small_file::read(vfs, &dir.join(BOOTSTRAP_FILE), NAME, VERSION)?
        else {
            return Ok(Self::default());
        };
        let id = |text: &str| optional(text, |text| u128::from_str_radix(text, 16).ok());
        let storage_id = fields.take("storage_id", id)?;
        let former_cluster = fields.take("former_cluster_id", id)?;
        let cluster_id = fields.take("cluster_id", id)?;
        let node_id =
            fields.take("node_id", |text| optional(text, |it| NodeId::new(it.parse().ok()?)))?;
        let founders = fields.take("founders", |text| optional(text, parse_membership))?;
        fields.finish()?;
        let assignment = cluster_id.zip(node_id).map(|(cluster_id, node_id)| Assignment {
            cluster_id,
            node_id,
            founders,
        });
        Ok(Self { storage_id, former_cluster, assignment })
    }

    /// Reads the file if it has an assignment with these ids.
    pub(crate) fn of(
        vfs: &dyn Vfs,
        dir: &Path,
        cluster_id: u128,
        node_id: NodeId,
    ) -> Result<Self, SmallFileError> {
        let file = Self::read(vfs, dir)?;
        let fits = file
            .assignment
            .as_ref()
            .is_some_and(|it| (it.cluster_id, it.node_id) == (cluster_id, node_id));
        Ok(if fits { file } else { Self::default() })
    }

    /// Withdraws the storage id. Call this before the node communicates.
    pub(crate) fn spend(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), SmallFileError> {
        match self.storage_id {
            Some(_) => {
                Self { assignment: self.assignment.clone(), ..Self::default() }.write(vfs, dir)
            }
            None => Ok(()),
        }
    }

    fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), SmallFileError> {
        let (assignment, id) = (self.assignment.as_ref(), |id: u128| format!("{id:032x}"));
        let fields = [
            ("storage_id", self.storage_id.map(id)),
            ("former_cluster_id", self.former_cluster.map(id)),
            ("cluster_id", assignment.map(|it| id(it.cluster_id))),
            ("node_id", assignment.map(|it| it.node_id.to_string())),
            ("founders", assignment.and_then(|it| it.founders.as_ref()).map(show_membership)),
        ];
        let fields = fields.map(|(name, value)| (name, value.unwrap_or_else(|| ABSENT.to_owned())));
        small_file::write(vfs, &dir.join(BOOTSTRAP_FILE), NAME, VERSION, &fields)
    }
}

fn optional<T>(text: &str, parse: impl Fn(&str) -> Option<T>) -> Option<Option<T>> {
    if text == ABSENT { Some(None) } else { parse(text).map(Some) }
}

fn show_membership(membership: &Membership) -> String {
    let mut bytes = Vec::new();
    codec::encode_membership_into(membership, &mut bytes);
    hex::encode(bytes)
}

fn parse_membership(text: &str) -> Option<Membership> {
    codec::decode_membership(hex::decode(text).ok()?.into()).ok()
}

/// The state of a data directory before it is opened.
#[derive(Debug)]
pub enum Directory {
    /// The directory has a cluster id and a node id.
    Taken(u128, NodeId),
    /// The node has to find its cluster first.
    Unassigned(UnassignedDir),
}

/// A locked data directory that is waiting for an [`Assignment`].
#[derive(Debug)]
pub struct UnassignedDir {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    storage_id: u128,
    former_cluster: Option<u128>,
    lock: Arc<dyn VfsLock>,
}

impl Directory {
    /// Examines `dir`, and creates it if necessary. If it is vacant, its storage id becomes `fresh_id`.
    ///
    /// `is_removed` states that the directory's node was removed from its cluster, which makes the directory vacant. Its data
    /// is kept until it has a new assignment.
    ///
    /// # Errors
    /// The directory is in use, has lost its identity, or cannot be read or written.
    pub fn examine(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        fresh_id: u128,
        is_removed: bool,
    ) -> Result<Self, OpenError> {
        refuse_etcd_directory(&*vfs, dir)?;
        let lock = lock_directory(&*vfs, dir)?;
        refuse_unclaimed_data(&*vfs, dir)?;
        let identity = Identity::read(&*vfs, dir, Level::NEWEST)?;
        let mut file = BootstrapFile::read(&*vfs, dir)?;
        let is_current =
            |it: &Identity| file.former_cluster.is_none() || file.storage_id == Some(it.storage_id);
        match identity {
            Some(it) if is_current(&it) && !is_removed => {
                return Ok(Self::Taken(it.cluster_id, it.node_id));
            }
            Some(it) if is_current(&it) => {
                file = BootstrapFile {
                    former_cluster: Some(it.cluster_id),
                    ..BootstrapFile::default()
                };
            }
            Some(_) | None => {}
        }
        let BootstrapFile { storage_id, former_cluster, assignment } = file;
        let (dir, assignment) = (dir.to_owned(), storage_id.and(assignment));
        let storage_id = storage_id.filter(|_| assignment.is_some()).unwrap_or(fresh_id);
        let unassigned = UnassignedDir { vfs, dir, storage_id, former_cluster, lock };
        if let Some(assignment) = assignment {
            unassigned.take(&assignment)?;
            return Ok(Self::Taken(assignment.cluster_id, assignment.node_id));
        }
        unassigned.record(None)?;
        Ok(Self::Unassigned(unassigned))
    }
}

impl UnassignedDir {
    /// Returns the storage id that the directory will be formatted with.
    #[must_use]
    pub const fn storage_id(&self) -> u128 {
        self.storage_id
    }

    /// Returns the cluster that removed the directory's previous node, if there was one.
    #[must_use]
    pub const fn former_cluster(&self) -> Option<u128> {
        self.former_cluster
    }

    /// Reads the log of the removed node, if there was one. Blocks on disk I/O.
    #[must_use]
    pub fn former_log(&self) -> Option<FormerLog> {
        self.former_cluster?;
        Some(FormerLog::read(&self.vfs, &self.dir, &self.lock).unwrap_or_default())
    }

    /// Keeps a copy of the data that [`take`](Self::take) deletes.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn keep_former_data(&self, log: FormerLog) -> Result<(), OpenError> {
        let text = "this node was removed, and could not prove that the cluster has all its writes";
        let reason = Reason { text: text.to_owned(), last: log.end.unwrap_or_default() };
        kept::copy(&*self.vfs, &self.dir, &reason).map_err(|source| OpenError::Directory {
            operation: "keep the data of",
            dir: self.dir.clone(),
            source,
        })
    }

    /// Records `assignment`, deletes the data of a removed node, and unlocks the directory so that it can be opened.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn take(self, assignment: &Assignment) -> Result<(), OpenError> {
        self.record(Some(assignment.clone()))?;
        if self.former_cluster.is_none() {
            return Ok(());
        }
        let failed =
            |source| OpenError::Directory { operation: "clear", dir: self.dir.clone(), source };
        remove_node_files(&*self.vfs, &self.dir).map_err(failed)
    }

    fn record(&self, assignment: Option<Assignment>) -> Result<(), SmallFileError> {
        // A founder of a cluster that was never used takes over the id that an earlier start has reserved.
        let reserved = |assignment: &Assignment| {
            assignment.founders.as_ref()?.nodes().get(&assignment.node_id)?.storage_id
        };
        let file = BootstrapFile {
            storage_id: assignment.as_ref().and_then(reserved).or(Some(self.storage_id)),
            former_cluster: self.former_cluster,
            assignment,
        };
        file.write(&*self.vfs, &self.dir)
    }
}

/// The file of a node's timeline.
pub const EVENTS_FILE: &str = "EVENTS";
pub(crate) const TAKEOVER_FILE: &str = "TAKEOVER";

/// A node's files and directories, apart from its identity.
pub const NODE_DATA: [&str; 16] = [
    LOG_DIR,
    NEW_LOG_DIR,
    STORE_DIR,
    SNAPSHOT_DIR,
    DAMAGED_DIR,
    DIVERGED_MARKER,
    PATCH_FILE,
    SUMMARY_FILE,
    "BALLOT",
    "PEERS",
    MARKS_FILE,
    UNCHECKED_FILE,
    KEEP_FILE,
    HALTED_FILE,
    TAKEOVER_FILE,
    EVENTS_FILE,
];

/// Deletes a node's files. Others, such as the audit log and kept data, stay.
pub(crate) fn remove_node_files(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    remove_node_data(vfs, dir, &[])?;
    // The identity goes last, because data without one is refused.
    remove_entries(vfs, dir, [IDENTITY_FILE])
}

/// Deletes [`NODE_DATA`], except for kept data and the files in `except`.
pub(crate) fn remove_node_data(vfs: &dyn Vfs, dir: &Path, except: &[&str]) -> io::Result<()> {
    kept::remove_disposable(vfs, dir)?;
    let names = NODE_DATA.into_iter().filter(|it| *it != DAMAGED_DIR && !except.contains(it));
    remove_entries(vfs, dir, names)
}

#[cfg(test)]
mod tests {
    use lsm_store::vfs::{CrashPolicy, MemVfs};

    use super::*;

    const DIR: &str = "/node";

    /// Crashes, then returns the node id of a taken directory, or the directory.
    fn examine(vfs: &MemVfs, fresh_id: u128, is_removed: bool) -> Result<u64, UnassignedDir> {
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        match Directory::examine(Arc::new(vfs.clone()), Path::new(DIR), fresh_id, is_removed)
            .unwrap()
        {
            Directory::Taken(_cluster, node) => Ok(node.get()),
            Directory::Unassigned(unassigned) => Err(unassigned),
        }
    }

    fn assignment(node: u64) -> Assignment {
        Assignment { cluster_id: 9, node_id: NodeId::new(node).unwrap(), founders: None }
    }

    /// Does what opening the directory does with its two files.
    fn open(vfs: &MemVfs, node: u64) {
        let (dir, node) = (Path::new(DIR), assignment(node).node_id);
        let file = BootstrapFile::of(vfs, dir, 9, node).unwrap();
        Identity::claim_as(vfs, dir, 9, node, file.storage_id.unwrap(), Level::NEWEST).unwrap();
        file.spend(vfs, dir).unwrap();
    }

    #[test]
    fn storage_id_is_kept_only_with_an_assignment() {
        let vfs = MemVfs::new(1);
        assert_eq!(examine(&vfs, 1, false).unwrap_err().storage_id(), 1);
        assert_eq!(examine(&vfs, 2, false).unwrap_err().storage_id(), 2, "it may be an image");
        examine(&vfs, 2, false).unwrap_err().take(&assignment(4)).unwrap();
        assert_eq!(examine(&vfs, 2, false).unwrap(), 4);
        open(&vfs, 4);
        assert_eq!(examine(&vfs, 2, false).unwrap(), 4);
        vfs.unlink(&Path::new(DIR).join(IDENTITY_FILE)).unwrap();
        vfs.sync_dir(Path::new(DIR)).unwrap();
        assert_eq!(examine(&vfs, 3, false).unwrap_err().storage_id(), 3, "an incomplete wipe");
    }

    #[test]
    fn removed_node_keeps_its_data_until_it_has_an_assignment() {
        let vfs = MemVfs::new(1);
        examine(&vfs, 1, false).unwrap_err().take(&assignment(4)).unwrap();
        open(&vfs, 4);
        let has_identity = || vfs.exists(&Path::new(DIR).join(IDENTITY_FILE)).unwrap();
        drop(examine(&vfs, 2, true).unwrap_err());
        let unassigned = examine(&vfs, 3, false).unwrap_err();
        assert_eq!(
            (unassigned.storage_id(), unassigned.former_cluster(), has_identity()),
            (3, Some(9), true)
        );
        unassigned.take(&assignment(5)).unwrap();
        assert_eq!((examine(&vfs, 3, false).unwrap(), has_identity()), (5, false));
        open(&vfs, 5);
        assert_eq!(examine(&vfs, 3, false).unwrap(), 5);
    }
}

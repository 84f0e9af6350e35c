//! The node that a data directory belongs to: the `IDENTITY` file.
//!
//! It is fsynced before anything else is written, and later starts reject a different node or cluster id. Its `state`
//! distinguishes an interrupted first start, which may have no log yet, from a directory that has lost its log. The latter
//! may have voted, and must never start.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::Vfs,
};
use parking_lot::Mutex;
use raft_core::{Membership, NodeId};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::level::{Level, UnknownLevel};

/// The newest file version that this release reads. Version 1 has no level, and is written at level 1.
pub const IDENTITY_VERSION: u32 = 2;

/// The name of the file in the data directory.
pub const IDENTITY_FILE: &str = "IDENTITY";
const NAME: &str = "kv-server identity";

/// Returns the id of a cluster that is bootstrapped with `membership`: a 128-bit hash of the node ids and addresses.
#[must_use]
pub fn cluster_id(membership: &Membership) -> u128 {
    let mut bytes = b"kv cluster 1\0".to_vec();
    for (id, node) in membership.nodes() {
        bytes.extend_from_slice(&id.get().to_le_bytes());
        for address in [&node.peer_addr, &node.client_addr] {
            bytes.extend_from_slice(&(address.len() as u64).to_le_bytes());
            bytes.extend_from_slice(address.as_bytes());
        }
    }
    xxh3_128(&bytes)
}

/// The progress of the first start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirectoryState {
    /// The log and the engine may not exist yet. The node has neither voted nor acknowledged anything.
    Formatting,
    /// The log and the engine exist.
    Ready,
}

/// The contents of the `IDENTITY` file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster id.
    pub cluster_id: u128,
    /// The node id.
    pub node_id: NodeId,
    /// A random id assigned at formatting. A wiped disk has lost its votes, so it must count as a different node.
    pub storage_id: u128,
    /// A number that rises with each takeover of the cluster.
    pub generation: u64,
    /// The progress of the first start.
    pub state: DirectoryState,
    /// The highest feature level that any file in the directory requires.
    pub level: Level,
}

/// The reason why a node cannot use a data directory.
#[derive(Clone, Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] SmallFileError),
    /// A newer release has raised the feature level.
    #[error("{dir}: {source}")]
    Level {
        /// The directory.
        dir: PathBuf,
        /// The level, and the release to install.
        source: UnknownLevel,
    },
    /// The directory belongs to another cluster.
    #[error(
        "data directory {dir} belongs to cluster {found:032x}, node {node}, but --cluster or --cluster-id says {asked:032x}; if --cluster lists the new addresses of the directory's cluster, add `--cluster-id {found:032x}`, or keep the original --cluster list and run `kvctl members move`"
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster id of the directory.
        found: u128,
        /// The node id of the directory.
        node: NodeId,
        /// The configured cluster id.
        asked: u128,
    },
    /// The directory belongs to another node.
    #[error(
        "data directory {dir} belongs to cluster {cluster:032x}, node {found}, but --id says {asked}"
    )]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The cluster id of the directory.
        cluster: u128,
        /// The node id of the directory.
        found: NodeId,
        /// The configured node id.
        asked: NodeId,
    },
    /// The directory has data, but no `IDENTITY` file.
    #[error(
        "data directory {dir} holds {held} but no IDENTITY: restore it, or give the node a new id and an empty directory"
    )]
    Missing {
        /// The directory.
        dir: PathBuf,
        /// The kind of data that was found.
        held: &'static str,
    },
    /// The directory was in use, and its log is gone.
    #[error("data directory {dir} was in use, but its log is gone")]
    LogLost {
        /// The directory.
        dir: PathBuf,
    },
}

impl Identity {
    /// Reads and verifies the identity of `dir`, or creates one.
    ///
    /// A new storage id is derived from `seed`, which the server draws from the operating system.
    ///
    /// # Errors
    /// The directory belongs to another node or cluster, requires a newer release, or is damaged.
    pub fn claim(
        vfs: &dyn Vfs,
        dir: &Path,
        cluster_id: u128,
        node_id: NodeId,
        seed: u64,
        newest: Level,
    ) -> Result<Self, IdentityError> {
        let storage_id = new_storage_id(cluster_id, node_id, seed);
        Self::claim_as(vfs, dir, cluster_id, node_id, storage_id, newest)
    }

    /// Like [`Identity::claim`], with the storage id that a new identity gets.
    ///
    /// # Errors
    /// See [`Identity::claim`].
    pub fn claim_as(
        vfs: &dyn Vfs,
        dir: &Path,
        cluster_id: u128,
        node_id: NodeId,
        storage_id: u128,
        newest: Level,
    ) -> Result<Self, IdentityError> {
        match Self::read(vfs, dir, newest)? {
            Some(found) if found.cluster_id != cluster_id => Err(IdentityError::OtherCluster {
                dir: dir.to_owned(),
                found: found.cluster_id,
                node: found.node_id,
                asked: cluster_id,
            }),
            Some(found) if found.node_id != node_id => Err(IdentityError::OtherNode {
                dir: dir.to_owned(),
                cluster: found.cluster_id,
                found: found.node_id,
                asked: node_id,
            }),
            Some(found) => Ok(found),
            None => {
                let new = Self {
                    cluster_id,
                    node_id,
                    storage_id,
                    generation: 0,
                    state: DirectoryState::Formatting,
                    level: Level::ONE,
                };
                new.write(vfs, dir)?;
                Ok(new)
            }
        }
    }

    /// Derives the id of the engine or the log, as named by `of`. It binds them to this identity, so that another node's
    /// files are rejected.
    #[must_use]
    pub fn store_id(&self, of: &str) -> u128 {
        let mut bytes = of.as_bytes().to_vec();
        bytes.extend_from_slice(&self.storage_id.to_le_bytes());
        xxh3_128(&bytes)
    }

    /// Reads the identity of `dir`, if it has one.
    ///
    /// # Errors
    /// The file is unreadable or damaged, or its level is above `newest`.
    pub fn read(vfs: &dyn Vfs, dir: &Path, newest: Level) -> Result<Option<Self>, IdentityError> {
        let Some(mut fields) =
            small_file::read(vfs, &dir.join(IDENTITY_FILE), NAME, IDENTITY_VERSION)?
        else {
            return Ok(None);
        };
        let hex = |text: &str| u128::from_str_radix(text, 16).ok();
        let mut identity = Self {
            cluster_id: fields.take("cluster_id", hex)?,
            node_id: fields.take("node_id", |text| NodeId::new(text.parse().ok()?))?,
            storage_id: fields.take("storage_id", hex)?,
            generation: fields.take("generation", |text| text.parse().ok())?,
            state: fields.take("state", |text| match text {
                "formatting" => Some(DirectoryState::Formatting),
                "ready" => Some(DirectoryState::Ready),
                _ => None,
            })?,
            level: Level::ONE,
        };
        if fields.version() > 1 {
            identity.level = fields.take("level", |text| Level::new(text.parse().ok()?))?;
            let release = fields.take("release", |text| Some(text.to_owned()))?;
            if identity.level > newest {
                let source = UnknownLevel { found: identity.level.get(), newest, release };
                return Err(IdentityError::Level { dir: dir.to_owned(), source });
            }
        }
        fields.finish()?;
        Ok(Some(identity))
    }

    fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), SmallFileError> {
        let state = match self.state {
            DirectoryState::Formatting => "formatting",
            DirectoryState::Ready => "ready",
        };
        let mut fields = vec![
            ("cluster_id", format!("{:032x}", self.cluster_id)),
            ("node_id", self.node_id.to_string()),
            ("storage_id", format!("{:032x}", self.storage_id)),
            ("generation", self.generation.to_string()),
            ("state", state.to_owned()),
        ];
        let version = if self.level < Level::TWO { 1 } else { 2 };
        if version > 1 {
            fields.push(("level", self.level.to_string()));
            fields.push(("release", self.level.release().to_owned()));
        }
        small_file::write(vfs, &dir.join(IDENTITY_FILE), NAME, version, &fields)
    }
}

/// The `IDENTITY` file of an open directory. Raise the level here before writing any data that requires it. Clones share
/// the file.
#[derive(Clone, Debug)]
pub struct IdentityFile {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    newest: Level,
    identity: Arc<Mutex<Identity>>,
}

impl IdentityFile {
    /// Wraps the `identity` that was read from `dir`. `newest` is the highest supported level.
    #[must_use]
    pub fn new(vfs: Arc<dyn Vfs>, dir: &Path, identity: Identity, newest: Level) -> Self {
        Self { vfs, dir: dir.to_owned(), newest, identity: Arc::new(Mutex::new(identity)) }
    }

    /// Creates the identity of node 1.
    #[cfg(test)]
    pub(crate) fn for_tests(vfs: Arc<dyn Vfs>, dir: &Path) -> Self {
        lsm_store::vfs::create_dir_durable(&*vfs, dir).unwrap();
        let (node, newest) = (NodeId::new(1).unwrap(), Level::NEWEST);
        let identity = Identity::claim(&*vfs, dir, 1, node, 1, newest).unwrap();
        Self::new(vfs, dir, identity, newest)
    }

    /// Returns the contents of the file.
    #[must_use]
    pub fn get(&self) -> Identity {
        *self.identity.lock()
    }

    /// Returns the highest supported feature level.
    #[must_use]
    pub const fn newest_level(&self) -> Level {
        self.newest
    }

    /// Records that the log and the engine exist.
    ///
    /// # Errors
    /// [`SmallFileError`] if the file cannot be written.
    pub fn set_ready(&self) -> Result<(), SmallFileError> {
        self.change(|identity| Identity { state: DirectoryState::Ready, ..identity })
    }

    /// Durably records that the directory may contain data of `level`.
    ///
    /// # Errors
    /// [`SmallFileError`] if the file cannot be written.
    pub fn raise_level(&self, level: Level) -> Result<(), SmallFileError> {
        self.change(|identity| Identity { level: identity.level.max(level), ..identity })
    }

    fn change(&self, change: impl FnOnce(Identity) -> Identity) -> Result<(), SmallFileError> {
        let mut identity = self.identity.lock();
        let changed = change(*identity);
        if changed != *identity {
            changed.write(&*self.vfs, &self.dir)?;
            *identity = changed;
        }
        Ok(())
    }
}

/// Durably records that the node belongs to another generation of its cluster. It is not a method, since those are stable.
///
/// # Errors
/// [`SmallFileError`] if the file cannot be written.
pub fn set_generation(file: &IdentityFile, generation: u64) -> Result<(), SmallFileError> {
    file.change(|identity| Identity { generation, ..identity })
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {:032x}", self.node_id, self.cluster_id)
    }
}

fn new_storage_id(cluster_id: u128, node_id: NodeId, seed: u64) -> u128 {
    let mut bytes = b"kv storage 1\0".to_vec();
    bytes.extend_from_slice(&cluster_id.to_le_bytes());
    bytes.extend_from_slice(&node_id.get().to_le_bytes());
    bytes.extend_from_slice(&seed.to_le_bytes());
    xxh3_128(&bytes)
}

/// Derives a per-node seed from the caller's. Nodes with equal seeds thus still get different election timeouts, and do
/// not split the vote repeatedly.
#[must_use]
pub fn boot_seed(seed: u64, node_id: NodeId, purpose: &str) -> u64 {
    let mut bytes = purpose.as_bytes().to_vec();
    bytes.extend_from_slice(&seed.to_le_bytes());
    bytes.extend_from_slice(&node_id.get().to_le_bytes());
    xxh3_64(&bytes)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, collections::BTreeMap};

    use lsm_store::vfs::{CrashPolicy, MemVfs};
    use raft_core::NodeInfo;

    use super::*;

    const DIR: &str = "/node-03";
    const FILE: &str = "/node-03/IDENTITY";

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn disk() -> MemVfs {
        let vfs = MemVfs::new(1);
        lsm_store::vfs::create_dir_durable(&vfs, Path::new(DIR)).unwrap();
        vfs
    }

    fn claim(vfs: &MemVfs, cluster: u128, id: u64, seed: u64) -> Result<Identity, IdentityError> {
        Identity::claim(vfs, Path::new(DIR), cluster, node(id), seed, Level::NEWEST)
    }

    fn file(vfs: &MemVfs, identity: Identity) -> IdentityFile {
        IdentityFile::new(Arc::new(vfs.clone()), Path::new(DIR), identity, Level::NEWEST)
    }

    #[test]
    fn first_claim_is_durable() {
        let vfs = disk();
        let first = claim(&vfs, 0x41af, 3, 7).unwrap();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        assert_eq!(claim(&vfs, 0x41af, 3, 8).unwrap(), first, "the storage id is drawn once");
        file(&vfs, first).set_ready().unwrap();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 2);
        let found = claim(&vfs, 0x41af, 3, 9).unwrap();
        assert_eq!(found, Identity { state: DirectoryState::Ready, ..first }, "nothing else");
    }

    #[test]
    fn level_is_durable_and_stops_older_releases() {
        let vfs = disk();
        let first = claim(&vfs, 5, 3, 7).unwrap();
        let text = || String::from_utf8(vfs.content(Path::new(FILE)).unwrap()).unwrap();
        assert!(text().starts_with("kv-server identity version 1\n"), "release 0.1.0 reads it");
        file(&vfs, first).raise_level(Level::TWO).unwrap();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        assert!(text().starts_with("kv-server identity version 2\n"), "release 0.1.0 refuses it");
        file(&vfs, claim(&vfs, 5, 3, 7).unwrap()).raise_level(Level::ONE).unwrap();
        assert_eq!(claim(&vfs, 5, 3, 7).unwrap().level, Level::TWO, "the level never decreases");
        let dir = Path::new(DIR);
        let older = Identity::claim(&vfs, dir, 5, node(3), 7, Level::ONE).unwrap_err().to_string();
        let expected = format!(
            "/node-03: this cluster is at level 2, release {} knows up to 1: install 0.2.0 or newer on this node; nothing was changed",
            crate::level::RELEASE
        );
        assert_eq!(older, expected);
    }

    #[test]
    fn wrong_node_or_cluster_is_rejected() {
        let vfs = disk();
        claim(&vfs, 0x9c1e, 3, 7).unwrap();
        let error = claim(&vfs, 0x41af, 3, 7).unwrap_err().to_string();
        let expected = format!(
            "data directory /node-03 belongs to cluster {:032x}, node 3, but --cluster or --cluster-id says {:032x}; if --cluster lists the new addresses of the directory's cluster, add `--cluster-id {:032x}`, or keep the original --cluster list and run `kvctl members move`",
            0x9c1e, 0x41af, 0x9c1e
        );
        assert_eq!(error, expected, "another cluster");
        let error = claim(&vfs, 0x9c1e, 4, 7).unwrap_err().to_string();
        assert!(error.ends_with("node 3, but --id says 4"), "another node: {error}");
    }

    #[test]
    fn newer_version_and_bit_flips_are_detected() {
        let vfs = disk();
        let good = claim(&vfs, 5, 3, 7).unwrap();
        let text = vfs.content(Path::new(FILE)).unwrap();
        let newer = String::from_utf8(text.clone()).unwrap().replacen("version 1", "version 3", 1);
        vfs.replace(Path::new(FILE), newer.as_bytes()).unwrap();
        let error = claim(&vfs, 5, 3, 7).unwrap_err();
        assert_matches!(
            error,
            IdentityError::File(SmallFileError::UnknownVersion { found: 3, supported: 2, .. }),
            "{error}"
        );
        for bit in 0..text.len() * 8 {
            let mut flipped = text.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            vfs.replace(Path::new(FILE), &flipped).unwrap();
            match claim(&vfs, 5, 3, 7) {
                Err(IdentityError::File(_)) => {}
                other => panic!("bit {bit}: {other:?}"),
            }
        }
        vfs.replace(Path::new(FILE), &text).unwrap();
        assert_eq!(claim(&vfs, 5, 3, 7).unwrap(), good, "unharmed");
    }

    #[test]
    fn claim_is_atomic_across_crashes() {
        for call in 0..12 {
            for policy in CrashPolicy::ALL {
                let vfs = disk();
                vfs.crash_at(vfs.mutating_calls() + call);
                let claimed = claim(&vfs, 5, 3, 7);
                vfs.crash(policy, call);
                let found = claim(&vfs, 5, 3, 8).unwrap();
                if let Ok(claimed) = claimed {
                    assert_eq!(found, claimed, "call {call}, {policy:?}: an identity was lost");
                }
            }
        }
    }

    #[test]
    fn the_cluster_id_depends_on_every_id_and_address() {
        let id = |list: &[(u64, &str, &str)]| {
            let nodes = list.iter().map(|&(id, peer, client)| {
                let (peer_addr, client_addr) = (peer.to_owned(), client.to_owned());
                (node(id), NodeInfo { peer_addr, client_addr, storage_id: None })
            });
            cluster_id(&Membership::of_voters(nodes.collect::<BTreeMap<_, _>>()).unwrap())
        };
        let base = id(&[(1, "a:1", "a:2"), (2, "b:1", "b:2")]);
        assert_eq!(base, id(&[(2, "b:1", "b:2"), (1, "a:1", "a:2")]), "the order is that of ids");
        for other in [
            id(&[(1, "a:1", "a:2"), (3, "b:1", "b:2")]),
            id(&[(1, "a:1", "a:2"), (2, "b:1", "b:3")]),
            id(&[(1, "a:1", "a:2"), (2, "b:1b", ":2")]),
            id(&[(1, "a:1", "a:2")]),
        ] {
            assert_ne!(base, other, "another list has the same id");
        }
    }
}

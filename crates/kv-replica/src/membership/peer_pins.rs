//! Pins the first storage id seen for each peer in the fsynced file `PEERS`.
//!
//! A peer whose disk was wiped has forgotten its votes and acknowledgements, and could vote twice in a term if it came
//! back under its old id. The pin detects this until the peer's storage id is recorded in the membership.
//!
//! The lock is held while the file is written, which happens once per peer in a node's lifetime.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::Vfs,
};
use parking_lot::Mutex;
use raft_core::NodeId;

const FILE: &str = "PEERS";
const NAME: &str = "kv-server peers";
const VERSION: u32 = 1;

/// Beyond this many pins, nodes that are not members are not pinned.
const NON_MEMBER_PINS_MAX: usize = 64;

/// The pinned storage ids, shared by inbound and outbound peer connections.
#[derive(Clone, Debug)]
pub struct PeerPins {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    pins: Mutex<BTreeMap<NodeId, u128>>,
}

/// The reason for rejecting a peer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerRefused {
    /// The peer's storage id differs from the pinned one.
    #[error(
        "node {node} has storage {shown:032x}, but is known with {pinned:032x}: its disk was replaced; remove the node and add a new one"
    )]
    OtherStorage {
        /// The id of the peer.
        node: NodeId,
        /// The storage id that it presented.
        shown: u128,
        /// The pinned storage id.
        pinned: u128,
    },
    /// The pin could not be stored.
    #[error(transparent)]
    File(#[from] SmallFileError),
}

impl PeerPins {
    pub(crate) fn open(vfs: Arc<dyn Vfs>, dir: &Path) -> Result<Self, SmallFileError> {
        let path = dir.join(FILE);
        let mut pins = BTreeMap::new();
        if let Some(mut fields) = small_file::read(&*vfs, &path, NAME, VERSION)? {
            while let Some((node, storage_id)) = fields.take_any() {
                let node = node.strip_prefix("node_").and_then(|id| NodeId::new(id.parse().ok()?));
                let storage_id = u128::from_str_radix(&storage_id, 16).ok();
                let (Some(node), Some(storage_id)) = (node, storage_id) else {
                    return Err(fields.damaged("not a node and its storage"));
                };
                pins.insert(node, storage_id);
            }
        }
        Ok(Self { shared: Arc::new(Shared { vfs, path, pins: Mutex::new(pins) }) })
    }

    /// Returns the pinned storage id of `node`, if any.
    #[must_use]
    pub fn known(&self, node: NodeId) -> Option<u128> {
        self.shared.pins.lock().get(&node).copied()
    }

    /// Like [`PeerPins::check_peer`], for a node that may not be a member. Only a limited number of those are pinned.
    ///
    /// # Errors
    /// See [`PeerPins::check_peer`].
    pub fn check_stranger(&self, node: NodeId, storage_id: u128) -> Result<(), PeerRefused> {
        let known = self.shared.pins.lock().len();
        if known >= NON_MEMBER_PINS_MAX && self.known(node).is_none() {
            return Ok(());
        }
        self.check_peer(node, storage_id)
    }

    /// Checks the storage id that a peer presents.
    ///
    /// The first time a peer is seen, this blocks until its storage id is durably pinned.
    ///
    /// # Errors
    /// Returns [`PeerRefused::OtherStorage`] on a mismatch, or [`PeerRefused::File`] if the pin cannot be stored.
    pub fn check_peer(&self, node: NodeId, storage_id: u128) -> Result<(), PeerRefused> {
        let mut pins = self.shared.pins.lock();
        match pins.get(&node) {
            Some(&pinned) if pinned == storage_id => Ok(()),
            Some(&pinned) => Err(PeerRefused::OtherStorage { node, shown: storage_id, pinned }),
            None => {
                let mut next = pins.clone();
                next.insert(node, storage_id);
                let names: Vec<String> = next.keys().map(|id| format!("node_{id}")).collect();
                let fields: Vec<(&str, String)> = names
                    .iter()
                    .map(String::as_str)
                    .zip(next.values().map(|storage_id| format!("{storage_id:032x}")))
                    .collect();
                small_file::write(&*self.shared.vfs, &self.shared.path, NAME, VERSION, &fields)?;
                *pins = next;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet};

    use super::*;

    fn open(vfs: &MemVfs) -> PeerPins {
        PeerPins::open(Arc::new(vfs.clone()), Path::new("/node")).unwrap()
    }

    #[test]
    fn first_storage_id_is_pinned_durably() {
        let vfs = MemVfs::new(1);
        lsm_store::vfs::create_dir_durable(&vfs, Path::new("/node")).unwrap();
        let (two, three) = (NodeId::new(2).unwrap(), NodeId::new(3).unwrap());
        let pins = open(&vfs);
        pins.check_peer(two, 0xa).unwrap();
        pins.check_peer(three, 0xb).unwrap();
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        let pins = open(&vfs);
        pins.check_peer(two, 0xa).unwrap();
        let error = pins.check_peer(three, 0xc).unwrap_err();
        assert_matches!(error, PeerRefused::OtherStorage { node, shown: 0xc, pinned: 0xb } if node == three, "{error}");
    }

    #[test]
    fn peer_is_rejected_if_pinning_fails() {
        let vfs = MemVfs::new(1);
        lsm_store::vfs::create_dir_durable(&vfs, Path::new("/node")).unwrap();
        let two = NodeId::new(2).unwrap();
        let pins = open(&vfs);
        vfs.add_fault(Fault {
            ops: OpSet::SYNCS,
            when: FaultWhen::Always,
            kind: FaultKind::Io,
            path_contains: String::new(),
        });
        assert!(pins.check_peer(two, 0xa).is_err(), "admitted without a pin");
        vfs.clear_faults();
        pins.check_peer(two, 0xb).unwrap();
        assert!(pins.check_peer(two, 0xa).is_err(), "only the stored pin counts");
    }

    #[test]
    fn non_member_pins_are_bounded() {
        let node = |id| NodeId::new(id).unwrap();
        let vfs = MemVfs::new(1);
        vfs.create_dir_all(Path::new("/node")).unwrap();
        let pins = open(&vfs);
        for id in 1..=100 {
            assert!(pins.check_stranger(node(id), 7).is_ok(), "{id}: it may be a new leader");
        }
        assert_eq!(pins.known(node(64)), Some(7), "remembered");
        assert!(pins.check_stranger(node(64), 8).is_err(), "and checked");
        assert_eq!(pins.known(node(65)), None, "one too many");
        assert!(pins.check_peer(node(65), 8).is_ok(), "a member is always remembered");
        assert!(pins.check_stranger(node(65), 9).is_err());
    }
}

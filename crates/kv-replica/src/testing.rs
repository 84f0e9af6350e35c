//! Fixtures for the unit tests.

use std::{path::Path, sync::Arc};

use kv_state::{
    identity::{Identity, IdentityFile},
    level::Level,
};
use lsm_store::vfs::{Vfs, create_dir_durable};
use raft_core::NodeId;

/// Creates the identity file of node 1 in `dir`.
pub(crate) fn identity_file(vfs: Arc<dyn Vfs>, dir: &Path) -> IdentityFile {
    create_dir_durable(&*vfs, dir).unwrap();
    let (node, newest) = (NodeId::new(1).unwrap(), Level::NEWEST);
    let identity = Identity::claim(&*vfs, dir, 1, node, 1, newest).unwrap();
    IdentityFile::new(vfs, dir, identity, newest)
}

//! [`EtcdOrigin`]: the etcd cluster that this one was founded on.
//!
//! It never changes, so it is kept in a file, which a node that joins later copies from a member.

use std::path::Path;

use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::Vfs,
};
use raft_core::NodeId;
use serde::{Deserialize, Serialize};

const NAME: &str = "kv-server etcd origin";
const VERSION: u32 = 1;

/// The state of etcd at the import. The default is that of a cluster that was not imported.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EtcdOrigin {
    /// The index of the last entry of etcd's log that was imported.
    pub applied: u64,
    /// etcd's id of each founder, which startup scripts store, with its node id.
    pub members: Vec<(u64, NodeId)>,
}

impl EtcdOrigin {
    /// The name of the file in the data directory.
    pub const FILE: &str = "ETCD_ORIGIN";

    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// It is damaged or unreadable.
    pub fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Self, SmallFileError> {
        let Some(mut fields) = small_file::read(vfs, &dir.join(Self::FILE), NAME, VERSION)? else {
            return Ok(Self::default());
        };
        let pair = |pair: &str| {
            let (member, node) = pair.split_once(':')?;
            Some((u64::from_str_radix(member, 16).ok()?, NodeId::new(node.parse().ok()?)?))
        };
        Ok(Self {
            applied: fields.take("applied", |text| text.parse().ok())?,
            members: fields.take("members", |text| text.split(',').map(pair).collect())?,
        })
    }

    pub(crate) fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), SmallFileError> {
        if self.members.is_empty() {
            return Ok(());
        }
        let pairs =
            Vec::from_iter(self.members.iter().map(|(member, node)| format!("{member:x}:{node}")));
        let fields = [("applied", self.applied.to_string()), ("members", pairs.join(","))];
        small_file::write(vfs, &dir.join(Self::FILE), NAME, VERSION, &fields)
    }
}

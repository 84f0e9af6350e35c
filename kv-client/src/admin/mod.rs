//! Administration: the status and the members of the [`Cluster`], and [`Access`] control.
//!
//! Start at [`Client::cluster`](crate::Client::cluster) and [`Client::access`](crate::Client::access).

mod access;
pub(crate) mod cluster;
mod compaction;
pub(crate) mod health;
pub(crate) mod members;
pub(crate) mod survey;
mod switch;
pub(crate) mod upgrade;

pub use access::Access;
pub use cluster::{Cluster, ClusterStatus, NodeReport};
pub use health::Contact;
pub use members::{Members, NewMember};
pub use upgrade::LevelBlocker;

/// Users, roles and permissions, as listed by [`Access::report`].
///
/// [Example](crate::Credentials)
///
#[doc(inline)]
pub use kv_types::{AccessReport, Permission, RoleReport, Secret, UserReport};

/// The status of a node, as it reports it; part of [`ClusterStatus`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::admin::{Role, StorageState};
///
/// let status = kv.cluster().status().await?;
/// let node = status.nodes[0].status.as_ref().map_err(String::as_str)?;
/// assert_eq!((node.id, node.role, node.storage), (1, Role::Leader, StorageState::Ok));
/// assert!(node.members[0].voter);
/// assert!(node.peers.is_empty(), "there is no other node");
/// # Ok(()) });
/// ```
///
#[doc(inline)]
pub use kv_types::{MemberStatus, NodeStatus, PeerStatus, Role, StorageState};

//! Tells a node that has never received a membership that its id was removed.
//!
//! Any other node learns this when it dials a member. This one has no member to dial, and no member dials a removed id, so
//! it queries the nodes in `node.peers` instead.

use std::sync::Arc;

use kv_replica::ReplicaFailure;

use crate::{base::local::LocalNode, cluster::ClusterHandle, discovery::Search};

/// Runs until the node has a membership, or stops it because it was removed.
pub(crate) async fn check_removal(
    local: Arc<LocalNode>,
    cluster: Arc<ClusterHandle>,
    search: Arc<Search>,
) {
    let Some(cluster_id) = local.hello.cluster else { return };
    let mut changes = cluster.subscribe();
    let has_members = async {
        // `cluster` holds the sender, so this cannot fail.
        drop(changes.wait_for(|it| !it.membership().nodes().is_empty()).await);
    };
    kv_runtime::select! {
        () = local.lifecycle.winding_down() => {}
        () = has_members => {}
        at = search.removal(cluster_id.0, local.id) => {
            local.lifecycle.fail(ReplicaFailure::Removed { at }.into());
        }
    }
}

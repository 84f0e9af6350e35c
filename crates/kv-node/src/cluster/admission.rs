//! The checks that a peer must pass in the handshake.

use kv_replica::{PeerPins, PeerRefused};
use kv_state::level::Level;
use kv_types::{Levels, NEWEST_VERSION};
use raft_core::NodeId;
use raft_rpc::{Hello, Refusal, Refused};

use super::ClusterHandle;

/// Checks that `node` may participate: it was not removed, it supports the feature level, and its storage id matches
/// the membership or else the pinned id. Pinning an id syncs a small file, so it runs on a blocking thread.
///
/// # Errors
/// The pin cannot be stored.
pub(crate) async fn check_peer(
    handle: &ClusterHandle,
    pins: &PeerPins,
    node: NodeId,
    theirs: &Hello,
) -> Result<Result<(), Refused>, PeerRefused> {
    let shown = theirs.storage.map_or(0, |storage| storage.0);
    let cluster = handle.current();
    if let Err(refusal) = cluster.check_removed(node) {
        return Ok(Err(refusal.into()));
    }
    let level = *handle.consensus.level.borrow();
    if let Err(refused) = check_level(node, theirs, level) {
        return Ok(Err(refused));
    }
    match cluster.storage_id(node) {
        // The pin no longer matters: another node may have been the first to use this id.
        Some(expected) if expected == shown => return Ok(Ok(())),
        Some(expected) => return Ok(Err(Refusal::Storage { found: shown, expected }.into())),
        None => {}
    }
    let (pins, is_member) = (pins.clone(), cluster.membership().nodes().contains_key(&node));
    let checked = kv_runtime::spawn_blocking(move || match is_member {
        true => pins.check_peer(node, shown),
        false => pins.check_stranger(node, shown),
    });
    let checked = checked.await;
    match checked {
        Ok(Ok(())) => Ok(Ok(())),
        Ok(Err(PeerRefused::OtherStorage { shown, pinned, .. })) => {
            Ok(Err(Refusal::Storage { found: shown, expected: pinned }.into()))
        }
        Ok(Err(error @ PeerRefused::File(_))) => Err(error),
        Err(_panicked_or_stopping) => Ok(Err(Refusal::Stopping.into())),
    }
}

/// Checks that the handshake of `node` supports the feature level `in_force`.
fn check_level(node: NodeId, theirs: &Hello, in_force: Level) -> Result<(), Refused> {
    if theirs.levels.unwrap_or(Levels::UNNAMED).highest >= in_force.get() {
        return Ok(());
    }
    // Only the advice is displayed.
    let (found, supported) = (theirs.versions.highest, NEWEST_VERSION);
    Err(Refused {
        refusal: Refusal::Version { found: found.into(), supported: supported.into() },
        advice: Some(format!(
            "this cluster is at level {in_force}: install release {} or newer on node {node}",
            in_force.release()
        )),
    })
}

#[cfg(test)]
mod tests {
    use kv_state::level;
    use raft_rpc::{ClusterId, Purpose, StorageId};

    use super::*;

    #[test]
    fn peer_without_the_level_is_refused() {
        let node = NodeId::new(3).unwrap();
        let new = Hello::of_node(node, ClusterId(1), 0, StorageId(3), Purpose::Raft);
        let new = Hello { levels: Some(level::told(Level::TWO, Level::ONE)), ..new };
        let old = Hello { levels: None, ..new.clone() };
        assert_eq!(check_level(node, &old, Level::ONE), Ok(()));
        assert_eq!(check_level(node, &new, Level::TWO), Ok(()));
        let refused = check_level(node, &old, Level::TWO).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "this cluster is at level 2: install release 0.2.0 or newer on node 3"
        );
    }
}

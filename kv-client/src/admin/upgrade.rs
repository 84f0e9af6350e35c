//! Upgrades: the nodes' releases, and the cluster's feature level.
//!
//! Nodes are upgraded one at a time while the cluster is in use, and can be downgraded in the same way. The log and the state
//! stay readable for the oldest release until an operator raises the level. Part of [`Cluster`].

use std::ops::RangeInclusive;

use kv_types::{NodeStatus, calls};

use crate::admin::cluster::{Cluster, ClusterStatus, NodeReport};
use crate::admin::health::Contact;
use crate::error::{Effect, Error, ErrorKind, Result};

/// The first release that supports each level, from level 1, as in `level.rs` of `kv-server`.
const RELEASES: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"];

/// The failure of a member that was not contacted, because the client has no endpoint for it.
pub(crate) const NOT_CONTACTED: &str = "not contacted, as it is not among the endpoints";

/// A member that prevents the level from being raised.
///
/// ```
/// # kv_server::testing::run_before_upgrade(3, async |cluster| {
/// # let kv = cluster.client();
/// # cluster.kill(3).await;
/// // Node 3 has been stopped, perhaps to install a new release.
/// let status = kv.cluster().status().await?;
/// for blocker in &status.level_blocked {
///     println!("node {}: {}", blocker.id, blocker.reason);
/// }
/// assert!(status.level_blocked.iter().any(|blocker| blocker.id == 3));
/// assert!(!status.can_raise_level());
/// # Ok(()) });
/// ```
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LevelBlocker {
    /// The member's id.
    pub id: u64,
    /// The problem and its fix.
    pub reason: String,
}

impl ClusterStatus {
    /// Returns whether the cluster can be raised to a higher level now. [Example](Cluster::finish_upgrade)
    #[must_use]
    pub fn can_raise_level(&self) -> bool {
        self.level_possible > self.level && self.level_blocked.is_empty() && self.leader.is_some()
    }
}

impl Cluster {
    /// Finishes an upgrade: raises the cluster to the highest level that all members support, and returns that level. Nodes can
    /// then no longer be downgraded to a release that does not support it. Does nothing if the level is in force already.
    ///
    /// ```
    /// # kv_server::testing::run_before_upgrade(3, async |cluster| {
    /// # let kv = cluster.client();
    /// // All nodes run the new release, and it has proved itself.
    /// let before = kv.cluster().status().await?;
    /// assert!(before.can_raise_level());
    /// assert_eq!(kv.cluster().finish_upgrade().await?, before.level_possible);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if a member is down or its release is too old; or any write error.
    pub async fn finish_upgrade(&self) -> Result<u16> {
        let status = self.status().await?;
        if status.level_possible > status.level {
            self.raise_level(status.level_possible).await
        } else {
            Ok(status.level)
        }
    }

    /// Raises the cluster to this level, and returns the level in force, which may already be higher.
    ///
    /// ```
    /// # kv_server::testing::run_before_upgrade(1, async |cluster| {
    /// # let kv = cluster.client();
    /// use kv_client::ErrorKind;
    ///
    /// let next = kv.cluster().status().await?.level + 1;
    /// assert_eq!(kv.cluster().raise_level(next).await?, next);
    /// let error = kv.cluster().raise_level(1000).await.expect_err("no release supports it yet");
    /// assert_eq!(error.kind(), ErrorKind::Refused);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The same as [`finish_upgrade`](Self::finish_upgrade).
    pub async fn raise_level(&self, level: u16) -> Result<u16> {
        match self.client().call(calls::raise_level(level)).await {
            Err(error)
                if error.kind() == ErrorKind::Refused || error.effect() == Effect::Unknown =>
            {
                let hint =
                    "`kvctl upgrade` shows the level and which nodes block it; it is safe to retry";
                Err(Error::new(error.kind(), error.effect(), error.to_string(), hint))
            }
            result => result,
        }
    }
}

/// Returns the first release that supports a level; `None` if that is newer than this client.
pub fn first_release(level: u16) -> Option<&'static str> {
    RELEASES.get(usize::from(level).checked_sub(1)?).copied()
}

/// Returns the level that a cluster can be raised to next, and the members that block it.
pub(crate) fn next_level(
    in_force: u16,
    nodes: &[NodeReport],
    leader: Option<&NodeStatus>,
) -> (u16, Vec<LevelBlocker>) {
    let known = || nodes.iter().filter_map(|node| highest(node.levels.as_ref()));
    let possible = match known().min() {
        // All nodes that responded support it, even if some support a higher one.
        Some(common) if common > in_force => common,
        Some(_) | None => known().max().unwrap_or(in_force).max(in_force),
    };
    if possible == in_force {
        return (possible, Vec::new());
    }
    let release = first_release(possible).or_else(|| {
        let supports = |node: &&NodeReport| highest(node.levels.as_ref()) >= Some(possible);
        nodes.iter().find(supports)?.release.as_deref()
    });
    let blocked = nodes.iter().filter_map(|node| {
        let (id, reason) = (node.id?, blocked_by(node, possible, release, leader)?);
        Some(LevelBlocker { id, reason })
    });
    (possible, blocked.collect())
}

fn highest(levels: Option<&RangeInclusive<u16>>) -> Option<u16> {
    levels.map(|levels| *levels.end())
}

/// Returns why this member blocks `level`, if it does. `release` supports that level.
fn blocked_by(
    node: &NodeReport,
    level: u16,
    release: Option<&str>,
    leader: Option<&NodeStatus>,
) -> Option<String> {
    let id = node.id?;
    if let Err(failure) = &node.status
        && node.levels.is_none()
    {
        return Some(if node.is_up() {
            "it is up, but its release is unknown: add its address to the endpoints".to_owned()
        } else if node.is_untried || node.contact == Contact::Misaddressed {
            failure.clone()
        } else {
            format!(
                "no answer ({failure}): start it, or remove it with `kvctl members remove {id}`"
            )
        });
    }
    let newest = highest(node.levels.as_ref()).unwrap_or_default();
    if newest < level {
        let own = node.release.as_deref().unwrap_or("unknown");
        let advice = release.unwrap_or("a later release");
        return Some(format!(
            "release {own} supports levels up to {newest}: install {advice} or newer"
        ));
    }
    let leader = leader?;
    leader.peers.iter().find(|peer| peer.id == id && !peer.connected)?;
    Some(format!("not connected to the leader, node {}", leader.id))
}

#[cfg(test)]
mod tests {
    use kv_types::PeerStatus;

    use super::*;
    use crate::fake_status::status;

    /// Returns a node with this release, which supports levels up to `newest`.
    fn node(id: u64, release: &str, newest: u16) -> NodeReport {
        NodeReport {
            id: Some(id),
            voter: Some(true),
            status: Ok(status(id, kv_types::Role::Follower, 5, Some(1))),
            release: Some(release.to_owned()),
            levels: Some(1..=newest),
            ..NodeReport::unreachable(&format!("h:333{id}"), "")
        }
    }

    fn unreachable(id: u64, failure: &str) -> NodeReport {
        let status = Err(failure.to_owned());
        NodeReport { status, release: None, levels: None, ..node(id, "", 0) }
    }

    /// Returns the next level, and each blocker's id and reason.
    fn next(in_force: u16, nodes: &[NodeReport]) -> (u16, Vec<(u64, String)>) {
        let (possible, blocked) = next_level(in_force, nodes, None);
        (possible, blocked.into_iter().map(|it| (it.id, it.reason)).collect())
    }

    #[test]
    fn releases_match_the_server() {
        for (number, release) in (1..).zip(RELEASES) {
            assert_eq!(first_release(number), Some(release));
            let level = kv_state::level::Level::new(number).expect("not 0");
            assert_eq!(level.release(), release);
        }
        assert_eq!(kv_state::level::Level::NEWEST.get(), 7, "RELEASES has them all");
        assert_eq!((first_release(0), first_release(8)), (None, None));
    }

    #[test]
    fn old_or_unreachable_members_block_a_level() {
        let new = [node(1, "0.2.0", 2), node(2, "0.2.1", 2)];
        assert_eq!(next(1, &new), (2, Vec::new()));
        assert_eq!(next(2, &new), (2, Vec::new()), "already at that level");

        let [first, second] = new;
        let mixed = [
            first,
            second,
            node(3, "0.1.0", 1),
            unreachable(4, "refused"),
            NodeReport { is_untried: true, ..unreachable(5, NOT_CONTACTED) },
        ];
        let (possible, blocked) = next(1, &mixed);
        assert_eq!(possible, 2);
        let text = |id, text: &str| (id, text.to_owned());
        assert_eq!(
            blocked,
            [
                text(3, "release 0.1.0 supports levels up to 1: install 0.2.0 or newer"),
                text(
                    4,
                    "no answer (refused): start it, or remove it with `kvctl members remove 4`"
                ),
                text(5, NOT_CONTACTED),
            ]
        );
    }

    #[test]
    fn no_blockers_without_a_higher_level() {
        assert_eq!(next(1, &[node(1, "0.1.0", 1), unreachable(2, "refused")]), (1, Vec::new()));
        assert_eq!(next(0, &[unreachable(2, "refused")]), (0, Vec::new()));
    }

    #[test]
    fn next_level_is_the_highest_common_one() {
        let nodes = [node(1, "0.8.1", 8), node(2, "0.7.0", 7)];
        assert_eq!(next(1, &nodes), (7, Vec::new()), "both support level 7");
        let (possible, blocked) = next(7, &nodes);
        assert_eq!((possible, blocked.len()), (8, 1));
        // This client does not know which release was the first with level 8.
        assert_eq!(blocked[0].1, "release 0.7.0 supports levels up to 7: install 0.8.1 or newer");
    }

    #[test]
    fn disconnected_member_blocks_a_level() {
        let peer = |id, connected| PeerStatus { id, connected, changes: 1 };
        let peers = vec![peer(2, true), peer(3, false)];
        let leader = NodeStatus { peers, ..status(1, kv_types::Role::Leader, 5, Some(1)) };
        let nodes = [node(1, "0.2.0", 2), node(2, "0.2.0", 2), node(3, "0.2.0", 2)];
        let (_, blocked) = next_level(1, &nodes, Some(&leader));
        let reason = "not connected to the leader, node 1".to_owned();
        assert_eq!(blocked, [LevelBlocker { id: 3, reason }]);
    }
}

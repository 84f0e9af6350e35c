//! `members shrink`: removes the members that a smaller cluster no longer has, before their nodes are stopped.

use kv_client::admin::{Cluster, ClusterStatus, NodeReport};
use kv_types::show_name;

use crate::failure::Failure;
use crate::output::narrate;

pub(super) async fn shrink(
    cluster: &Cluster,
    from: &[String],
    to: &[String],
) -> Result<(), Failure> {
    // This needs a quorum, so the status that follows is not that of a node which has been left behind.
    cluster.members().await.map_err(Failure::Read)?;
    let status = cluster.status().await.map_err(Failure::Read)?;
    let is_surplus = |node: &NodeReport| {
        node.name.as_ref().is_some_and(|name| from.contains(name) && !to.contains(name))
    };
    let (mut surplus, kept): (Vec<_>, Vec<_>) =
        status.nodes.iter().filter(|node| node.id.is_some()).partition(|node| is_surplus(node));
    let is_member = |name: &String| status.nodes.iter().any(|it| it.name.as_ref() == Some(name));
    let unmatched =
        from.iter().find(|name| !name.is_empty() && !to.contains(name) && !is_member(name));
    let mut names = kept.iter().filter_map(|node| node.name.as_ref());
    // With a mistyped name, its node would be stopped while it still votes.
    if let Some((unmatched, unlisted)) = unmatched.zip(names.find(|name| !to.contains(name))) {
        return Err(Failure::refused(
            format!(
                "{} is no member, and the member {} is in neither list; nothing was changed",
                show_name(unmatched),
                show_name(unlisted)
            ),
            "correct the name, or add that member to --to",
        ));
    }
    if surplus.is_empty() {
        narrate("those members have been removed already");
        return Ok(());
    }
    check_kept(&status, &kept, to)?;
    // Members that are down go first, since the quorum may need the others until then.
    surplus.sort_by_key(|node| (status.is_node_healthy(node), node.id == status.leader));
    for node in surplus {
        let (Some(id), Some(name)) = (node.id, &node.name) else { continue };
        cluster.remove(id).await.map_err(Failure::Write)?;
        narrate(&format!("removed {}", show_name(name)));
    }
    Ok(())
}

/// Returns whether `members shrink` has anything to look for.
pub(super) fn has_surplus(from: &[String], to: &[String]) -> bool {
    from.iter().any(|name| !name.is_empty() && !to.contains(name))
}

/// Fails unless each of `names` is a healthy voter. A smaller cluster that starts with a failure has none to spare.
fn check_kept(
    status: &ClusterStatus,
    kept: &[&NodeReport],
    names: &[String],
) -> Result<(), Failure> {
    for name in names {
        const REPAIR: &str = "repair that first: `kvctl doctor` shows how";
        let (problem, hint) = match kept.iter().find(|node| node.name.as_ref() == Some(name)) {
            None => ("is not a member", "`kvctl members list` shows the names"),
            Some(node) if node.voter != Some(true) => ("is not a voter", REPAIR),
            Some(node) if !status.is_node_healthy(node) => ("is not healthy", REPAIR),
            Some(_) => continue,
        };
        return Err(Failure::refused(
            format!("{} would remain, but {problem}; nothing was changed", show_name(name)),
            hint,
        ));
    }
    Ok(())
}

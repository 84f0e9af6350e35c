//! The table output of `status`: leader, fault tolerance, consistency and a line per node, within 80 columns.
//! `--verbose` adds everything else that the nodes report.

use std::time::Duration;

use kv_client::admin::{ClusterStatus, Contact, NodeReport};
use kv_types::{
    NodeStatus, Role, StorageState,
    health::{Health, STUCK, SWITCHING, is_redacted},
    takeover::SUPERSEDED_ADVICE,
};

use super::standbys::Lags;
use super::upgrade::{levels, release};
use crate::failure::Failure;
use crate::output::{Emphasis, Output, escape, join_ids};

/// The hint for a node that redacts its status.
pub(super) const NEEDS_OPERATE: &str =
    "this needs the permission `operate`: log in as a user with the role operator or root";

pub(super) const DIVERGED: &str = "the nodes have diverged, so reads may be wrong";

const NODES: [&str; 5] = ["node", "address", "role", "behind", "problem"];

pub(super) fn print(
    output: &mut Output,
    status: &ClusterStatus,
    lags: &Lags,
    verbose: bool,
) -> Result<(), Failure> {
    match status.leader {
        Some(leader) => {
            let time = status.leader_for.map(|time| format!(", for {}", coarse(time)));
            let time = time.unwrap_or_default();
            let leader = format!("node {leader}{time} (term {})", status.term);
            output.fact("leader", Emphasis::Strong, &leader)?;
        }
        None if status.health() == Health::Unknown && status.anyone_answered() => {
            output.fact("leader", Emphasis::Alarm, "unknown")?
        }
        None => output.fact("leader", Emphasis::Alarm, "none")?,
    }
    let is_intact = status.healthy && status.voters().all(|node| status.is_node_healthy(node));
    let emphasis = if is_intact { Emphasis::None } else { Emphasis::Alarm };
    output.fact("voters", emphasis, &quorum(status))?;
    if let Some((emphasis, text)) = agreement(status) {
        output.fact("data", emphasis, &text)?;
    }
    for node in &status.nodes {
        if let Some(lag) = node.id.and_then(|id| lags.get(&id)) {
            output.fact("standby", Emphasis::None, &format!("node {} {lag}", id(node)))?;
        }
    }
    for node in status.nodes.iter().filter(|it| it.details.priority > 0) {
        let text = format!("{} for node {}", node.details.priority, id(node));
        output.fact("priority", Emphasis::None, &text)?;
    }
    if let Some(impairment) = impairment(status) {
        output.fact("problem", Emphasis::Alarm, impairment)?;
    }
    if status.nodes.iter().any(|it| it.contact == Contact::Superseded) {
        output.fact(
            "problem",
            Emphasis::Alarm,
            &format!("for each superseded node, {SUPERSEDED_ADVICE}"),
        )?;
    }
    output.line("")?;
    let newest = status.rules().commit_index();
    output.emphasized_table(&NODES, status.nodes.iter().map(|node| row(status, node, newest)))?;
    if verbose {
        return print_details(output, status);
    }
    // The table may cut off the command that fixes it.
    for report in status.nodes.iter().filter(|node| is_misaddressed(node)) {
        for problem in root_problems(status, report) {
            output.line(&format!("node {}: {problem}", id(report)))?;
        }
    }
    Ok(())
}

pub(super) fn is_misaddressed(node: &NodeReport) -> bool {
    node.contact == Contact::Misaddressed || node.details.is_misaddressed
}

/// Describes what is wrong with a cluster, other than that it lacks a leader or a quorum.
pub(super) fn impairment(status: &ClusterStatus) -> Option<&'static str> {
    match status.health() {
        Health::Switching => Some(SWITCHING),
        Health::Stalled => Some("the cluster is stalled, so writes do not complete"),
        Health::Diverged => Some(DIVERGED),
        Health::Damaged => Some("too few voters have intact data, so some reads may fail"),
        Health::Restoring => {
            Some("a snapshot restore or an import from etcd is incomplete, so keys may be missing")
        }
        Health::Full => Some("the store is full, so puts, new leases and imports are refused"),
        Health::Unknown | Health::NoQuorum | Health::NoLeader | Health::Ok => None,
    }
}

/// Formats a duration in a single, coarse unit.
fn coarse(time: Duration) -> String {
    const UNITS: [(&str, u64); 3] = [("days", 86_400), ("h", 3_600), ("min", 60)];
    let seconds = time.as_secs();
    // Below two of a unit, the next smaller one is more informative.
    match UNITS.into_iter().find(|(_, unit)| seconds >= 2 * unit) {
        Some((name, unit)) => format!("{} {name}", seconds / unit),
        None => format!("{seconds} s"),
    }
}

/// Describes how many voters are up, and how many more may fail.
pub(super) fn quorum(status: &ClusterStatus) -> String {
    if let Some(sets) = status.rules().switching().filter(|_| status.health() == Health::Switching)
    {
        let [old, new] = sets.each_ref().map(|ids| {
            let is_up =
                |it: &&NodeReport| it.can_vote() && it.id.is_some_and(|id| ids.contains(&id));
            format!("{} ({} up)", join_ids(ids), status.nodes.iter().filter(is_up).count())
        });
        return format!("switching from {old} to {new}");
    }
    let voters = status.voters().count();
    let up = status.voters().filter(|node| node.can_vote()).count();
    let more = if up == voters { "" } else { "more " };
    let (needed, health) = (status.rules().quorum_size(), status.health());
    match status.voters_to_spare() {
        _ if voters == 0 => "unknown, as no node answers".to_owned(),
        None if health == Health::Unknown => {
            format!("{up} of {voters} up; the state of the rest is unknown")
        }
        None if health == Health::Stalled => format!("{up} of {voters} up"),
        None if up < needed => {
            format!("{up} of {voters} up, {needed} needed: no writes until more are up")
        }
        None => format!("{up} of {voters} up, but no leader: no writes until one is elected"),
        Some(0) => format!("{up} of {voters} up; one {more}failure stops all writes"),
        Some(1) => format!("{up} of {voters} up; 1 {more}may fail"),
        Some(spare) => format!("{up} of {voters} up; {spare} {more}may fail"),
    }
}

fn statuses(status: &ClusterStatus) -> impl Iterator<Item = (&NodeReport, &NodeStatus)> {
    status.nodes.iter().filter_map(|node| Some((node, node.status.as_ref().ok()?)))
}

/// Formats the groups of nodes whose data differs at the same applied index: `(1, 3) and (2)`.
pub(super) fn differing(status: &ClusterStatus) -> Option<String> {
    let different = status.rules().state_hashes().into_values().find(|same| same.len() > 1)?;
    let groups = different.values().map(|nodes| {
        let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        format!("({})", ids.join(", "))
    });
    Some(groups.collect::<Vec<String>>().join(" and "))
}

/// Describes whether the nodes hold the same data.
fn agreement(status: &ClusterStatus) -> Option<(Emphasis, String)> {
    if let Some(groups) = differing(status) {
        return Some((Emphasis::Alarm, format!("INCONSISTENT: nodes {groups} differ")));
    }
    if status.rules().is_diverged() {
        return Some((Emphasis::Alarm, "INCONSISTENT: the divergence check has failed".to_owned()));
    }
    let hashes = status.rules().state_hashes();
    let compared = statuses(status).filter(|(report, _)| !report.is_redacted()).count();
    let (_, newest) = hashes.last_key_value()?;
    let same = newest.values().map(Vec::len).sum::<usize>();
    let nodes = if compared == 1 { "node" } else { "nodes" };
    Some((
        Emphasis::None,
        match compared - same {
            0 => format!("identical on {same} {nodes}"),
            1 => format!("identical on {same} of {compared} {nodes}; 1 is catching up"),
            late => format!("identical on {same} of {compared} {nodes}; {late} are catching up"),
        },
    ))
}

fn id(node: &NodeReport) -> String {
    let id = node.id.map_or_else(|| "?".to_owned(), |id| id.to_string());
    node.name.as_ref().map_or(id.clone(), |name| format!("{id} ({})", escape(name.as_bytes())))
}

/// Returns a node's row. `newest` is the highest known commit index.
fn row(status: &ClusterStatus, report: &NodeReport, newest: u64) -> (Emphasis, Vec<String>) {
    let address = escape(report.client_addr.as_bytes());
    let problems = root_problems(status, report);
    let (emphasis, role, behind) = match &report.status {
        Err(_) if report.is_up() => (Emphasis::None, "up", "-".to_owned()),
        Err(_) if report.contact == Contact::Superseded => {
            (Emphasis::Alarm, "superseded", "-".to_owned())
        }
        Err(_) if is_misaddressed(report) => (Emphasis::Alarm, "cut off", "-".to_owned()),
        Err(_) if report.client_addr.is_empty() => (Emphasis::Alarm, "unstarted", "-".to_owned()),
        Err(_) => (Emphasis::Alarm, "down", "-".to_owned()),
        Ok(node) => {
            let emphasis = match (status.is_node_healthy(report), report.id == status.leader) {
                (false, _) => Emphasis::Alarm,
                (true, true) => Emphasis::Strong,
                (true, false) => Emphasis::None,
            };
            (emphasis, role(node.role), newest.saturating_sub(node.applied_index).to_string())
        }
    };
    (emphasis, vec![id(report), address, role.to_owned(), behind, problems.join("; ")])
}

/// Returns a node's problems, except for lost connections to nodes that are down.
pub(super) fn root_problems(status: &ClusterStatus, report: &NodeReport) -> Vec<String> {
    let is_down = |id: u64| {
        status.nodes.iter().any(|it| it.id == Some(id) && (!it.is_up() || is_misaddressed(it)))
    };
    let peers = report.status.iter().flat_map(|node| &node.peers).map(|peer| peer.id);
    let down = Vec::from_iter(peers.filter(|id| is_down(*id)));
    let mut problems = problems(status, report);
    problems.retain(|problem| !down.iter().any(|id| kv_types::is_connection_alarm(problem, *id)));
    problems
}

/// Returns a node's problems, the shortest first.
fn problems(status: &ClusterStatus, report: &NodeReport) -> Vec<String> {
    match &report.status {
        Err(_) if report.is_up() => Vec::new(),
        Err(failure) => vec![short(failure, &report.client_addr)],
        Ok(node) => {
            let state = storage(node.storage);
            let storage = (state != "ok").then(|| format!("storage {state}"));
            storage
                .into_iter()
                .chain(alarms(status, node).map(|it| escape(it.as_bytes())))
                .collect()
        }
    }
}

/// Returns the alarms of a node, preceded by one that it may not know of itself.
pub(super) fn alarms<'a>(
    status: &ClusterStatus,
    node: &'a NodeStatus,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let stuck = status.rules().is_stuck(node.id).then_some(STUCK);
    stuck.into_iter().chain(node.alarms.iter().map(String::as_str))
}

/// Strips the address and the OS error code from a connection failure.
fn short(failure: &str, address: &str) -> String {
    let reason = failure.strip_prefix(&format!("cannot connect to {address}: "));
    let reason = reason.unwrap_or(failure);
    let reason = reason.split_once(" (os error").map_or(reason, |(reason, _number)| reason);
    escape(reason.as_bytes())
}

fn print_details(output: &mut Output, status: &ClusterStatus) -> Result<(), Failure> {
    output.line("")?;
    output.fact("cluster", Emphasis::None, status.cluster_id.as_deref().unwrap_or("unknown"))?;
    output.fact("revision", Emphasis::None, &status.revision.to_string())?;
    output.fact("level", Emphasis::None, &status.level.to_string())?;
    output.line("")?;
    let addresses = |node: &NodeReport| {
        let peer =
            node.peer_addr.as_ref().map_or_else(|| "-".to_owned(), |it| escape(it.as_bytes()));
        vec![id(node), peer, release(node), levels(node)]
    };
    let rows = status.nodes.iter().map(addresses).collect();
    output.table(&["node", "peer address", "release", "levels"], rows)?;
    output.line("")?;
    let log = |(report, node): (&NodeReport, &NodeStatus)| {
        let numbers =
            [node.term, node.last_index, node.commit_index, node.applied_index, node.revision.0];
        let mut row = vec![id(report)];
        row.extend(numbers.map(|number| number.to_string()));
        row.push(storage(node.storage).to_owned());
        row
    };
    let header = ["node", "term", "last entry", "committed", "applied", "revision", "storage"];
    output.table(&header, statuses(status).map(log).collect())?;
    output.line("")?;
    let counters = |(report, node): (&NodeReport, &NodeStatus)| {
        vec![
            id(report),
            connected_peers(node, " of "),
            node.connection_changes.to_string(),
            node.elections.to_string(),
            node.role_changes.to_string(),
            node.forwarded.to_string(),
        ]
    };
    let header =
        ["node", "peers up", "connection changes", "elections", "role changes", "forwarded"];
    output.table(&header, statuses(status).map(counters).collect())?;
    // The first table may have truncated these.
    for report in &status.nodes {
        for problem in problems(status, report) {
            output.line(&format!("node {}: {problem}", id(report)))?;
        }
    }
    Ok(())
}

/// Formats the number of connected peers and of all peers, or `-` if the node does not disclose them.
pub(super) fn connected_peers(node: &NodeStatus, separator: &str) -> String {
    if is_redacted(node) {
        return "-".to_owned();
    }
    let connected = node.peers.iter().filter(|peer| peer.connected).count();
    format!("{connected}{separator}{}", node.peers.len())
}

pub(super) fn role(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre_candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Learner => "learner",
        Role::Quarantined => "quarantined",
        Role::Halted => "halted",
    }
}

pub(super) fn storage(state: StorageState) -> &'static str {
    match state {
        StorageState::Ok => "ok",
        StorageState::Damaged => "damaged",
        StorageState::Quarantined => "quarantined",
        StorageState::Full => "full",
        StorageState::Stalled => "stalled",
    }
}

#[cfg(test)]
mod tests {
    use kv_client::tools::from_statuses as cluster;
    use kv_types::Role;

    use super::*;
    use crate::fake_status::status;

    /// Returns voters led by node 1, each with its applied index and state hash, or `None` if it does not respond.
    fn nodes<const N: usize>(applied: [Option<(u64, &str)>; N]) -> ClusterStatus {
        cluster((1..).zip(applied).map(|(id, applied)| {
            let role = if id == 1 { Role::Leader } else { Role::Follower };
            let node = |(applied_index, hash): (u64, &str)| NodeStatus {
                applied_index,
                state_hash: hash.to_owned(),
                ..status(id, role, 5, Some(1))
            };
            (id, applied.map(node))
        }))
    }

    #[test]
    fn compares_hashes_at_the_same_index() {
        let text_of = |status: &ClusterStatus| agreement(status).map(|(_, text)| text);
        let same = nodes([Some((9, "a")), Some((9, "a")), None]);
        assert_eq!(text_of(&same).as_deref(), Some("identical on 2 nodes"));
        let late = nodes([Some((9, "a")), Some((9, "a")), Some((7, "b"))]);
        let text = "identical on 2 of 3 nodes; 1 is catching up";
        assert_eq!(text_of(&late).as_deref(), Some(text));
        let different = nodes([Some((9, "a")), Some((9, "b")), Some((9, "a"))]);
        assert_eq!(
            text_of(&different).as_deref(),
            Some("INCONSISTENT: nodes (1, 3) and (2) differ")
        );
    }

    #[test]
    fn durations_use_a_coarse_unit() {
        for (seconds, text) in [
            (0, "0 s"),
            (119, "119 s"),
            (120, "2 min"),
            (7_199, "119 min"),
            (7_200, "2 h"),
            (172_799, "47 h"),
            (1_000_000, "11 days"),
        ] {
            assert_eq!(coarse(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn shortens_connection_failures() {
        let refused = "cannot connect to h:1: Connection refused (os error 111)";
        assert_eq!(short(refused, "h:1"), "Connection refused");
        assert_eq!(short("no answer in time", "h:1"), "no answer in time");
    }
}

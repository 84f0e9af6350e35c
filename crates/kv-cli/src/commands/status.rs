//! `status`: merges the nodes' reports into one document. Needs no leader.
//!
//! The formats `plain` and `json` are complete, and scripts rely on them. `overview` prints the table.

use std::time::Instant;

use kv_client::admin::{ClusterStatus, Contact, NodeReport};
use kv_formats::jsonl::Object;
use kv_types::{NodeStatus, health::Health};

use super::restart::restart;
use super::standbys::{Lags, lags};
use super::{
    builder,
    catch_up::POLL,
    overview::{self, connected_peers, role, storage},
    upgrade,
};
use crate::args::{Format, Global, Status};
use crate::failure::Failure;
use crate::output::{Output, escape, narrate};
use crate::progress::Progress;

pub(crate) async fn status(global: &Global, args: Status) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    // Discover members that are not among the endpoints.
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    if let Some(node) = args.restart {
        return restart(&mut output, &kv, &node, args.wait).await;
    }
    let until = args.wait.map(|wait| Instant::now() + wait);
    let progress = Progress::new(None);
    let status = loop {
        let status = report(&kv).await?;
        if status.healthy || until.is_none_or(|until| Instant::now() + POLL >= until) {
            break status;
        }
        progress.wait(overview::impairment(&status).unwrap_or("waiting for a leader and a quorum"));
        tokio::time::sleep(POLL).await;
    };
    drop(progress);
    match output.format() {
        Format::Json => output.line(&document(&status, &lags(&kv, &status).await).to_line())?,
        Format::Plain | Format::Raw => print_plain(&mut output, &status)?,
        Format::Table => {
            overview::print(&mut output, &status, &lags(&kv, &status).await, args.verbose)?
        }
    }
    output.flush()?;
    // The table and the JSON document already include this.
    if output.format() == Format::Plain && status.voters().any(|node| !status.is_node_healthy(node))
    {
        narrate(&format!("voters: {}", overview::quorum(&status)));
    }
    if let Some(impairment) =
        overview::impairment(&status).filter(|_| output.format() == Format::Plain)
    {
        narrate(impairment);
    }
    if status.can_raise_level() {
        upgrade::remind(&output, &status);
    }
    if !status.anyone_answered() {
        return Err(Failure::NoResponse);
    }
    if status.healthy { Ok(()) } else { Err(Failure::Problem) }
}

/// Returns the cluster's status. If the nodes have refused the login, that is the error: they are not down.
pub(super) async fn report(kv: &kv_client::Client) -> Result<ClusterStatus, Failure> {
    let status = kv.cluster().report().await;
    match kv.directory().incompatible() {
        Some(error)
            if error.kind() == kv_client::ErrorKind::Denied && !status.anyone_answered() =>
        {
            Err(Failure::Read(error))
        }
        Some(_) | None => Ok(status),
    }
}

fn document(status: &ClusterStatus, lags: &Lags) -> Object {
    let leader_for_ms = status.leader_for.and_then(|time| u64::try_from(time.as_millis()).ok());
    Object::new()
        .with("leader", status.leader)
        .with("term", status.term)
        .with("leader_for_ms", leader_for_ms)
        .with("revision", status.revision.0)
        .with("cluster_id", status.cluster_id.clone())
        .with("healthy", status.healthy)
        .with("condition", condition(status.health()))
        .with("voters_to_spare", status.voters_to_spare())
        .with("level", status.level)
        .with("level_possible", status.level_possible)
        .with_list("level_blocked", upgrade::blockers(status))
        .with_list(
            "nodes",
            status.nodes.iter().map(|node| node_document(status, node, lags)).collect(),
        )
}

fn node_document(status: &ClusterStatus, report: &NodeReport, lags: &Lags) -> Object {
    let object =
        Object::new().with("id", report.id).with("client_addr", report.client_addr.as_str());
    let object = report.name.iter().fold(object, |object, name| object.with("name", name.as_str()));
    let object = match report.contact {
        Contact::Relayed { via } | Contact::Connected { via } => object.with("via", via),
        Contact::Superseded => object.with("superseded", true),
        Contact::Direct | Contact::Misaddressed | Contact::None => object,
    };
    let node = match &report.status {
        Ok(node) => node,
        Err(error) => return object.with("reachable", false).with("error", error.as_str()),
    };
    let peers = node
        .peers
        .iter()
        .map(|peer| {
            let state = if peer.connected { "connected" } else { "broken" };
            Object::new().with("id", peer.id).with("state", state).with("changes", peer.changes)
        })
        .collect();
    let object = object
        .with("peer_addr", report.peer_addr.clone())
        .with("reachable", true)
        .with("voter", report.voter)
        .with("role", role(node.role))
        .with("term", node.term)
        .with("last_index", node.last_index)
        .with("commit_index", node.commit_index)
        .with("applied_index", node.applied_index)
        .with("revision", node.revision.0)
        .with("state_hash", node.state_hash.as_str())
        .with("version", node.version.as_str())
        .with("levels", upgrade::levels_document(report))
        .with("storage", storage(node.storage))
        .with("alarms", overview::alarms(status, node).map(str::to_owned).collect::<Vec<_>>())
        .with("elections", node.elections)
        .with("role_changes", node.role_changes)
        .with("connection_changes", node.connection_changes)
        .with("forwarded", node.forwarded)
        .with_list("peers", peers)
        .with("healthy", status.is_node_healthy(report));
    let priority = report.details.priority;
    let object = if priority > 0 { object.with("priority", priority) } else { object };
    match lags.get(&node.id) {
        Some(lag) => object.with("lag_revisions", lag.revisions).with("lag_ms", lag.millis),
        None => object,
    }
}

const HEADER: [&str; 12] = [
    "node",
    "client address",
    "role",
    "term",
    "applied",
    "last index",
    "revision",
    "storage",
    "elections",
    "role changes",
    "forwarded",
    "peers",
];

fn summary(status: &ClusterStatus) -> String {
    let leader = status.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
    let health = if status.healthy { "healthy" } else { "not healthy" };
    let cluster = status.cluster_id.as_deref().unwrap_or("unknown");
    format!(
        "leader {leader}\tterm {}\trevision {}\t{health}\tcluster {cluster}",
        status.term, status.revision
    )
}

fn row(status: &ClusterStatus, report: &NodeReport) -> Vec<String> {
    let id = report.id.map_or_else(|| "?".to_owned(), |id| id.to_string());
    let mut row = vec![id, escape(report.client_addr.as_bytes())];
    match &report.status {
        Ok(node) => row.extend(node_cells(status, node)),
        Err(error) => {
            row.push(match report.contact == Contact::Superseded {
                true => "superseded".to_owned(),
                false => format!("unreachable: {}", escape(error.as_bytes())),
            });
            row.resize(HEADER.len(), "-".to_owned());
        }
    }
    row
}

fn node_cells(status: &ClusterStatus, node: &NodeStatus) -> Vec<String> {
    let role = if node.voter {
        role(node.role).to_owned()
    } else {
        format!("{}, no voter", role(node.role))
    };
    let mut storage = storage(node.storage).to_owned();
    for alarm in overview::alarms(status, node) {
        storage.push_str("; ");
        storage.push_str(&escape(alarm.as_bytes()));
    }
    vec![
        role,
        node.term.to_string(),
        node.applied_index.to_string(),
        node.last_index.to_string(),
        node.revision.to_string(),
        storage,
        node.elections.to_string(),
        node.role_changes.to_string(),
        node.forwarded.to_string(),
        connected_peers(node, "/"),
    ]
}

fn print_plain(output: &mut Output, status: &ClusterStatus) -> Result<(), Failure> {
    output.line(&summary(status))?;
    output.line(&HEADER.join("\t"))?;
    for report in &status.nodes {
        output.line(&row(status, report).join("\t"))?;
    }
    Ok(())
}

const fn condition(health: Health) -> &'static str {
    match health {
        Health::Unknown => "unknown",
        Health::Switching => "switching",
        Health::NoQuorum => "no_quorum",
        Health::NoLeader => "no_leader",
        Health::Stalled => "stalled",
        Health::Diverged => "diverged",
        Health::Damaged => "damaged",
        Health::Restoring => "restoring",
        Health::Full => "full",
        Health::Ok => "ok",
    }
}

//! `upgrade`: shows the nodes' releases, and raises the feature level to finish an upgrade.

use kv_client::{
    admin::{ClusterStatus, NodeReport},
    tools::first_release,
};
use kv_formats::jsonl::Object;
use serde_json::Value;

use super::builder;
use crate::args::{Format, Global, UpgradeStep};
use crate::ask;
use crate::failure::Failure;
use crate::output::{Output, escape, narrate};

pub(crate) async fn upgrade(global: &Global, step: Option<UpgradeStep>) -> Result<(), Failure> {
    let output = Output::new(global.output)?;
    // Every member counts, including those that are not among the endpoints.
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let status = kv.cluster().status().await.map_err(Failure::Read)?;
    match step {
        None => show(output, &status),
        Some(UpgradeStep::Finish) => {
            let level = if status.level_possible > status.level {
                confirm_level(global, &status).await?;
                let raised = kv.cluster().raise_level(status.level_possible).await;
                raised.map_err(Failure::Write)?
            } else {
                status.level
            };
            print_level(output, level)
        }
    }
}

const HEADER: [&str; 4] = ["node", "release", "levels", "problem"];

fn show(mut output: Output, status: &ClusterStatus) -> Result<(), Failure> {
    let row = |node: &NodeReport| {
        let id = node.id.map_or_else(|| "?".to_owned(), |id| id.to_string());
        let blocker = status.level_blocked.iter().find(|blocker| node.id == Some(blocker.id));
        let reason = blocker.map_or_else(|| "-".to_owned(), |it| escape(it.reason.as_bytes()));
        vec![id, release(node), levels(node), reason]
    };
    let summary = format!("level {}\tpossible {}", status.level, status.level_possible);
    match output.format() {
        Format::Json => output.line(&document(status).to_line())?,
        Format::Plain | Format::Raw => {
            output.line(&summary)?;
            output.line(&HEADER.join("\t"))?;
            for node in &status.nodes {
                output.line(&row(node).join("\t"))?;
            }
        }
        Format::Table => {
            output.line(&summary.replace('\t', "   "))?;
            output.table(&HEADER, status.nodes.iter().map(row).collect())?;
        }
    }
    output.flush()?;
    remind(&output, status);
    let is_newest = status.level_possible == status.level;
    if is_newest || status.can_raise_level() { Ok(()) } else { Err(Failure::Problem) }
}

fn document(status: &ClusterStatus) -> Object {
    let nodes = status.nodes.iter().map(|node| {
        Object::new()
            .with("id", node.id)
            .with("release", node.release.clone())
            .with("levels", levels_document(node))
    });
    Object::new()
        .with("level", status.level)
        .with("possible", status.level_possible)
        .with_list("blocked", blockers(status))
        .with_list("nodes", nodes.collect())
}

/// Returns the members that block the next level, with their reasons.
pub(super) fn blockers(status: &ClusterStatus) -> Vec<Object> {
    let blocker = |it: &kv_client::admin::LevelBlocker| {
        Object::new().with("id", it.id).with("reason", it.reason.as_str())
    };
    status.level_blocked.iter().map(blocker).collect()
}

/// Returns the lowest and highest level that a node supports, or null if it did not respond.
pub(super) fn levels_document(node: &NodeReport) -> Value {
    node.levels.as_ref().map(|levels| vec![*levels.start(), *levels.end()]).into()
}

/// Formats a node's supported levels for a table.
pub(super) fn levels(node: &NodeReport) -> String {
    match &node.levels {
        Some(levels) if levels.start() == levels.end() => levels.end().to_string(),
        Some(levels) => format!("{}-{}", levels.start(), levels.end()),
        None => "-".to_owned(),
    }
}

/// Formats a node's release for a table.
pub(super) fn release(node: &NodeReport) -> String {
    node.release.as_ref().map_or_else(|| "-".to_owned(), |release| escape(release.as_bytes()))
}

/// Prints the next step, except with JSON output, which already has the information.
pub(super) fn remind(output: &Output, status: &ClusterStatus) {
    if output.format() != Format::Json {
        narrate(&conclusion(status));
    }
}

fn conclusion(status: &ClusterStatus) -> String {
    let ClusterStatus { level, level_possible: possible, level_blocked: blocked, .. } = status;
    if possible == level {
        format!("level {level} is the highest that the nodes support")
    } else if status.can_raise_level() {
        format!("level {possible} is supported by all nodes; to switch to it: kvctl upgrade finish")
    } else if let [first, others @ ..] = blocked.as_slice() {
        let also: String = others.iter().map(|blocker| format!(", {}", blocker.id)).collect();
        let nodes = if others.is_empty() { "node" } else { "nodes" };
        format!("level {possible} is blocked by {nodes} {}{also}", first.id)
    } else {
        format!("level {possible} is blocked until there is a leader")
    }
}

/// Explains that raising the level rules out a downgrade, and asks for confirmation.
async fn confirm_level(global: &Global, status: &ClusterStatus) -> Result<(), Failure> {
    let level = status.level_possible;
    let is_too_old =
        |node: &&NodeReport| node.levels.as_ref().is_some_and(|levels| *levels.end() < level);
    // A node that this client cannot reach may still be connected to the leader, so leave that check to the leader.
    let too_old = status.nodes.iter().find(is_too_old).and_then(|node| node.id);
    if let Some(blocker) = status.level_blocked.iter().find(|it| Some(it.id) == too_old) {
        return Err(Failure::refused(
            format!("node {}: {}", blocker.id, escape(blocker.reason.as_bytes())),
            "`kvctl upgrade` shows all nodes; nothing was changed",
        ));
    }
    let older = match first_release(level) {
        Some(release) => format!("releases before {release}"),
        None => format!("releases that do not support level {level}"),
    };
    if global.yes {
        narrate(&format!("raising the cluster to level {level}; {older} can no longer be used"));
        return Ok(());
    }
    ask::ensure_interactive(&format!("raise the cluster to level {level}"))?;
    let question =
        format!("raise the cluster to level {level}? Then {older} can no longer be used.");
    ask::confirm(&question, "nothing was changed").await
}

fn print_level(mut output: Output, level: u16) -> Result<(), Failure> {
    output.line(&match output.format() {
        Format::Json => Object::new().with("level", level).to_line(),
        Format::Plain | Format::Raw => level.to_string(),
        Format::Table => format!("the cluster is at level {level}"),
    })?;
    output.flush()
}

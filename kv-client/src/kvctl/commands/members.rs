//! `members` and `transfer-leader`: changes of membership and leadership.

use std::time::{Duration, Instant};

use crate::{Client, Effect, Error, ErrorKind, MemberStatus, NewMember};

use super::client;
use crate::join_command;
use crate::kvctl::args::{Addresses, Format, Global, Members};
use crate::kvctl::failure::Failure;
use crate::kvctl::json::Object;
use crate::kvctl::output::{Output, escape, narrate};
use crate::kvctl::progress::{Progress, waiting};

/// The retry interval while a learner catches up.
const POLL: Duration = Duration::from_millis(100);

pub(crate) async fn members(global: &Global, args: Members) -> Result<(), Failure> {
    let output = Output::new(global.output)?;
    let kv = client(global)?;
    let cluster = kv.cluster();
    let done = match args {
        Members::List => {
            let found = cluster.members().await.map_err(Failure::Read)?;
            return list(output, &found);
        }
        Members::Add { addresses } => {
            return match cluster.add_learner(&addresses.peer, &addresses.client).await {
                Ok(added) => added_node(output, &added, &addresses),
                Err(error) => Err(not_added(&kv, error, &addresses).await),
            };
        }
        Members::Promote { id, wait } => {
            retry_while_refused(wait, async || cluster.promote(id).await).await
        }
        Members::Replace { id, by, wait } => {
            retry_while_refused(wait, async || cluster.replace(id, by).await).await
        }
        Members::Demote { id } => cluster.demote(id).await,
        Members::Remove { id } => cluster.remove(id).await,
        Members::Move { id, addresses } => {
            cluster.relocate(id, addresses.peer, addresses.client).await
        }
    };
    // Print the resulting membership.
    list(output, &done.map_err(Failure::Write)?)
}

/// Retries `change` for up to `wait` while it is refused or its outcome is unknown.
async fn retry_while_refused(
    wait: Option<Duration>,
    change: impl AsyncFn() -> crate::Result<crate::Members>,
) -> crate::Result<crate::Members> {
    let until = wait.map(|wait| Instant::now() + wait);
    let progress = Progress::new(None);
    loop {
        match change().await {
            Err(error)
                if (error.kind() == ErrorKind::Refused || error.effect() == Effect::Unknown)
                    && until.is_some_and(|until| Instant::now() + POLL < until) =>
            {
                progress.wait(&error.to_string());
                tokio::time::sleep(POLL).await;
            }
            done => return done,
        }
    }
}

const HEADER: [&str; 4] = ["node", "peer address", "client address", "voter"];

fn list(mut output: Output, found: &crate::Members) -> Result<(), Failure> {
    let row = |member: &MemberStatus| {
        let voter = if member.voter { "voter" } else { "learner" };
        vec![
            member.id.to_string(),
            escape(member.peer_addr.as_bytes()),
            escape(member.client_addr.as_bytes()),
            voter.to_owned(),
        ]
    };
    match output.format() {
        Format::Json => {
            let members = found.members.iter().map(|member| {
                Object::new()
                    .with("id", member.id)
                    .with("peer_addr", member.peer_addr.as_str())
                    .with("client_addr", member.client_addr.as_str())
                    .with("voter", member.voter)
            });
            let document = Object::new()
                .with("revision", found.revision)
                .with_list("members", members.collect());
            output.line(&document.to_line())?;
        }
        Format::Plain | Format::Raw => {
            for member in &found.members {
                output.line(&row(member).join("\t"))?;
            }
        }
        Format::Table => output.table(&HEADER, found.members.iter().map(row).collect())?,
    }
    output.flush()
}

/// Adds a hint if the address belongs to a member: the new machine may be meant to replace a dead one.
async fn not_added(kv: &Client, error: Error, at: &Addresses) -> Failure {
    if error.kind() != ErrorKind::Refused || error.effect() != Effect::None {
        return Failure::Write(error);
    }
    let members = kv.cluster().members().await.map(|found| found.members).unwrap_or_default();
    let has_address = |member: &&MemberStatus| {
        [&member.peer_addr, &member.client_addr]
            .iter()
            .any(|it| [&at.peer, &at.client].contains(it))
    };
    match members.iter().find(has_address) {
        Some(MemberStatus { id, .. }) => Failure::refused(
            error.to_string(),
            format!("if node {id} is gone for good, remove it first: kvctl members remove {id}"),
        ),
        None => Failure::Write(error),
    }
}

/// Prints the command that starts the new node.
fn added_node(mut output: Output, added: &NewMember, at: &Addresses) -> Result<(), Failure> {
    let data_dir = format!("node-{:02}", added.id);
    let command = join_command(added.id, &data_dir, &at.client, &at.peer, &added.cluster_id);
    match output.format() {
        Format::Json => {
            let document = Object::new()
                .with("id", added.id)
                .with("cluster_id", added.cluster_id.as_str())
                .with("command", command);
            output.line(&document.to_line())?;
        }
        Format::Plain | Format::Raw => {
            output.line(&format!("{}\t{}\t{}", added.id, added.cluster_id, command.join(" ")))?;
        }
        Format::Table => {
            output.line(&format!("node {} of cluster {}", added.id, added.cluster_id))?;
            output.line(&command.join(" "))?;
        }
    }
    output.flush()?;
    narrate(&format!(
        "start it with that command; when it has caught up: kvctl members promote {}",
        added.id
    ));
    Ok(())
}

pub(crate) async fn transfer_leader(global: &Global, to: Option<u64>) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let cluster = client(global)?.cluster();
    let transfer = cluster.transfer_leadership(to);
    let leader = waiting("transferring leadership", transfer).await.map_err(Failure::Write)?;
    match output.format() {
        Format::Json => output.line(&Object::new().with("leader", leader).to_line())?,
        Format::Plain | Format::Raw | Format::Table => output.line(&leader.to_string())?,
    }
    output.flush()
}

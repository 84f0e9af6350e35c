//! `tls`: creates a CA and certificates, and makes TLS required. `raft_rpc::tls` describes the files.

use std::collections::BTreeSet;

use raft_rpc::NodeId;
use raft_rpc::tls::{Authority, Holder, TlsError};

use super::overview::NEEDS_OPERATE;
use super::{builder, client};
use crate::NodeReport;
use crate::kvctl::args::{Global, Tls};
use crate::kvctl::ask;
use crate::kvctl::failure::Failure;
use crate::kvctl::output::{Output, escape};

pub(crate) async fn tls(global: &Global, args: Tls) -> Result<(), Failure> {
    match args {
        Tls::Init { .. } | Tls::Node { .. } | Tls::User { .. } => make(global, args).await,
        Tls::Require => require(global).await,
        Tls::Optional => client(global)?.access().require_tls(false).await.map_err(Failure::Write),
    }
}

/// Checks that mandatory TLS would cut off no node. Returns the clients that have recently connected without TLS.
pub(super) async fn check_nodes_use_tls(global: &Global) -> Result<BTreeSet<String>, Failure> {
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let status = kv.cluster().status().await.map_err(Failure::Read)?;
    let mut clients = BTreeSet::new();
    for node in status.nodes.iter().filter(|node| node.peer_addr.is_some()) {
        let id = node.id.unwrap_or_default();
        let details = &node.details;
        let (reason, hint) = if let Err(reason) = &node.status {
            let hint = "start it, or remove it from the cluster";
            (format!("node {id} does not answer: {reason}"), hint)
        } else if node.is_redacted() {
            (format!("node {id} does not disclose whether it uses TLS"), NEEDS_OPERATE)
        } else if !details.has_certificate {
            (format!("node {id} has no certificate"), "kvctl tls node --help")
        } else if let [peer, ..] = *details.plain_peers {
            let hint = "restart one of the two: they agree on TLS when they connect again";
            (format!("node {peer} is connected to node {id} without TLS"), hint)
        } else {
            clients.extend(details.plain_clients.iter().map(|from| escape(from.as_bytes())));
            continue;
        };
        return Err(Failure::refused(reason, hint));
    }
    Ok(clients)
}

/// Makes TLS mandatory, unless that would cut off a node.
async fn require(global: &Global) -> Result<(), Failure> {
    let clients = check_nodes_use_tls(global).await?;
    if !clients.is_empty() && !global.yes {
        let clients = Vec::from_iter(clients).join(", ");
        let what = format!("refuse clients that have used no TLS within the last hour ({clients})");
        ask::ensure_interactive(&what)?;
        let question = format!("Without TLS within the last hour: {clients}. Refuse them?");
        ask::confirm(&question, "nothing was changed").await?;
    }
    client(global)?.access().require_tls(true).await.map_err(Failure::Write)
}

/// Creates a CA or certificates, and prints their paths.
async fn make(global: &Global, args: Tls) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let made = match args {
        Tls::Init { directory } => {
            let status = client(global)?.cluster().status().await.map_err(Failure::Read)?;
            let authority = Authority::create(&directory.path).map_err(unusable)?;
            let mut made = vec![directory.path.join(Authority::CERTIFICATE)];
            for node in &status.nodes {
                let Some(id) = node.id.and_then(NodeId::new) else { continue };
                made.extend(authority.sign(&Holder::Node(id), &hosts(node)).map_err(unusable)?);
            }
            made
        }
        Tls::Node { id, addresses, directory } => {
            let Some(id) = NodeId::new(id) else { return Ok(()) };
            let authority = Authority::open(&directory.path).map_err(unusable)?;
            authority.sign(&Holder::Node(id), &addresses).map_err(unusable)?.into()
        }
        Tls::User { name, directory } => {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
            if name.is_empty() || name.starts_with('.') || !name.chars().all(is_plain) {
                let hint = "letters, digits, and - _ . @";
                return Err(Failure::usage(format!("invalid user name {name:?}"), hint));
            }
            let authority = Authority::open(&directory.path).map_err(unusable)?;
            authority.sign(&Holder::User(name), &[]).map_err(unusable)?.into()
        }
        Tls::Require | Tls::Optional => Vec::new(),
    };
    for file in made {
        output.line(&file.display().to_string())?;
    }
    output.flush()
}

/// Returns the host names and IP addresses of a node.
fn hosts(node: &NodeReport) -> Vec<String> {
    let addresses = [Some(&node.client_addr), node.peer_addr.as_ref()];
    let hosts = addresses.into_iter().flatten().filter_map(|address| address.rsplit_once(':'));
    let mut hosts: Vec<String> =
        hosts.map(|(host, _port)| host.trim_matches(['[', ']']).to_owned()).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

fn unusable(error: TlsError) -> Failure {
    if let TlsError::File { file, source } = error {
        return Failure::Io { what: file.display().to_string(), error: source };
    }
    Failure::usage(error.to_string(), "another --dir, or `kvctl tls node` to renew")
}

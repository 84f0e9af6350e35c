//! `tls`: manages a CA and its certificates, and makes TLS required. `kv_net::tls` describes the files.

mod revoke;
mod rotate;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use kv_client::admin::{ClusterStatus, Contact, NodeReport};
use kv_net::tls::{Authority, Holder, TlsError};
use kv_types::{
    NAME_BYTES_MAX, is_valid_name,
    units::{Warning, host_of},
};
use raft_core::NodeId;

use super::overview::NEEDS_OPERATE;
use super::{
    bare_builder, builder, catch_up::await_catch_up, client, protection::confirm_on_all_nodes,
};
use crate::args::{Global, NodeName, Tls};
use crate::ask;
use crate::failure::Failure;
use crate::output::{Output, Print as _, escape, narrate};

const STILL_OPEN: &str = "TLS is required, but these nodes accept plaintext";

pub(crate) async fn tls(global: &Global, args: Tls) -> Result<(), Failure> {
    match args {
        Tls::Init { .. } | Tls::Node { .. } | Tls::User { .. } => make(global, args).await,
        Tls::Revoke { file, all_of } => revoke::revoke(global, file.as_deref(), all_of).await,
        Tls::Rotate { begin, force, directory } => {
            rotate::rotate(global, &directory.path, begin, force).await
        }
        Tls::Status => status::status(global).await,
        Tls::Require => require(global).await,
        Tls::Optional => make_optional(global).await,
    }
}

/// Returns the members, unless one of them does not report how it uses TLS.
async fn members(global: &Global) -> Result<Vec<NodeReport>, Failure> {
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let mut nodes = kv.cluster().status().await.map_err(Failure::Read)?.nodes;
    nodes.retain(|node| node.peer_addr.is_some());
    for node in &nodes {
        let id = node.id.unwrap_or_default();
        if let Err(reason) = &node.status {
            let hint = "start it, or remove it from the cluster";
            return Err(Failure::refused(format!("node {id} does not answer: {reason}"), hint));
        } else if node.is_redacted() {
            let reason = format!("node {id} does not disclose whether it uses TLS");
            return Err(Failure::refused(reason, NEEDS_OPERATE));
        }
    }
    Ok(nodes)
}

/// Checks that mandatory TLS would cut off no node.
pub(super) async fn check_nodes_use_tls(global: &Global) -> Result<(), Failure> {
    plaintext_clients(&members(global).await?).map(drop)
}

/// Returns the clients that have recently connected without TLS. Fails if a node depends on plaintext.
fn plaintext_clients(nodes: &[NodeReport]) -> Result<BTreeSet<String>, Failure> {
    let mut clients = BTreeSet::new();
    for node in nodes {
        let (id, details) = (node.id.unwrap_or_default(), &node.details);
        let (reason, hint) = if !details.has_certificate {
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
    let nodes = members(global).await?;
    let clients = plaintext_clients(&nodes)?;
    if !clients.is_empty() && !global.yes {
        let clients = Vec::from_iter(clients).join(", ");
        let what = format!(
            "disconnect clients that connected without TLS within the last hour ({clients})"
        );
        ask::ensure_interactive(&what)?;
        let question = format!("Without TLS within the last hour: {clients}. Refuse them?");
        ask::confirm(&question, "nothing was changed").await?;
    }
    client(global)?.access().require_tls(true).await.map_err(Failure::Write)?;
    if global.connector.is_none() && !global.has_only_sockets() {
        return confirm_lockout(global, &nodes).await;
    }
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    confirm_on_all_nodes(&kv, STILL_OPEN).await
}

/// Waits until no node responds to this client, which has no TLS.
async fn confirm_lockout(global: &Global, nodes: &[NodeReport]) -> Result<(), Failure> {
    let kv = bare_builder(global).endpoints(nodes.iter().map(|it| &it.client_addr));
    let kv = kv.timeout(global.timeout).connect_lazily().map_err(Failure::Read)?;
    let open = |status: &ClusterStatus| {
        let direct =
            status.nodes.iter().filter(|it| it.contact == Contact::Direct && it.status.is_ok());
        Vec::from_iter(direct.filter_map(|it| Some(it.id?.to_string())))
    };
    let status = await_catch_up(&kv, kv.cluster().report().await, |it| open(it).is_empty()).await;
    if open(&status).is_empty() {
        return Ok(());
    }
    narrate(&format!("{STILL_OPEN} until they have caught up: {}", open(&status).join(", ")));
    Err(Failure::Problem)
}

async fn make_optional(global: &Global) -> Result<(), Failure> {
    if !global.yes {
        ask::ensure_interactive("allow plaintext")?;
        let question = "Allow plaintext? Any machine can then join a node that is insecure.";
        ask::confirm(question, "nothing was changed").await?;
    }
    client(global)?.access().require_tls(false).await.map_err(Failure::Write)
}

/// Creates a CA or certificates, and prints their paths.
async fn make(global: &Global, args: Tls) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let made = match args {
        Tls::Init { mut cluster, hosts: shared, directory } => {
            if !shared.is_empty() {
                cluster.push((NodeName::Name("shared".to_owned()), shared));
            }
            if cluster.is_empty() {
                let status = client(global)?.cluster().status().await.map_err(Failure::Read)?;
                // A named node gets a new id when it replaces its disk, so its certificate must not name one.
                let member = |it: &NodeReport| {
                    let name = it.name.clone().map(NodeName::Name);
                    Some((name.or_else(|| NodeId::new(it.id?).map(NodeName::Id))?, hosts(it)))
                };
                cluster.extend(status.nodes.iter().filter_map(member));
            }
            let mut nodes: BTreeMap<NodeName, Vec<String>> = BTreeMap::new();
            for (node, hosts) in cluster {
                nodes.entry(node).or_default().extend(hosts);
            }
            let authority = Authority::create(&directory.path).map_err(unusable)?;
            let key = directory.path.join("ca.key");
            narrate(&format!("keep {} off the nodes: it can impersonate anyone", key.display()));
            let mut made = vec![directory.path.join(Authority::CERTIFICATE)];
            for (node, hosts) in nodes {
                made.extend(sign_node(&authority, &node, hosts)?);
            }
            made
        }
        Tls::Node { id, mut addresses, replace, directory } => {
            let authority = Authority::open(&directory.path).map_err(unusable)?;
            if !replace {
                let existing = match &id {
                    NodeName::Id(id) => authority.hosts_of(&id.to_string()),
                    NodeName::Name(name) => authority.hosts_of(name),
                };
                let hint = "--replace ignores the existing certificate";
                addresses.extend(existing.map_err(|it| Failure::usage(it.to_string(), hint))?);
            }
            sign_node(&authority, &id, addresses)?.into()
        }
        Tls::User { name, directory } => {
            if !is_valid_name(&name) {
                let hint = format!("1 to {NAME_BYTES_MAX} bytes");
                return Err(Failure::usage(format!("invalid user name {name:?}"), hint));
            }
            let authority = Authority::open(&directory.path).map_err(unusable)?;
            authority.sign(&Holder::User(name), &[]).map_err(unusable)?.into()
        }
        Tls::Revoke { .. } | Tls::Rotate { .. } | Tls::Status | Tls::Require | Tls::Optional => {
            Vec::new()
        }
    };
    for file in made {
        output.line(&file.display().to_string())?;
    }
    output.flush()
}

fn sign_node(
    authority: &Authority,
    node: &NodeName,
    mut hosts: Vec<String>,
) -> Result<[PathBuf; 2], Failure> {
    hosts.sort();
    hosts.dedup();
    match node {
        NodeName::Id(id) => {
            if hosts.is_empty() {
                Warning::CertificateWithoutAddress.print(format!(
                    "etcd's clients and browsers refuse a certificate without an address: kvctl tls node {id} --address HOST"
                ));
            }
            authority.sign(&Holder::Node(*id), &hosts).map_err(unusable)
        }
        NodeName::Name(name) if hosts.is_empty() => Err(Failure::usage(
            format!("{name:?} is not a node id, so it needs an address"),
            "--address HOST",
        )),
        NodeName::Name(name) => authority.sign_hosts(name, &hosts).map_err(unusable),
    }
}

/// Returns the host names and IP addresses of a node.
fn hosts(node: &NodeReport) -> Vec<String> {
    let addresses = [Some(&node.client_addr), node.peer_addr.as_ref()].into_iter().flatten();
    let addresses = addresses.filter(|it| !it.is_empty() && !it.starts_with(kv_net::UNIX_ADDRESS));
    addresses.map(|address| host_of(address)).collect()
}

fn unusable(error: TlsError) -> Failure {
    if let TlsError::File { file, source } = error {
        return Failure::Io { what: file.display().to_string(), error: source };
    }
    Failure::usage(
        error.to_string(),
        "`kvctl tls init` creates a new CA in another --dir, and `kvctl tls node` renews a certificate under a valid CA",
    )
}

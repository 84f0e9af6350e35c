//! The arguments of `tls` and its subcommands.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kv_types::units::host_of;
use raft_core::NodeId;

#[derive(Subcommand, Debug)]
pub(crate) enum Tls {
    /// Create a CA, and a certificate for each member of the cluster.
    ///
    /// With --cluster or --host, no node needs to be running.
    Init {
        /// Members, in the format of the nodes' --cluster or --peers: `ID=PEER/CLIENT,…` or `NAME=URL,…`.
        #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = member)]
        cluster: Vec<(NodeName, Vec<String>)>,
        /// Host name, wildcard or IP address for one certificate that all nodes share, `node-shared.pem`; can be repeated.
        #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = host)]
        hosts: Vec<String>,
        #[command(flatten)]
        directory: Directory,
    },
    /// Create a certificate for a node, or renew it.
    Node {
        /// Node id, or a name for a certificate that identifies nodes by their addresses.
        #[arg(value_parser = node_name)]
        id: NodeName,
        /// Host name or IP address to add to those in the existing certificate; can be repeated.
        #[arg(long = "address", value_name = "HOST", value_parser = host)]
        addresses: Vec<String>,
        /// Drop the addresses of the existing certificate.
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        directory: Directory,
    },
    /// Create a certificate for a client, or renew it.
    User {
        /// User name.
        name: String,
        #[command(flatten)]
        directory: Directory,
    },
    /// Lock out a client certificate on all nodes, and close its connections.
    ///
    /// `kvctl tls status` lists the revocations, and how to undo each.
    Revoke {
        /// The certificate. Any other with the same key is revoked too.
        #[arg(required_unless_present = "all_of", conflicts_with = "all_of")]
        file: Option<PathBuf>,
        /// Revoke all certificates that this user has been issued so far.
        #[arg(long, value_name = "USER")]
        all_of: Option<String>,
    },
    /// Replace the CA step by step, without downtime.
    ///
    /// Each run checks the cluster, takes the next step in DIR if that is safe, and says which files to distribute. The exit code
    /// is 4 while it waits for that.
    Rotate {
        /// Create the new CA.
        #[arg(long)]
        begin: bool,
        /// Remove the old CA even though clients still use its certificates.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        directory: Directory,
    },
    /// Show the CAs of the nodes and of recent clients, and the revoked certificates.
    Status,
    /// Make all nodes reject plaintext connections.
    ///
    /// Fails while a node has no certificate or has a plaintext connection to a peer. If clients have connected
    /// without TLS in the last hour, lists them and asks for confirmation.
    Require,
    /// Undo `tls require`. Asks for confirmation.
    Optional,
}

#[derive(Args, Debug)]
pub(crate) struct Directory {
    /// Directory for the CA and all certificates.
    #[arg(long = "dir", value_name = "DIR", default_value = "certs")]
    pub(crate) path: PathBuf,
}

/// The subject of a node's certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum NodeName {
    Id(NodeId),
    /// The cluster assigns the id, so the certificate has only addresses.
    Name(String),
}

fn node_name(text: &str) -> Result<NodeName, String> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(NodeName::Name(text.to_owned()));
    }
    let id = text.parse().ok().and_then(NodeId::new);
    id.map(NodeName::Id).ok_or_else(|| "expected a node id from 1, or a name".to_owned())
}

/// Parses a host, which may be part of an address or a URL.
fn host(text: &str) -> Result<String, String> {
    let host = host_of(text.trim());
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_name = host.trim_prefix("*.").split('.').all(is_label);
    match is_name || host.parse::<std::net::IpAddr>().is_ok() {
        true => Ok(host),
        false => Err(format!("{text:?} has no host name or IP address")),
    }
}

fn member(text: &str) -> Result<(NodeName, Vec<String>), String> {
    let (name, addresses) = text.split_once('=').ok_or("expected ID=PEER/CLIENT or NAME=URL")?;
    let name = name.trim();
    if addresses.contains("://") {
        return Ok((NodeName::Name(name.to_owned()), vec![host(addresses)?]));
    }
    Ok((node_name(name)?, addresses.split('/').map(host).collect::<Result<_, _>>()?))
}

//! The arguments of `tls` and its subcommands.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum Tls {
    /// Create a CA, and a certificate for each member of the cluster.
    Init {
        #[command(flatten)]
        directory: Directory,
    },
    /// Create a certificate for a node, or renew it.
    Node {
        /// Node id.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Host name or IP address that browsers and other tools connect to; can be repeated. kvctl needs none.
        #[arg(long = "address", value_name = "HOST")]
        addresses: Vec<String>,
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
    /// Make all nodes refuse connections without TLS.
    ///
    /// Refused while a node has no certificate or is connected to another without TLS. Clients that have connected
    /// without TLS in the last hour are listed first.
    Require,
    /// Let all nodes accept connections without TLS again.
    Optional,
}

#[derive(Args, Debug)]
pub(crate) struct Directory {
    /// Directory for the CA and all certificates.
    #[arg(long = "dir", value_name = "DIR", default_value = "certs")]
    pub(crate) path: PathBuf,
}

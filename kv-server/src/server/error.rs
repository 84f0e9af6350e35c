//! The reasons for which a node does not start.

use std::{io, net::SocketAddr};

use kv_replica::OpenError;
use raft_core::NodeId;

/// An error that prevents a node from starting. Each message is one line with advice; the program exits with code 1.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listener cannot be opened.
    #[error("cannot listen for {what} on {address}: {source}{hint}")]
    Listen {
        /// The listener: `clients`, `peers`, `HTTP` or `TLS connections`.
        what: &'static str,
        /// The configured address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
        /// Advice that is appended to the message, or an empty string.
        hint: &'static str,
    },
    /// The node is not in the list of members.
    #[error(
        "node {node} is not in the list of members: add it to --cluster, the same on every node"
    )]
    NotAMember {
        /// The id of this node.
        node: NodeId,
    },
    /// The list of members is invalid.
    #[error(transparent)]
    Membership(#[from] raft_core::MembershipError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A thread cannot be spawned.
    #[error("cannot start threads: {source}")]
    Threads {
        /// The underlying error.
        source: io::Error,
    },
}

impl StartError {
    /// Returns whether the settings leave the peer port open, so that another attempt would fail too.
    pub(crate) fn is_open_peer_port(&self) -> bool {
        let Self::Listen { source, .. } = self else { return false };
        source.get_ref().is_some_and(|it| it.is::<kv_config::operations::OpenPeerPort>())
    }
}

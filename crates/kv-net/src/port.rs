//! [`Port`]: which listener of a node a connection belongs to.

use std::fmt;

/// The two listeners of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// For other nodes.
    Peer,
    /// For clients.
    Client,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer => "peer port",
            Self::Client => "client port",
        })
    }
}

//! [`Protection`] and [`Denial`]: whom a node keeps out.

use serde::{Deserialize, Serialize};

use crate::Permission;

/// The protection of a node's listeners. A node of release 0.7.0 reports none of this.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Protection {
    /// Whether it refuses clients until authentication is enabled.
    pub awaits_auth: bool,
    /// Whether all of its clients need a certificate.
    pub needs_client_certificate: bool,
    /// Whether a peer on another machine needs none.
    pub has_open_peer_port: bool,
}

/// A permission that a user has recently been denied, and still lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Denial {
    /// The user's name.
    pub user: String,
    /// The missing permission.
    pub lacks: Lacking,
    /// The number of denied requests.
    pub count: u64,
    /// A role that only this user has, and that can be changed.
    pub own_role: Option<String>,
}

/// What a denied request needed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Lacking {
    /// A permission of a role.
    Permission(Permission),
    /// The role [`METRICS`](crate::METRICS).
    Metrics,
}

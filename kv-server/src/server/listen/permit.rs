//! [`Permit`]: the place of a connection under the limits of its port.

use std::future::pending;

use tokio::sync::OwnedSemaphorePermit;

use crate::server::net::handshake_limit::HandshakePermit;

/// The permit with which a connection arrives.
pub(super) enum Permit {
    Handshake(HandshakePermit),
    /// It has waited for the node, and counts as a client already.
    Client(OwnedSemaphorePermit),
}

impl Permit {
    /// Completes when the connection must make room for another handshake.
    pub(super) async fn evicted(&self) {
        match self {
            Self::Handshake(permit) => permit.evicted().await,
            Self::Client(_) => pending().await,
        }
    }
}

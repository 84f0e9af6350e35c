//! Tracks the certificates of clients, so that an operator can find them before they expire or their CA is replaced.

use kv_net::tls::Validity;
use kv_types::CertifiedClient;

use crate::recent::Recent;

/// The certificates that clients have recently presented.
pub type Certified = Recent<Presented>;

/// A certificate that a client has presented.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Presented {
    /// The client.
    pub client: CertifiedClient,
    /// The period in which the certificate is valid.
    pub validity: Validity,
    /// Whether its renewal was overdue at the handshake.
    pub was_overdue: bool,
}

impl Presented {
    /// Describes a handshake at `now`, in Unix seconds.
    pub fn new(client: CertifiedClient, validity: Validity, now: u64) -> Self {
        Self { client, validity, was_overdue: validity.overdue_at() <= now }
    }
}

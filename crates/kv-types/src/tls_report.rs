//! [`TlsReport`]: the CAs that a node and its clients depend on.
//!
//! A CA is named by its key identifier in hexadecimal or, if the certificate in question has none, by its distinguished name.

use serde::{Deserialize, Serialize};

/// The certificates of a node and of its clients.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TlsReport {
    /// An item for each use of a certificate: accepting clients, accepting peers, and dialling peers.
    pub own: Vec<OwnCertificate>,
    /// The earliest expiry of those certificates and their CAs, in seconds since the Unix epoch.
    pub expires: Option<u64>,
    /// The clients that have presented a certificate within the last hour.
    pub clients: Vec<CertifiedClient>,
    /// The expiry of the certificate of each of those, in seconds since the Unix epoch. Reported from release 0.8.0.
    pub client_expiries: Vec<u64>,
}

/// A certificate that a node presents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnCertificate {
    /// The CA that has issued it.
    pub issuer: String,
    /// The CAs that the node trusts on the same connections.
    pub trusted: Vec<String>,
}

/// A client that has presented a certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct CertifiedClient {
    /// The user or the subject in the certificate.
    pub name: String,
    /// The client's IP address.
    pub address: String,
    /// The CA that has issued the certificate.
    pub issuer: String,
    /// The time since its last connection was closed, or 0 while one is open.
    pub idle_ms: u64,
}

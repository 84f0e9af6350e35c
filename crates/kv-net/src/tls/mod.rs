//! TLS encryption and mutual authentication.
//!
//! A certificate may identify its holder by URI, such as `kv://node/3` or `kv://user/alice`. Such a node can change
//! addresses, and a client accepts it at any. Every other certificate is identified by its hosts and its common name.
//!
//! * [`Identity`] loads a certificate and its key.
//! * [`Verifier`] holds the CAs, the [`Revocations`] and the allowed names for the other end.
//! * [`TlsAcceptor`] accepts connections on one port, and [`TlsServer`] on both.
//! * [`TlsConnector`] dials, and implements [`Connector`](crate::Connector).
//!
//! The crypto provider is passed explicitly, so there is no process-wide state. Sessions are never resumed.

#[cfg(feature = "authority")]
mod authority;
mod certificate;
mod connections;
mod connector;
mod extensions;
mod files;
mod protocols;
mod reload;
mod revocation;
mod roots;
#[cfg(feature = "authority")]
mod rotation;
mod server;
#[cfg(test)]
mod tests;
mod trusted;
mod verifier;

use std::{fmt, io, str::FromStr, time::Duration};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use raft_core::NodeId;
use rustls::{CertificateError, crypto::CryptoProvider};

/// The version of rustls that [`TlsConnector::from_rustls`] takes.
pub use rustls;

#[cfg(feature = "authority")]
pub use self::authority::{Authority, self_sign};
#[cfg(feature = "authority")]
pub use self::rotation::Rotation;
pub use self::trusted::TrustedCas;
pub use self::{
    certificate::{Certificate, Validity, is_loopback},
    connector::TlsConnector,
    files::{Identity, TlsError},
    protocols::{Protocols, Version},
    revocation::Revocations,
    server::{TlsAcceptor, TlsServer},
    verifier::Verifier,
};

const REVOKED: &str = "its certificate is revoked";

/// The grace period during which nodes accept each other's expired certificates.
pub const GRACE: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The node or user that a certificate identifies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Holder {
    /// `kv://node/3`
    Node(NodeId),
    /// `kv://user/alice`
    User(String),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "kv://node/{id}"),
            Self::User(name) => write!(f, "kv://user/{}", percent_encode(name)),
        }
    }
}

impl FromStr for Holder {
    type Err = ();

    fn from_str(uri: &str) -> Result<Self, ()> {
        let (kind, name) = uri.strip_prefix("kv://").and_then(|it| it.split_once('/')).ok_or(())?;
        match kind {
            "node" => name.parse().ok().and_then(NodeId::new).map(Self::Node).ok_or(()),
            "user" if !name.is_empty() => decode_name(name).map(Self::User).ok_or(()),
            _ => Err(()),
        }
    }
}

/// Escapes what is not safe in both a URI and a file name.
fn percent_encode(name: &str) -> String {
    const UNSAFE: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'.')
        .remove(b'-')
        .remove(b'_')
        .remove(b'@')
        .remove(b'+')
        .remove(b':');
    utf8_percent_encode(name, UNSAFE).to_string()
}

fn decode_name(text: &str) -> Option<String> {
    String::from_utf8(crate::percent::percent_decode(text)?.into()).ok()
}

fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

fn is_disconnect(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// Replaces a TLS handshake error with a readable explanation, if there is one.
fn explain(error: io::Error) -> io::Error {
    use rustls::{AlertDescription as Alert, Error};
    let Some(found) = error.get_ref().and_then(|it| it.downcast_ref::<Error>()) else {
        if !is_disconnect(&error) {
            return error;
        }
        return io::Error::new(
            error.kind(),
            "it does not answer TLS: perhaps it has no certificate",
        );
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other messages are clear enough")]
    let message = match found {
        Error::InvalidCertificate(CertificateError::Revoked) => REVOKED.to_owned(),
        Error::InvalidCertificate(reason) => format!("its certificate {}", describe(reason)),
        Error::AlertReceived(Alert::ProtocolVersion | Alert::HandshakeFailure)
        | Error::PeerIncompatible(_) => {
            format!("it has no TLS version or cipher suite in common with us ({found})")
        }
        Error::AlertReceived(alert) => format!("it refuses our certificate: {alert:?}"),
        Error::NoCertificatesPresented => "it shows no certificate".to_owned(),
        Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
        other => other.to_string(),
    };
    io::Error::new(error.kind(), message)
}

/// Returns a predicate for the subject "the certificate".
#[expect(clippy::wildcard_enum_match_arm, reason = "the other messages are clear enough")]
fn describe(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired => "has expired".to_owned(),
        CertificateError::NotValidYet => "is not valid yet: do the clocks agree?".to_owned(),
        CertificateError::UnknownIssuer => "is signed by another authority".to_owned(),
        CertificateError::InvalidPurpose => {
            "lacks the extended key usage for its side of the connection".to_owned()
        }
        CertificateError::Other(reason) => reason.to_string(),
        other => format!("is not accepted: {other}"),
    }
}

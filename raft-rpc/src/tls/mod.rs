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
mod connector;
mod files;
mod protocols;
mod revocation;
mod roots;
mod server;
mod verifier;

use std::{fmt, io, str::FromStr, time::Duration};

use raft_core::NodeId;
use rustls::{CertificateError, crypto::CryptoProvider};

#[cfg(feature = "authority")]
pub use self::authority::{Authority, self_sign};
pub use self::{
    certificate::{Certificate, Validity, host_of},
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
            "user" if !name.is_empty() => percent_decode(name).map(Self::User).ok_or(()),
            _ => Err(()),
        }
    }
}

/// Escapes what is not safe in both a URI and a file name.
fn percent_encode(name: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b".-_@+:".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(encode).collect()
}

fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

#[expect(deprecated, reason = "the one with post-quantum algorithms takes minutes to build")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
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

#[cfg(test)]
mod tests {
    use std::{
        fs::Permissions,
        os::unix::fs::PermissionsExt as _,
        time::{SystemTime, UNIX_EPOCH},
    };

    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::Port;

    #[test]
    fn holders_are_named_by_uri() {
        for text in ["kv://node/3", "kv://user/alice"] {
            assert_eq!(text.parse::<Holder>().unwrap().to_string(), text);
        }
        let odd = Holder::User("system:node/é 100%".to_owned());
        assert_eq!(odd.to_string(), "kv://user/system:node%2F%C3%A9%20100%25");
        assert_eq!(odd.to_string().parse(), Ok(odd));
        for other in [
            "kv://user/%4",
            "kv://node/0",
            "kv://node/x",
            "kv://user/",
            "kv://group/a",
            "https://a/b",
        ] {
            assert_eq!(other.parse::<Holder>(), Err(()), "{other}");
        }
    }

    /// Writes a CA and a node certificate that expired `days` ago.
    fn expired(days: u64) -> (tempfile::TempDir, Identity) {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let now = rcgen::date_time_ymd(1970, 1, 1) + now;
        let directory = tempfile::tempdir().unwrap();
        let ca_key = KeyPair::generate().unwrap();
        let mut ca = CertificateParams::default();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let mut own = CertificateParams::default();
        let uri = "kv://node/3".try_into().unwrap();
        own.subject_alt_names = vec![rcgen::SanType::URI(uri)];
        (own.not_before, own.not_after) =
            (now - DAY * 400, now - DAY * u32::try_from(days).unwrap());
        let write = |name: &str, text: &str| {
            let file = directory.path().join(name);
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
            file
        };
        write("ca.pem", &ca.self_signed(&ca_key).unwrap().pem());
        let issuer = rcgen::Issuer::new(ca, ca_key);
        let cert = write("own.pem", &own.signed_by(&key, &issuer).unwrap().pem());
        let key = write("own.key", &key.serialize_pem());
        (directory, Identity::read(&cert, &key).unwrap())
    }

    /// Connects two ends that present the same certificate.
    async fn connect(days: u64, port: Port) -> io::Result<Option<Holder>> {
        let (directory, identity) = expired(days);
        let ca = directory.path().join("ca.pem");
        let server = TlsServer::new(&ca, &identity, GRACE).unwrap();
        let dialler = match port {
            Port::Peer => TlsConnector::of_node(&ca, &identity, GRACE),
            Port::Client => TlsConnector::new(&ca, None),
        };
        let (near, far) = tokio::io::duplex(64 << 10);
        let accepted = tokio::spawn(async move { server.accept(Box::new(far), port).await });
        let dialled = dialler.unwrap().secure("h:1", Box::new(near)).await;
        let (_io, holder) = dialled?;
        accepted.await.unwrap()?;
        Ok(holder)
    }

    #[tokio::test]
    async fn peers_accept_expired_certificate_for_a_week() {
        let node = Some(Holder::Node(NodeId::new(3).unwrap()));
        assert_eq!(connect(6, Port::Peer).await.unwrap(), node);
        for (days, port) in [(8, Port::Peer), (1, Port::Client)] {
            let refused = connect(days, port).await.unwrap_err().to_string();
            assert_eq!(refused, "its certificate has expired", "{days} days, {port}");
        }
    }

    #[test]
    fn certificate_expiry_is_reported() {
        let (directory, identity) = expired(2);
        let server = TlsServer::new(&directory.path().join("ca.pem"), &identity, GRACE).unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let ago = now - server.expires_at.unwrap();
        assert!((2 * 86_400 - 60..2 * 86_400 + 60).contains(&ago), "{ago} s ago");
    }
}

//! TLS encryption and mutual authentication.
//!
//! One CA signs all certificates of a cluster. A certificate identifies its holder by URI, such as `kv://node/3` or
//! `kv://user/alice`. Nodes can therefore change addresses, and a client accepts any node that its CA has signed.
//!
//! * [`Identity`] loads a certificate and its key.
//! * [`TlsServer`] accepts connections. A certificate is optional on the client port and required on the peer port.
//! * [`TlsConnector`] dials, and implements [`Connector`](crate::Connector).
//!
//! The crypto provider is passed explicitly, so there is no process-wide state. Nodes use only TLS 1.3 with each other;
//! clients may also use 1.2.

#[cfg(feature = "authority")]
mod authority;
mod connector;
mod files;
mod server;
mod verifier;

use std::{fmt, io, str::FromStr, sync::Arc, time::Duration};

use raft_core::NodeId;
use rustls::{CertificateError, crypto::CryptoProvider, pki_types::CertificateDer};

#[cfg(feature = "authority")]
pub use self::authority::Authority;
pub use self::{
    connector::TlsConnector,
    files::{Identity, TlsError},
    server::TlsServer,
};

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
            Self::User(name) => write!(f, "kv://user/{name}"),
        }
    }
}

impl FromStr for Holder {
    type Err = ();

    fn from_str(uri: &str) -> Result<Self, ()> {
        let (kind, name) = uri.strip_prefix("kv://").and_then(|it| it.split_once('/')).ok_or(())?;
        match kind {
            "node" => name.parse().ok().and_then(NodeId::new).map(Self::Node).ok_or(()),
            "user" if !name.is_empty() => Ok(Self::User(name.to_owned())),
            _ => Err(()),
        }
    }
}

impl Holder {
    /// Returns the first holder among the certificate's URIs, if any.
    fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
        certificate.valid_uri_names().find_map(|uri| uri.parse().ok())
    }
}

#[expect(deprecated, reason = "the one with post-quantum algorithms takes minutes to build")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Replaces a TLS handshake error with a readable explanation, if there is one.
fn explain(error: io::Error) -> io::Error {
    let Some(found) = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()) else {
        let kind = error.kind();
        let is_silent =
            [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset].contains(&kind);
        if !is_silent {
            return error;
        }
        return io::Error::new(kind, "it does not answer TLS: perhaps it has no certificate");
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other messages are clear enough")]
    let message = match found {
        rustls::Error::InvalidCertificate(reason) => match reason {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "its certificate has expired".to_owned()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate is not valid yet: do the clocks agree?".to_owned()
            }
            // A different CA with the same name shows up as a bad signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate is signed by another authority".to_owned()
            }
            other => format!("its certificate is not accepted: {other}"),
        },
        rustls::Error::AlertReceived(alert) => format!("it refuses our certificate: {alert:?}"),
        rustls::Error::NoCertificatesPresented => "it shows no certificate".to_owned(),
        rustls::Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
        other => other.to_string(),
    };
    io::Error::new(error.kind(), message)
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
        for other in ["kv://node/0", "kv://node/x", "kv://user/", "kv://group/a", "https://a/b"] {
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

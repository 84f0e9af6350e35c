//! [`Verifier`]: the rules for the certificate of the other end, and their adapters for rustls.

use std::{io, path::Path, sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use super::{
    Certificate, Holder, REVOKED, Revocations, TlsError, TrustedCas, Validity,
    extensions::{parse, relax},
    provider,
    roots::{Roots, Side, unix_time},
    trusted::DISTRUSTED,
};
use crate::Io;

/// The CAs and the rules by which the certificate of the other end is accepted.
#[derive(Clone, Debug)]
pub struct Verifier {
    pub(super) roots: Arc<Roots>,
    /// The time for which an expired certificate is still accepted, so that one missed renewal does not stop a cluster.
    pub grace: Duration,
    /// The certificates that are refused.
    pub revocations: Option<Arc<Revocations>>,
    /// The CAs that replace those of this verifier for its open connections.
    pub trusted: Option<Arc<TrustedCas>>,
    /// Unless empty, a certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// Unless empty, a certificate must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
}

impl Verifier {
    /// Creates a verifier that accepts any valid certificate of the CAs in the file `ca`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or holds no valid certificate.
    pub fn new(ca: &Path) -> Result<Self, TlsError> {
        Self::trusting(ca, super::files::certificates(ca)?)
    }

    /// Like [`Verifier::new`], for certificates that were loaded from `ca`.
    pub(super) fn trusting(
        ca: &Path,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsError> {
        Ok(Self {
            roots: Arc::new(Roots::new(ca, certificates)?),
            grace: Duration::ZERO,
            revocations: None,
            trusted: None,
            allowed_common_names: Vec::new(),
            allowed_hosts: Vec::new(),
        })
    }

    /// Returns the validities from `certificate` up to its CA, even if they have ended or not begun.
    ///
    /// # Errors
    /// Returns the reason why none of the CAs vouches for the certificate.
    pub fn path(&self, certificate: &Certificate) -> Result<Vec<Validity>, String> {
        let side = if certificate.is_for_servers { Side::Server } else { Side::Client };
        let verified = match self.roots.verify(certificate, side, Duration::MAX) {
            Err(webpki::Error::CertNotValidYet { not_before, .. }) => {
                self.roots.verify_at(certificate, side, unix_time(not_before.as_secs()))
            }
            verified => verified,
        };
        verified.map_err(|error| super::describe(&translate(error)))
    }

    /// Returns the validity of the CA that expires last.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        self.roots.last_to_expire()
    }

    /// Returns the CAs, as [`TlsReport`](kv_types::TlsReport) names them.
    #[must_use]
    pub fn authorities(&self) -> Vec<String> {
        let parsed = self.roots.certificates.iter().filter_map(|der| parse(der).ok());
        parsed.map(|ca| super::certificate::authority_id(&ca)).collect()
    }

    /// Returns whether `certificate` or its chain is revoked.
    #[must_use]
    pub fn is_revoked(&self, certificate: &Certificate) -> bool {
        self.revocations.as_ref().is_some_and(|lists| lists.contains(certificate.chain()))
    }

    /// Returns whether `certificate` has one of the allowed names.
    #[must_use]
    pub fn allows(&self, certificate: &Certificate) -> bool {
        let (names, hosts) = (&self.allowed_common_names, &self.allowed_hosts);
        (names.is_empty() || certificate.common_name.as_ref().is_some_and(|it| names.contains(it)))
            && (hosts.is_empty() || hosts.iter().any(|host| certificate.fits(host)))
    }

    fn verify(
        &self,
        (leaf, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        side: Side,
    ) -> Result<Certificate, CertificateError> {
        let certificate = Certificate::new(&[std::slice::from_ref(leaf), intermediates].concat())?;
        self.roots.verify(&certificate, side, self.grace).map_err(translate)?;
        if self.is_revoked(&certificate) {
            return Err(CertificateError::Revoked);
        }
        if !self.allows(&certificate) {
            return Err(other(format!("is that of {certificate}, which is not an allowed name")));
        }
        Ok(certificate)
    }
}

/// Finishes a handshake: parses the certificate of the other end, which is on `side`, and ties the connection to it.
pub(super) fn established(
    mut io: Io,
    chain: Option<Vec<CertificateDer<'static>>>,
    side: Side,
    verifier: Option<&Verifier>,
) -> io::Result<(Io, Option<Arc<Certificate>>)> {
    // An unverified certificate proves nothing.
    let (Some(chain), Some(verifier)) = (chain, verifier) else { return Ok((io, None)) };
    let certificate = Certificate::new(&chain);
    let certificate = Arc::new(certificate.map_err(|error| io::Error::other(Error::from(error)))?);
    // Each is checked again once the connection is on record, since it may have changed during the handshake.
    let aborted = |reason| io::Error::new(io::ErrorKind::ConnectionAborted, reason);
    if let Some(revocations) = &verifier.revocations {
        io = revocations.connections.guard(io, Arc::clone(&certificate), side);
        if verifier.is_revoked(&certificate) {
            return Err(aborted(REVOKED));
        }
    }
    if let Some(trusted) = &verifier.trusted {
        io = trusted.connections.guard(io, Arc::clone(&certificate), side);
        if !trusted.still_accepts(verifier, &certificate, side) {
            return Err(aborted(DISTRUSTED));
        }
    }
    Ok((io, Some(certificate)))
}

/// Returns an error whose text completes "its certificate".
fn other(text: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(text))))
}

/// Converts an error so that rustls sends the matching alert.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors are rare, and are quoted")]
fn translate(error: webpki::Error) -> CertificateError {
    use webpki::Error;
    let indirect = |kind: &str, fix: &str| {
        other(format!(
            "is {kind}, which is accepted only if a CA in the CA file has signed it directly, without SHA-1 or name \
             constraints: reissue it {fix}"
        ))
    };
    match error {
        Error::CertExpired { .. } => CertificateError::Expired,
        Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        // A different CA with the same name shows up as a bad signature.
        Error::UnknownIssuer
        | Error::InvalidSignatureForPublicKey
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            CertificateError::UnknownIssuer
        }
        Error::RequiredEkuNotFoundContext(_) | Error::EmptyEkuExtension => {
            CertificateError::InvalidPurpose
        }
        Error::UnsupportedCertVersion => indirect("of X.509 version 1", "with a subjectAltName"),
        Error::CaUsedAsEndEntity => indirect("marked as a CA", "with CA:FALSE"),
        Error::UnsupportedSignatureAlgorithmContext(_) => {
            other("has an unsupported signature, such as SHA-1".to_owned())
        }
        error => other(format!("is not accepted: {error}")),
    }
}

/// The rustls verifier of a dialler.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// Without one, the connection is encrypted but not authenticated.
    pub(super) verifier: Option<Verifier>,
    /// Whether a `kv://node` certificate is accepted at any address.
    pub(super) accepts_any_node: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(verifier) = &self.verifier else { return Ok(ServerCertVerified::assertion()) };
        let certificate = verifier.verify((end_entity, intermediates), Side::Server)?;
        let is_node = self.accepts_any_node && matches!(certificate.holder, Some(Holder::Node(_)));
        let host = server_name.to_str();
        if !is_node && !certificate.fits(&host) {
            return Err(other(format!("is that of {certificate}, and not valid for {host}")).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// The rustls verifier of an acceptor.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    verifier: Verifier,
    is_mandatory: bool,
    subjects: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(super) fn new(verifier: Verifier, is_mandatory: bool) -> Self {
        let roots = verifier.roots.certificates.iter().filter_map(|der| parse(der).ok());
        let subjects = roots.map(|root| root.subject().as_raw().to_vec().into()).collect();
        Self { verifier, is_mandatory, subjects }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify((end_entity, intermediates), Side::Client)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the public key of an X.509 v1 certificate, which rustls cannot extract.
fn key_of_version_1(cert: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let parsed = parse(cert).ok().filter(|parsed| parsed.version().0 == 0)?;
    Some(parsed.public_key().raw.to_vec().into())
}

fn verify_tls12(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = provider().signature_verification_algorithms;
    let Some(key) = key_of_version_1(cert) else {
        return verify_tls12_signature(message, &relax(cert), dss, &supported);
    };
    let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(translate)?;
    let for_scheme = supported.mapping.iter().filter(|(scheme, _)| *scheme == dss.scheme);
    for_scheme
        .flat_map(|(_scheme, algorithms)| *algorithms)
        .any(|algorithm| key.verify_signature(*algorithm, message, dss.signature()).is_ok())
        .then(HandshakeSignatureValid::assertion)
        .ok_or(CertificateError::BadSignature.into())
}

fn verify_tls13(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = provider().signature_verification_algorithms;
    match key_of_version_1(cert) {
        Some(key) => verify_tls13_signature_with_raw_key(message, &key, dss, &supported),
        None => verify_tls13_signature(message, &relax(cert), dss, &supported),
    }
}

//! [`Roots`]: the CAs in a file, and the validation of a chain against them.

use std::{path::Path, time::Duration};

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, VerifiedPath};
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension};

use super::{
    Certificate, TlsError, Validity,
    extensions::{RelaxedChain, Usage, parse},
    files::unusable,
    provider,
};

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    Server,
    Client,
}

#[derive(Debug)]
pub(super) struct Roots {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// In the same order as `certificates`, like `validities`.
    anchors: Vec<TrustAnchor<'static>>,
    validities: Vec<Validity>,
}

impl Roots {
    pub(super) fn new(
        file: &Path,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsError> {
        let (mut anchors, mut validities) = (Vec::new(), Vec::new());
        for der in &certificates {
            let anchor = webpki::anchor_from_trusted_cert(der);
            let (Ok(anchor), Ok(parsed)) = (anchor, parse(der)) else {
                return Err(unusable(file, &"cannot parse the certificate"));
            };
            anchors.push(anchor.to_owned());
            validities.push(Validity::of(&parsed));
        }
        Ok(Self { certificates, anchors, validities })
    }

    /// Returns the validity of the CA that expires last.
    pub(super) fn last_to_expire(&self) -> Option<Validity> {
        self.validities.iter().copied().max_by_key(|it| it.not_after)
    }

    /// Validates a chain now, or at its expiry if that was at most `grace` ago. Returns the validities along the
    /// path, from the end entity to the CA.
    pub(super) fn verify(
        &self,
        certificate: &Certificate,
        side: Side,
        grace: Duration,
    ) -> Result<Vec<Validity>, Error> {
        let now = UnixTime::since_unix_epoch(kv_runtime::unix_time());
        let earliest = now.as_secs().saturating_sub(grace.as_secs());
        let mut at = now;
        loop {
            match self.verify_at(certificate, side, at) {
                Err(Error::CertExpired { not_after, .. })
                    if (earliest..at.as_secs()).contains(&not_after.as_secs()) =>
                {
                    at = not_after;
                }
                verified => return verified,
            }
        }
    }

    pub(super) fn verify_at(
        &self,
        certificate: &Certificate,
        side: Side,
        at: UnixTime,
    ) -> Result<Vec<Validity>, Error> {
        let chain = RelaxedChain::new(certificate.chain());
        let (leaf, intermediates) = chain.certificates.split_first().ok_or(Error::BadDer)?;
        let parsed = parse(leaf).map_err(|_malformed| Error::BadDer)?;
        if parsed.version().0 == 0 || parsed.is_ca() {
            return self.verify_directly(certificate, side, at);
        }
        let usage = match side {
            Side::Server => Usage::SERVER,
            Side::Client => Usage::CLIENT,
        };
        // webpki ignores the validity of the CA itself.
        let check_root = |path: &VerifiedPath<'_>| self.validity_of(path.anchor(), at).map(drop);
        let algorithms = provider().signature_verification_algorithms.all.iter();
        let algorithms: Vec<_> = algorithms.map(|it| chain.adapt(*it)).collect();
        let algorithms: Vec<_> = algorithms.iter().map(|it| it as _).collect();
        let leaf = EndEntityCert::try_from(leaf)?;
        let path = leaf.verify_for_usage(
            &algorithms,
            &self.anchors,
            intermediates,
            at,
            usage,
            None,
            Some(&check_root),
        )?;
        let mut validities = vec![Validity::of(&parsed)];
        for intermediate in path.intermediate_certificates() {
            let der = intermediate.der();
            validities.push(Validity::of(&parse(&der).map_err(|_malformed| Error::BadDer)?));
        }
        validities.push(self.validity_of(path.anchor(), at)?);
        Ok(validities)
    }

    /// Validates what Go and OpenSSL accept as an end entity but webpki does not: an X.509 v1 certificate, or one that
    /// is marked as a CA. To need no path building, it must be one of the roots or be signed by one without constraints.
    fn verify_directly(
        &self,
        certificate: &Certificate,
        side: Side,
        at: UnixTime,
    ) -> Result<Vec<Validity>, Error> {
        let der = certificate.chain().first().ok_or(Error::BadDer)?;
        let leaf = parse(der).map_err(|_malformed| Error::BadDer)?;
        let vouches = |root: &CertificateDer<'_>, anchor: &TrustAnchor<'_>| {
            root == der
                || parse(root).is_ok_and(|root| {
                    anchor.name_constraints.is_none()
                        && (root.is_ca() || root.version().0 == 0)
                        && root.subject().as_raw() == leaf.issuer().as_raw()
                        && is_signed_by(&leaf, &root)
                })
        };
        let mut roots = self.certificates.iter().zip(&self.anchors);
        let Some((_root, anchor)) = roots.find(|(root, anchor)| vouches(root, anchor)) else {
            return Err(if leaf.is_ca() {
                Error::CaUsedAsEndEntity
            } else {
                Error::UnsupportedCertVersion
            });
        };
        let is_understood = |extension: &ParsedExtension<'_>| {
            matches!(
                extension,
                ParsedExtension::BasicConstraints(_)
                    | ParsedExtension::CertificatePolicies(_)
                    | ParsedExtension::KeyUsage(_)
                    | ParsedExtension::ExtendedKeyUsage(_)
                    | ParsedExtension::SubjectAlternativeName(_)
            )
        };
        if leaf.extensions().iter().any(|it| it.critical && !is_understood(it.parsed_extension())) {
            return Err(Error::UnsupportedCriticalExtension);
        }
        if !certificate.permits(side) {
            return Err(Error::EmptyEkuExtension);
        }
        Ok(vec![check_time(Validity::of(&leaf), at)?, self.validity_of(anchor, at)?])
    }

    /// Returns the validity of a CA. The file may hold both an old and a renewed certificate for the same key.
    fn validity_of(&self, anchor: &TrustAnchor<'_>, at: UnixTime) -> Result<Validity, Error> {
        let same = self.anchors.iter().zip(&self.validities).filter(|(it, _)| *it == anchor);
        let best = same.max_by_key(|(_, it)| (it.not_before <= at.as_secs(), it.not_after));
        check_time(*best.ok_or(Error::UnknownIssuer)?.1, at)
    }
}

impl Certificate {
    pub(super) const fn permits(&self, side: Side) -> bool {
        match side {
            Side::Server => self.is_for_servers,
            Side::Client => self.is_for_clients,
        }
    }
}

pub(super) const fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

fn is_signed_by(leaf: &X509Certificate<'_>, root: &X509Certificate<'_>) -> bool {
    let (key, signature) = (&root.public_key().subject_public_key.data, &leaf.signature_value.data);
    let signed = leaf.tbs_certificate.as_ref();
    let algorithms = provider().signature_verification_algorithms.all;
    algorithms.iter().any(|it| it.verify_signature(key, signed, signature).is_ok())
}

pub(super) fn check_time(validity: Validity, time: UnixTime) -> Result<Validity, Error> {
    if time.as_secs() < validity.not_before {
        return Err(Error::CertNotValidYet { time, not_before: unix_time(validity.not_before) });
    }
    if time.as_secs() > validity.not_after {
        return Err(Error::CertExpired { time, not_after: unix_time(validity.not_after) });
    }
    Ok(validity)
}

//! Extensions that Go accepts but webpki does not: `anyExtendedKeyUsage`, and a critical `certificatePolicies`.
//!
//! No particular policy is required, so every policy is acceptable (RFC 5280, section 6.1). webpki cannot be told so. It
//! therefore validates copies in which that extension is not critical, while signatures are checked against the originals.

use rustls::{
    CertificateError,
    pki_types::{
        AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    },
};
use webpki::{Error, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter};
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension};

/// The OID 2.5.29.32, followed by the boolean `critical`.
const CRITICAL_POLICIES: &[u8] = &[6, 3, 0x55, 0x1d, 0x20, 1, 1, 0xff];
/// The OID 2.5.29.37.0.
const ANY_USAGE: KeyPurposeId<'static> = KeyPurposeId::new(&[0x55, 0x1d, 0x25, 0]);

/// An extended key usage that each certificate of a chain must permit.
pub(super) struct Usage(KeyPurposeId<'static>);

impl Usage {
    pub(super) const SERVER: Self = Self(KeyPurposeId::new(&[0x2b, 6, 1, 5, 5, 7, 3, 1]));
    pub(super) const CLIENT: Self = Self(KeyPurposeId::new(&[0x2b, 6, 1, 5, 5, 7, 3, 2]));
}

impl ExtendedKeyUsageValidator for Usage {
    fn validate(&self, listed: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        let listed = listed.collect::<Result<Vec<_>, _>>()?;
        let permits = listed.is_empty() || listed.contains(&self.0) || listed.contains(&ANY_USAGE);
        // The more specific error has no public constructor.
        permits.then_some(()).ok_or(Error::EmptyEkuExtension)
    }
}

/// Returns `der`, or a copy in which its policies are no longer critical.
pub(super) fn relax(der: &[u8]) -> CertificateDer<'_> {
    let copy = || {
        let parsed = parse(der).ok()?;
        let policies = parsed.extensions().iter().find(|it| {
            it.critical && matches!(it.parsed_extension(), ParsedExtension::CertificatePolicies(_))
        })?;
        // The flag precedes the tag and the length of the value.
        let head = match policies.value.len() {
            ..0x80 => 2,
            0x80..0x100 => 3,
            _ => 4,
        };
        let end = policies.value.as_ptr().addr().checked_sub(der.as_ptr().addr() + head)?;
        let mut copy = der.to_vec();
        *copy.get_mut(..end).filter(|it| it.ends_with(CRITICAL_POLICIES))?.last_mut()? = 0;
        Some(copy)
    };
    copy().map_or_else(|| der.into(), CertificateDer::from)
}

/// A chain after [`relax`].
#[derive(Debug)]
pub(super) struct RelaxedChain<'a> {
    pub(super) certificates: Vec<CertificateDer<'a>>,
    /// The signed part of each copy, and that of its original.
    changed: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<'a> RelaxedChain<'a> {
    pub(super) fn new(originals: &'a [CertificateDer<'a>]) -> Self {
        let certificates: Vec<_> = originals.iter().map(|der| relax(der)).collect();
        let signed = |der: &[u8]| Some(parse(der).ok()?.tbs_certificate.as_ref().to_vec());
        let pairs = certificates.iter().zip(originals).filter(|(copy, original)| copy != original);
        let changed = pairs.filter_map(|(copy, original)| signed(copy).zip(signed(original)));
        Self { changed: changed.collect(), certificates }
    }

    /// Makes `algorithm` verify the original whenever it is given one of the copies.
    pub(super) fn adapt(
        &'a self,
        algorithm: &'static dyn SignatureVerificationAlgorithm,
    ) -> Adapted<'a> {
        Adapted { chain: self, algorithm }
    }
}

#[derive(Debug)]
pub(super) struct Adapted<'a> {
    chain: &'a RelaxedChain<'a>,
    algorithm: &'static dyn SignatureVerificationAlgorithm,
}

impl SignatureVerificationAlgorithm for Adapted<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let changed = self.chain.changed.iter().find(|(copy, _original)| copy == message);
        let message = changed.map_or(message, |(_copy, original)| original);
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

pub(super) fn parse<'a>(der: &'a [u8]) -> Result<X509Certificate<'a>, CertificateError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], parsed)) => Ok(parsed),
        Ok(_) | Err(_) => Err(CertificateError::BadEncoding),
    }
}

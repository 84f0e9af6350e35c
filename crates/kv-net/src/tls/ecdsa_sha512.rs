//! Certificate signatures with ECDSA and SHA-512, a combination that `ring` lacks.

use p384::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{SHA512, digest};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

pub(super) const ALGORITHMS: [&dyn SignatureVerificationAlgorithm; 2] =
    [&Curve::P256, &Curve::P384];

#[derive(Debug)]
enum Curve {
    P256,
    P384,
}

impl SignatureVerificationAlgorithm for Curve {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = digest(&SHA512, message);
        let verify = || match self {
            Self::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash.as_ref(), &p256::ecdsa::Signature::from_der(signature)?),
            Self::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash.as_ref(), &p384::ecdsa::Signature::from_der(signature)?),
        };
        verify().map_err(|_opaque| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P256 => alg_id::ECDSA_P256,
            Self::P384 => alg_id::ECDSA_P384,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }
}

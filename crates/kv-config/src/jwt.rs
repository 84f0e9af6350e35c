//! [`JwtConfig`]: the signing method and keys for JSON Web Tokens.

use std::{collections::BTreeMap, fmt, fs, time::Duration};

use aws_lc_rs::{
    digest,
    error::KeyRejected,
    signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair},
};
use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, crypto};

/// etcd's default.
const TTL: Duration = Duration::from_secs(5 * 60);
const OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
const METHODS: &str =
    "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 or HS512";

/// The signing method, keys and lifetime of JSON Web Tokens.
pub struct JwtConfig {
    /// The options that it was loaded from.
    pub(super) text: String,
    /// A hash of the key files, since keys cannot be compared.
    fingerprint: Vec<u8>,
    /// The signing method.
    pub algorithm: Algorithm,
    /// `None` on a node that only verifies tokens.
    pub signing_key: Option<EncodingKey>,
    /// The public key, or the shared secret.
    pub verifying_key: DecodingKey,
    /// The lifetime of a token.
    pub ttl: Duration,
}

impl fmt::Debug for JwtConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JwtConfig").field("text", &self.text).finish_non_exhaustive()
    }
}

impl PartialEq for JwtConfig {
    fn eq(&self, other: &Self) -> bool {
        (&self.text, &self.fingerprint) == (&other.text, &other.fingerprint)
    }
}

impl Eq for JwtConfig {}

impl JwtConfig {
    /// Reads the keys that `options` name, and checks that they fit the method and each other.
    pub(super) fn load(text: &str, options: &BTreeMap<&str, &str>) -> Result<Self, String> {
        for name in options.keys().filter(|name| !OPTIONS.contains(name)) {
            tracing::warn!(target: "kv_node::config::jwt", "ignoring the unknown JWT option `{name}`");
        }
        let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let method = option("sign-method").unwrap_or_default();
        let algorithm: Algorithm = method
            .parse()
            .map_err(|_unknown| format!("unsupported sign-method `{method}`: use {METHODS}"))?;
        let ttl = option("ttl").map_or(Ok(TTL), kv_types::units::go_duration);
        let ttl = ttl.map_err(|error| format!("invalid ttl: {error}"))?;
        let read = |name| {
            let read = |path| {
                fs::read(path).map_err(|error| format!("cannot read {name} {path}: {error}"))
            };
            option(name).map(read).transpose()
        };
        let unusable = |name, reason: String| {
            format!("cannot use {name} {} for {method}: {reason}", option(name).unwrap_or_default())
        };
        let (private, public) = (read("priv-key")?, read("pub-key")?);
        let pair = private.as_ref().map(|file| key_pair(algorithm, file)).transpose();
        let pair = pair.map_err(|reason| unusable("priv-key", reason))?;
        let given = public.as_ref().and_then(|file| public_key(algorithm, file)).transpose();
        let given = given.map_err(|error| unusable("pub-key", error.to_string()))?;
        let (signing_key, derived) = pair.unzip();
        let verifying_key = given.or(derived).ok_or_else(|| {
            format!(
                "{method} needs priv-key=FILE, or pub-key=FILE to verify public-key signatures only"
            )
        })?;
        if let Some(key) = &signing_key {
            let signed = crypto::sign(b"probe", key, algorithm);
            let signed = signed.map_err(|error| unusable("priv-key", error.to_string()))?;
            if !crypto::verify(&signed, b"probe", &verifying_key, algorithm).unwrap_or(false) {
                return Err("pub-key and priv-key do not match".to_owned());
            }
        }
        let files = [private.unwrap_or_default(), public.unwrap_or_default()].concat();
        let fingerprint = digest::digest(&digest::SHA256, &files).as_ref().to_vec();
        Ok(Self { text: text.to_owned(), fingerprint, algorithm, signing_key, verifying_key, ttl })
    }
}

/// Parses a public key or certificate. Returns `None` for the methods that use a shared secret.
fn public_key(
    algorithm: Algorithm,
    pem: &[u8],
) -> Option<jsonwebtoken::errors::Result<DecodingKey>> {
    match algorithm.family() {
        AlgorithmFamily::Hmac => None,
        AlgorithmFamily::Rsa => Some(DecodingKey::from_rsa_pem(pem)),
        AlgorithmFamily::Ec => Some(DecodingKey::from_ec_pem(pem)),
        AlgorithmFamily::Ed => Some(DecodingKey::from_ed_pem(pem)),
    }
}

/// Parses a private key, and derives its public key. `jsonwebtoken` can neither do that nor read SEC 1 keys.
fn key_pair(algorithm: Algorithm, file: &[u8]) -> Result<(EncodingKey, DecodingKey), String> {
    let der = || private_key_der(file).ok_or("expected an unencrypted private key in PEM format");
    let rejected = |error: KeyRejected| format!("wrong type or size of key ({error})");
    let ec = |method| {
        let pair = EcdsaKeyPair::from_private_key_der(method, &der()?).map_err(rejected)?;
        let pkcs8 = pair.to_pkcs8v1().map_err(|error| error.to_string())?;
        let public = DecodingKey::from_ec_der(pair.public_key().as_ref());
        Ok((EncodingKey::from_ec_der(pkcs8.as_ref()), public))
    };
    match algorithm.family() {
        AlgorithmFamily::Hmac => {
            let keys = EncodingKey::from_secret(file)
                .and_then(|key| Ok((key, DecodingKey::from_secret(file)?)));
            keys.map_err(|_empty| "the file is empty".to_owned())
        }
        AlgorithmFamily::Rsa => {
            let der = der()?;
            let pair =
                RsaKeyPair::from_der(&der).or_else(|_not_pkcs1| RsaKeyPair::from_pkcs8(&der));
            let pair = pair.map_err(|_rejected| "expected an RSA key of 2048 to 8192 bits")?;
            let key = EncodingKey::from_rsa_pem(file).map_err(|error| error.to_string())?;
            Ok((key, DecodingKey::from_rsa_der(pair.public_key().as_ref())))
        }
        AlgorithmFamily::Ec if algorithm == Algorithm::ES256 => {
            ec(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)
        }
        AlgorithmFamily::Ec => ec(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        AlgorithmFamily::Ed => {
            let der = der()?;
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).map_err(rejected)?;
            Ok((
                EncodingKey::from_ed_der(&der),
                DecodingKey::from_ed_der(pair.public_key().as_ref()),
            ))
        }
    }
}

/// Decodes the first private key in a PEM file.
fn private_key_der(pem: &[u8]) -> Option<Vec<u8>> {
    let (_before, rest) = std::str::from_utf8(pem).ok()?.split_once("PRIVATE KEY-----")?;
    let (body, _after) = rest.split_once("-----END")?;
    BASE64.decode(body.split_whitespace().collect::<String>()).ok()
}

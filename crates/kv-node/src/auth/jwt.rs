//! JSON Web Tokens with etcd's claims.

use std::time::Duration;

use jsonwebtoken::{Header, Validation, errors::ErrorKind};
use kv_config::auth::JwtConfig;
use kv_types::LoginRefusal;
use serde::Deserialize;
use serde_json::json;

use crate::auth::refusal;

/// The claims of a valid token.
#[derive(PartialEq, Debug, Deserialize)]
pub(super) struct Claims {
    /// The user who logged in.
    pub(super) username: String,
    /// Some issuers write every number with a fraction or an exponent.
    revision: f64,
    /// etcd refuses a token in which this is not a number, and the library ignores it.
    #[serde(default, rename = "iat")]
    _issued_at: f64,
}

impl Claims {
    /// Returns the auth revision at which the token was issued.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    pub(super) const fn revision(&self) -> u64 {
        self.revision as u64
    }
}

/// Issues a token at time `now`.
///
/// # Errors
/// Fails without a usable private key.
pub(super) fn sign(
    config: &JwtConfig,
    user: &str,
    revision: u64,
    now: Duration,
) -> Result<String, LoginRefusal> {
    let key = config.signing_key.as_ref().ok_or(LoginRefusal::VerifyOnly)?;
    let exp = now.saturating_add(config.ttl).as_secs();
    let claims = json!({ "username": user, "revision": revision, "exp": exp });
    jsonwebtoken::encode(&Header::new(config.algorithm), &claims, key)
        .map_err(|_failed| "cannot sign a token".into())
}

/// Verifies a token. It must use the configured method, whatever its header says, and must have an expiry.
///
/// # Errors
/// Returns the reason for refusing it.
pub(super) fn verify(config: &JwtConfig, token: &str) -> Result<Claims, &'static str> {
    let mut validation = Validation::new(config.algorithm);
    validation.set_required_spec_claims(&["exp"]);
    (validation.leeway, validation.validate_nbf, validation.validate_aud) = (0, true, false);
    match jsonwebtoken::decode::<Claims>(token, &config.verifying_key, &validation) {
        Ok(token) => Ok(token.claims),
        Err(error) if *error.kind() == ErrorKind::ImmatureSignature => {
            Err("the JWT is not valid yet: check its claim nbf, and the clocks")
        }
        Err(error) if *error.kind() == ErrorKind::ExpiredSignature => Err(refusal::EXPIRED),
        Err(_) => Err(
            "the JWT is invalid: check its method and key, and the claims username, revision and exp; \
             exp, nbf and iat must be numbers",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use jsonwebtoken::{Algorithm, EncodingKey};
    use kv_config::auth::TokenKind;

    use super::*;

    /// Throwaway keys, generated with OpenSSL.
    const KEYS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/jwt");

    fn load(options: &str) -> Result<Arc<JwtConfig>, String> {
        let kind = format!("jwt,{}", options.replace("-key=", &format!("-key={KEYS}/"))).parse()?;
        let TokenKind::Jwt(config) = kind else { panic!("{kind}") };
        Ok(config)
    }

    #[test]
    fn each_kind_of_key_signs_and_verifies() {
        for (method, private, public) in [
            ("RS256", "rsa.key", "rsa.crt"),
            ("PS512", "rsa.key", "rsa.pub"),
            ("ES256", "p256.key", "p256.pub"),
            ("ES384", "p384.key", "p384.pub"),
            ("EdDSA", "ed25519.key", "ed25519.pub"),
        ] {
            let load = |keys| load(&format!("sign-method={method},{keys}")).unwrap();
            let signer = load(format!("priv-key={private}"));
            let verifier = load(format!("pub-key={public}"));
            let both = load(format!("priv-key={private},pub-key={public}"));
            let token = sign(&signer, "ci", 7, kv_runtime::unix_time()).unwrap();
            for config in [&signer, &verifier, &both] {
                let claims = verify(config, &token).unwrap();
                assert_eq!((&*claims.username, claims.revision()), ("ci", 7), "{method}");
            }
            assert_eq!(
                sign(&verifier, "ci", 7, kv_runtime::unix_time()),
                Err(LoginRefusal::VerifyOnly)
            );
        }
    }

    #[test]
    fn rejects_expired_incomplete_and_foreign_tokens() {
        let config = load("sign-method=RS256,priv-key=rsa.key,ttl=1m").unwrap();
        let old =
            sign(&config, "ci", 1, kv_runtime::unix_time() - Duration::from_secs(62)).unwrap();
        assert_eq!(verify(&config, &old), Err(refusal::EXPIRED));

        let (key, exp) =
            (config.signing_key.as_ref().unwrap(), kv_runtime::unix_time().as_secs() + 600);
        let is_valid = |algorithm, key, claims: &serde_json::Value| {
            verify(&config, &jsonwebtoken::encode(&Header::new(algorithm), claims, key).unwrap())
                .is_ok()
        };
        let claims = json!({ "username": "ci", "revision": 1.0, "exp": exp, "aud": "etcd" });
        assert!(is_valid(Algorithm::RS256, key, &claims));
        assert!(!is_valid(Algorithm::RS384, key, &claims), "another method");
        let public =
            EncodingKey::from_secret(&fs::read(format!("{KEYS}/rsa.pub")).unwrap()).unwrap();
        assert!(!is_valid(Algorithm::HS256, &public, &claims), "the public key as a secret");
        for claim in ["username", "revision", "exp"] {
            let mut claims = claims.clone();
            claims.as_object_mut().unwrap().remove(claim);
            assert!(!is_valid(Algorithm::RS256, key, &claims), "without {claim}");
        }
    }

    #[test]
    fn time_claims_must_be_numbers() {
        let config = load("sign-method=ES256,priv-key=p256.key").unwrap();
        let (past, future) =
            (kv_runtime::unix_time().as_secs() - 600, kv_runtime::unix_time().as_secs() + 600);
        let is_valid = |claim: &str, value: serde_json::Value| {
            let mut claims = json!({ "username": "ci", "revision": 1, "exp": future });
            claims[claim] = value;
            let key = config.signing_key.as_ref().unwrap();
            let token = jsonwebtoken::encode(&Header::new(config.algorithm), &claims, key);
            verify(&config, &token.unwrap()).is_ok()
        };
        for (claim, valid) in [("nbf", past), ("iat", past), ("exp", future)] {
            assert!(is_valid(claim, json!(valid)) && is_valid(claim, json!(valid as f64 + 0.5)));
            let texts = [json!(past.to_string()), json!(future.to_string())];
            let others = [json!(null), json!(true), json!([valid]), json!({ "at": valid })];
            for value in texts.into_iter().chain(others) {
                assert!(!is_valid(claim, value.clone()), "{claim}: {value}");
            }
        }
        assert!(!is_valid("nbf", json!(future)));
        assert!(!is_valid("nbf", json!(1e30)), "too large for the library");
    }

    #[test]
    fn unusable_options_are_refused() {
        for (options, error) in [
            ("priv-key=rsa.key", "unsupported sign-method ``"),
            ("sign-method=none,priv-key=rsa.key", "unsupported sign-method `none`"),
            ("sign-method=ES512,priv-key=p256.key", "unsupported sign-method `ES512`"),
            ("sign-method=RS256", "needs priv-key"),
            ("sign-method=HS256,pub-key=rsa.pub", "needs priv-key"),
            ("sign-method=RS256,priv-key=missing", "cannot read priv-key"),
            ("sign-method=RS256,priv-key=p256.key", "cannot use priv-key"),
            ("sign-method=RS256,pub-key=p256.pub", "cannot use pub-key"),
            ("sign-method=ES384,priv-key=p256.key", "cannot use priv-key"),
            ("sign-method=ES256,priv-key=p256.key,pub-key=p384.pub", "do not match"),
            ("sign-method=RS256,priv-key=rsa.key,ttl=soon", "invalid ttl"),
            ("sign-method=RS256,sign-method=RS256", "given twice"),
            ("RS256", "expected NAME=VALUE"),
        ] {
            let found = load(options).unwrap_err();
            assert!(found.contains(error), "{options}: {found}");
        }
    }
}

//! Hashes of passwords and keys.
//!
//! ```text
//! $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH     a password: takes 19 MiB and two passes, so that guessing is slow
//! $sha256$HASH                                 a random key, which nobody can guess
//! $2a$COST$…                                   a password that etcd can verify too: bcrypt
//! ```
//!
//! SALT and HASH are in base64 without padding, as in the PHC string format.

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::{digest, hmac};
use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD as BASE64};
use kv_types::{BCRYPT_COST_MAX, Redacted, bcrypt_cost};

const PASSWORD: &str = "$argon2id$v=19$m=19456,t=2,p=1$";
const KEY: &str = "$sha256$";

/// Returns random bytes from the operating system, or from the seed of a simulation.
#[expect(clippy::disallowed_methods, reason = "secrets need a secure generator")]
pub(super) fn random<const BYTES: usize>() -> [u8; BYTES] {
    if kv_runtime::is_simulated() {
        return std::array::from_fn(|_| kv_runtime::entropy().to_le_bytes()[0]);
    }
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system gives random bytes");
    bytes
}

/// Returns a random key for signing tokens.
pub(super) fn new_token_key() -> Redacted<Vec<u8>> {
    Redacted::new(random::<32>().to_vec())
}

/// Hashes a password with a new salt. This takes about 20 ms of CPU time.
pub(super) fn hash_password(password: &str) -> String {
    let salt: [u8; 16] = random();
    let hash = argon2id(password, &salt);
    format!("{PASSWORD}{}${}", BASE64.encode(salt), BASE64.encode(hash))
}

/// Hashes a password as etcd does. Returns `None` if it is longer than 72 bytes, since bcrypt would ignore the rest.
pub(super) fn hash_with_bcrypt(password: &str, cost: u32) -> Option<String> {
    let hash = (password.len() <= 72).then(|| bcrypt::hash_with_salt(password, cost, random()))?;
    Some(hash.ok()?.format_for_version(bcrypt::Version::TwoA))
}

/// Returns a bcrypt hash that no password matches, so that checking an unknown user takes as long as a known one.
pub(super) fn decoy(cost: u32) -> String {
    format!("$2a${cost:02}${}", ".".repeat(53))
}

/// Hashes a random key.
pub(super) fn hash_key(key: &str) -> String {
    format!("{KEY}{}", BASE64.encode(digest::digest(&digest::SHA256, key.as_bytes())))
}

/// Returns whether `stored` is the hash of a random key, which is cheap to verify.
pub(super) fn is_key_hash(stored: &str) -> bool {
    stored.starts_with(KEY)
}

fn argon2id(password: &str, salt: &[u8]) -> [u8; 32] {
    let params = Params::new(19_456, 2, 1, Some(32)).expect("these are within its limits");
    let mut hash = [0; 32];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(password.as_bytes(), salt, &mut hash)
        .expect("the salt is long enough, and so is the output");
    hash
}

/// Returns whether `stored` is the hash of `given`. A missing hash takes as long to check as a password.
pub(super) fn verify(stored: &str, given: &str) -> bool {
    // Release 0.3.0 stored the hash of the empty password when a client sent `hashedPassword`.
    if given.is_empty() {
        return false;
    }
    if bcrypt_cost(stored).is_some_and(|cost| cost <= BCRYPT_COST_MAX) {
        return bcrypt::verify(given, stored).unwrap_or(false);
    }
    // Compares in constant time.
    let is_same = |hash: &str, found: &[u8]| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
        let hash = BASE64.decode(hash).unwrap_or_default();
        hmac::verify(&key, found, hmac::sign(&key, &hash).as_ref()).is_ok()
    };
    if let Some(hash) = stored.strip_prefix(KEY) {
        return is_same(hash, digest::digest(&digest::SHA256, given.as_bytes()).as_ref());
    }
    let parts = stored.strip_prefix(PASSWORD).and_then(|rest| rest.split_once('$'));
    let salt = parts.and_then(|(salt, _hash)| BASE64.decode(salt).ok());
    let salt = salt.filter(|salt| salt.len() >= argon2::MIN_SALT_LEN);
    let found = argon2id(given, salt.as_deref().unwrap_or(&[0; 16]));
    salt.is_some() && parts.is_some_and(|(_salt, hash)| is_same(hash, &found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_verifies_only_its_secret() {
        for stored in
            [hash_password("hunter2"), hash_with_bcrypt("hunter2", 4).unwrap(), hash_key("hunter2")]
        {
            assert!(!stored.contains("hunter2"), "{stored}");
            assert!(verify(&stored, "hunter2"), "{stored}");
            for other in ["", "hunter", "hunter22"] {
                assert!(!verify(&stored, other), "{stored}: {other}");
            }
        }
        assert_ne!(hash_password("a"), hash_password("a"), "each has its own salt");
        for nothing in ["", PASSWORD, "$argon2id$v=19$m=19456,t=2,p=1$$", "$sha256$", "hunter2"] {
            assert!(!verify(nothing, "hunter2") && !verify(nothing, ""), "{nothing:?}");
        }
    }

    #[test]
    fn bcrypt_never_truncates_a_new_password() {
        assert!(hash_with_bcrypt(&"a".repeat(72), 4).unwrap().starts_with("$2a$04$"));
        assert_eq!(hash_with_bcrypt(&"a".repeat(73), 4), None);
        assert_eq!(bcrypt::verify("a", &decoy(4)).ok(), Some(false), "the decoy is well-formed");
    }

    #[test]
    fn the_empty_password_never_matches() {
        assert!(!verify(&hash_password(""), ""));
    }

    /// Computed with the reference implementation: `echo -n password | argon2 somesaltsomesalt -id -k 19456 -t 2 -p 1`.
    #[test]
    fn matches_reference_argon2() {
        let stored = "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$K13EBUiG7JV+9ZxztmHFTdb7J0WQsnj2V8bZaqyPptE";
        assert!(verify(stored, "password"));
    }
}

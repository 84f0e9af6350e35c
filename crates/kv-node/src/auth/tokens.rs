//! Bearer tokens, which a login returns and every node accepts.
//!
//! ```text
//! "kvt_" | base64url( user u32 | generation u32 | expiry in seconds since 1970 u64 | [nonce u64] | HMAC-SHA256 of these )
//! ```
//!
//! The HMAC key is part of the replicated state, so nodes need not share sessions. A token is valid until it has been
//! unused for its TTL, its user is signed out, or the key is rotated.
//!
//! The nonce tells apart the logins of one second. A token is extended, and replaced only if it is too old to have a nonce.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use kv_state::access::UserId;
use kv_types::TokenId;

/// The tolerated clock skew between nodes.
pub(super) const SKEW: Duration = Duration::from_secs(60);

/// The start of every token.
pub(super) const PREFIX: &str = "kvt_";
const TAG_BYTES: usize = 32;

/// The claims of a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Token {
    /// The user who logged in.
    pub(super) user: UserId,
    /// Changes when the user is signed out.
    pub(super) generation: u32,
    /// The expiry unless it is extended, as time since the Unix epoch.
    pub(super) expires: Duration,
    /// Identifies the login.
    pub(super) nonce: Option<u64>,
}

impl Token {
    /// Returns the name under which its extensions are stored.
    pub(super) const fn id(&self) -> TokenId {
        TokenId { user: self.user, expires: self.expires.as_secs() }
    }

    /// Returns the text of the token, signed with `key`.
    pub(super) fn write(&self, key: &[u8]) -> String {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&self.user.to_le_bytes());
        bytes.extend_from_slice(&self.generation.to_le_bytes());
        bytes.extend_from_slice(&self.expires.as_secs().to_le_bytes());
        bytes.extend(self.nonce.iter().flat_map(|nonce| nonce.to_le_bytes()));
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &bytes);
        bytes.extend_from_slice(tag.as_ref());
        format!("{PREFIX}{}", BASE64.encode(bytes))
    }

    /// Parses a token, and verifies its signature.
    ///
    /// # Errors
    /// Returns the reason for refusing it.
    pub(super) fn read(text: &str, key: &[u8]) -> Result<Self, &'static str> {
        const FORGED: &str =
            "the token is invalid: it is from another cluster, or the signing key was rotated";
        let bytes = text.strip_prefix(PREFIX).and_then(|text| BASE64.decode(text).ok());
        let bytes = bytes.filter(|_| !key.is_empty()).ok_or(FORGED)?;
        let (content, tag) = bytes.split_last_chunk::<TAG_BYTES>().ok_or(FORGED)?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), content, tag)
            .map_err(|_forged| FORGED)?;
        let (user, rest) = content.split_first_chunk().ok_or(FORGED)?;
        let (generation, rest) = rest.split_first_chunk().ok_or(FORGED)?;
        let (expires, rest) = rest.split_first_chunk().ok_or(FORGED)?;
        let expires = Duration::from_secs(u64::from_le_bytes(*expires));
        let nonce = rest.first_chunk().copied().map(u64::from_le_bytes);
        let (user, generation) = (u32::from_le_bytes(*user), u32::from_le_bytes(*generation));
        Ok(Self { user, generation, expires, nonce })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_forged_tokens() {
        let (key, hour) = ([7; 32], Duration::from_secs(3_600));
        let token = Token { user: 3, generation: 5, expires: hour, nonce: Some(9) };
        let older = Token { nonce: None, ..token };
        assert_eq!(Token::read(&older.write(&key), &key), Ok(older));
        let text = token.write(&key);
        assert_eq!(Token::read(&text, &key), Ok(token));
        for forged in [
            Token::read(&text, &[8; 32]),
            Token::read(&text, &[]),
            Token::read(&text[..text.len() - 2], &key),
            Token::read(&text.replacen("kvt_Aw", "kvt_BA", 1), &key),
            Token::read("", &key),
            Token::read("kvt_", &key),
        ] {
            assert!(forged.is_err(), "{forged:?}");
        }
        assert!(text.starts_with("kvt_Aw"), "the test changes the user: {text}");
    }
}

//! [`Extensions`]: the new expiry of each token that is in use.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::TokenId;
use lsm_table::coding::DecodeError;

use super::{ACCESS_PREFIX, TOKEN, decode, encode};
use crate::model::partitions::MetaRow;

/// The maximum number of extended tokens. Beyond it, those that expire first are dropped, and their clients log in again.
pub const EXTENSIONS_MAX: usize = 100_000;

/// Expiries in milliseconds since the Unix epoch. An entry is not a credential, so it may outlive its user or key.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Extensions {
    by_token: BTreeMap<TokenId, u64>,
    by_expiry: BTreeSet<(u64, TokenId)>,
}

impl Extensions {
    pub(super) fn expiry_ms(&self, token: TokenId) -> Option<u64> {
        self.by_token.get(&token).copied()
    }

    /// Extends tokens and discards the expired ones. Returns the rows to write.
    pub(super) fn extend(&mut self, now_ms: u64, tokens: &[(TokenId, u64)]) -> Vec<MetaRow> {
        let mut changed = BTreeSet::new();
        for &(token, expiry_ms) in tokens {
            if self.expiry_ms(token) < Some(expiry_ms) {
                self.insert(token, expiry_ms);
                changed.insert(token);
            }
        }
        while let Some(&(expiry_ms, token)) = self.by_expiry.first()
            && (expiry_ms < now_ms || self.by_token.len() > EXTENSIONS_MAX)
        {
            self.by_expiry.pop_first();
            self.by_token.remove(&token);
            changed.insert(token);
        }
        let row = |token: TokenId| {
            let key = [&[ACCESS_PREFIX, TOKEN][..], &encode(&token)].concat();
            (key, self.by_token.get(&token).map(encode))
        };
        changed.into_iter().map(row).collect()
    }

    fn insert(&mut self, token: TokenId, expiry_ms: u64) {
        if let Some(previous) = self.by_token.insert(token, expiry_ms) {
            self.by_expiry.remove(&(previous, token));
        }
        self.by_expiry.insert((expiry_ms, token));
    }

    /// Loads a stored row. Returns `false` if it is not an extension.
    pub(crate) fn load_row(&mut self, key: &[u8], row: &[u8]) -> Result<bool, DecodeError> {
        let [ACCESS_PREFIX, TOKEN, token @ ..] = key else { return Ok(false) };
        self.insert(decode(token)?, decode(row)?);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn token(expires: u64) -> TokenId {
        TokenId { user: 1, expires }
    }

    #[test]
    fn extensions_only_grow_and_expire() {
        let mut extensions = Extensions::default();
        extensions.extend(0, &[(token(1), 10), (token(2), 20)]);
        assert_eq!(extensions.extend(10, &[(token(2), 15)]), [], "a late proposal changes nothing");
        let rows = extensions.extend(11, &[(token(2), 30)]);
        assert_eq!([1, 2].map(|it| extensions.expiry_ms(token(it))), [None, Some(30)]);
        let [(_expired, None), (key, Some(row))] = &rows[..] else { panic!("{rows:?}") };
        let mut loaded = Extensions::default();
        assert!(loaded.load_row(key, row).unwrap());
        assert_eq!(loaded, extensions);
    }

    #[test]
    fn the_number_of_extensions_is_bounded() {
        let mut extensions = Extensions::default();
        let tokens: Vec<_> = (0..=EXTENSIONS_MAX as u64).map(|it| (token(it), it)).collect();
        extensions.extend(0, &tokens);
        assert_eq!(extensions.by_token.len(), EXTENSIONS_MAX);
        assert_eq!([0, 1].map(|it| extensions.expiry_ms(token(it))), [None, Some(1)]);
    }
}

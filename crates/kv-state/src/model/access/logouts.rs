//! The logins that their users have ended by logging out.

use std::collections::BTreeMap;

use kv_types::{AccessChange, TokenId};

use super::{ACCESS_PREFIX, Access, ENDED, ENDED_NONCE, Rejection, Rules, UserId, encode};
use crate::{level::Level, model::partitions::MetaRow};

/// The time for which a node may still accept a token after its extension has ended, and the skew between nodes.
const GRACE_MS: u64 = 120_000;

/// What a logout has ended.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize,
)]
pub(crate) enum Ended {
    /// All tokens of the user that were issued with this expiry.
    Expiry(u64),
    /// One of those tokens, by its expiry and its nonce.
    Nonce(u64, u64),
}

/// Beyond this number of ended logins, their user is signed out everywhere, which needs no record of each.
const fn ended_of_user_max(level: Level) -> usize {
    if level.get() < Level::SEVEN.get() { 100 } else { 10_000 }
}

impl Access {
    /// Returns whether a token was ended before its expiry.
    #[inline]
    pub fn has_ended(&self, token: TokenId) -> bool {
        self.ended.contains_key(&(token.user, Ended::Expiry(token.expires)))
    }

    /// Like [`has_ended`](Self::has_ended), for a token that may have a nonce.
    #[inline]
    pub fn has_login_ended(&self, token: TokenId, nonce: Option<u64>) -> bool {
        self.has_ended(token)
            || nonce.is_some_and(|it| {
                self.ended.contains_key(&(token.user, Ended::Nonce(token.expires, it)))
            })
    }

    /// Returns whether one more logout at `now_ms` would sign the user out everywhere.
    pub fn is_last_logout(&self, user: UserId, now_ms: u64, level: Level) -> bool {
        self.count_ended(user, now_ms) >= ended_of_user_max(level)
    }

    fn count_ended(&self, user: UserId, now_ms: u64) -> usize {
        let own =
            self.ended.range((user, Ended::Expiry(0))..=(user, Ended::Nonce(u64::MAX, u64::MAX)));
        own.filter(|(_, until_ms)| **until_ms >= now_ms).count()
    }

    /// Keeps the logouts of `user` that are about to be forgotten, but whose tokens have been extended since. The logins of one
    /// second share their extensions, so an ended one stays alive while another is in use. Returns the changed rows.
    pub(crate) fn prolong_logouts(
        &mut self,
        user: UserId,
        now_ms: u64,
        extended_until_ms: impl Fn(TokenId) -> Option<u64>,
    ) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        let own = (user, Ended::Nonce(0, 0))..=(user, Ended::Nonce(u64::MAX, u64::MAX));
        let due = self.ended.range_mut(own).filter(|(_, until_ms)| **until_ms < now_ms);
        due.filter_map(|(login, until_ms)| {
            let (Ended::Expiry(expires) | Ended::Nonce(expires, _)) = login.1;
            let extended_ms =
                extended_until_ms(TokenId { user, expires })?.saturating_add(GRACE_MS);
            *until_ms = Some(extended_ms).filter(|it| *it >= now_ms)?;
            Some((row_key(*login), Some(encode(until_ms))))
        })
        .collect()
    }

    /// Ends a login that expires by `until_ms` anyway, and forgets those that had expired at `now_ms`.
    pub(crate) fn end_login(
        &mut self,
        login: (UserId, Ended),
        now_ms: u64,
        until_ms: u64,
        level: Level,
    ) -> Result<Vec<MetaRow>, Rejection> {
        let (id, _ended) = login;
        let user = self.names.get(&id).ok_or(Rejection::NoUser)?.clone();
        self.ended.insert(login, until_ms);
        // Only the user's own: another user's request does not get to say what time it is.
        let is_full = self.count_ended(id, now_ms) > ended_of_user_max(level);
        let mut rows = if is_full {
            self.change(&AccessChange::SignOut { user }, level, Rules::Native)?
        } else {
            Vec::new()
        };
        let (names, mut changed) = (&self.names, vec![login]);
        self.ended.retain(|it, until_ms| {
            let is_obsolete =
                !names.contains_key(&it.0) || it.0 == id && (is_full || *until_ms < now_ms);
            changed.extend((is_obsolete && *it != login).then_some(*it));
            !is_obsolete
        });
        rows.extend(changed.into_iter().map(|it| (row_key(it), self.ended.get(&it).map(encode))));
        Ok(rows)
    }
}

fn row_key((user, ended): (UserId, Ended)) -> Vec<u8> {
    let (kind, login) = match ended {
        Ended::Expiry(expires) => (ENDED, encode(&(user, expires))),
        Ended::Nonce(expires, nonce) => (ENDED_NONCE, encode(&(user, expires, nonce))),
    };
    [&[ACCESS_PREFIX, kind][..], &login].concat()
}

//! The tokens that their users have ended by logging out.

use kv_types::{AccessChange, TokenId};

use super::{ACCESS_PREFIX, Access, ENDED, Rejection, Rules, encode};
use crate::{level::Level, model::partitions::MetaRow};

/// Beyond this number of ended tokens, their user is signed out everywhere, which needs no record of each.
const ENDED_OF_USER_MAX: usize = 100;

impl Access {
    /// Returns whether a token was ended before its expiry.
    #[inline]
    pub fn has_ended(&self, token: TokenId) -> bool {
        self.ended.contains_key(&token)
    }

    /// Ends a token that expires by `until_ms` anyway, and forgets those that had expired at `now_ms`.
    pub(super) fn end_token(
        &mut self,
        token: TokenId,
        now_ms: u64,
        until_ms: u64,
        level: Level,
    ) -> Result<Vec<MetaRow>, Rejection> {
        let user = self.names.get(&token.user).ok_or(Rejection::NoUser)?.clone();
        let row = |token: &TokenId, until_ms: Option<&u64>| {
            ([&[ACCESS_PREFIX, ENDED][..], &encode(token)].concat(), until_ms.map(encode))
        };
        self.ended.insert(token, until_ms);
        // Only the user's own: another user's request does not get to say what time it is.
        let own = self.ended.iter().filter(|(it, _)| it.user == token.user);
        let is_full = own.filter(|(_, until_ms)| **until_ms >= now_ms).count() > ENDED_OF_USER_MAX;
        let mut rows = if is_full {
            self.change(&AccessChange::SignOut { user }, level, Rules::Native)?
        } else {
            Vec::new()
        };
        let (names, mut changed) = (&self.names, vec![token]);
        self.ended.retain(|it, until_ms| {
            let is_obsolete = !names.contains_key(&it.user)
                || it.user == token.user && (is_full || *until_ms < now_ms);
            changed.extend((is_obsolete && *it != token).then_some(*it));
            !is_obsolete
        });
        rows.extend(changed.iter().map(|it| row(it, self.ended.get(it))));
        Ok(rows)
    }
}

//! Feature levels, which keep the log and the state readable by every member during a rolling upgrade.
//!
//! | level | release | enables |
//! |---|---|---|
//! | 1 | 0.1.0 | everything that release 0.1.0 wrote |
//! | 2 | 0.2.0 | command version 4: puts that keep a value or lease, leases that expire despite leader changes |
//! | 3 | 0.3.0 | command version 5: users and roles, divergence checks, ordered transactions, imports |
//! | 4 | 0.4.0 | command version 6: row scans, origins, restores of users, key rotation, token extensions, etcd's auth rules and alarms; stricter access checks; member names and URLs; blob files; compressed values; times and authors of revisions; records of backups |
//! | 5 | 0.5.0 | protocol version 10 between all members; command version 7: incarnations, holds of backups, logouts; key blocks |
//! | 6 | 0.6.0 | command version 8: limits; the role `backup`; holds that outlast a recovery, and whose sizes are recorded |
//! | 7 | 0.7.0 | command version 9: writes that create their leases; tokens with a nonce, and 10,000 logouts for each user |
//!
//! The level is part of the replicated state. A command in the log raises it, from the next entry on, and it can never be
//! lowered. Every log starts at level 1. A leader logs the steps to [`Level::BASELINE`] before any other command, so only the
//! code that applies entries meets lower levels. An operator raises it further, once every member supports that.
//!
//! 1. A node sends, logs or stores nothing of a level above the baseline before that level is active on it.
//! 2. Any change to the effect of an entry must depend on the level of the state, and keep the old behaviour below it,
//!    because old entries are replayed at their own level.
//! 3. `IDENTITY` records the level before any other file requires it, so an older release rejects the directory as a whole.

use std::fmt;

use kv_types::{AccessChange, Levels, Secret};
use lsm_store::formats::Formats;

use crate::user::subjects;

/// The version of this release.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A feature level. The lowest is [`Level::ONE`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Level(u16);

impl Level {
    /// Release 0.1.0, and the start of every log.
    pub const ONE: Self = Self(1);
    /// Release 0.2.0.
    pub const TWO: Self = Self(2);
    /// Release 0.3.0.
    pub const THREE: Self = Self(3);
    /// Release 0.4.0.
    pub const FOUR: Self = Self(4);
    /// Release 0.5.0.
    pub const FIVE: Self = Self(5);
    /// Release 0.6.0.
    pub const SIX: Self = Self(6);
    /// Release 0.7.0.
    pub const SEVEN: Self = Self(7);
    /// The lowest level at which this release logs commands. Every release that it connects to supports it.
    pub const BASELINE: Self = Self::SEVEN;
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self::SEVEN;

    /// Returns the level with this number, or `None` for 0.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number == 0 { None } else { Some(Self(number)) }
    }

    /// Returns the number of the level.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Returns the next higher level.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the levels after this one, up to `target`. The log passes through each.
    pub fn steps_to(self, target: Self) -> impl Iterator<Item = Self> {
        (self.0..target.0).map(|number| Self(number + 1))
    }

    /// Returns the first release that supports this level.
    #[must_use]
    pub const fn release(self) -> &'static str {
        match self.0 {
            0 | 1 => "0.1.0",
            2 => "0.2.0",
            3 => "0.3.0",
            4 => "0.4.0",
            5 => "0.5.0",
            6 => "0.6.0",
            7 => "0.7.0",
            _ => "a later release",
        }
    }

    /// Returns the newest command version that this level allows.
    #[must_use]
    #[inline]
    pub const fn command_version(self) -> u8 {
        match self.0 {
            ..=1 => 3,
            2 => 4,
            3 => 5,
            4 => 6,
            5 => 7,
            6 => 8,
            _ => 9,
        }
    }

    /// Returns the file format version that the engine and the log write at this level.
    #[must_use]
    pub const fn formats(self) -> Formats {
        match self.0 {
            ..=3 => Formats::OLDEST,
            4 => Formats::BLOBS,
            5..=7 => Formats::KEY_BLOCKS,
            // Tests use a level above the newest to exercise the next change.
            _ => Formats::PRETENDED,
        }
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::ONE
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns the levels that a node advertises: it supports up to `newest`, and its state is at `in_force`.
#[must_use]
pub const fn told(newest: Level, in_force: Level) -> Levels {
    Levels { lowest: Level::ONE.0, highest: newest.0, in_force: in_force.0 }
}

/// Returns the feature level that introduced a change, which determines its encoding.
pub(crate) const fn level_of(change: &AccessChange) -> Level {
    let (user, role) = subjects(change);
    // Older nodes reject such names.
    if !is_simple_name(user.as_bytes()) || !is_simple_name(role.as_bytes()) {
        return Level::FOUR;
    }
    match change {
        AccessChange::EndToken { .. } => Level::FIVE,
        AccessChange::InitTokenKey { .. }
        | AccessChange::RotateTokenKey { .. }
        | AccessChange::SetPermission { .. }
        | AccessChange::ExtendTokens { .. }
        | AccessChange::SetAlarm { .. }
        | AccessChange::Restore { .. } => Level::FOUR,
        // Older nodes would store a bcrypt hash, but could not verify it.
        AccessChange::AddUser { secret: Secret::Hash(hash), .. }
        | AccessChange::SetSecret { secret: Secret::Hash(hash), .. }
            if matches!(hash.as_bytes(), [b'$', b'2', ..]) =>
        {
            Level::FOUR
        }
        AccessChange::AddUser { .. }
        | AccessChange::SetSecret { .. }
        | AccessChange::RemoveUser { .. }
        | AccessChange::SignOut { .. }
        | AccessChange::Grant { .. }
        | AccessChange::Revoke { .. }
        | AccessChange::AddRole { .. }
        | AccessChange::RemoveRole { .. }
        | AccessChange::Allow { .. }
        | AccessChange::Deny { .. }
        | AccessChange::Enable { .. }
        | AccessChange::Disable
        | AccessChange::RequireTls(_) => Level::THREE,
    }
}

/// Returns whether level 3 allows the length and the characters of a name.
const fn is_simple_name(mut name: &[u8]) -> bool {
    let is_short = name.len() <= 64;
    while let [first, rest @ ..] = name {
        if !first.is_ascii_alphanumeric() && !matches!(first, b'.' | b'-' | b'_' | b'@' | b'+') {
            return false;
        }
        name = rest;
    }
    is_short
}

/// The error for a cluster at a level that this release does not support.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this cluster is at level {found}, release {RELEASE} knows up to {newest}: install {release} or newer on this node; nothing was changed"
)]
pub struct UnknownLevel {
    /// The level of the cluster.
    pub found: u16,
    /// The highest level that this release supports.
    pub newest: Level,
    /// The first release that supports the cluster's level.
    pub release: String,
}

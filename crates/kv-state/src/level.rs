//! Levels: what the log and the state of a cluster may hold, so that every member can read it.
//!
//! | level | release | permits |
//! |---|---|---|
//! | 1 | 0.1.0 | everything that release 0.1.0 wrote |
//! | 2 | 0.2.0 | commands of version 4: puts that keep a key's value or lease, leases that end however often leaders change |
//! | 3 | 0.3.0 | commands of version 5: users and roles, comparisons of the data, transactions in order, imports |
//! | 4 | 0.4.0 | commands of version 6 |
//!
//! The level is a part of the replicated state. An operator raises it once every member runs a release that knows
//! the new one (`replica/levels.rs`), by a command in the log: it is in force from the next entry on. Nothing lowers it.
//!
//! 1. Nothing of a level is sent, logged or stored before that level is in force where it is made.
//! 2. Whatever changes what an entry does to the state asks for the level of the state, and keeps the old way for
//!    lower ones: old entries are applied again at their own level.
//! 3. `IDENTITY` names the level before anything else in the directory needs it, so that an older program refuses the
//!    whole directory and not one file after the other.

use std::fmt;

use kv_types::{AccessChange, Levels, Request, Secret, WireError, WriteOperation, WriteRequest};
use lsm_store::formats::Formats;

use crate::user::subjects;

/// This program's release.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A level. There is none below [`Level::ONE`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Level(u16);

impl Level {
    /// What every cluster begins with.
    pub const ONE: Self = Self(1);
    /// Release 0.2.0.
    pub const TWO: Self = Self(2);
    /// Release 0.3.0.
    pub const THREE: Self = Self(3);
    /// Release 0.4.0.
    pub const FOUR: Self = Self(4);
    /// The newest that this program knows.
    pub const NEWEST: Self = Self::FOUR;

    /// The level of this number; `None` for 0.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number == 0 { None } else { Some(Self(number)) }
    }

    /// Its number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// The one above.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The first release that knows it.
    #[must_use]
    pub const fn release(self) -> &'static str {
        match self.0 {
            0 | 1 => "0.1.0",
            2 => "0.2.0",
            3 => "0.3.0",
            4 => "0.4.0",
            _ => "a later release",
        }
    }

    /// The newest version of commands that it permits.
    #[must_use]
    pub const fn command_version(self) -> u8 {
        match self.0 {
            ..=1 => 3,
            2 => 4,
            3 => 5,
            _ => 6,
        }
    }

    /// The level that permits commands of this version.
    #[must_use]
    pub const fn of_command(version: u8) -> Self {
        match version {
            ..=3 => Self::ONE,
            4 => Self::TWO,
            5 => Self::THREE,
            _ => Self::FOUR,
        }
    }

    /// The version of the formats that the engine and the log write at it.
    #[must_use]
    pub const fn formats(self) -> Formats {
        // No level has changed them yet. One above all that there are is a test's, which changes them with it.
        if self.0 <= Self::NEWEST.0 { Formats::OLDEST } else { Formats::PRETENDED }
    }

    /// The protocol version that every release has which knows this level.
    #[must_use]
    pub const fn protocol_version(self) -> u16 {
        match self.0 {
            ..=1 => kv_types::OLDEST_VERSION,
            2 => 7,
            3 => 8,
            _ => 9,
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

/// The levels as a node tells them to others: it applies up to `newest`, and `in_force` is that of its state.
#[must_use]
pub const fn told(newest: Level, in_force: Level) -> Levels {
    Levels { lowest: Level::ONE.0, highest: newest.0, in_force: in_force.0 }
}

/// The level that permits what a client asks for.
#[must_use]
pub const fn needed(request: &Request) -> Level {
    match request {
        Request::Write(WriteRequest { operation: WriteOperation::Update(_), .. }) => Level::TWO,
        Request::Write(WriteRequest { operation: WriteOperation::Access(change), .. }) => {
            level_of(change)
        }
        Request::Write(WriteRequest {
            operation:
                WriteOperation::Ordered(_)
                | WriteOperation::GrantLeaseAs { .. }
                | WriteOperation::Import(_),
            ..
        }) => Level::THREE,
        Request::Write(_)
        | Request::Get(_)
        | Request::Range(_)
        | Request::Admin(_)
        | Request::Watch(_) => Level::ONE,
    }
}

/// Returns the feature level that a change requires.
pub const fn level_of(change: &AccessChange) -> Level {
    let (user, role) = subjects(change);
    // Older nodes reject such names.
    if has_colon(user.as_bytes()) || has_colon(role.as_bytes()) {
        return Level::FOUR;
    }
    match change {
        AccessChange::InitTokenKey { .. }
        | AccessChange::RotateTokenKey { .. }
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

const fn has_colon(mut name: &[u8]) -> bool {
    while let [first, rest @ ..] = name {
        if *first == b':' {
            return true;
        }
        name = rest;
    }
    false
}

/// Whether a write that needs `needed` may be made where `in_force` is the level.
///
/// # Errors
/// [`WireError::Unsupported`], said in the name of `node`.
pub fn check(node: u64, needed: Level, in_force: Level) -> Result<(), WireError> {
    if needed <= in_force {
        return Ok(());
    }
    Err(WireError::Unsupported {
        node,
        reason: format!(
            "the cluster is at level {in_force}, and this write needs level {needed} (node {node})"
        ),
        advice: format!(
            "install release {} or newer on every node, then run `kvctl upgrade finish`",
            needed.release()
        ),
    })
}

/// The cluster is at a level that this program does not know.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this cluster is at level {found}, release {RELEASE} knows up to {newest}: install {release} or newer on this node; nothing was changed"
)]
pub struct UnknownLevel {
    /// The cluster's.
    pub found: u16,
    /// The newest that this program knows.
    pub newest: Level,
    /// The first release that knows it.
    pub release: String,
}

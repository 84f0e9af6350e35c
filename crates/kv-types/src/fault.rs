//! [`Fault`]: the reason why a request has failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Exceeded, OVERLOAD_VERSION, Overload, WireError};

/// An error inside a node, and on the wire from protocol version 11. The order of the variants is the wire format.
///
/// The variants without a comment mean what those of [`WireError`] do, which is how older clients and nodes receive them.
/// Text fields are for people only: a distinction that code acts on gets a variant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`WireError` documents the fields")]
pub enum Fault {
    NotLeader {
        node: u64,
        hint: Option<u64>,
        hint_addr: Option<String>,
    },
    NoLeader {
        node: u64,
    },
    /// [`Saturated`](Self::Saturated), from or for a release that knows no causes.
    Overloaded {
        node: u64,
        retry_after_ms: u32,
    },
    Timeout {
        node: u64,
    },
    OutcomeUnknown {
        node: u64,
        reason: String,
    },
    TooLarge {
        node: u64,
        what: String,
        size: u64,
        limit: u64,
        setting: String,
    },
    BadInput {
        reason: String,
    },
    Compacted {
        requested: u64,
        oldest: u64,
    },
    FutureRevision {
        node: u64,
        requested: u64,
        current: u64,
    },
    SessionExpired {
        session: u64,
    },
    BadSequence {
        session: u64,
        sequence: u64,
        reason: String,
    },
    TooStale {
        node: u64,
        age_ms: u64,
        max_age_ms: u64,
    },
    ShuttingDown {
        node: u64,
    },
    Storage {
        node: u64,
        reason: String,
    },
    ChangeRefused {
        node: u64,
        reason: ChangeRefusal,
        retry_after_ms: u32,
    },
    LeaseNotFound {
        lease: u64,
    },
    Unsupported {
        node: u64,
        reason: String,
        advice: String,
    },
    Denied {
        node: u64,
        reason: String,
        advice: String,
    },
    LoginRefused {
        node: u64,
        reason: LoginRefusal,
        retry_after_ms: u32,
    },
    /// The disk of `node` has `free` bytes, and writes resume at `needed`. No effect.
    DiskFull {
        node: u64,
        free: u64,
        needed: u64,
    },
    /// The store has reached its quota. No effect.
    QuotaExceeded {
        node: u64,
    },
    /// The write was executed at `revision`, but no retry can obtain its response. Its condition may have failed.
    ResponseLost {
        node: u64,
        revision: u64,
        reason: String,
    },
    /// The response would exceed the fixed limit. No effect.
    ResponseTooLarge {
        node: u64,
        size: u64,
        limit: u64,
    },
    /// The response would exceed `limits.client-memory`. No effect.
    ResponseExceedsMemory {
        node: u64,
        size: u64,
        limit: u64,
    },
    /// The node serves no read until it has recovered its data from the others. No effect.
    Recovering {
        node: u64,
    },
    /// A limit on a prefix or a user refuses the request. A retry may succeed after `retry_after_ms`, unless that is 0. No effect.
    LimitExceeded {
        node: u64,
        exceeded: Exceeded,
        retry_after_ms: u32,
    },
    /// The node is overloaded, and a retry may succeed after `retry_after_ms`. No effect.
    Saturated {
        node: u64,
        cause: Overload,
        retry_after_ms: u32,
    },
}

impl Fault {
    /// Replaces the error with an equivalent that protocol `version`, which is at least 11, can represent.
    pub fn translate(&mut self, version: u16) {
        if let Self::Saturated { node, retry_after_ms, .. } = *self
            && version < OVERLOAD_VERSION
        {
            *self = Self::Overloaded { node, retry_after_ms };
        }
    }

    /// Returns whether the request or its response exceeds a limit on size.
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(
            self,
            Self::TooLarge { .. }
                | Self::ResponseTooLarge { .. }
                | Self::ResponseExceedsMemory { .. }
        )
    }
}

impl Overload {
    /// Returns the error with which `node` rejects a request.
    #[must_use]
    pub const fn at(self, node: u64) -> Fault {
        // The next batch has room at once.
        let retry_after_ms = if matches!(self, Self::BatchSize) { 0 } else { 20 };
        Fault::Saturated { node, cause: self, retry_after_ms }
    }
}

/// The message is the same in every protocol, except that older ones lack the cause of an overload.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        WireError::from(self.clone()).fmt(f)?;
        if let Self::Saturated { cause, .. } = self {
            write!(f, ": {cause}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Fault {}

/// The reason for refusing a change to the members, the leader or the users.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeRefusal {
    /// A reason that no caller acts on.
    Other(String),
    /// Another member has this peer URL.
    PeerUrlInUse {
        /// The URL.
        url: String,
        /// That member.
        owner: u64,
    },
    /// The cluster has the maximum number of learners.
    TooManyLearners {
        /// That number.
        limit: u64,
    },
}

impl From<String> for ChangeRefusal {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

/// The reason for refusing a login.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LoginRefusal {
    /// A reason that no caller acts on.
    Other(String),
    /// The connection has no TLS.
    Plaintext,
    /// The user has no password. Only etcd's clients in strict mode learn that.
    NoPassword,
    /// The JWT is older than the last change to users or roles.
    StaleToken,
    /// The node has no private key to sign a JWT with.
    VerifyOnly,
}

impl From<&str> for LoginRefusal {
    fn from(reason: &str) -> Self {
        Self::Other(reason.to_owned())
    }
}

//! Audit records of applied commands.
//!
//! Commands are audited when they are applied, so there is exactly one record of each, even if its client disconnects or
//! retries. Auditing is a setting of the node, and never affects the state. Entries that are replayed after a restart produce
//! their records again; the consumer recognizes them by [`AppliedCommand::index`].

use bytes::Bytes;
use kv_types::{AccessChange, KeyRange, LeaseId, Revision};

use crate::command::Origin;

/// The commands that are audited.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum AuditScope {
    /// None.
    #[default]
    Off,
    /// Changes of users, roles and the auth state.
    Access,
    /// The same, and all other writes.
    Writes,
}

/// A client's command that was executed, or the expiry of one lease.
///
/// There is no record of a deduplicated retry, a denied command, a session registration, a dry run, or any other command of
/// the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedCommand {
    /// The log index. Leases that expire together share it.
    pub index: u64,
    /// The user's name before the command: `anonymous` without a login, `root` for the superuser, and `#` followed by the id
    /// for a user who has been removed.
    pub user: String,
    /// The source of the request, if the command carries it.
    pub origin: Option<Origin>,
    /// The requested action.
    pub action: Action,
    /// The revision that the command created, if any.
    pub revision: Option<Revision>,
    /// The result.
    pub outcome: AuditOutcome,
}

/// The result of an audited command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuditOutcome {
    /// The command took effect.
    Applied,
    /// A condition or comparison did not hold. A transaction has then executed its `otherwise` branch.
    ConditionFailed,
    /// The command failed for the given reason, and changed nothing.
    Rejected(String),
}

/// The action of an audited command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// A change of users, roles or the auth state. It may contain a password hash or the token signing key.
    Access(AccessChange),
    /// Any other write.
    Write(WriteSummary),
}

/// The keys that a command has written. Values, and keys that it only compared or read, are not included.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriteSummary {
    /// One of `put`, `delete`, `delete_range`, `transaction`, `grant_lease`, `revoke_lease`, `expire_lease`, `compact`,
    /// `raise_revision` and `import`.
    pub kind: &'static str,
    /// The keys that were stored.
    pub put: Vec<Bytes>,
    /// The deleted keys that were named individually, or were attached to the lease.
    pub deleted: Vec<Bytes>,
    /// True if the lease had more keys than `deleted` lists.
    pub is_truncated: bool,
    /// The ranges from which at least one key was deleted.
    pub deleted_ranges: Vec<KeyRange>,
    /// The number of deleted keys, including those that are not listed.
    pub deleted_count: u64,
    /// The lease that was granted, revoked or has expired, or else the first one that a stored key is attached to.
    pub lease: Option<LeaseId>,
}

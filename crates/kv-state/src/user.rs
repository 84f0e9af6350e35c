//! The ids and names by which commands refer to users.

use kv_types::AccessChange;

/// The number of a user. Numbers are never given twice.
pub type UserId = u32;

/// Whoever has not logged in.
pub const NOBODY: UserId = 0;
/// Who needs no permission: the nodes themselves, and whoever is within their processes or can read their files.
pub const SUPERUSER: UserId = UserId::MAX;

/// Who has asked for a command, and what the node that took it knew of users.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Author {
    /// Who.
    pub user: UserId,
    /// The epoch at which it was permitted.
    pub epoch: u64,
}

/// The user and the role that a change is about; empty if there is none.
pub(crate) const fn subjects(change: &AccessChange) -> (&str, &str) {
    match change {
        AccessChange::AddUser { user, .. }
        | AccessChange::RemoveUser { user }
        | AccessChange::SetSecret { user, .. }
        | AccessChange::SignOut { user } => (user.as_str(), ""),
        AccessChange::Grant { user, role } | AccessChange::Revoke { user, role } => {
            (user.as_str(), role.as_str())
        }
        AccessChange::AddRole { role }
        | AccessChange::RemoveRole { role }
        | AccessChange::Allow { role, .. }
        | AccessChange::Deny { role, .. } => ("", role.as_str()),
        AccessChange::Enable { .. }
        | AccessChange::Disable
        | AccessChange::RequireTls(_)
        | AccessChange::InitTokenKey { .. }
        | AccessChange::RotateTokenKey { .. }
        | AccessChange::Restore { .. } => ("", ""),
    }
}

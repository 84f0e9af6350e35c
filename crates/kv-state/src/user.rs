//! The ids and names by which commands refer to users.

use kv_types::AccessChange;

/// The id of a user. Ids are never reused.
pub type UserId = u32;

/// The anonymous user.
pub const NOBODY: UserId = 0;
/// The principal that bypasses all permissions: the nodes, code in their processes, and anyone who can read their files.
pub const SUPERUSER: UserId = UserId::MAX;

/// The user who issued a command, and the version of the permissions that authorized it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Author {
    /// The user's id.
    pub user: UserId,
    /// The [epoch](crate::access::Access::epoch) at which the receiving node authorized the command.
    pub epoch: u64,
}

/// The rules by which a request is authorized and applied. They are part of its command, so nodes with different settings
/// apply it alike.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rules {
    /// This store's own.
    Native,
    /// etcd's: leases have no owner, a user needs no permission to use the cluster, only administrators change passwords,
    /// and no name is reserved for a built-in user or role.
    Etcd,
}

/// Returns the user and the role that a change names. Either is empty if there is none.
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
        | AccessChange::SetPermission { role, .. }
        | AccessChange::Deny { role, .. } => ("", role.as_str()),
        AccessChange::Enable { .. }
        | AccessChange::Disable
        | AccessChange::RequireTls(_)
        | AccessChange::InitTokenKey { .. }
        | AccessChange::RotateTokenKey { .. }
        | AccessChange::ExtendTokens { .. }
        | AccessChange::EndToken { .. }
        | AccessChange::SetAlarm { .. }
        | AccessChange::Restore { .. } => ("", ""),
    }
}

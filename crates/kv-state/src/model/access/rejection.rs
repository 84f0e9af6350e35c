//! [`Rejection`]: why a change to users or roles failed.

use kv_types::{AccessChange, show_name};

use super::{PERMISSIONS_MAX, ROLES_MAX, ROLES_OF_USER_MAX, USERS_MAX};
use crate::user::subjects;

/// The reason why a change was rejected. Sessions store the numbers, so they must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    UserExists = 1,
    NoUser = 2,
    RoleExists = 3,
    NoRole = 4,
    LastRoot = 5,
    TooMany = 6,
    BuiltIn = 7,
    NotRestoring = 8,
    RoleNotGranted = 9,
    PermissionNotGranted = 10,
    EmptyRange = 11,
    ForeignToken = 12,
}

impl Rejection {
    pub(crate) const fn from_number(number: u64) -> Option<Self> {
        Some(match number {
            1 => Self::UserExists,
            2 => Self::NoUser,
            3 => Self::RoleExists,
            4 => Self::NoRole,
            5 => Self::LastRoot,
            6 => Self::TooMany,
            7 => Self::BuiltIn,
            8 => Self::NotRestoring,
            9 => Self::RoleNotGranted,
            10 => Self::PermissionNotGranted,
            11 => Self::EmptyRange,
            12 => Self::ForeignToken,
            _ => return None,
        })
    }

    /// Returns the error message for `change`.
    pub(crate) fn reason(self, change: &AccessChange) -> String {
        let (user, role) = subjects(change);
        let (user, role) = (show_name(user), show_name(role));
        match self {
            Self::UserExists => format!("there is a user {user} already"),
            Self::NoUser => format!("there is no user {user}"),
            Self::RoleExists if matches!(change, AccessChange::Restore { .. }) => {
                "the backup defines a role `reader` or `operator`, and a user has the built-in one: revoke it first".to_owned()
            }
            Self::RoleExists => format!("there is a role {role} already"),
            Self::NoRole if matches!(change, AccessChange::Restore { .. }) => {
                "a user in the backup has a role that does not exist".to_owned()
            }
            Self::NoRole => format!("there is no role {role}"),
            Self::LastRoot => {
                "nobody would have the role root: give it to another user first".to_owned()
            }
            Self::TooMany if matches!(change, AccessChange::SetAlarm { .. }) => "too many alarms are active: disarm some".to_owned(),
            Self::TooMany => format!(
                "too many: at most {USERS_MAX} users with {ROLES_OF_USER_MAX} roles each, and {ROLES_MAX} roles with {PERMISSIONS_MAX} permissions each"
            ),
            Self::BuiltIn => format!("{user}{role} is always there and cannot be changed so"),
            Self::NotRestoring => "this restore was taken over by another one".to_owned(),
            Self::RoleNotGranted => format!(
                "user {user} does not have the role {role}: `kvctl user list` shows its roles"
            ),
            Self::PermissionNotGranted => format!(
                "role {role} does not have exactly this permission: remove one as `kvctl role list` shows it; \
                 to narrow a range, allow the parts to keep and then remove the whole"
            ),
            Self::ForeignToken => "only its own user can end a login: use `kvctl user sign-out`".to_owned(),
            Self::EmptyRange => {
                "the range has no keys: its end must come after its start".to_owned()
            }
        }
    }
}

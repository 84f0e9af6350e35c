//! Validation of changes to users and roles before they are logged.

use bytes::Bytes;
use kv_types::{AccessBackup, AccessChange, KeyRange, Permission, Secret, is_valid_name};

use crate::{limits::KEY_BYTES_MAX, user::subjects};

const HASH_BYTES_MAX: usize = 256;
const BAD_NAME: &str = "a name of a user or role has 1 to 1024 bytes";
const NOT_HASHED: &str = "a secret that is not hashed";

/// Checks that a change can be logged: its names are valid and its secrets are hashed.
///
/// # Errors
/// The rule that the change violates.
pub fn check_change(change: &AccessChange) -> Result<(), &'static str> {
    match change {
        AccessChange::AddUser { secret, .. } | AccessChange::SetSecret { secret, .. } => {
            match secret {
                Secret::None => {}
                Secret::Hash(hash) if (1..=HASH_BYTES_MAX).contains(&hash.len()) => {}
                Secret::Hash(_) | Secret::Password(_) | Secret::Key(_) => return Err(NOT_HASHED),
            }
        }
        AccessChange::Allow { permission, .. } | AccessChange::Deny { permission, .. } => {
            check_permission(permission)?;
        }
        AccessChange::SetPermission { range, .. } => check_range(range)?,
        AccessChange::Enable { token_key } => return check_token_key(token_key),
        AccessChange::InitTokenKey { token_key } | AccessChange::RotateTokenKey { token_key } => {
            return check_token_key(token_key.expose());
        }
        AccessChange::Restore { backup, .. } => return check_backup(backup),
        AccessChange::Disable
        | AccessChange::RequireTls(_)
        | AccessChange::ExtendTokens { .. }
        | AccessChange::EndToken { .. }
        | AccessChange::SetAlarm { .. } => {
            return Ok(());
        }
        AccessChange::RemoveUser { .. }
        | AccessChange::SignOut { .. }
        | AccessChange::Grant { .. }
        | AccessChange::Revoke { .. }
        | AccessChange::AddRole { .. }
        | AccessChange::RemoveRole { .. } => {}
    }
    let (user, role) = subjects(change);
    let mut names = [user, role].into_iter().filter(|name| !name.is_empty()).peekable();
    if names.peek().is_some() && names.all(is_valid_name) { Ok(()) } else { Err(BAD_NAME) }
}

fn check_token_key(key: &[u8]) -> Result<(), &'static str> {
    if key.len() == 32 { Ok(()) } else { Err("a key for tokens has 32 bytes") }
}

fn check_permission(permission: &Permission) -> Result<(), &'static str> {
    match permission {
        Permission::Read(range) | Permission::Write(range) => check_range(range),
        Permission::Operate | Permission::Admin => Ok(()),
    }
}

fn check_range(KeyRange { start, end }: &KeyRange) -> Result<(), &'static str> {
    if start.len().max(end.as_ref().map_or(0, Bytes::len)) > KEY_BYTES_MAX + 1 {
        return Err("a range of keys that are longer than any can be");
    }
    Ok(())
}

fn check_backup(backup: &AccessBackup) -> Result<(), &'static str> {
    let AccessBackup { users, roles, .. } = backup;
    let mut names = users.iter().map(|it| &*it.name).chain(roles.iter().map(|it| &*it.name));
    if !names.all(is_valid_name) {
        return Err(BAD_NAME);
    }
    if users.iter().any(|user| user.hash.expose().len() > HASH_BYTES_MAX) {
        return Err(NOT_HASHED);
    }
    roles.iter().flat_map(|role| &role.permissions).try_for_each(check_permission)
}

//! The effect of each change to users, roles and the auth state.

use kv_types::{ANONYMOUS, AccessChange, BACKUP, LOCKED_HASH, Permission, ROOT, Redacted, Secret};

use super::{
    ACCESS_PREFIX, Access, NOBODY, PERMISSIONS_MAX, REVISION, ROLES_MAX, ROLES_OF_USER_MAX,
    Rejection, Role, Rules, USERS_MAX, User, built_in, encode, user_key,
};
use crate::{level::Level, model::partitions::MetaRow};

impl Access {
    /// Returns the state after a change at log index `index`, and the rows to write.
    pub(crate) fn changed(
        &self,
        index: u64,
        change: &AccessChange,
        level: Level,
        rules: Rules,
    ) -> Result<(Self, Vec<MetaRow>), Rejection> {
        self.changed_by(index, change, level, |next| next.change(change, level, rules))
    }

    /// Like [`changed`](Self::changed), for a change that `apply` makes.
    pub(crate) fn changed_by(
        &self,
        index: u64,
        change: &AccessChange,
        level: Level,
        apply: impl FnOnce(&mut Self) -> Result<Vec<MetaRow>, Rejection>,
    ) -> Result<(Self, Vec<MetaRow>), Rejection> {
        let mut next = self.clone();
        let mut rows = apply(&mut next)?;
        if level >= Level::FOUR {
            self.check_effective(change, level)?;
            let revision = self.revision() + u64::from(self.advances_revision(change));
            next.revision = Some(revision);
            rows.push((vec![ACCESS_PREFIX, REVISION], Some(encode(&revision))));
            // Enabling authentication again must not invalidate all tokens.
            if matches!(change, AccessChange::Enable { .. })
                && self.is_enabled()
                && !self.needs_token_key()
            {
                next.settings.token_key.clone_from(&self.settings.token_key);
            }
        }
        let has_root = next
            .users
            .values()
            .any(|user| user.id != NOBODY && user.roles.iter().any(|role| role == ROOT));
        if next.settings.enabled && !has_root {
            return Err(Rejection::LastRoot);
        }
        rows.push(next.begin_epoch(index));
        Ok((next, rows))
    }

    /// Returns whether etcd counts a change. Issuers of JWTs rely on its count, for example across `auth enable`.
    fn advances_revision(&self, change: &AccessChange) -> bool {
        match change {
            AccessChange::Grant { user, role } => !self.has_role(user, role),
            AccessChange::Disable => self.is_enabled(),
            AccessChange::Enable { .. }
            | AccessChange::RequireTls(_)
            | AccessChange::InitTokenKey { .. }
            | AccessChange::ExtendTokens { .. }
            | AccessChange::EndToken { .. }
            | AccessChange::SetAlarm { .. } => false,
            AccessChange::AddUser { .. }
            | AccessChange::RemoveUser { .. }
            | AccessChange::SetSecret { .. }
            | AccessChange::SignOut { .. }
            | AccessChange::Revoke { .. }
            | AccessChange::AddRole { .. }
            | AccessChange::RemoveRole { .. }
            | AccessChange::Allow { .. }
            | AccessChange::Deny { .. }
            | AccessChange::SetPermission { .. }
            | AccessChange::Restore { .. }
            | AccessChange::RotateTokenKey { .. } => true,
        }
    }

    fn has_role(&self, user: &str, role: &str) -> bool {
        self.user(user).is_some_and(|user| user.has_role(role))
    }

    /// Rejects a change that would succeed without doing what the operator meant. Repeating a grant is not such a change.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other changes take effect or fail")]
    fn check_effective(&self, change: &AccessChange, level: Level) -> Result<(), Rejection> {
        let has_permission = |role, permission| {
            self.roles.get(role).is_some_and(|it| it.permissions.contains(permission))
        };
        Err(match change {
            AccessChange::Revoke { role, .. } if !self.role_exists(role, level) => {
                Rejection::NoRole
            }
            AccessChange::Revoke { user, role } if !self.has_role(user, role) => {
                Rejection::RoleNotGranted
            }
            AccessChange::Deny { role, permission } if !has_permission(role, permission) => {
                Rejection::PermissionNotGranted
            }
            AccessChange::Allow {
                permission: Permission::Read(range) | Permission::Write(range),
                ..
            } if range.is_empty() => Rejection::EmptyRange,
            AccessChange::SetPermission { range, read, write, .. }
                if (*read || *write) && range.is_empty() =>
            {
                Rejection::EmptyRange
            }
            AccessChange::SignOut { user } if self.is_anonymous(user) => Rejection::BuiltIn,
            _ => return Ok(()),
        })
    }

    fn role_exists(&self, role: &str, level: Level) -> bool {
        is_built_in(role, level) || self.roles.contains_key(role)
    }

    /// Discards the token signing key, and returns the settings row to write.
    pub(crate) fn discard_token_key(&mut self, index: u64) -> MetaRow {
        self.settings.token_key = Redacted::default();
        self.begin_epoch(index)
    }

    /// Advances the epoch, and returns the settings row to write.
    fn begin_epoch(&mut self, index: u64) -> MetaRow {
        self.settings.epoch = index;
        (vec![ACCESS_PREFIX], Some(encode(&self.settings)))
    }

    pub(super) fn change(
        &mut self,
        change: &AccessChange,
        level: Level,
        rules: Rules,
    ) -> Result<Vec<MetaRow>, Rejection> {
        match change {
            AccessChange::AddUser { user, secret } => {
                let is_free =
                    |it: &User| rules == Rules::Etcd && it.id == NOBODY && it.roles.is_empty();
                if !self.user(user).is_none_or(is_free) {
                    return Err(Rejection::UserExists);
                }
                if self.users.len() >= USERS_MAX {
                    return Err(Rejection::TooMany);
                }
                self.settings.last_user += 1;
                let id = self.settings.last_user;
                let added = User { id, secret: stored(user, secret), ..User::default() };
                self.insert_user(user.clone(), added);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::RemoveUser { user } if self.is_anonymous(user) => Err(Rejection::BuiltIn),
            AccessChange::RemoveUser { user } => {
                let removed = self.users.remove(user).ok_or(Rejection::NoUser)?;
                self.names.remove(&removed.id);
                if user == ANONYMOUS {
                    self.insert_user(user.clone(), User::default());
                }
                Ok(vec![self.user_row(user)])
            }
            AccessChange::SetSecret { user, .. } if self.is_anonymous(user) => {
                Err(Rejection::BuiltIn)
            }
            AccessChange::SetSecret { user, secret } => {
                let changed = self.users.get_mut(user).ok_or(Rejection::NoUser)?;
                changed.secret = stored(user, secret);
                changed.generation = changed.generation.wrapping_add(1);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::SignOut { user } => {
                let changed = self.users.get_mut(user).ok_or(Rejection::NoUser)?;
                changed.generation = changed.generation.wrapping_add(1);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::Grant { user, role } => {
                // An etcd client does not know the built-in names, and must not open keys by using one.
                let is_known = match rules {
                    Rules::Native => self.role_exists(role, level),
                    Rules::Etcd if self.is_anonymous(user) => return Err(Rejection::NoUser),
                    Rules::Etcd => role == ROOT || self.roles.contains_key(role),
                };
                if !is_known {
                    return Err(Rejection::NoRole);
                }
                let changed = self.users.get_mut(user).ok_or(Rejection::NoUser)?;
                if !changed.roles.contains(role) {
                    if changed.roles.len() >= ROLES_OF_USER_MAX {
                        return Err(Rejection::TooMany);
                    }
                    changed.roles.push(role.clone());
                }
                Ok(vec![self.user_row(user)])
            }
            AccessChange::Revoke { user, role } => {
                let changed = self.users.get_mut(user).ok_or(Rejection::NoUser)?;
                changed.roles.retain(|own| own != role);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::AddRole { role } => {
                // Replacing a built-in role must not change what its users may do.
                let is_granted = || self.users.values().any(|user| user.roles.contains(role));
                // Scripts that predate the role `backup` may add their own.
                let is_free =
                    (rules == Rules::Etcd || role == BACKUP) && (role == ROOT || !is_granted());
                if self.roles.contains_key(role) || is_built_in(role, level) && !is_free {
                    return Err(Rejection::RoleExists);
                }
                if self.roles.len() >= ROLES_MAX {
                    return Err(Rejection::TooMany);
                }
                self.roles.insert(role.clone(), Role::default());
                Ok(vec![self.role_row(role)])
            }
            AccessChange::RemoveRole { role } => {
                self.custom_role(role, level, rules)?;
                self.roles.remove(role);
                let mut rows = vec![self.role_row(role)];
                for (name, user) in &mut self.users {
                    if user.roles.contains(role) {
                        user.roles.retain(|own| own != role);
                        rows.push((user_key(name), Some(encode(user))));
                    }
                }
                Ok(rows)
            }
            AccessChange::Allow { role, permission } => {
                let permissions = &mut self.custom_role(role, level, rules)?.permissions;
                if !permissions.contains(permission) {
                    if permissions.len() >= PERMISSIONS_MAX {
                        return Err(Rejection::TooMany);
                    }
                    permissions.push(permission.clone());
                }
                Ok(vec![self.role_row(role)])
            }
            AccessChange::Deny { role, permission } => {
                self.custom_role(role, level, rules)?.permissions.retain(|own| own != permission);
                Ok(vec![self.role_row(role)])
            }
            AccessChange::SetPermission { role, range, read, write } => {
                let permissions = &mut self.custom_role(role, level, rules)?.permissions;
                let both = [
                    (Permission::Read(range.clone()), *read),
                    (Permission::Write(range.clone()), *write),
                ];
                if both.iter().all(|(it, is_wanted)| !is_wanted && !permissions.contains(it)) {
                    return Err(Rejection::PermissionNotGranted);
                }
                for (permission, is_wanted) in both {
                    permissions.retain(|own| *own != permission);
                    permissions.extend(is_wanted.then_some(permission));
                }
                if permissions.len() > PERMISSIONS_MAX {
                    return Err(Rejection::TooMany);
                }
                Ok(vec![self.role_row(role)])
            }
            // The applier keeps extensions apart, so that they do not begin an epoch.
            AccessChange::ExtendTokens { .. } => Ok(Vec::new()),
            AccessChange::EndToken { token, now_ms, until_ms } => self.end_login(
                (token.user, super::Ended::Expiry(token.expires)),
                *now_ms,
                *until_ms,
                level,
            ),
            AccessChange::Enable { token_key } => {
                self.settings.enabled = true;
                self.settings.token_key = Redacted::new(token_key.clone());
                Ok(Vec::new())
            }
            AccessChange::InitTokenKey { token_key } => {
                if self.token_key().is_empty() {
                    self.settings.token_key.clone_from(token_key);
                }
                Ok(Vec::new())
            }
            AccessChange::RotateTokenKey { token_key } => {
                self.settings.token_key.clone_from(token_key);
                Ok(Vec::new())
            }
            AccessChange::Restore { backup, .. } => self.restore(backup, level),
            AccessChange::Disable => {
                self.settings.enabled = false;
                Ok(Vec::new())
            }
            AccessChange::SetAlarm { alarm, is_active } => self.set_alarm(*alarm, *is_active),
            AccessChange::RequireTls(requires_tls) => {
                self.settings.requires_tls = *requires_tls;
                Ok(Vec::new())
            }
        }
    }

    /// Returns a role that was added. etcd lets its clients edit `root`, without any effect.
    pub(super) fn custom_role(
        &mut self,
        role: &str,
        level: Level,
        rules: Rules,
    ) -> Result<&mut Role, Rejection> {
        let is_fixed = role == ROOT || is_built_in(role, level) && !self.roles.contains_key(role);
        if is_fixed && rules == Rules::Native {
            return Err(Rejection::BuiltIn);
        }
        self.roles.get_mut(role).ok_or(Rejection::NoRole)
    }
}

fn is_built_in(role: &str, level: Level) -> bool {
    built_in(role).is_some() && (role != BACKUP || level >= Level::SIX)
}

/// Returns the hash to store. [`check_change`](super::check_change) ensures that no plaintext secret is logged.
fn stored(user: &str, secret: &Secret) -> Redacted<String> {
    match secret {
        Secret::Hash(hash) => Redacted::new(hash.clone()),
        // Reports and backups tell such a user from the built-in one by its hash.
        Secret::None if user == ANONYMOUS => Redacted::new(LOCKED_HASH.to_owned()),
        Secret::None | Secret::Password(_) | Secret::Key(_) => Redacted::default(),
    }
}

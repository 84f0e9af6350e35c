//! Backup and restore of users, roles and the auth state.

use kv_types::{AccessBackup, AccessChange, IMPORT_MARKER, RESTORE_USER, Secret, UserBackup};

use super::{Access, PERMISSIONS_MAX, Rejection, Rules};
use crate::{UserId, level::Level, model::partitions::MetaRow};

impl Access {
    /// Returns whether an import from etcd is running or was interrupted.
    pub fn is_importing(&self) -> bool {
        self.roles.contains_key(IMPORT_MARKER)
    }

    /// Returns the id of [`RESTORE_USER`], if it exists and has its special meaning.
    pub(crate) fn restorer(&self, level: Level) -> Option<UserId> {
        self.user(RESTORE_USER).filter(|_| level >= Level::SEVEN).map(|user| user.id)
    }

    /// Returns everything except the token signing key, so that a backup cannot be used to forge tokens.
    pub fn backup(&self) -> AccessBackup {
        let users = self.users.iter().filter(|(name, _user)| self.is_configured(name));
        let users = users.map(|(name, user)| UserBackup {
            name: name.clone(),
            hash: user.secret.clone(),
            roles: user.roles.clone(),
        });
        AccessBackup {
            enabled: self.settings.enabled,
            requires_tls: self.settings.requires_tls,
            users: users.collect(),
            roles: self.report().roles,
        }
    }

    /// Adds the missing users and roles. Existing ones are kept, so a restore cannot lock out the administrator who runs it.
    pub(super) fn restore(
        &mut self,
        backup: &AccessBackup,
        level: Level,
    ) -> Result<Vec<MetaRow>, Rejection> {
        let mut rows = Vec::new();
        // In the same step, since that user can take no other afterwards. First, since the backup may have the most users possible.
        if backup.enabled && self.restorer(level).is_some() {
            let removal = AccessChange::RemoveUser { user: RESTORE_USER.to_owned() };
            rows.extend(self.change(&removal, level, Rules::Native)?);
        }
        for role in &backup.roles {
            if self.roles.contains_key(&role.name) {
                continue;
            }
            if role.permissions.len() > PERMISSIONS_MAX {
                return Err(Rejection::TooMany);
            }
            self.change(&AccessChange::AddRole { role: role.name.clone() }, level, Rules::Etcd)?;
            self.custom_role(&role.name, level, Rules::Etcd)?
                .permissions
                .clone_from(&role.permissions);
            rows.push(self.role_row(&role.name));
        }
        for user @ UserBackup { name, hash, roles } in &backup.users {
            if self.is_configured(name) || user.is_anonymous() && roles.is_empty() {
                continue;
            }
            if !user.is_anonymous() {
                let secret = Secret::Hash(hash.expose().clone());
                self.change(
                    &AccessChange::AddUser { user: name.clone(), secret },
                    level,
                    Rules::Etcd,
                )?;
            }
            for role in roles {
                self.change(
                    &AccessChange::Grant { user: name.clone(), role: role.clone() },
                    level,
                    Rules::Native,
                )?;
            }
            rows.push(self.user_row(name));
        }
        // This is the last step of an import, and the client may not be permitted another one afterwards.
        if self.is_importing() {
            rows.extend(self.change(
                &AccessChange::RemoveRole { role: IMPORT_MARKER.to_owned() },
                level,
                Rules::Native,
            )?);
        }
        self.settings.enabled |= backup.enabled;
        self.settings.requires_tls |= backup.requires_tls;
        Ok(rows)
    }

    /// Returns whether a user exists. The anonymous user always does, so it counts only once it has a role.
    fn is_configured(&self, name: &str) -> bool {
        self.user(name).is_some_and(|user| !self.is_anonymous(name) || !user.roles.is_empty())
    }
}

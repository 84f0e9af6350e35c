//! Users, roles and permissions, as a pure function of the log.
//!
//! Each row in the `meta` partition is a format byte (1), followed by the struct in `postcard` encoding:
//!
//! ```text
//! "a"           settings
//! "ar" | name   a role
//! "au" | name   a user
//! ```
//!
//! The *epoch* is the log index of the last change. An authorization stays valid for as long as the epoch is unchanged.

mod backup;
mod needs;

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_types::{
    ANONYMOUS, AccessChange, AccessReport, KeyRange, OPERATOR, Permission, READER, ROOT, Redacted,
    RoleReport, Secret, UserReport, WireError,
};
use lsm_store::coding::{DecodeError, Reader};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::needs::{covers, furthest};
use crate::{
    command::Operation,
    level::Level,
    model::{partitions::MetaRow, row::take_format},
    user::subjects,
};

pub use self::needs::{Keys, Need, leases_used, needs, needs_of_ordered};
pub use crate::command::access_change::check_change;
pub use crate::level::level_of;
pub use crate::user::{Author, NOBODY, SUPERUSER, UserId};

/// The row format that this release writes, and the newest that it reads.
const FORMAT: u8 = 1;

/// The first byte of the keys of these rows.
pub(crate) const ACCESS_PREFIX: u8 = b'a';
const ROLE: u8 = b'r';
const USER: u8 = b'u';

const USERS_MAX: usize = 10_000;
const ROLES_MAX: usize = 1_000;
const ROLES_OF_USER_MAX: usize = 100;
const PERMISSIONS_MAX: usize = 1_000;
/// The maximum number of permissions that an error lists.
const PERMISSIONS_SHOWN: usize = 5;

/// All users and roles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Access {
    settings: Settings,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    names: BTreeMap<UserId, String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Settings {
    epoch: u64,
    enabled: bool,
    requires_tls: bool,
    last_user: UserId,
    token_key: Redacted<Vec<u8>>,
}

/// The stored record of a user.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// The user's id.
    pub id: UserId,
    /// A counter that invalidates the user's logins when it is incremented.
    pub generation: u32,
    /// The hash of the password or key; empty if there is none.
    pub secret: Redacted<String>,
    roles: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Role {
    permissions: Vec<Permission>,
}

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
            _ => return None,
        })
    }

    /// Returns the error message for `change`.
    pub(crate) fn reason(self, change: &AccessChange) -> String {
        let (user, role) = subjects(change);
        match self {
            Self::UserExists => format!("there is a user {user} already"),
            Self::NoUser => format!("there is no user {user}"),
            Self::RoleExists => format!("there is a role {role} already"),
            Self::NoRole if matches!(change, AccessChange::Restore { .. }) => {
                "a user in the backup has a role that does not exist".to_owned()
            }
            Self::NoRole => format!("there is no role {role}"),
            Self::LastRoot => {
                "nobody would have the role root: give it to another user first".to_owned()
            }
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
            Self::EmptyRange => {
                "the range has no keys: its end must come after its start".to_owned()
            }
        }
    }
}

impl Default for Access {
    fn default() -> Self {
        let users = BTreeMap::from([(ANONYMOUS.to_owned(), User::default())]);
        let names = BTreeMap::from([(NOBODY, ANONYMOUS.to_owned())]);
        Self { settings: Settings::default(), users, roles: BTreeMap::new(), names }
    }
}

impl Access {
    /// Returns the log index of the last change, or 0 if there was none.
    #[inline]
    pub const fn epoch(&self) -> u64 {
        self.settings.epoch
    }

    /// Returns whether authentication is enabled, so that permissions are enforced.
    #[inline]
    pub const fn is_enabled(&self) -> bool {
        self.settings.enabled
    }

    /// Returns whether TLS is mandatory.
    #[inline]
    pub const fn requires_tls(&self) -> bool {
        self.settings.requires_tls
    }

    /// Returns the token signing key, which is empty if there is none.
    #[inline]
    pub fn token_key(&self) -> &[u8] {
        self.settings.token_key.expose()
    }

    /// Returns whether the leader has to install a token signing key: after the upgrade to level 4, or after a restore.
    pub fn needs_token_key(&self) -> bool {
        self.is_enabled() && self.token_key().is_empty()
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns the name and the record of the user with this id.
    pub fn user_by_id(&self, id: UserId) -> Option<(&str, &User)> {
        let name = self.names.get(&id)?;
        Some((name, self.users.get(name)?))
    }

    /// Returns the permissions of all roles of a user.
    pub(crate) fn permissions(&self, user: UserId) -> impl Iterator<Item = &Permission> + Clone {
        let roles = self.user_by_id(user).into_iter().flat_map(|(_name, user)| &user.roles);
        roles.flat_map(|role| match built_in(role) {
            Some(permissions) => permissions,
            None => self.roles.get(role).map_or(&[][..], |role| &role.permissions),
        })
    }

    /// Returns whether a user has the required permission.
    pub fn permits(&self, user: UserId, need: Need<'_>) -> bool {
        if !self.settings.enabled || user == SUPERUSER {
            return true;
        }
        let permissions = self.permissions(user);
        match need {
            Need::Something => permissions.clone().next().is_some(),
            Need::Read(keys) => covers(
                permissions.filter_map(|permission| match permission {
                    Permission::Read(range) => Some(range),
                    Permission::Write(_) | Permission::Operate | Permission::Admin => None,
                }),
                keys,
            ),
            Need::Write(keys) => covers(
                permissions.filter_map(|permission| match permission {
                    Permission::Write(range) => Some(range),
                    Permission::Read(_) | Permission::Operate | Permission::Admin => None,
                }),
                keys,
            ),
            Need::Operate => permissions.clone().any(|it| *it == Permission::Operate),
            Need::Admin => permissions.clone().any(|it| *it == Permission::Admin),
            Need::Identity(name) => {
                user != NOBODY && self.names.get(&user).is_some_and(|own| own == name)
                    || self.permits(user, Need::Admin)
            }
            // Only the applier knows all lease owners, and it checks ownership itself.
            Need::Lease(_) => self.permits(user, Need::Operate),
        }
    }

    /// Returns the furthest-reaching range with `key` that a user may write.
    pub(crate) fn writable_range(&self, user: UserId, key: &[u8]) -> Option<&KeyRange> {
        let ranges = self.permissions(user).filter_map(|permission| match permission {
            Permission::Write(range) => Some(range),
            Permission::Read(_) | Permission::Operate | Permission::Admin => None,
        });
        furthest(ranges, key)
    }

    /// Returns the error for a lease with keys that a user may not write. It names no key, since the user may not know them.
    pub fn lease_denied(&self, node: u64, user: UserId, lease: u64) -> WireError {
        let name = self.user_by_id(user).map_or("a user that was removed", |(name, _user)| name);
        WireError::Denied {
            node,
            reason: format!(
                "{name} may not use lease {lease}, which has keys that {name} may not write"
            ),
            advice: "use a lease of your own, or ask an administrator".to_owned(),
        }
    }

    /// Returns the first permission that an operation requires and the user lacks.
    pub(crate) fn missing<'a>(&self, user: UserId, operation: &'a Operation) -> Option<Need<'a>> {
        needs(operation).into_iter().find(|need| !self.permits(user, *need))
    }

    /// Returns the error for a user who lacks a permission.
    pub fn denied(&self, node: u64, user: UserId, need: Need<'_>) -> WireError {
        let name = self.user_by_id(user).map_or("a user that was removed", |(name, _user)| name);
        let range = |keys: Keys<'_>| match keys {
            Keys::One(key) => KeyRange {
                start: Bytes::copy_from_slice(key),
                end: Some([key, b"\0"].concat().into()),
            },
            Keys::Range(range) => range.clone(),
        };
        let (what, of_kind): (String, fn(&Permission) -> bool) = match need {
            Need::Something => ("use this cluster".to_owned(), |_| true),
            Need::Read(keys) => {
                let what = Permission::Read(range(keys)).to_string();
                (what, |it| matches!(it, Permission::Read(_)))
            }
            Need::Write(keys) => {
                let what = Permission::Write(range(keys)).to_string();
                (what, |it| matches!(it, Permission::Write(_)))
            }
            Need::Operate => (Permission::Operate.to_string(), |_| false),
            Need::Admin => (Permission::Admin.to_string(), |_| false),
            Need::Identity(other) => (format!("change the secret of {other}"), |_| false),
            Need::Lease(lease) => {
                (format!("use lease {lease}, which belongs to another user"), |_| false)
            }
        };
        let mut permitted: Vec<String> = self
            .permissions(user)
            .filter(|permission| of_kind(permission))
            .take(PERMISSIONS_SHOWN + 1)
            .map(ToString::to_string)
            .collect();
        if permitted.len() > PERMISSIONS_SHOWN {
            permitted[PERMISSIONS_SHOWN] = "…".to_owned();
        }
        let advice = match (user, &*permitted) {
            (NOBODY, _) => "log in: kvctl login".to_owned(),
            (_, []) => "an administrator can permit it: kvctl role --help".to_owned(),
            (_, permitted) => format!("{name} may {}", permitted.join(", ")),
        };
        WireError::Denied { node, reason: format!("{name} may not {what}"), advice }
    }

    /// Returns all users and roles, without secrets.
    pub fn report(&self) -> AccessReport {
        let users = self.users.iter().map(|(name, user)| UserReport {
            name: name.clone(),
            roles: user.roles.clone(),
            has_secret: !user.secret.expose().is_empty(),
        });
        let roles = self.roles.iter().map(|(name, role)| RoleReport {
            name: name.clone(),
            permissions: role.permissions.clone(),
        });
        let mut report = AccessReport::default();
        report.enabled = self.settings.enabled;
        report.requires_tls = self.settings.requires_tls;
        report.users = users.collect();
        report.roles = roles.collect();
        report
    }

    /// Returns the state after a change at log index `index`, and the rows to write.
    pub(crate) fn changed(
        &self,
        index: u64,
        change: &AccessChange,
        level: Level,
    ) -> Result<(Self, Vec<MetaRow>), Rejection> {
        let mut next = self.clone();
        let mut rows = next.change(change)?;
        if level >= Level::FOUR {
            self.check_effective(change)?;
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
            .iter()
            .any(|(name, user)| name != ANONYMOUS && user.roles.iter().any(|role| role == ROOT));
        if next.settings.enabled && !has_root {
            return Err(Rejection::LastRoot);
        }
        rows.push(next.begin_epoch(index));
        Ok((next, rows))
    }

    /// Rejects a change that would succeed without doing what the operator meant. Repeating a grant is not such a change.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other changes take effect or fail")]
    fn check_effective(&self, change: &AccessChange) -> Result<(), Rejection> {
        let has_role = |user, role| self.user(user).is_some_and(|it| it.roles.contains(role));
        let has_permission = |role, permission| {
            self.roles.get(role).is_some_and(|it| it.permissions.contains(permission))
        };
        Err(match change {
            AccessChange::Revoke { role, .. } if !self.role_exists(role) => Rejection::NoRole,
            AccessChange::Revoke { user, role } if !has_role(user, role) => {
                Rejection::RoleNotGranted
            }
            AccessChange::Deny { role, permission } if !has_permission(role, permission) => {
                Rejection::PermissionNotGranted
            }
            AccessChange::Allow {
                permission: Permission::Read(range) | Permission::Write(range),
                ..
            } if range.is_empty() => Rejection::EmptyRange,
            AccessChange::SignOut { user } if user == ANONYMOUS => Rejection::BuiltIn,
            _ => return Ok(()),
        })
    }

    fn role_exists(&self, role: &str) -> bool {
        built_in(role).is_some() || self.roles.contains_key(role)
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

    fn change(&mut self, change: &AccessChange) -> Result<Vec<MetaRow>, Rejection> {
        match change {
            AccessChange::AddUser { user, secret } => {
                if self.users.contains_key(user) {
                    return Err(Rejection::UserExists);
                }
                if self.users.len() >= USERS_MAX {
                    return Err(Rejection::TooMany);
                }
                self.settings.last_user += 1;
                let id = self.settings.last_user;
                let added = User { id, secret: stored(secret), ..User::default() };
                self.users.insert(user.clone(), added);
                self.names.insert(id, user.clone());
                Ok(vec![self.user_row(user)])
            }
            AccessChange::RemoveUser { user } if user == ANONYMOUS => Err(Rejection::BuiltIn),
            AccessChange::RemoveUser { user } => {
                let removed = self.users.remove(user).ok_or(Rejection::NoUser)?;
                self.names.remove(&removed.id);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::SetSecret { user, .. } if user == ANONYMOUS => Err(Rejection::BuiltIn),
            AccessChange::SetSecret { user, secret } => {
                let changed = self.users.get_mut(user).ok_or(Rejection::NoUser)?;
                changed.secret = stored(secret);
                changed.generation = changed.generation.wrapping_add(1);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::SignOut { user } => {
                let changed = self.users.get_mut(user).ok_or(Rejection::NoUser)?;
                changed.generation = changed.generation.wrapping_add(1);
                Ok(vec![self.user_row(user)])
            }
            AccessChange::Grant { user, role } => {
                if !self.role_exists(role) {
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
                if self.role_exists(role) {
                    return Err(Rejection::RoleExists);
                }
                if self.roles.len() >= ROLES_MAX {
                    return Err(Rejection::TooMany);
                }
                self.roles.insert(role.clone(), Role::default());
                Ok(vec![self.role_row(role)])
            }
            AccessChange::RemoveRole { role } => {
                self.custom_role(role)?;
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
                let permissions = &mut self.custom_role(role)?.permissions;
                if !permissions.contains(permission) {
                    if permissions.len() >= PERMISSIONS_MAX {
                        return Err(Rejection::TooMany);
                    }
                    permissions.push(permission.clone());
                }
                Ok(vec![self.role_row(role)])
            }
            AccessChange::Deny { role, permission } => {
                self.custom_role(role)?.permissions.retain(|own| own != permission);
                Ok(vec![self.role_row(role)])
            }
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
            AccessChange::Restore { backup, .. } => self.restore(backup),
            AccessChange::Disable => {
                self.settings.enabled = false;
                Ok(Vec::new())
            }
            AccessChange::RequireTls(requires_tls) => {
                self.settings.requires_tls = *requires_tls;
                Ok(Vec::new())
            }
        }
    }

    /// Returns a role that is not built in.
    fn custom_role(&mut self, role: &str) -> Result<&mut Role, Rejection> {
        if built_in(role).is_some() {
            return Err(Rejection::BuiltIn);
        }
        self.roles.get_mut(role).ok_or(Rejection::NoRole)
    }

    fn user_row(&self, name: &str) -> MetaRow {
        (user_key(name), self.users.get(name).map(encode))
    }

    fn role_row(&self, name: &str) -> MetaRow {
        ([&[ACCESS_PREFIX, ROLE], name.as_bytes()].concat(), self.roles.get(name).map(encode))
    }

    /// Loads a stored row.
    pub(crate) fn load_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        let reader = Reader::new(key);
        let name = |name: &[u8]| {
            let text = std::str::from_utf8(name).map(str::to_owned);
            text.map_err(|_invalid| reader.error("a name that is not UTF-8"))
        };
        match key {
            [ACCESS_PREFIX] => self.settings = decode(row)?,
            [ACCESS_PREFIX, ROLE, role @ ..] => {
                self.roles.insert(name(role)?, decode(row)?);
            }
            [ACCESS_PREFIX, USER, user @ ..] => {
                let (name, user): (_, User) = (name(user)?, decode(row)?);
                self.names.insert(user.id, name.clone());
                self.users.insert(name, user);
            }
            _ => return Err(reader.error("an unknown key in the meta partition")),
        }
        Ok(())
    }
}

fn user_key(name: &str) -> Vec<u8> {
    [&[ACCESS_PREFIX, USER], name.as_bytes()].concat()
}

fn encode(row: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(row, vec![FORMAT]).expect("serializing plain data cannot fail")
}

fn decode<T: DeserializeOwned>(row: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(row);
    take_format(&mut reader, FORMAT)?;
    let (_format, rest) = row.split_at(1);
    postcard::from_bytes(rest)
        .map_err(|_malformed| reader.error("a malformed row of users and roles"))
}

/// Returns the hash to store. [`check_change`] ensures that no plaintext secret is logged.
fn stored(secret: &Secret) -> Redacted<String> {
    match secret {
        Secret::Hash(hash) => Redacted::new(hash.clone()),
        Secret::None | Secret::Password(_) | Secret::Key(_) => Redacted::default(),
    }
}

/// Returns the permissions of a built-in role.
fn built_in(role: &str) -> Option<&'static [Permission]> {
    const ALL: KeyRange = KeyRange { start: Bytes::new(), end: None };
    static ROOT_PERMISSIONS: [Permission; 4] =
        [Permission::Read(ALL), Permission::Write(ALL), Permission::Operate, Permission::Admin];
    static OPERATOR_PERMISSIONS: [Permission; 1] = [Permission::Operate];
    static READER_PERMISSIONS: [Permission; 1] = [Permission::Read(ALL)];
    match role {
        ROOT => Some(&ROOT_PERMISSIONS),
        OPERATOR => Some(&OPERATOR_PERMISSIONS),
        READER => Some(&READER_PERMISSIONS),
        _ => None,
    }
}

/// A shared handle to the applied users, roles and lease owners.
#[derive(Clone, Debug, Default)]
pub struct LiveAccess(Arc<Live>);

#[derive(Debug, Default)]
struct Live {
    now: ArcSwap<Access>,
    /// The owners of leases that have one.
    lease_owners: RwLock<BTreeMap<u64, UserId>>,
}

impl LiveAccess {
    /// Returns the current users and roles.
    #[inline]
    pub fn now(&self) -> Arc<Access> {
        self.0.now.load_full()
    }

    /// Returns the current [`Access::epoch`].
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.now.load().epoch()
    }

    /// Returns the owner of a lease, or [`NOBODY`] if it has none or this node has not applied its grant.
    pub fn lease_owner(&self, lease: u64) -> UserId {
        self.0.lease_owners.read().get(&lease).copied().unwrap_or(NOBODY)
    }

    pub(crate) fn publish(&self, access: Arc<Access>) {
        self.0.now.store(access);
    }

    pub(crate) fn insert_lease(&self, lease: u64, owner: UserId) {
        if owner != NOBODY {
            self.0.lease_owners.write().insert(lease, owner);
        }
    }

    pub(crate) fn remove_lease(&self, lease: u64) {
        let has_owners = !self.0.lease_owners.read().is_empty();
        if has_owners {
            self.0.lease_owners.write().remove(&lease);
        }
    }

    pub(crate) fn replace_leases(&self, owners: BTreeMap<u64, UserId>) {
        *self.0.lease_owners.write() = owners;
    }
}

#[cfg(test)]
mod tests;

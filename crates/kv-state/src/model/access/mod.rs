//! Users, roles and permissions, as a pure function of the log.
//!
//! Each row in the `meta` partition is a format byte (1), followed by the struct in `postcard` encoding:
//!
//! ```text
//! "a"           settings
//! "aa"          the active alarms, from level 4
//! "ae" | token  a token that was ended, from level 5
//! "an" | login  the user, the expiry and the nonce of a token that was ended, from level 7
//! "ai"          the first auth revision of the incarnation, from level 5
//! "ar" | name   a role
//! "at" | token  the extension of a token, from level 4
//! "au" | name   a user
//! "av"          the auth revision, from level 4
//! ```
//!
//! The *epoch* is the log index of the last change. An authorization stays valid for as long as the epoch is unchanged.
//! The *auth revision* counts changes as etcd does.

mod alarms;
mod backup;
mod change;
mod live;
mod logouts;
mod needs;
mod rejection;
mod tokens;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use kv_types::{
    ANONYMOUS, AccessReport, BACKUP, ClusterAlarm, Fault, KeyRange, LeaseId, METRICS, OPERATOR,
    Permission, READER, ROOT, Redacted, RoleReport, TokenId, UserReport,
    revocation::{ROLE_PREFIX, Revocation},
    show_name,
};
use lsm_table::coding::{DecodeError, Reader};
use raft_core::NodeId;
use serde::{Deserialize, Serialize};

use self::needs::{covers, furthest};
use crate::{
    command::Operation,
    model::{
        partitions::MetaRow,
        row::{decode_struct as decode, encode_struct as encode},
    },
};

pub use self::live::LiveAccess;
pub(crate) use self::logouts::Ended;
pub use self::needs::{Keys, Need, leases_used, needs, needs_of_ordered};
pub use self::tokens::EXTENSIONS_MAX;
pub(crate) use self::{rejection::Rejection, tokens::Extensions};
pub use crate::command::access_change::check_change;
pub use crate::user::{Author, NOBODY, Rules, SUPERUSER, UserId};

/// The first byte of the keys of these rows.
pub(crate) const ACCESS_PREFIX: u8 = b'a';
const ALARMS: u8 = b'a';
const ENDED: u8 = b'e';
const ENDED_NONCE: u8 = b'n';
const FIRST_REVISION: u8 = b'i';
const ROLE: u8 = b'r';
const TOKEN: u8 = b't';
const USER: u8 = b'u';
const REVISION: u8 = b'v';

const USERS_MAX: usize = 10_000;
const ROLES_MAX: usize = 1_000;
const ROLES_OF_USER_MAX: usize = 100;
const PERMISSIONS_MAX: usize = 1_000;
/// The maximum number of permissions that an error lists.
const PERMISSIONS_SHOWN: usize = 5;

/// All users and roles. Its serialized form is part of the protocol between nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Access {
    settings: Settings,
    /// The auth revision, once a change at level 4 has stored it.
    revision: Option<u64>,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    names: BTreeMap<UserId, String>,
    alarms: BTreeSet<ClusterAlarm>,
    /// The auth revisions below this one belong to earlier incarnations.
    first_revision: u64,
    /// The logins that were ended, with the Unix time in milliseconds by which they would have expired.
    ended: BTreeMap<(UserId, Ended), u64>,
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

impl User {
    fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Role {
    permissions: Vec<Permission>,
}

impl Default for Access {
    fn default() -> Self {
        let users = BTreeMap::from([(ANONYMOUS.to_owned(), User::default())]);
        let names = BTreeMap::from([(NOBODY, ANONYMOUS.to_owned())]);
        Self {
            settings: Settings::default(),
            revision: None,
            users,
            roles: BTreeMap::new(),
            names,
            alarms: BTreeSet::new(),
            first_revision: 0,
            ended: BTreeMap::new(),
        }
    }
}

impl Access {
    /// Returns the log index of the last change, or 0 if there was none.
    #[inline]
    pub const fn epoch(&self) -> u64 {
        self.settings.epoch
    }

    /// Returns whether this state follows `other`. A takeover may lose log entries, so the incarnation counts first.
    fn is_newer_than(&self, other: &Self) -> bool {
        (self.first_revision, self.epoch()) > (other.first_revision, other.epoch())
    }

    /// Returns the auth revision. It continues from the epoch, which release 0.3.0 reported in its place.
    pub fn revision(&self) -> u64 {
        self.revision.unwrap_or(self.settings.epoch.max(1))
    }

    /// Returns whether an auth revision belongs to an earlier incarnation.
    pub const fn has_superseded(&self, revision: u64) -> bool {
        revision < self.first_revision
    }

    /// Raises the auth revision to at least `base`, and returns the rows to write.
    pub(crate) fn begin_incarnation(&mut self, base: u64) -> [MetaRow; 2] {
        self.first_revision = base.max(self.revision() + 1);
        self.revision = Some(self.first_revision);
        [FIRST_REVISION, REVISION]
            .map(|row| (vec![ACCESS_PREFIX, row], Some(encode(&self.first_revision))))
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

    /// Returns the revocations of certificates.
    pub fn revocations(&self) -> impl Iterator<Item = Revocation<'_>> {
        let roles = self.roles.range(ROLE_PREFIX.to_owned()..).map(|(name, _role)| name);
        roles.take_while(|it| it.starts_with(ROLE_PREFIX)).filter_map(|it| Revocation::of_role(it))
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
    pub fn permissions(&self, user: UserId) -> impl Iterator<Item = &Permission> + Clone {
        let roles = self.user_by_id(user).into_iter().flat_map(|(_name, user)| &user.roles);
        roles.flat_map(|role| match self.roles.get(role) {
            Some(added) if role != ROOT => &added.permissions[..],
            Some(_) | None => built_in(role).unwrap_or_default(),
        })
    }

    /// Returns the name of a user for a message.
    fn shown_name(&self, user: UserId) -> Cow<'_, str> {
        match self.user_by_id(user) {
            Some((name, _user)) => show_name(name),
            None if user == NOBODY => ANONYMOUS.into(),
            None => "a user that was removed".into(),
        }
    }

    /// Returns whether a user has the required permission.
    pub fn permits(&self, user: UserId, need: Need<'_>) -> bool {
        if !self.settings.enabled || user == SUPERUSER {
            return true;
        }
        let permissions = self.permissions(user);
        match need {
            Need::Something => permissions.clone().next().is_some(),
            Need::Login => {
                user != NOBODY && self.names.contains_key(&user)
                    || self.permits(user, Need::Something)
            }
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
            Need::Metrics => {
                let is_granted = |(_name, user): (_, &User)| user.has_role(METRICS);
                self.roles.get(METRICS).is_some_and(|role| role.permissions.is_empty())
                    && self.user_by_id(user).is_some_and(is_granted)
                    || self.permits(user, Need::Operate)
            }
            Need::Admin => permissions.clone().any(|it| *it == Permission::Admin),
            Need::Identity(name) => {
                user != NOBODY && self.names.get(&user).is_some_and(|own| own == name)
                    || self.permits(user, Need::Admin)
            }
            // Only the applier knows all lease owners, and it checks ownership itself.
            Need::Lease(_) => self.permits(user, Need::Operate),
        }
    }

    /// Returns the name under which a user's limits are recorded, or `None` for `root`, to whom none apply.
    pub fn limited_name(&self, user: UserId) -> Option<&str> {
        let (name, user) = match self.user_by_id(user) {
            None if user == NOBODY => return Some(ANONYMOUS),
            found => found?,
        };
        (!user.roles.iter().any(|role| role == ROOT)).then_some(name)
    }

    /// Returns whether a user has the built-in role [`BACKUP`], and so may export the users and roles.
    pub fn takes_backups(&self, user: UserId) -> bool {
        let roles = self.user_by_id(user).map_or(&[][..], |(_name, user)| &user.roles);
        !self.roles.contains_key(BACKUP) && roles.iter().any(|role| role == BACKUP)
    }

    /// Returns whether that is the user's only role.
    pub fn only_takes_backups(&self, user: UserId) -> bool {
        self.takes_backups(user) && self.user_by_id(user).is_some_and(|it| it.1.roles.len() == 1)
    }

    /// Returns a role with permissions that can be extended without affecting any other user.
    pub fn own_role(&self, user: UserId) -> Option<&str> {
        let is_editable = |role: &&str| {
            *role != ROOT && self.roles.get(*role).is_some_and(|it| !it.permissions.is_empty())
        };
        let is_shared =
            |role: &str| self.users.values().any(|it| it.id != user && it.has_role(role));
        let roles = self.user_by_id(user)?.1.roles.iter().map(String::as_str);
        roles.filter(is_editable).find(|role| !is_shared(role))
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
    pub fn lease_denied(&self, node: NodeId, user: UserId, lease: LeaseId) -> Fault {
        let name = self.shown_name(user);
        Fault::Denied {
            node,
            reason: format!(
                "{name} may not use lease {lease}, which has keys that {name} may not write"
            ),
            advice: "use a lease of your own, or ask an administrator".to_owned(),
        }
    }

    /// Returns the first permission that an operation requires and the user lacks.
    pub(crate) fn missing<'a>(
        &self,
        user: UserId,
        operation: &'a Operation,
        rules: Rules,
    ) -> Option<Need<'a>> {
        needs(operation)
            .into_iter()
            .map(|need| need.under(rules))
            .find(|need| !self.permits(user, *need))
    }

    /// Returns the error for a user who lacks a permission.
    pub fn denied(&self, node: NodeId, user: UserId, need: Need<'_>) -> Fault {
        let name = self.shown_name(user);
        let (what, of_kind): (String, fn(&Permission) -> bool) = match need {
            Need::Something | Need::Login => ("use this cluster".to_owned(), |_| true),
            Need::Read(keys) => {
                let what = Permission::Read(keys.to_range()).to_string();
                (what, |it| matches!(it, Permission::Read(_)))
            }
            Need::Write(keys) => {
                let what = Permission::Write(keys.to_range()).to_string();
                (what, |it| matches!(it, Permission::Write(_)))
            }
            Need::Operate => (Permission::Operate.to_string(), |_| false),
            Need::Metrics => ("read the metrics".to_owned(), |_| false),
            Need::Admin => (Permission::Admin.to_string(), |_| false),
            Need::Identity(other) => {
                (format!("change the secret of {}", show_name(other)), |_| false)
            }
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
        Fault::Denied { node, reason: format!("{name} may not {what}"), advice }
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

    /// Inserts a user, in place of any with the same name.
    fn insert_user(&mut self, name: String, user: User) {
        let id = user.id;
        if let Some(replaced) = self.users.insert(name.clone(), user) {
            self.names.remove(&replaced.id);
        }
        self.names.insert(id, name);
    }

    /// Returns whether a name is that of the built-in anonymous user, which an etcd client can replace.
    fn is_anonymous(&self, name: &str) -> bool {
        self.user(name).is_some_and(|user| user.id == NOBODY)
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
            [ACCESS_PREFIX, ALARMS] => self.alarms = decode(row)?,
            [ACCESS_PREFIX, ENDED, token @ ..] => {
                let TokenId { user, expires } = decode(token)?;
                self.ended.insert((user, Ended::Expiry(expires)), decode(row)?);
            }
            [ACCESS_PREFIX, ENDED_NONCE, login @ ..] => {
                let (user, expires, nonce) = decode(login)?;
                self.ended.insert((user, Ended::Nonce(expires, nonce)), decode(row)?);
            }
            [ACCESS_PREFIX, FIRST_REVISION] => self.first_revision = decode(row)?,
            [ACCESS_PREFIX, REVISION] => self.revision = Some(decode(row)?),
            [ACCESS_PREFIX, ROLE, role @ ..] => {
                self.roles.insert(name(role)?, decode(row)?);
            }
            [ACCESS_PREFIX, USER, user @ ..] => {
                self.insert_user(name(user)?, decode(row)?);
            }
            _ => return Err(reader.error("an unknown key in the meta partition")),
        }
        Ok(())
    }
}

fn user_key(name: &str) -> Vec<u8> {
    [&[ACCESS_PREFIX, USER], name.as_bytes()].concat()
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
        READER | BACKUP => Some(&READER_PERMISSIONS),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

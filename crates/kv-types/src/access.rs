//! Users, roles and permissions, which are enforced once authentication is enabled.
//!
//! A user has roles, and a role has permissions. An unauthenticated client is the user [`ANONYMOUS`]. The roles [`ROOT`],
//! [`OPERATOR`], [`READER`] and [`BACKUP`] are built in.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{KeyRange, Redacted};

/// The user that unauthenticated clients act as.
pub const ANONYMOUS: &str = "anonymous";
/// The built-in role with all permissions.
pub const ROOT: &str = "root";
/// The built-in role for operating the cluster, without access to keys.
pub const OPERATOR: &str = "operator";
/// The built-in role for reading all keys.
pub const READER: &str = "reader";
/// The built-in role for backups, which reads all keys, users and roles.
pub const BACKUP: &str = "backup";
/// The role for reading the metrics, and nothing else. It is stored as an ordinary role without permissions, which every release and
/// backup format can hold. With permissions, it has only those.
pub const METRICS: &str = "metrics";

/// The key that marks a store whose restore from a snapshot is incomplete.
pub const RESTORE_MARKER: &str = "__restore";

/// The only user while a restore fills a cluster that was open. Restoring the real users removes it.
pub const RESTORE_USER: &str = "__restore";

/// The name of an empty role that exists while an import from etcd is incomplete. A key would use up one of etcd's revisions.
pub const IMPORT_MARKER: &str = "incomplete-import";

/// The name of an empty role that, together with [`IMPORT_MARKER`], keeps clients off a cluster until the cut-over from etcd.
/// The names of the cut-over's other records start with it.
pub const STANDBY_MARKER: &str = "incomplete-import-standby";

/// The highest bcrypt cost that nodes verify. It takes about a second of a core, and each further step doubles that.
pub const BCRYPT_COST_MAX: u32 = 14;

/// A hash that no password matches. Unlike a user without a secret, its user can be given a password through etcd's API.
pub const LOCKED_HASH: &str = "!";

/// The maximum length of the name of a user or role.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Returns whether a user or role can have this name.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// Returns the cost of a bcrypt hash, or `None` if it is not a well-formed one.
#[must_use]
pub fn bcrypt_cost(hash: &str) -> Option<u32> {
    let rest = ["$2a$", "$2b$", "$2y$"].iter().find_map(|version| hash.strip_prefix(version))?;
    let (cost, digest) = rest.split_once('$')?;
    let is_well_formed = cost.len() == 2
        && digest.len() == 53
        && digest.bytes().all(|it| it.is_ascii_alphanumeric() || b"./".contains(&it));
    cost.parse().ok().filter(|cost| is_well_formed && (4..=31).contains(cost))
}

/// A permission of a role.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Permission {
    /// Read these keys and their history.
    Read(KeyRange),
    /// Write these keys.
    Write(KeyRange),
    /// Inspect the cluster, change its members and leader, and compact its history.
    Operate,
    /// Change users, roles and the TLS requirement.
    Admin,
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(keys) => write!(f, "read {}", Keys(keys)),
            Self::Write(keys) => write!(f, "write {}", Keys(keys)),
            Self::Operate => f.write_str("operate the cluster"),
            Self::Admin => f.write_str("change users and roles"),
        }
    }
}

/// Formats a range for humans.
struct Keys<'a>(&'a KeyRange);

impl fmt::Display for Keys<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KeyRange { start, end } = self.0;
        let first = start.escape_ascii();
        let Some(end) = end else {
            return if start.is_empty() {
                f.write_str("all keys")
            } else {
                write!(f, "keys from {first} on")
            };
        };
        if end.strip_prefix(&**start) == Some(b"\0") {
            return write!(f, "{first}");
        }
        let kept = start.iter().rposition(|byte| *byte < u8::MAX).map_or(0, |last| last + 1);
        let is_prefix = end.len() == kept
            && end.split_last().zip(start.get(..kept).and_then(<[u8]>::split_last)).is_some_and(
                |((last, before), (own, own_before))| before == own_before && *last == own + 1,
            );
        if is_prefix {
            return write!(f, "{first}*");
        }
        write!(f, "keys from {first} to before {}", end.escape_ascii())
    }
}

/// The secret that a user authenticates with.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Secret {
    /// No secret: the user needs a client certificate.
    #[default]
    None,
    /// A password. The receiving node replaces it with a slow hash.
    Password(String),
    /// A random key of at least 128 bits, for which a fast hash suffices.
    Key(String),
    /// An existing hash, in the form that nodes store.
    Hash(String),
}

/// Hides the secret.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Password(_) => "Password(…)",
            Self::Key(_) => "Key(…)",
            Self::Hash(_) => "Hash(…)",
        })
    }
}

/// A change to users, roles, the auth state, or the alarms that restrict all users.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Adds a user without roles.
    AddUser {
        /// The user's name.
        user: String,
        /// The user's secret.
        secret: Secret,
    },
    /// Removes a user, and invalidates the user's logins.
    RemoveUser {
        /// The user's name.
        user: String,
    },
    /// Replaces a user's secret, and invalidates the user's logins.
    SetSecret {
        /// The user's name.
        user: String,
        /// The new secret.
        secret: Secret,
    },
    /// Invalidates all logins of a user.
    SignOut {
        /// The user's name.
        user: String,
    },
    /// Grants a role to a user. Granting it again succeeds.
    Grant {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Revokes a role from a user. This fails if the user does not have it.
    Revoke {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Adds a role without permissions.
    AddRole {
        /// The role's name.
        role: String,
    },
    /// Removes a role, and revokes it from all users.
    RemoveRole {
        /// The role's name.
        role: String,
    },
    /// Adds a permission to a role. This fails for an empty range.
    Allow {
        /// The role.
        role: String,
        /// The permission to add.
        permission: Permission,
    },
    /// Removes a permission from a role. This fails if the role does not have it.
    Deny {
        /// The role.
        role: String,
        /// The permission, exactly as it was added.
        permission: Permission,
    },
    /// Enables authentication. Enabling it again keeps the token signing key.
    Enable {
        /// The random token signing key; the node that receives the request fills it in.
        token_key: Vec<u8>,
    },
    /// Disables authentication, so that every client may do everything.
    Disable,
    /// Sets whether all nodes reject connections without TLS.
    RequireTls(bool),
    /// Installs a token signing key unless there is one. The leader proposes it.
    InitTokenKey {
        /// The key; the node that receives the request fills it in.
        token_key: Redacted<Vec<u8>>,
    },
    /// Adds the users and roles of a backup atomically, and enables authentication and mandatory TLS if the backup has them
    /// enabled. Existing users and roles are kept, and nothing is disabled.
    Restore {
        /// The users, roles and auth state.
        backup: AccessBackup,
        /// The restore mode.
        mode: RestoreMode,
    },
    /// Replaces the token signing key, which invalidates all tokens.
    RotateTokenKey {
        /// The new key; the node that receives the request fills it in.
        token_key: Redacted<Vec<u8>>,
    },
    /// Atomically sets what a role may do with exactly this range. With neither flag, it fails unless the role had a
    /// permission on the range.
    SetPermission {
        /// The role.
        role: String,
        /// The keys.
        range: KeyRange,
        /// Whether the role may read them.
        read: bool,
        /// Whether the role may write them.
        write: bool,
    },
    /// Extends tokens that have been used. The node that has seen them proposes it.
    ExtendTokens {
        /// The time on that node, in milliseconds since the Unix epoch. Extensions that ended before it are discarded.
        now_ms: u64,
        /// The tokens, each with its new expiry in milliseconds since the Unix epoch.
        tokens: Vec<(TokenId, u64)>,
    },
    /// Raises or disarms an alarm. Repeating either succeeds.
    SetAlarm {
        /// The alarm.
        alarm: crate::ClusterAlarm,
        /// Whether it is raised.
        is_active: bool,
    },
    /// Ends one login, because its user has logged out.
    EndToken {
        /// The token.
        token: TokenId,
        /// The time on the proposing node, in milliseconds since the Unix epoch.
        now_ms: u64,
        /// The time by which the token would have expired anyway, in the same unit.
        until_ms: u64,
    },
}

/// Identifies a token without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TokenId {
    /// The id of its user.
    pub user: u32,
    /// The expiry that it was issued with, in seconds since the Unix epoch.
    pub expires: u64,
}

/// Hides secrets. It is not derived because the key in `Enable` is a plain `Vec` in the public API.
impl fmt::Debug for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddUser { user, secret } => {
                f.debug_struct("AddUser").field("user", user).field("secret", secret).finish()
            }
            Self::RemoveUser { user } => f.debug_struct("RemoveUser").field("user", user).finish(),
            Self::SetSecret { user, secret } => {
                f.debug_struct("SetSecret").field("user", user).field("secret", secret).finish()
            }
            Self::SignOut { user } => f.debug_struct("SignOut").field("user", user).finish(),
            Self::Grant { user, role } => {
                f.debug_struct("Grant").field("user", user).field("role", role).finish()
            }
            Self::Revoke { user, role } => {
                f.debug_struct("Revoke").field("user", user).field("role", role).finish()
            }
            Self::AddRole { role } => f.debug_struct("AddRole").field("role", role).finish(),
            Self::RemoveRole { role } => f.debug_struct("RemoveRole").field("role", role).finish(),
            Self::Allow { role, permission } => {
                f.debug_struct("Allow").field("role", role).field("permission", permission).finish()
            }
            Self::Deny { role, permission } => {
                f.debug_struct("Deny").field("role", role).field("permission", permission).finish()
            }
            Self::InitTokenKey { token_key } => {
                f.debug_struct("InitTokenKey").field("token_key", token_key).finish()
            }
            Self::RotateTokenKey { token_key } => {
                f.debug_struct("RotateTokenKey").field("token_key", token_key).finish()
            }
            Self::Restore { backup, mode } => {
                f.debug_struct("Restore").field("backup", backup).field("mode", mode).finish()
            }
            Self::Enable { token_key } => {
                f.debug_struct("Enable").field("token_key", &Redacted::new(token_key)).finish()
            }
            Self::SetPermission { role, range, read, write } => f
                .debug_struct("SetPermission")
                .field("role", role)
                .field("range", range)
                .field("read", read)
                .field("write", write)
                .finish(),
            Self::ExtendTokens { now_ms, tokens } => f
                .debug_struct("ExtendTokens")
                .field("now_ms", now_ms)
                .field("tokens", tokens)
                .finish(),
            Self::SetAlarm { alarm, is_active } => f
                .debug_struct("SetAlarm")
                .field("alarm", alarm)
                .field("is_active", is_active)
                .finish(),
            Self::EndToken { token, now_ms, until_ms } => f
                .debug_struct("EndToken")
                .field("token", token)
                .field("now_ms", now_ms)
                .field("until_ms", until_ms)
                .finish(),
            Self::Disable => f.write_str("Disable"),
            Self::RequireTls(required) => f.debug_tuple("RequireTls").field(required).finish(),
        }
    }
}

/// The ways to apply an [`AccessChange::Restore`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RestoreMode {
    /// Fails if `Apply` would, and changes nothing.
    DryRun,
    /// Applies the backup.
    Apply,
    /// Applies the backup and deletes [`RESTORE_MARKER`] atomically: once authentication is enabled, the client may no longer
    /// be authorized to delete it.
    Finish {
        /// The value that the marker must have.
        claim: String,
    },
    /// Applies the backup only if users and roles have never been changed, and ends the [`LEASE_HOLD`](crate::LEASE_HOLD). A
    /// delayed duplicate thus cannot undo later changes.
    Once,
}

/// The users, roles and auth state of a cluster, with password hashes but without the token signing key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AccessBackup {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// Whether TLS is mandatory.
    pub requires_tls: bool,
    /// The users, sorted by name. [`ANONYMOUS`] is included only if it has a role.
    pub users: Vec<UserBackup>,
    /// The roles that were added, sorted by name. One with the name of a built-in role replaces that, except that
    /// [`ROOT`] always has all permissions.
    pub roles: Vec<RoleReport>,
}

impl AccessBackup {
    /// Returns whether this is the state of a new cluster.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A user in an [`AccessBackup`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserBackup {
    /// The user's name.
    pub name: String,
    /// The hash of the password or key; empty if there is none.
    pub hash: Redacted<String>,
    /// The user's roles.
    pub roles: Vec<String>,
}

impl UserBackup {
    /// Returns whether this is the built-in user [`ANONYMOUS`]. A user of etcd with that name always has a hash.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.name == ANONYMOUS && self.hash.expose().is_empty()
    }
}

/// All users and roles.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessReport {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// Whether TLS is mandatory.
    pub requires_tls: bool,
    /// The users, sorted by name, always including [`ANONYMOUS`].
    pub users: Vec<UserReport>,
    /// The roles that were added, sorted by name. One with the name of a built-in role replaces that, except that
    /// [`ROOT`] always has all permissions.
    pub roles: Vec<RoleReport>,
}

impl AccessReport {
    /// Returns all roles, including the built-in ones that no added role replaces. [`BACKUP`] is included only if
    /// a user has it.
    #[must_use]
    pub fn all_roles(&self) -> Vec<(&str, Vec<Permission>)> {
        let all = || KeyRange::prefix("");
        let everything = vec![
            Permission::Read(all()),
            Permission::Write(all()),
            Permission::Operate,
            Permission::Admin,
        ];
        let built_in = [
            (BACKUP, vec![Permission::Read(all())]),
            (OPERATOR, vec![Permission::Operate]),
            (READER, vec![Permission::Read(all())]),
            (ROOT, everything),
        ];
        let own = || self.roles.iter().filter(|role| role.name != ROOT);
        let has_backup = self.users.iter().any(|user| user.roles.iter().any(|it| it == BACKUP));
        let built_in = built_in.into_iter().filter(|(name, _)| {
            (*name != BACKUP || has_backup) && own().all(|role| role.name != *name)
        });
        own().map(|role| (role.name.as_str(), role.permissions.clone())).chain(built_in).collect()
    }
}

/// A user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserReport {
    /// The user's name.
    pub name: String,
    /// The user's roles.
    pub roles: Vec<String>,
    /// Whether the user has a password or a key. Any user can also have a certificate.
    pub has_secret: bool,
}

impl UserReport {
    /// Returns whether this is the built-in user [`ANONYMOUS`]. A user of etcd with that name always has a secret.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.name == ANONYMOUS && !self.has_secret
    }
}

/// A role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleReport {
    /// The role's name.
    pub name: String,
    /// The role's permissions.
    pub permissions: Vec<Permission>,
}

/// Credentials: either a user name and a secret, or a token.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Login {
    /// The user's name; empty with a token.
    pub user: String,
    /// The password or key.
    pub secret: String,
    /// The token from an earlier login.
    pub token: String,
}

/// Hides the secret and the token.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The response to a [`Login`].
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LoggedIn {
    /// The user's name.
    pub user: String,
    /// A token that authenticates the user to any node.
    pub token: String,
    /// The lifetime of the token in milliseconds.
    pub expires_in_ms: u64,
}

/// Hides the token.
impl fmt::Debug for LoggedIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoggedIn").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The protection of a node's listeners. A node of release 0.7.0 reports none of this.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Protection {
    /// Whether it refuses clients until authentication is enabled.
    pub awaits_auth: bool,
    /// Whether all of its clients need a certificate.
    pub needs_client_certificate: bool,
    /// Whether all of its peers need one.
    pub needs_peer_certificate: bool,
    /// Whether a peer on another machine can connect without one.
    pub has_open_peer_port: bool,
}

/// A permission that a user has recently been denied, and still lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Denial {
    /// The user's name.
    pub user: String,
    /// The missing permission.
    pub lacks: Lacking,
    /// The number of denied requests.
    pub count: u64,
    /// A role that only this user has, and that can be changed.
    pub own_role: Option<String>,
}

/// The requirement that a denied request did not meet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Lacking {
    /// A permission of a role.
    Permission(Permission),
    /// The role [`METRICS`].
    Metrics,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn permissions_display_readably() {
        let keys = |start: &'static [u8], end: Option<&'static [u8]>| KeyRange {
            start: Bytes::from_static(start),
            end: end.map(Bytes::from_static),
        };
        for (range, text) in [
            (keys(b"", None), "read all keys"),
            (keys(b"a", None), "read keys from a on"),
            (keys(b"a", Some(b"a\0")), "read a"),
            (keys(b"a/", Some(b"a0")), "read a/*"),
            (keys(b"a\xff", Some(b"b")), "read a\\xff*"),
            (keys(b"a", Some(b"c")), "read keys from a to before c"),
            (keys(b"\xff", Some(b"")), "read keys from \\xff to before "),
        ] {
            assert_eq!(Permission::Read(range).to_string(), text);
        }
    }

    #[test]
    fn debug_output_hides_secrets() {
        let change = AccessChange::AddUser {
            user: "ci".to_owned(),
            secret: Secret::Password("hunter2".to_owned()),
        };
        let login = Login { secret: "hunter2".to_owned(), ..Login::default() };
        let token = LoggedIn { token: "hunter2".to_owned(), ..LoggedIn::default() };
        assert!(!format!("{change:?} {login:?} {token:?}").contains("hunter2"));
        let enable = AccessChange::Enable { token_key: vec![7; 32] };
        assert_eq!(format!("{enable:?}"), "Enable { token_key: <redacted> }");
    }
}

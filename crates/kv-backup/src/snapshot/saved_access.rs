//! [`SavedAccess`]: the users, roles, limits and auth state in the first line of a snapshot.
//!
//! ```text
//! "auth":{"enabled":true,"requires_tls":false,
//!         "users":[{"user":"ci","hash":"$argon2id$…","roles":["builds"]}],
//!         "roles":[{"role":"builds","permissions":[{"permission":"read","from":"build/","to":"build0"}]}],
//!         "limits":[{"prefix":"build/","resource":"keys","max":1000},{"user":"ci","resource":"writes","max":50}]}
//! "auth":{"enabled":true,"omitted":true}
//! ```
//!
//! A limit without a prefix or a user is a default. `limits` is left out if there are none.

use kv_client::{Client, Effect, Error, ErrorKind, tools::LOGIN_HINT};
use kv_formats::jsonl::{Fields, Object};
use kv_types::{
    AccessBackup, Limit, Permission, Redacted, Resource, RoleReport, Subject, UserBackup,
    revocation::Revocation, units::counted,
};

use crate::error::BackupError;

const SKIP_HINT: &str = "pass --skip-users to save only the keys";

/// A snapshot's record of users, roles and the auth state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SavedAccess {
    /// No record: a release before 0.4.0 wrote the snapshot.
    #[default]
    Unknown,
    /// The users and roles were left out.
    Omitted {
        /// Whether authentication was enabled.
        enabled: bool,
    },
    /// All users and roles, with password hashes, and all limits.
    Complete(AccessBackup, Vec<Limit>),
}

impl SavedAccess {
    /// Returns whether restoring this enables authentication.
    #[must_use]
    pub const fn enables_authentication(&self) -> bool {
        matches!(self, Self::Complete(backup, _) if backup.enabled)
    }

    /// Fetches users, roles and limits, or if they are to be `skipped`, only whether authentication is enabled.
    pub(crate) async fn fetch(kv: &Client, skipped: bool) -> Result<Self, BackupError> {
        let backup = match kv.access().backup().await {
            Ok(backup) => backup,
            Err(error) if error.kind() == ErrorKind::Denied && skipped => {
                return Ok(Self::Omitted { enabled: true });
            }
            Err(error) => return Err(unreadable(error)),
        };
        if skipped {
            return Ok(Self::Omitted { enabled: backup.enabled });
        }
        Ok(Self::Complete(backup, kv.limits().await.map_err(BackupError::Read)?))
    }

    /// Returns a number that changes with the users, roles and limits, unless they are `skipped` or the nodes are too old.
    pub(crate) async fn digest(kv: &Client, skipped: bool) -> Result<Option<u64>, BackupError> {
        if skipped { Ok(None) } else { kv.access_digest().await.map_err(unreadable) }
    }

    /// Returns whether the saved cluster is known to have required authentication.
    pub const fn was_enabled(&self) -> bool {
        matches!(
            self,
            Self::Omitted { enabled: true } | Self::Complete(AccessBackup { enabled: true, .. }, _)
        )
    }

    /// Returns the limits on prefixes and users.
    #[must_use]
    pub fn limits(&self) -> &[Limit] {
        if let Self::Complete(_, limits) = self { limits } else { &[] }
    }

    /// Returns only the revocations of certificates, if there are any.
    #[must_use]
    pub fn revocations(&self) -> Option<Self> {
        let Self::Complete(backup, _) = self else { return None };
        let roles = backup.roles.iter().filter(|role| Revocation::of_role(&role.name).is_some());
        let backup = AccessBackup { roles: roles.cloned().collect(), ..AccessBackup::default() };
        (!backup.is_empty()).then_some(Self::Complete(backup, Vec::new()))
    }

    /// Returns a one-line description.
    pub fn describe(&self) -> String {
        match self {
            Self::Unknown | Self::Omitted { .. } => "users and roles are not included".to_owned(),
            Self::Complete(backup, limits) => {
                let state = if backup.enabled { "enabled" } else { "disabled" };
                let limits = match limits.len() as u64 {
                    0 => String::new(),
                    count => format!(", and {}", counted(count, "limit")),
                };
                format!("includes {}{limits}; authentication is {state}", counts(backup))
            }
        }
    }

    /// Returns the fields for a command's JSON output, which are null where unknown.
    pub fn summary(&self) -> Object {
        let backup = if let Self::Complete(backup, _) = self { Some(backup) } else { None };
        Object::new()
            .with("users", backup.map(|it| it.users.len()))
            .with("roles", backup.map(role_count))
            .with("auth_enabled", (*self != Self::Unknown).then(|| self.was_enabled()))
    }

    /// Adds the field `auth` to the first line of a snapshot.
    pub(crate) fn write(&self, head: Object) -> Object {
        let auth = Object::new().with("enabled", self.was_enabled());
        let auth = match self {
            Self::Unknown => return head,
            Self::Omitted { .. } => auth.with("omitted", true),
            Self::Complete(backup, _) => auth
                .with("requires_tls", backup.requires_tls)
                .with_list("users", backup.users.iter().map(write_user).collect())
                .with_list("roles", backup.roles.iter().map(write_role).collect()),
        };
        let auth = match self.limits() {
            [] => auth,
            limits => auth.with_list("limits", limits.iter().map(write_limit).collect()),
        };
        head.with_object("auth", Some(auth))
    }

    /// Parses the field `auth` of the first line of a snapshot.
    pub(crate) fn read(head: &mut Fields) -> Result<Self, String> {
        let Some(mut auth) = head.object("auth")? else { return Ok(Self::Unknown) };
        let enabled = auth.flag("enabled")?;
        if auth.flag("omitted")? {
            return Ok(Self::Omitted { enabled });
        }
        Ok(Self::Complete(
            AccessBackup {
                enabled,
                requires_tls: auth.flag("requires_tls")?,
                users: read_list(&mut auth, "users", read_user)?,
                roles: read_list(&mut auth, "roles", read_role)?,
            },
            read_list(&mut auth, "limits", read_limit)?,
        ))
    }
}

fn unreadable(error: Error) -> BackupError {
    if error.kind() != ErrorKind::Denied || error.hint() == LOGIN_HINT {
        return BackupError::Read(error);
    }
    let hint =
        format!("use a user with the role `backup`, or a node's admin socket; or {SKIP_HINT}");
    BackupError::Write(Error::new(
        ErrorKind::Denied,
        Effect::None,
        format!("cannot save users and roles: {error}"),
        hint,
    ))
}

/// Returns the number of roles without `root`, which is built in even if an etcd client has added it.
fn role_count(backup: &AccessBackup) -> usize {
    backup.roles.iter().filter(|role| role.name != kv_types::ROOT).count()
}

/// Counts the users and roles, for a message.
pub fn counts(backup: &AccessBackup) -> String {
    let (users, roles) = (backup.users.len() as u64, role_count(backup) as u64);
    format!("{} and {}", counted(users, "user"), counted(roles, "role"))
}

fn write_user(user: &UserBackup) -> Object {
    Object::new()
        .with("user", user.name.as_str())
        .with("hash", user.hash.expose().as_str())
        .with("roles", user.roles.clone())
}

fn write_role(role: &RoleReport) -> Object {
    let permissions = role.permissions.iter().map(write_permission).collect();
    Object::new().with("role", role.name.as_str()).with_list("permissions", permissions)
}

fn write_permission(permission: &Permission) -> Object {
    let named = |name| Object::new().with("permission", name);
    let (object, keys) = match permission {
        Permission::Read(keys) => (named("read"), keys),
        Permission::Write(keys) => (named("write"), keys),
        Permission::Operate => return named("operate"),
        Permission::Admin => return named("admin"),
    };
    let object = object.with_bytes("from", &keys.start);
    match &keys.end {
        Some(end) => object.with_bytes("to", end),
        None => object,
    }
}

fn write_limit(Limit { subject, resource, max }: &Limit) -> Object {
    let object = match subject {
        Subject::Prefix(prefix) => Object::new().with_bytes("prefix", prefix),
        Subject::User(name) => Object::new().with("user", name.as_str()),
        Subject::EveryUser => Object::new(),
    };
    object.with("resource", resource.name()).with("max", *max)
}

fn read_limit(mut limit: Fields) -> Result<Limit, String> {
    let subject = match (limit.bytes("prefix")?, limit.text("user")?) {
        (Some(prefix), _) => Subject::Prefix(prefix),
        (None, Some(name)) => Subject::User(name),
        (None, None) => Subject::EveryUser,
    };
    let name = limit.required("resource", Fields::text)?;
    let resource =
        Resource::named(&name).ok_or(format!("a limit on {name:?} needs a newer release"))?;
    Ok(Limit { subject, resource, max: limit.required("max", Fields::number)? })
}

fn read_list<T>(
    fields: &mut Fields,
    name: &str,
    read: fn(Fields) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    fields.objects(name)?.into_iter().map(|object| read(object?)).collect()
}

fn read_user(mut user: Fields) -> Result<UserBackup, String> {
    let roles = serde_json::from_value(user.value("roles").unwrap_or_default());
    Ok(UserBackup {
        name: user.required("user", Fields::text)?,
        hash: Redacted::new(user.required("hash", Fields::text)?),
        roles: roles.map_err(|error| format!("\"roles\" of a user: {error}"))?,
    })
}

fn read_role(mut role: Fields) -> Result<RoleReport, String> {
    let name = role.required("role", Fields::text)?;
    Ok(RoleReport { name, permissions: read_list(&mut role, "permissions", read_permission)? })
}

fn read_permission(mut fields: Fields) -> Result<Permission, String> {
    match (&*fields.required("permission", Fields::text)?, fields.range()?) {
        ("read", Some(keys)) => Ok(Permission::Read(keys)),
        ("write", Some(keys)) => Ok(Permission::Write(keys)),
        ("operate", None) => Ok(Permission::Operate),
        ("admin", None) => Ok(Permission::Admin),
        (other, _) => Err(format!("malformed permission {other:?}")),
    }
}

//! Conversion of users and roles to and from etcd's permissions and database buckets.
//!
//! etcd cannot represent everything: it has no anonymous user, no `operate` or `admin` permission, and verifies only
//! bcrypt hashes. A database written here therefore also holds the native backup, under a key that etcd ignores. That
//! copy is valid until etcd changes a user or role, which advances its auth revision.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
};

use bytes::Bytes;
use kv_types::{
    ANONYMOUS, AccessBackup, BACKUP, BCRYPT_COST_MAX, KeyRange, LOCKED_HASH, OPERATOR, Permission,
    READER, ROOT, Redacted, RoleReport, UserBackup, bcrypt_cost, is_valid_name,
};
use prost::Message;

use super::{
    bolt::Database,
    messages::{self, PermissionType},
};

/// The permission type for reading.
pub const READ: i32 = PermissionType::Read as i32;
/// The permission type for writing.
pub const WRITE: i32 = PermissionType::Write as i32;
/// The permission type for reading and writing.
pub const READ_AND_WRITE: i32 = PermissionType::ReadWrite as i32;

const STATE_BUCKET: &str = "auth";
const USERS_BUCKET: &str = "authUsers";
const ROLES_BUCKET: &str = "authRoles";
const ENABLED_KEY: &[u8] = b"authEnabled";
const REVISION_KEY: &[u8] = b"authRevision";
const NATIVE_KEY: &[u8] = b"kvAccessBackup";
const FIRST_AUTH_REVISION: [u8; 8] = 1_u64.to_be_bytes();

/// The keys and values of a bucket.
pub type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Message)]
#[prost(skip_debug)]
struct User {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, tag = "4")]
    options: Option<messages::UserAddOptions>,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

#[derive(Message)]
struct Role {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<messages::Permission>,
}

fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Returns the range of an etcd permission: an empty end means a single key, and a zero byte means no end.
#[must_use]
pub fn keys(key: &Bytes, end: &Bytes) -> KeyRange {
    let end = match &**end {
        b"" => Some(successor(key)),
        b"\0" => None,
        _ => Some(end.clone()),
    };
    let start = if **key == *b"\0" { Bytes::new() } else { key.clone() };
    KeyRange { start, end }
}

/// Returns a role's key permissions in etcd's form.
#[must_use]
pub fn permissions(role: &RoleReport) -> Vec<messages::Permission> {
    let mut all: Vec<(i32, &KeyRange)> = Vec::new();
    for permission in &role.permissions {
        let (kind, keys) = match permission {
            Permission::Read(keys) => (READ, keys),
            Permission::Write(keys) => (WRITE, keys),
            // etcd has no equivalent.
            Permission::Operate | Permission::Admin => continue,
        };
        match all.iter_mut().find(|(_kind, it)| *it == keys) {
            Some((known, _keys)) => *known = READ_AND_WRITE,
            None => all.push((kind, keys)),
        }
    }
    all.sort_by_key(|(_kind, keys)| &keys.start);
    let converted = all.into_iter().map(|(perm_type, keys)| {
        let key = if keys.start.is_empty() { "\0".into() } else { keys.start.clone() };
        let range_end = match &keys.end {
            None => "\0".into(),
            Some(end) if *end == successor(&key) => Bytes::new(),
            Some(end) => end.clone(),
        };
        messages::Permission { perm_type, key, range_end }
    });
    converted.collect()
}

/// Returns whether etcd can verify the password of a user with the role `root`. If not, an administrator needs a client
/// certificate there.
#[must_use]
pub fn root_can_log_in(backup: &AccessBackup) -> bool {
    let mut roots = backup.users.iter().filter(|user| user.roles.iter().any(|role| role == ROOT));
    roots.any(|user| bcrypt_cost(user.hash.expose()).is_some())
}

/// Returns etcd's auth buckets by name. Authentication stays enabled whether or not [`root_can_log_in`], since a restore must not open the store.
///
/// # Errors
/// Fails if the backup cannot be serialized.
pub fn buckets(backup: &AccessBackup) -> io::Result<BTreeMap<&'static str, Rows>> {
    let mut users = Rows::new();
    for user in backup.users.iter().filter(|user| !user.is_anonymous()) {
        let (name, hash) = (user.name.clone(), user.hash.expose().clone().into_bytes());
        let options = Some(messages::UserAddOptions { no_password: hash.is_empty() });
        // etcd looks up a user's roles by binary search.
        let mut roles = user.roles.clone();
        roles.sort_unstable();
        users.insert(name.clone().into(), User { name, hash, roles, options }.encode_to_vec());
    }
    let read_all = Permission::Read(KeyRange { start: Bytes::new(), end: None });
    let built_in = [
        (ROOT, vec![]),
        (OPERATOR, vec![]),
        (READER, vec![read_all.clone()]),
        (BACKUP, vec![read_all]),
    ]
    .map(|(name, permissions)| RoleReport { name: name.to_owned(), permissions });
    let is_granted =
        |role: &&RoleReport| backup.users.iter().any(|user| user.roles.contains(&role.name));
    let roles = built_in.iter().filter(is_granted).chain(&backup.roles).map(|role| {
        let record = Role { name: role.name.clone(), permissions: permissions(role) };
        (role.name.clone().into(), record.encode_to_vec())
    });
    let state = Rows::from([
        (ENABLED_KEY.into(), vec![u8::from(backup.enabled)]),
        (REVISION_KEY.into(), FIRST_AUTH_REVISION.into()),
        (NATIVE_KEY.into(), postcard::to_vec(backup).map_err(io::Error::other)?),
    ]);
    Ok([(STATE_BUCKET, state), (USERS_BUCKET, users), (ROLES_BUCKET, roles.collect())].into())
}

/// The users and roles of an etcd database.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Converted {
    /// Everything that this store can represent.
    pub backup: AccessBackup,
    /// A message for each user or role that was skipped or changed.
    pub warnings: Vec<String>,
}

impl Converted {
    /// Reads the auth buckets of a database.
    ///
    /// # Errors
    /// Fails if the database is damaged or cannot be read.
    pub fn read(database: &Database) -> io::Result<Self> {
        let state = database.rows(STATE_BUCKET)?;
        let mut converted = Self::default();
        let revision = state.get(REVISION_KEY);
        if let Some(native) = state.get(NATIVE_KEY)
            && revision.is_some_and(|it| *it == FIRST_AUTH_REVISION)
        {
            converted.backup = postcard::from_bytes(native)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        } else {
            let names = converted.add_roles(&database.rows(ROLES_BUCKET)?)?;
            for row in database.rows(USERS_BUCKET)?.values() {
                converted.add_user(User::decode(&**row)?, &names);
            }
        }
        if revision.is_none() {
            // etcd always writes it; release 0.3.0 did not.
            converted.warnings.push(
                "this snapshot does not record users, roles or whether authentication was enabled"
                    .to_owned(),
            );
        }
        converted.backup.enabled |= state.get(ENABLED_KEY).is_some_and(|it| *it == [1]);
        Ok(converted)
    }

    /// Adds the roles, and returns the names of those that users can have.
    fn add_roles(&mut self, rows: &Rows) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::from([ROOT.to_owned()]);
        for row in rows.values() {
            let role = Role::decode(&**row)?;
            let name = role.name;
            if !is_valid_name(&name) {
                self.warnings.push(format!("skipped role {name:?}: its name is not allowed here"));
                continue;
            }
            let mut permissions = Vec::new();
            for granted in role.permissions {
                let keys = keys(&granted.key, &granted.range_end);
                if [READ, READ_AND_WRITE].contains(&granted.perm_type) {
                    permissions.push(Permission::Read(keys.clone()));
                }
                if [WRITE, READ_AND_WRITE].contains(&granted.perm_type) {
                    permissions.push(Permission::Write(keys));
                }
            }
            names.insert(name.clone());
            self.backup.roles.push(RoleReport { name, permissions });
        }
        self.backup.roles.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(names)
    }

    fn add_user(&mut self, user: User, role_names: &BTreeSet<String>) {
        let name = user.name;
        if !is_valid_name(&name) {
            return self
                .warnings
                .push(format!("skipped user {name:?}: its name is not allowed here"));
        }
        let mut hash = String::from_utf8(user.hash).unwrap_or_default();
        // Without a hash, its roles would go to unauthenticated clients.
        if name == ANONYMOUS && hash.is_empty() {
            LOCKED_HASH.clone_into(&mut hash);
        }
        if bcrypt_cost(&hash).is_some_and(|cost| cost > BCRYPT_COST_MAX) {
            self.warnings.push(format!(
                "user {name:?} needs a new password: its bcrypt cost is above {BCRYPT_COST_MAX}"
            ));
        }
        let roles = user.roles.into_iter().filter(|role| role_names.contains(role)).collect();
        self.backup.users.push(UserBackup { name, hash: Redacted::new(hash), roles });
    }
}

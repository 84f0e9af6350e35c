//! [`Principal`] and [`AuthContext`]: the client of a request, and its permissions.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use kv_state::{
    access::{self, Access, Author, Keys, LiveAccess, NOBODY, Need, Rules, SUPERUSER, UserId},
    command,
    command::Operation,
};
use kv_types::{
    AdminRequest, Fault, KeyRange, LeaseId, LoginRefusal, Permission, Redacted, Revision, TokenId,
};
use raft_core::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::denials::Denials;
use crate::base::read_request::ReadRequest;

/// The authenticated identity of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Principal {
    /// A client without credentials.
    Anonymous,
    /// A user of the store.
    User {
        /// The id of the user.
        id: UserId,
        /// Changes when the user is signed out or gets a new secret.
        generation: u32,
        /// The name of the user.
        name: Arc<str>,
        /// How the user has authenticated.
        credential: Credential,
    },
    /// The common name of a certificate, if no user has that name. etcd treats it as a user without roles.
    Unregistered(Arc<str>),
    /// Another node, or a client that can read this node's files anyway.
    Superuser,
}

/// How a user has authenticated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Credential {
    /// With a password, a key or a certificate.
    Direct,
    /// With a token of this store.
    Token {
        /// The id of the token.
        id: TokenId,
        /// Identifies the login. The tokens from before feature level 7 have none.
        nonce: Option<u64>,
        /// A fingerprint of the signing key. Rotating the key ends the login.
        key: Redacted<u64>,
    },
    /// With a JSON web token.
    Jwt {
        /// The auth revision at which it was issued.
        revision: u64,
    },
}

impl Credential {
    /// Ties a token to the current signing key.
    pub(super) fn token(id: TokenId, nonce: Option<u64>, access: &Access) -> Self {
        Self::Token { id, nonce, key: Redacted::new(xxh3_64(access.token_key())) }
    }
}

impl Principal {
    /// Returns the user with this name, or `Anonymous` if there is none.
    pub fn named(name: &str, access: &Access) -> Self {
        access.user(name).filter(|user| user.id != NOBODY).map_or(Self::Anonymous, |user| {
            Self::User {
                id: user.id,
                generation: user.generation,
                name: name.into(),
                credential: Credential::Direct,
            }
        })
    }

    /// Records how a user has authenticated.
    pub(super) fn by(mut self, used: Credential) -> Self {
        if let Self::User { credential, .. } = &mut self {
            *credential = used;
        }
        self
    }

    /// Returns the id of the user, or `None` if the login has ended.
    pub fn user(&self, access: &Access) -> Option<UserId> {
        match self {
            Self::Anonymous | Self::Unregistered(_) => Some(NOBODY),
            Self::User { id, generation, credential, .. } => {
                let (_name, user) = access.user_by_id(*id)?;
                let is_valid = match credential {
                    Credential::Token { id, nonce, key } => {
                        *key.expose() == xxh3_64(access.token_key())
                            && !access.has_login_ended(*id, *nonce)
                    }
                    Credential::Direct | Credential::Jwt { .. } => true,
                };
                (user.generation == *generation && is_valid).then_some(*id)
            }
            Self::Superuser => Some(SUPERUSER),
        }
    }

    /// Returns the nonce of the token that the user has authenticated with.
    pub const fn nonce(&self) -> Option<u64> {
        let Self::User { credential: Credential::Token { nonce, .. }, .. } = self else {
            return None;
        };
        *nonce
    }

    /// Returns the id of the user, even if the login has ended.
    pub const fn id(&self) -> UserId {
        match self {
            Self::Anonymous | Self::Unregistered(_) => NOBODY,
            Self::User { id, .. } => *id,
            Self::Superuser => SUPERUSER,
        }
    }

    /// Returns the name for the audit log.
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => kv_types::ANONYMOUS,
            Self::User { name, .. } | Self::Unregistered(name) => name,
            Self::Superuser => kv_types::ROOT,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&kv_types::show_name(self.name()))
    }
}

/// A principal and a snapshot of its permissions.
#[derive(Clone, Debug)]
pub struct AuthContext {
    node: NodeId,
    live: LiveAccess,
    principal: Principal,
    access: Arc<Access>,
    rules: Rules,
    /// True for a watch that has been admitted before.
    is_open_watch: bool,
    denials: Option<Arc<Denials>>,
}

impl AuthContext {
    pub(crate) fn new(node: NodeId, live: &LiveAccess, principal: Principal) -> Self {
        Self {
            node,
            live: live.clone(),
            principal,
            access: live.now(),
            rules: Rules::Native,
            is_open_watch: false,
            denials: None,
        }
    }

    /// Adapts the context to a client that is subject to `rules`, and whose denials are recorded.
    pub(super) fn serving(self, rules: Rules, denials: &Arc<Denials>) -> Self {
        Self { rules, denials: self.is_enabled().then(|| Arc::clone(denials)), ..self }
    }

    /// Adapts the context to a watch that has been admitted. Its JWT does not go stale, and under etcd's rules it outlasts a
    /// change of password. It still ends with its user or permission.
    pub fn for_open_watch(self) -> Self {
        Self { is_open_watch: true, ..self }
    }

    /// Returns the users and roles against which it is checked again.
    pub(crate) const fn live(&self) -> &LiveAccess {
        &self.live
    }

    /// Returns whose rules apply: those of this store, or those of etcd.
    pub const fn rules(&self) -> Rules {
        self.rules
    }

    /// Returns the id of the user, or `None` if the login has ended.
    fn current_user(&self) -> Option<UserId> {
        if let Principal::User { id, .. } = self.principal
            && self.is_open_watch
            && self.rules == Rules::Etcd
        {
            return self.access.user_by_id(id).map(|_user| id);
        }
        self.principal.user(&self.access)
    }

    fn user_has(&self, user: UserId, need: Need<'_>) -> bool {
        matches!((&self.principal, need), (Principal::Unregistered(_), Need::Login))
            || self.access.permits(user, need)
    }

    /// Returns whether the principal's JWT is too old for `need`. etcd checks this only for access to keys.
    fn is_stale(&self, need: Need<'_>) -> bool {
        let Principal::User { credential: Credential::Jwt { revision }, .. } = self.principal
        else {
            return false;
        };
        revision < self.access.revision()
            && !self.is_open_watch
            && (self.rules == Rules::Native || matches!(need, Need::Read(_) | Need::Write(_)))
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.access.is_enabled()
    }

    /// Returns the user that its commands are attributed to.
    pub fn user(&self) -> UserId {
        match self.access.epoch() {
            // No user has ever existed.
            0 => NOBODY,
            _ => self.principal.user(&self.access).unwrap_or(NOBODY),
        }
    }

    /// Returns the name under which limits apply to the principal, or `None` if it is exempt.
    pub fn limited_name(&self) -> Option<&str> {
        self.access.limited_name(self.principal.id())
    }

    /// Attaches the user and the epoch to a command.
    pub fn attribute(&self, command: Bytes) -> Bytes {
        match self.access.epoch() {
            0 => command,
            epoch => command::sign(&command, Author { user: self.user(), epoch }),
        }
    }

    /// Like [`attribute`](Self::attribute), and attaches the rules if they can matter.
    pub fn attribute_with_rules(&self, command: Bytes, changes_access: bool) -> Bytes {
        match self.access.epoch() {
            0 if !changes_access => command,
            epoch => command::sign_under(self.rules, &command, Author { user: self.user(), epoch }),
        }
    }

    /// Returns whether a permission is granted. This is cheaper than a [`check`](Self::check) that fails.
    pub fn permits(&self, need: Need<'_>) -> bool {
        !self.is_enabled()
            || self.current_user().is_some_and(|user| self.user_has(user, need.under(self.rules)))
    }

    /// Returns the permissions of the principal's roles.
    pub fn permissions(&self) -> Vec<Permission> {
        if !self.is_enabled() || self.principal == Principal::Superuser {
            let all = KeyRange::prefix("");
            let (read, write) = (Permission::Read(all.clone()), Permission::Write(all));
            return vec![read, write, Permission::Operate, Permission::Admin];
        }
        self.current_user()
            .into_iter()
            .flat_map(|user| self.access.permissions(user))
            .cloned()
            .collect()
    }

    /// Checks one permission.
    ///
    /// # Errors
    /// It is denied, or the login has ended.
    pub fn check(&self, need: Need<'_>) -> Result<(), Fault> {
        self.check_all([need])
    }

    /// Checks several permissions.
    ///
    /// # Errors
    /// One is denied, or the login has ended.
    pub fn check_all<'a>(&self, needs: impl IntoIterator<Item = Need<'a>>) -> Result<(), Fault> {
        let (node, access) = (self.node, &*self.access);
        if !access.is_enabled() {
            return Ok(());
        }
        let Some(user) = self.current_user() else {
            let reason = LoginRefusal::Other(format!("the login of {} has ended", self.principal));
            return Err(Fault::LoginRefused { node, reason, retry_after_ms: 0 });
        };
        for need in needs.into_iter().map(|need| need.under(self.rules)) {
            if self.is_stale(need) {
                let reason = LoginRefusal::StaleToken;
                return Err(Fault::LoginRefused { node, reason, retry_after_ms: 0 });
            }
            if !self.user_has(user, need) {
                self.denials.iter().for_each(|denials| denials.record(user, need));
                return Err(access.denied(node, user, need));
            }
        }
        Ok(())
    }

    /// Authorizes a command, except for its use of leases, which the state machine checks.
    ///
    /// # Errors
    /// The write is denied.
    pub fn check_command(&self, command: &Bytes, return_previous: bool) -> Result<(), Fault> {
        if !self.is_enabled() {
            return Ok(());
        }
        // Consensus rejects a command that cannot be decoded.
        let Ok(command) = command::decode(command.clone()) else { return Ok(()) };
        let previous = command.operation.on_one_key().filter(|_| return_previous);
        let previous = previous.map(|(key, _condition)| Need::Read(Keys::One(key)));
        // Any other role may hold leases.
        let lease = matches!(
            command.operation,
            Operation::GrantLease { .. }
                | Operation::GrantLeaseAs { .. }
                | Operation::RevokeLease { .. }
        ) && self.access.only_takes_backups(self.user());
        let lease = lease.then_some(Need::Write(Keys::ALL));
        self.check_all(access::needs(&command.operation).into_iter().chain(previous).chain(lease))
    }

    /// Authorizes a read of all users and roles, with their password hashes.
    ///
    /// # Errors
    /// The user is neither an administrator, nor has the role `backup`.
    pub fn check_export(&self) -> Result<(), Fault> {
        let takes_backups = self.access.takes_backups(self.user());
        self.check(if takes_backups { Need::Read(Keys::ALL) } else { Need::Admin })
    }

    /// Authorizes a read.
    ///
    /// # Errors
    /// It is denied.
    pub fn check_read(&self, request: &ReadRequest) -> Result<(), Fault> {
        match request {
            _ if !self.is_enabled() => Ok(()),
            ReadRequest::Barrier => Ok(()),
            ReadRequest::TokenExpiry(_) => self.check(Need::Admin),
            ReadRequest::Get(get) => self.check(Need::Read(Keys::One(&get.key))),
            ReadRequest::Range(range) => self.check(Need::Read(Keys::Range(&range.range))),
            ReadRequest::Space(space) => self.check(Need::Read(Keys::Range(&space.range()))),
            ReadRequest::Transaction(transaction, _) => {
                self.check_all(access::needs_of_ordered(transaction))
            }
            ReadRequest::Stamps(changes) => self.check_stamps(changes),
            ReadRequest::Members | ReadRequest::RevisionAt(_) => self.check(Need::Something),
            ReadRequest::Access | ReadRequest::AccessBackup => self.check_export(),
            ReadRequest::Backups if self.permits(Need::Operate) => self.check(Need::Operate),
            ReadRequest::Backups | ReadRequest::Held(_) => self.check(Need::Read(Keys::ALL)),
            // Their responses are filtered or checked.
            ReadRequest::LockKeys(_) | ReadRequest::Listing(_) => self.check(Need::Something),
            ReadRequest::Changes(request, _) => {
                self.check_all(request.ranges.iter().map(|range| Need::Read(Keys::Range(range))))
            }
        }
    }

    fn check_stamps(&self, changes: &[(Revision, Bytes)]) -> Result<(), Fault> {
        let keys =
            changes.iter().map(|(_, key)| if key.is_empty() { Keys::ALL } else { Keys::One(key) });
        self.check_all(keys.map(Need::Read))
    }

    /// Authorizes a read again after it has run, if users or roles have changed since this snapshot.
    ///
    /// # Errors
    /// The permission has been withdrawn.
    pub fn recheck_read(&self, request: &ReadRequest) -> Result<(), Fault> {
        if self.live.epoch() == self.access.epoch() {
            return Ok(());
        }
        Self { access: self.live.now(), ..self.clone() }.check_read(request)
    }

    /// Authorizes an administrative request.
    ///
    /// # Errors
    /// It is denied.
    pub fn check_admin(&self, request: &AdminRequest) -> Result<(), Fault> {
        match request {
            AdminRequest::Members | AdminRequest::Leases | AdminRequest::Lease { .. } => {
                self.check(Need::Something)
            }
            AdminRequest::ChangeMembers { .. }
            | AdminRequest::TransferLeader { .. }
            | AdminRequest::AnnounceMisaddressed { .. }
            | AdminRequest::RaiseLevel { .. } => self.check(Need::Operate),
            // A backup reads the clocks of the members. The report is redacted unless the user is an operator.
            AdminRequest::Inspect { .. } if self.permits(Need::Read(Keys::ALL)) => {
                self.check(Need::Read(Keys::ALL))
            }
            AdminRequest::Inspect { .. } => self.check(Need::Operate),
            AdminRequest::Access | AdminRequest::AccessBackup => self.check_export(),
            AdminRequest::Defragment => self.check(Need::Admin),
            AdminRequest::LockKeys { .. } | AdminRequest::RevisionAt { .. } => {
                self.check(Need::Something)
            }
            AdminRequest::Stamps { changes } => self.check_stamps(changes),
            AdminRequest::Space(space) => self.check(Need::Read(Keys::Range(&space.range()))),
            AdminRequest::RecordBackup { .. } | AdminRequest::Backup(_) => {
                self.check(Need::Read(Keys::ALL))
            }
            AdminRequest::KeepAlive { leases } => {
                let is_foreign = |lease: &LeaseId| {
                    ![NOBODY, self.user()].contains(&self.live.lease_owner(*lease))
                };
                let foreign = leases.iter().copied().filter(is_foreign).map(Need::Lease);
                self.check_all(std::iter::once(Need::Something).chain(foreign))
            }
        }
    }
}

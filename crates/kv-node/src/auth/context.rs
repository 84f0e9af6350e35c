//! [`Principal`] and [`AuthContext`]: the client of a request, and its permissions.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use kv_state::{
    access::{self, Access, Author, Keys, LiveAccess, NOBODY, Need, SUPERUSER, UserId},
    command,
};
use raft_rpc::{AdminRequest, Redacted, WireError};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::read_request::ReadRequest;

/// The authenticated identity of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Principal {
    Anonymous,
    User {
        id: UserId,
        /// Changes when the user is signed out or gets a new secret.
        generation: u32,
        name: Arc<str>,
        /// A fingerprint of the signing key, after a login by token. Rotating the key ends such a login.
        token_key: Option<Redacted<u64>>,
    },
    /// Another node, or a client that can read this node's files anyway.
    Superuser,
}

impl Principal {
    pub(crate) fn named(name: &str, access: &Access) -> Self {
        access.user(name).filter(|user| user.id != NOBODY).map_or(Self::Anonymous, |user| {
            Self::User {
                id: user.id,
                generation: user.generation,
                name: name.into(),
                token_key: None,
            }
        })
    }

    /// Ties the login to the current token signing key.
    pub(super) fn by_token(mut self, access: &Access) -> Self {
        if let Self::User { token_key, .. } = &mut self {
            *token_key = Some(Redacted::new(xxh3_64(access.token_key())));
        }
        self
    }

    /// Returns the id of the user, or `None` if the login has ended.
    pub(crate) fn user(&self, access: &Access) -> Option<UserId> {
        match self {
            Self::Anonymous => Some(NOBODY),
            Self::User { id, generation, token_key, .. } => {
                let (_name, user) = access.user_by_id(*id)?;
                let has_key =
                    token_key.as_ref().is_none_or(|it| *it.expose() == xxh3_64(access.token_key()));
                (user.generation == *generation && has_key).then_some(*id)
            }
            Self::Superuser => Some(SUPERUSER),
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Anonymous => raft_rpc::ANONYMOUS,
            Self::User { name, .. } => name,
            Self::Superuser => raft_rpc::ROOT,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&raft_rpc::show_name(self.name()))
    }
}

/// A principal and a snapshot of its permissions.
#[derive(Clone, Debug)]
pub(crate) struct AuthContext {
    node: u64,
    live: LiveAccess,
    principal: Principal,
    access: Arc<Access>,
}

impl AuthContext {
    pub(crate) fn new(node: u64, live: &LiveAccess, principal: Principal) -> Self {
        Self { node, live: live.clone(), principal, access: live.now() }
    }

    /// Returns whether authentication is enabled.
    pub(crate) fn is_enabled(&self) -> bool {
        self.access.is_enabled()
    }

    /// Returns the user that its commands are attributed to.
    pub(crate) fn user(&self) -> UserId {
        match self.access.epoch() {
            // No user has ever existed.
            0 => NOBODY,
            _ => self.principal.user(&self.access).unwrap_or(NOBODY),
        }
    }

    /// Attaches the user and the epoch to a command.
    pub(crate) fn attribute(&self, command: Bytes) -> Bytes {
        match self.access.epoch() {
            0 => command,
            epoch => command::sign(&command, Author { user: self.user(), epoch }),
        }
    }

    /// Returns whether a permission is granted. This is cheaper than a [`check`](Self::check) that fails.
    pub(crate) fn permits(&self, need: Need<'_>) -> bool {
        !self.is_enabled()
            || self.principal.user(&self.access).is_some_and(|user| self.access.permits(user, need))
    }

    pub(crate) fn check(&self, need: Need<'_>) -> Result<(), WireError> {
        self.check_all([need])
    }

    pub(crate) fn check_all<'a>(
        &self,
        needs: impl IntoIterator<Item = Need<'a>>,
    ) -> Result<(), WireError> {
        let (node, access) = (self.node, &*self.access);
        if !access.is_enabled() {
            return Ok(());
        }
        let Some(user) = self.principal.user(access) else {
            let reason = format!("the login of {} has ended", self.principal);
            return Err(WireError::LoginRefused { node, reason, retry_after_ms: 0 });
        };
        let missing = needs.into_iter().find(|need| !access.permits(user, *need));
        missing.map_or(Ok(()), |need| Err(access.denied(node, user, need)))
    }

    /// Authorizes a command, except for its use of leases, which the state machine checks.
    pub(crate) fn check_command(
        &self,
        command: &Bytes,
        return_previous: bool,
    ) -> Result<(), WireError> {
        if !self.is_enabled() {
            return Ok(());
        }
        // Consensus rejects a command that cannot be decoded.
        let Ok(command) = command::decode(command.clone()) else { return Ok(()) };
        let previous = command.operation.on_one_key().filter(|_| return_previous);
        let previous = previous.map(|(key, _condition)| Need::Read(Keys::One(key)));
        self.check_all(access::needs(&command.operation).into_iter().chain(previous))
    }

    pub(crate) fn check_read(&self, request: &ReadRequest) -> Result<(), WireError> {
        match request {
            _ if !self.is_enabled() => Ok(()),
            ReadRequest::Get(get) => self.check(Need::Read(Keys::One(&get.key))),
            ReadRequest::Range(range) => self.check(Need::Read(Keys::Range(&range.range))),
            ReadRequest::Transaction(transaction, _) => {
                self.check_all(access::needs_of_ordered(transaction))
            }
            ReadRequest::Members => self.check(Need::Something),
            ReadRequest::Access | ReadRequest::AccessBackup => self.check(Need::Admin),
            // The response is filtered.
            ReadRequest::LockKeys(_) => self.check(Need::Something),
            ReadRequest::Changes(request, _) => {
                self.check_all(request.ranges.iter().map(|range| Need::Read(Keys::Range(range))))
            }
        }
    }

    /// Authorizes a read again after it has run, if users or roles have changed since this snapshot.
    pub(crate) fn recheck_read(&self, request: &ReadRequest) -> Result<(), WireError> {
        if self.live.epoch() == self.access.epoch() {
            return Ok(());
        }
        Self::new(self.node, &self.live, self.principal.clone()).check_read(request)
    }

    pub(crate) fn check_admin(&self, request: &AdminRequest) -> Result<(), WireError> {
        match request {
            AdminRequest::Members | AdminRequest::Leases => self.check(Need::Something),
            AdminRequest::ChangeMembers { .. }
            | AdminRequest::TransferLeader { .. }
            | AdminRequest::Inspect { .. }
            | AdminRequest::AnnounceMisaddressed { .. }
            | AdminRequest::RaiseLevel { .. } => self.check(Need::Operate),
            AdminRequest::Access | AdminRequest::AccessBackup => self.check(Need::Admin),
            AdminRequest::LockKeys { .. } => self.check(Need::Something),
            AdminRequest::KeepAlive { leases } => {
                let is_foreign =
                    |lease: &u64| ![NOBODY, self.user()].contains(&self.live.lease_owner(*lease));
                let foreign = leases.iter().copied().filter(is_foreign).map(Need::Lease);
                self.check_all(std::iter::once(Need::Something).chain(foreign))
            }
        }
    }
}

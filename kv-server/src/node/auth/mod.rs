//! Who asks, and whether they may: users and roles at the doors of the node.
//!
//! ```text
//! connection ──► Caller    by certificate, by login, or because it comes from within the machine
//! request ────► Pass       checked against the users and roles that are applied here
//! answer ─────► Pass       checked again if these have changed since: a permission that was withdrawn before a read began
//!                          is never used
//! ```
//!
//! Writes are signed with the user and the epoch at which they were permitted, and the state machine looks again if that is
//! not the latest (`state_machine/access.rs`).

pub(crate) mod logins;
pub(crate) mod secrets;
pub(crate) mod tokens;
pub(crate) mod user_pass;

use std::{fmt, sync::Arc};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use kv_state::{
    access::{Access, Author, Keys, LiveAccess, NOBODY, Need, SUPERUSER, UserId, needs_of_ordered},
    command,
};
use raft_rpc::{AdminRequest, Redacted, WireError, tls::Holder};

use crate::node::handle::pending::ReadRequest;

pub use crate::node::auth::user_pass::UserPass;
pub(crate) use crate::{
    node::{
        auth::logins::Logins,
        service::token_key::maintain_token_key,
        telemetry::audit::{Audit, Event},
    },
    server::http::credentials::{Visitor, refusal},
};

/// Who is at the other end of a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Caller {
    /// Nobody has said so.
    #[default]
    Nobody,
    /// A user that has shown who it is.
    User { id: UserId, generation: u32, name: Arc<str> },
    /// Another node, or somebody who can read this node's files anyway.
    Superuser,
}

impl Caller {
    /// Whom a certificate names.
    pub(crate) fn of(holder: Option<&Holder>, access: &Access) -> Self {
        match holder {
            Some(Holder::Node(_)) => Self::Superuser,
            Some(Holder::User(name)) => Self::named(name, access),
            None => Self::Nobody,
        }
    }

    fn named(name: &str, access: &Access) -> Self {
        access.user(name).map_or(Self::Nobody, |user| Self::User {
            id: user.id,
            generation: user.generation,
            name: name.into(),
        })
    }

    /// Its number; `None` if its logins have ended since.
    fn user(&self, access: &Access) -> Option<UserId> {
        match self {
            Self::Nobody => Some(NOBODY),
            Self::User { id, generation, .. } => {
                let (_name, user) = access.user_by_id(*id)?;
                (user.generation == *generation).then_some(*id)
            }
            Self::Superuser => Some(SUPERUSER),
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nobody => raft_rpc::ANONYMOUS,
            Self::User { name, .. } => name,
            Self::Superuser => raft_rpc::ROOT,
        })
    }
}

/// Who asks over one connection. It may log in while it lasts.
#[derive(Debug)]
pub(crate) struct Identity {
    live: LiveAccess,
    pass: ArcSwap<Pass>,
    /// The signing key, if the connection authenticated with a token. Rotating the key ends such a login.
    token_key: ArcSwapOption<Redacted<Vec<u8>>>,
}

impl Identity {
    pub(crate) fn new(live: &LiveAccess, caller: Caller) -> Self {
        let pass = Pass::new(live, caller);
        Self {
            live: live.clone(),
            pass: ArcSwap::from_pointee(pass),
            token_key: ArcSwapOption::empty(),
        }
    }

    /// For the next requests.
    pub(crate) fn pass(&self) -> Arc<Pass> {
        let pass = self.pass.load_full();
        if pass.access.epoch() == self.live.epoch() {
            return pass;
        }
        let pass = Arc::new(Pass::new(&self.live, pass.caller.clone()));
        self.pass.store(Arc::clone(&pass));
        pass
    }

    /// Records a login, with the signing key if it used a token.
    pub(crate) fn change(&self, caller: Caller, token_key: Option<Redacted<Vec<u8>>>) {
        self.token_key.store(token_key.map(Arc::new));
        self.pass.store(Arc::new(Pass::new(&self.live, caller)));
    }

    /// Whether its login has ended, so that it has to show again who it is.
    pub(crate) fn is_logged_out(&self) -> bool {
        let pass = self.pass();
        let is_rotated = self
            .token_key
            .load()
            .as_ref()
            .is_some_and(|key| key.expose() != pass.access.token_key());
        is_rotated || pass.caller.user(&pass.access).is_none()
    }
}

/// Who asks, and what it may do as far as this node knew when it asked.
#[derive(Clone, Debug)]
pub(crate) struct Pass {
    live: LiveAccess,
    caller: Caller,
    access: Arc<Access>,
}

impl Pass {
    fn new(live: &LiveAccess, caller: Caller) -> Self {
        Self { live: live.clone(), caller, access: live.now() }
    }

    /// The node's own.
    pub(crate) fn of_node(live: &LiveAccess) -> Arc<Self> {
        Arc::new(Self::new(live, Caller::Superuser))
    }

    /// Of somebody who has not said who it is.
    pub(crate) fn nobody(live: &LiveAccess) -> Arc<Self> {
        Arc::new(Self::new(live, Caller::Nobody))
    }

    pub(crate) const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Whether `need` is permitted.
    pub(crate) fn check(&self, node: u64, need: Need<'_>) -> Result<(), WireError> {
        check(&self.access, &self.caller, node, std::iter::once(need))
    }

    /// Whether a command is permitted; what its leases permit is known when it is applied.
    pub(crate) fn check_command(
        &self,
        node: u64,
        command: &Bytes,
        return_previous: bool,
    ) -> Result<(), WireError> {
        if !self.access.is_enabled() {
            return Ok(());
        }
        // What cannot be decoded is refused when it is proposed.
        let Ok(command) = command::decode(command.clone()) else { return Ok(()) };
        let mut needs = kv_state::access::needs(&command.operation);
        if return_previous && let Some((key, _)) = command.operation.on_one_key() {
            needs.push(Need::Read(Keys::One(key)));
        }
        check(&self.access, &self.caller, node, needs)
    }

    /// In whose name its commands are.
    pub(crate) fn user(&self) -> UserId {
        match self.access.epoch() {
            // Without users there are no names.
            0 => NOBODY,
            _ => self.caller.user(&self.access).unwrap_or(NOBODY),
        }
    }

    /// The same command in the name of the caller.
    pub(crate) fn sign(&self, command: Bytes) -> Bytes {
        match self.access.epoch() {
            0 => command,
            epoch => command::sign(&command, Author { user: self.user(), epoch }),
        }
    }

    pub(crate) fn check_read(&self, node: u64, request: &ReadRequest) -> Result<(), WireError> {
        check_read(&self.access, &self.caller, node, request)
    }

    /// Whether what was read may still be shown. To be asked after the read.
    pub(crate) fn check_answer(&self, node: u64, request: &ReadRequest) -> Result<(), WireError> {
        if self.live.epoch() == self.access.epoch() {
            return Ok(());
        }
        check_read(&self.live.now(), &self.caller, node, request)
    }

    pub(crate) fn check_admin(&self, node: u64, request: &AdminRequest) -> Result<(), WireError> {
        match request {
            AdminRequest::Members | AdminRequest::Leases => self.check(node, Need::Something),
            AdminRequest::ChangeMembers { .. }
            | AdminRequest::TransferLeader { .. }
            | AdminRequest::Inspect { .. }
            | AdminRequest::AnnounceMisaddressed { .. }
            | AdminRequest::RaiseLevel { .. } => self.check(node, Need::Operate),
            AdminRequest::Access | AdminRequest::AccessBackup => self.check(node, Need::Admin),
            AdminRequest::KeepAlive { leases } => {
                self.check(node, Need::Something)?;
                let own = self.caller.user(&self.access).unwrap_or(NOBODY);
                let is_foreign =
                    |lease: &&u64| ![NOBODY, own].contains(&self.live.lease_owner(**lease));
                match leases.iter().find(is_foreign) {
                    Some(lease) => self.check(node, Need::Lease(*lease)),
                    None => Ok(()),
                }
            }
        }
    }
}

fn check<'a>(
    access: &Access,
    caller: &Caller,
    node: u64,
    needs: impl IntoIterator<Item = Need<'a>>,
) -> Result<(), WireError> {
    if !access.is_enabled() {
        return Ok(());
    }
    let Some(user) = caller.user(access) else {
        let reason = format!("the login of {caller} has ended");
        return Err(WireError::LoginRefused { node, reason, retry_after_ms: 0 });
    };
    match needs.into_iter().find(|need| !access.permits(user, *need)) {
        Some(need) => Err(access.denied(node, user, need)),
        None => Ok(()),
    }
}

fn check_read(
    access: &Access,
    caller: &Caller,
    node: u64,
    request: &ReadRequest,
) -> Result<(), WireError> {
    let read = |keys| Need::Read(keys);
    match request {
        ReadRequest::Get(get) => check(access, caller, node, [read(Keys::One(&get.key))]),
        ReadRequest::Range(range) => check(access, caller, node, [read(Keys::Range(&range.range))]),
        ReadRequest::Transaction(asked, _) => check(access, caller, node, needs_of_ordered(asked)),
        ReadRequest::Members => check(access, caller, node, [Need::Something]),
        ReadRequest::Access | ReadRequest::AccessBackup => {
            check(access, caller, node, [Need::Admin])
        }
        ReadRequest::Changes(request, _) => {
            check(access, caller, node, request.ranges.iter().map(|range| read(Keys::Range(range))))
        }
    }
}

//! The first stage: from a connection and its credentials to a [`RequestContext`].

use std::{pin::pin, sync::Arc, time::Duration};

use kv_net::tls::{Certificate, Holder};
use kv_replica::pipeline::RETRY_TIME_MAX;
use kv_state::{access::Rules, level::Level};
use kv_types::{
    Fault, Listed, LoggedIn, Login, LoginRefusal, NAME_BYTES_MAX, Request, WriteOperation,
    WriteRequest,
};
use tokio::time::timeout;

use super::{
    ConnInfo, Op, Protocol, RequestContext, Service, Transport, WAIT_MAX, listings::listed,
};
use kv_node::{
    auth::{AuthContext, Principal},
    base::{events::EventKind, read_request::ReadRequest},
};

/// How long a request waits for this node to apply the latest changes to users and roles.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(10);

impl Service {
    /// Returns the context that a connection has without credentials. A certificate is looked up again on each call.
    #[must_use]
    pub fn context(&self, conn: &Arc<ConnInfo>, protocol: Protocol) -> RequestContext {
        let principal = match &conn.transport {
            Transport::Local => Principal::Superuser,
            Transport::Tls(Some(certificate)) => self.principal_of(certificate, protocol),
            Transport::Tls(None) | Transport::Loopback | Transport::Plaintext => {
                Principal::Anonymous
            }
        };
        RequestContext { conn: Arc::clone(conn), protocol, principal, is_charged: false }
    }

    /// Returns the principal that a client's certificate names.
    fn principal_of(&self, certificate: &Certificate, protocol: Protocol) -> Principal {
        let takes_common_name = || self.tls.as_ref().is_some_and(|tls| tls.wants_client_cert());
        match (&certificate.holder, &certificate.common_name) {
            (Some(Holder::Node(id)), _) if self.view.is_member(*id) => Principal::Superuser,
            (Some(Holder::User(name)), _) => Principal::named(name, &self.auth.live.now()),
            // etcd never takes the common name as the user of its JSON gateway.
            (None, Some(name)) if protocol != Protocol::Json && takes_common_name() => {
                let principal = Principal::named(name, &self.auth.live.now());
                if principal == Principal::Anonymous && self.rules_of(protocol) == Rules::Etcd {
                    return Principal::Unregistered(name.as_str().into());
                }
                principal
            }
            (Some(Holder::Node(_)) | None, _) => Principal::Anonymous,
        }
    }

    /// Authenticates a request that may carry credentials. They are ignored while authentication is disabled.
    ///
    /// A password counts as a login. A valid token does not, since it stems from one.
    ///
    /// # Errors
    /// `LoginRefused`, or `Saturated`.
    pub async fn authenticate(
        &self,
        mut ctx: RequestContext,
        credentials: Option<Login>,
    ) -> Result<RequestContext, Fault> {
        // A node that is joining may not know yet that they are required.
        if credentials.is_some() && !self.view.is_auth_enabled() && self.is_catching_up() {
            Box::pin(self.catch_up()).await;
        }
        let Some(login) = credentials.filter(|_| self.view.is_auth_enabled()) else {
            return Ok(ctx);
        };
        let is_new_login = login.token.is_empty();
        ctx.principal = self.verify(&ctx, login).await?;
        if is_new_login {
            self.record_login(&ctx, ctx.principal.name(), None);
        }
        self.identify(&ctx);
        Ok(ctx)
    }

    /// Logs a client in. Returns its new context, and a token for other connections.
    ///
    /// # Errors
    /// `LoginRefused`, or `Saturated`.
    pub async fn login(
        &self,
        ctx: &RequestContext,
        login: Login,
    ) -> Result<(RequestContext, LoggedIn), Fault> {
        let presented = login.token.clone();
        let principal = self.verify(ctx, login).await?;
        let logged_in = self.auth.issue_token(&principal, presented, ctx.protocol.is_etcd()).await;
        self.record_login(ctx, principal.name(), logged_in.as_ref().err());
        let (ctx, logged_in) = (RequestContext { principal, ..ctx.clone() }, logged_in?);
        ctx.record_requests(0);
        self.identify(&ctx);
        Ok((ctx, logged_in))
    }

    /// Ends the token that a context was authenticated with.
    ///
    /// # Errors
    /// The cluster cannot log that.
    pub async fn logout(self: &Arc<Self>, ctx: &RequestContext) -> Result<(), Fault> {
        let Some(change) = self.auth.logout_of(&ctx.principal) else { return Ok(()) };
        let write = WriteRequest { tag: None, operation: WriteOperation::Access(change) };
        self.call(ctx, Op::new(Request::Write(write), LOGOUT_TIMEOUT)).await.map(drop)
    }

    /// Adds an event if a logout is about to sign its user out everywhere.
    pub(super) fn record_logout(&self, ctx: &RequestContext, now_ms: u64) {
        if self.auth.live.now().is_last_logout(ctx.principal.id(), now_ms, Level::BASELINE) {
            let text = format!(
                "user {} has logged out too often within `auth.token-ttl`, and is signed out everywhere",
                ctx.principal
            );
            self.local.events.add(EventKind::Limit, &text);
        }
    }

    /// Verifies credentials, and records a failure.
    async fn verify(&self, ctx: &RequestContext, mut login: Login) -> Result<Principal, Fault> {
        // A longer name is not worth memory or space in the audit log. What remains of it is still too long for a user.
        let user = login.user[..login.user.ceil_char_boundary(NAME_BYTES_MAX + 1)].to_owned();
        login.user = user.clone();
        let mut attempt = LoginAttempt { service: self, ctx, user, is_decided: false };
        let verified = self.check_credentials(ctx, login).await;
        attempt.is_decided = true;
        if verified.is_ok() {
            ctx.conn.record_login();
        }
        verified.inspect_err(|error| self.record_login(ctx, &attempt.user, Some(error)))
    }

    async fn check_credentials(
        &self,
        ctx: &RequestContext,
        login: Login,
    ) -> Result<Principal, Fault> {
        if !self.accepts_secrets(ctx) {
            let (node, reason) = (self.local.node(), LoginRefusal::Plaintext);
            return Err(Fault::LoginRefused { node, reason, retry_after_ms: 0 });
        }
        if login.token.is_empty() {
            // A node that is joining or being rebuilt knows no users yet. It would reject the right password, and then
            // throttle its owner.
            if self.auth.live.now().epoch() == 0 {
                Box::pin(self.refresh(CATCH_UP_TIMEOUT)).await?;
            }
            return self.auth.verify_secret(login, &ctx.conn.address, self.rules(ctx)).await;
        }
        if let Ok(principal) = self.auth.verify_token(&login.token, None) {
            return Ok(principal);
        }
        // Its user, key or extension may be newer than this node's state.
        Box::pin(self.catch_up()).await;
        let extended_ms = Box::pin(self.expiry_at_leader(&login.token)).await;
        self.auth.verify_token(&login.token, extended_ms)
    }

    /// Returns the expiry that a token has been extended to, if this node lags behind the leader.
    async fn expiry_at_leader(&self, token: &str) -> Option<u64> {
        let id = self.auth.token_id(token).filter(|_| !self.view.has_applied_forwarded())?;
        let read = |deadline| self.dispatcher.read_anywhere(ReadRequest::TokenExpiry(id), deadline);
        let listed = listed(self.retry_read(RETRY_TIME_MAX, read).await.ok()?);
        if let Ok(Listed::TokenExpiry(expiry)) = listed { expiry } else { None }
    }

    /// Returns whether passwords and tokens are accepted over the connection of a context.
    #[must_use]
    pub fn accepts_secrets(&self, ctx: &RequestContext) -> bool {
        ctx.conn.is_secure() || self.view.settings().accepts_plaintext_secrets()
    }

    /// Returns whether this node's data may be outdated, although it can reach a quorum.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        self.dispatcher.is_catching_up()
    }

    /// Returns whether this node has long lacked entries that the cluster has committed.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.dispatcher.is_behind()
    }

    /// Like [`refresh`](Self::refresh), for a request that the local state has to serve if there is no quorum.
    pub async fn catch_up(&self) {
        if self.view.role().leader.is_none() && !self.is_catching_up() {
            return;
        }
        let mut refreshed = pin!(self.refresh(WAIT_MAX));
        while timeout(CATCH_UP_TIMEOUT, &mut refreshed).await.is_err()
            && self.view.role().leader.is_some()
            && self.is_catching_up()
        {}
    }

    /// Like [`catch_up`](Self::catch_up), for a status, which must not wait for long.
    pub async fn catch_up_briefly(&self) {
        if self.view.role().leader.is_some() {
            drop(self.refresh(CATCH_UP_TIMEOUT).await);
        }
    }

    /// Returns the rules that apply to the requests of a context.
    #[must_use]
    pub fn rules(&self, ctx: &RequestContext) -> Rules {
        self.rules_of(ctx.protocol)
    }

    fn rules_of(&self, protocol: Protocol) -> Rules {
        if protocol.is_etcd() && self.view.settings().policies().auth.has_etcd_rules {
            Rules::Etcd
        } else {
            Rules::Native
        }
    }

    /// Takes a snapshot of the permissions of a context.
    pub(super) fn auth_of(&self, ctx: &RequestContext) -> Arc<AuthContext> {
        self.auth.context(ctx.principal.clone(), self.rules(ctx))
    }

    /// Returns whether the login of a context has ended, so that its client must authenticate again.
    #[must_use]
    pub fn is_logged_out(&self, ctx: &RequestContext) -> bool {
        ctx.principal.user(&self.auth.live.now()).is_none()
    }
}

/// Records a login whose client disconnects before the result is known.
struct LoginAttempt<'a> {
    service: &'a Service,
    ctx: &'a RequestContext,
    user: String,
    is_decided: bool,
}

impl Drop for LoginAttempt<'_> {
    fn drop(&mut self) {
        if !self.is_decided {
            self.service.record_abandoned_login(self.ctx, &self.user);
        }
    }
}

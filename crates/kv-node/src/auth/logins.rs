//! Logins by password, key or token.
//!
//! Passwords are hashed on the node that receives them, so none reaches the log or another node.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kv_state::access::{Access, Need, SUPERUSER};
use parking_lot::Mutex;
use raft_rpc::{AccessChange, BCRYPT_COST_MAX, LoggedIn, Login, Secret, WireError, bcrypt_cost};
use tokio::{sync::Semaphore, time::timeout};

use super::{
    Auth, AuthContext, Principal, secrets,
    throttle::{Source, Throttle},
    tokens::{self, LIFETIME, Token},
};
use crate::base::memory::{MemoryBudget, MemoryUse, overloaded};

/// Each hash takes a whole core.
const THREADS_MAX: usize = 2;
/// About ten seconds of work.
const QUEUE_MAX: usize = 1_024;
const HASH_BYTES: usize = 19 << 20;
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a login waits for the leader to install a token signing key.
const TOKEN_KEY_TIMEOUT: Duration = Duration::from_secs(2);
const NODE_TOKEN_LIFETIME: Duration = Duration::from_secs(60);

/// The queue and threads for password hashes.
#[derive(Debug)]
pub(super) struct Passwords {
    node: u64,
    memory: Arc<MemoryBudget>,
    queue: Semaphore,
    threads: Arc<Semaphore>,
    throttle: Mutex<Throttle>,
}

impl Passwords {
    pub(super) fn new(node: u64, memory: Arc<MemoryBudget>) -> Self {
        let (queue, threads) = (Semaphore::new(QUEUE_MAX), Arc::new(Semaphore::new(THREADS_MAX)));
        Self { node, memory, queue, threads, throttle: Mutex::default() }
    }

    /// Runs a hash function on a blocking thread.
    async fn hash<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WireError> {
        let stopping = || WireError::ShuttingDown { node: self.node };
        let _queued = self.queue.try_acquire().map_err(|_full| overloaded(self.node))?;
        let thread =
            Arc::clone(&self.threads).acquire_owned().await.map_err(|_closed| stopping())?;
        let memory =
            timeout(MEMORY_TIMEOUT, self.memory.share(MemoryUse::Hashing).reserve(HASH_BYTES));
        let memory = memory.await.map_err(|_elapsed| overloaded(self.node))?;
        // The thread holds the permits, because cancelling the request does not stop it.
        let work = move || {
            let _permits = (thread, memory);
            work()
        };
        tokio::task::spawn_blocking(work).await.map_err(|_cancelled| stopping())
    }

    fn check_throttle(&self, source: &Source) -> Result<(), WireError> {
        let Some(delay) = self.throttle.lock().delay(source, Instant::now()) else { return Ok(()) };
        let retry_after_ms = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).max(1);
        let reason = format!("too many failures: try again in {} s", delay.as_secs() + 1);
        Err(WireError::LoginRefused { node: self.node, reason, retry_after_ms })
    }

    /// Checks the throttle, verifies and counts in one step, so that neither parallel nor cancelled attempts get past it.
    fn verify(&self, source: Source, stored: &str, given: &str) -> Result<(), WireError> {
        self.check_throttle(&source)?;
        if secrets::verify(stored, given) {
            self.throttle.lock().record_success(&source);
            return Ok(());
        }
        self.throttle.lock().record_failure(source, Instant::now());
        Err(refused(self.node, "the user or the password is wrong"))
    }
}

fn refused(node: u64, reason: &str) -> WireError {
    WireError::LoginRefused { node, reason: reason.to_owned(), retry_after_ms: 0 }
}

impl Auth {
    /// Verifies the credentials of a client at `address`. `is_secure` is true for TLS and local connections.
    pub(crate) async fn verify(
        &self,
        login: Login,
        address: &Arc<str>,
        is_secure: bool,
    ) -> Result<Principal, WireError> {
        if !is_secure {
            return Err(refused(
                self.node,
                "secrets are not taken over a connection without TLS: use --tls-ca",
            ));
        }
        if !login.token.is_empty() {
            return self.verify_token(&login.token);
        }
        let source = Source { user: login.user.clone(), address: Arc::clone(address) };
        self.passwords.check_throttle(&source)?;
        let access = self.live.now();
        // An unknown user takes as long as one with a password.
        let stored = access.user(&login.user).map(|user| user.secret.clone()).unwrap_or_default();
        let (passwords, is_key) =
            (Arc::clone(&self.passwords), secrets::is_key_hash(stored.expose()));
        let verify = move || passwords.verify(source, stored.expose(), &login.secret);
        // A key takes microseconds, and need not queue behind passwords.
        if is_key { verify() } else { self.passwords.hash(verify).await? }?;
        Ok(Principal::named(&login.user, &access))
    }

    fn verify_token(&self, text: &str) -> Result<Principal, WireError> {
        let access = self.live.now();
        let token = Token::read(text, access.token_key(), tokens::now());
        let token = token.map_err(|reason| refused(self.node, reason))?;
        if token.user == SUPERUSER {
            return Ok(Principal::Superuser);
        }
        match access.user_by_id(token.user) {
            Some((name, user)) if user.generation == token.generation => {
                Ok(Principal::named(name, &access).by_token(&access))
            }
            Some(_) | None => Err(refused(self.node, "the login has ended")),
        }
    }

    /// Issues a token for a principal. `presented` is returned again if it is valid for long enough. The token is empty if
    /// there is no signing key.
    pub(crate) async fn issue_token(
        &self,
        principal: &Principal,
        presented: String,
    ) -> Result<LoggedIn, WireError> {
        let Principal::User { id, generation, name, .. } = principal else {
            return Ok(LoggedIn::default());
        };
        // A rotation may be in progress.
        let mut epoch = self.epoch.subscribe();
        drop(
            timeout(TOKEN_KEY_TIMEOUT, epoch.wait_for(|_| !self.live.now().needs_token_key()))
                .await,
        );
        let (access, now) = (self.live.now(), tokens::now());
        // Otherwise a token could be renewed across a rotation of its key.
        principal.user(&access).ok_or_else(|| refused(self.node, "the login has ended"))?;
        let (token, expires) = match Token::read(&presented, access.token_key(), now) {
            Ok(token) if token.expires > now + LIFETIME / 2 => (presented, token.expires),
            Ok(_) | Err(_) => {
                let token = Token { user: *id, generation: *generation, expires: now + LIFETIME };
                (sign(&token, &access).unwrap_or_default(), token.expires)
            }
        };
        let expires_in_ms =
            u64::try_from(expires.saturating_sub(now).as_millis()).unwrap_or(u64::MAX);
        Ok(LoggedIn { user: name.to_string(), token, expires_in_ms })
    }

    /// Returns a token that authenticates this node to another one, if there is a signing key.
    pub(crate) fn node_token(&self) -> Option<String> {
        let expires = tokens::now() + NODE_TOKEN_LIFETIME;
        sign(&Token { user: SUPERUSER, generation: 0, expires }, &self.live.now())
    }

    /// Replaces the secrets in a change by their hashes, and generates a signing key where one is needed.
    pub(crate) async fn prepare(
        &self,
        auth: &AuthContext,
        change: &mut AccessChange,
    ) -> Result<(), WireError> {
        let (secret, need) = match change {
            AccessChange::AddUser { secret, .. } => (secret, Need::Admin),
            AccessChange::SetSecret { user, secret } => (secret, Need::Identity(user)),
            AccessChange::Enable { token_key } => {
                token_key.clone_from(secrets::new_token_key().expose());
                return Ok(());
            }
            AccessChange::InitTokenKey { token_key }
            | AccessChange::RotateTokenKey { token_key } => {
                *token_key = secrets::new_token_key();
                return Ok(());
            }
            AccessChange::RemoveUser { .. }
            | AccessChange::SignOut { .. }
            | AccessChange::Grant { .. }
            | AccessChange::Revoke { .. }
            | AccessChange::AddRole { .. }
            | AccessChange::RemoveRole { .. }
            | AccessChange::Allow { .. }
            | AccessChange::Deny { .. }
            | AccessChange::SetPermission { .. }
            | AccessChange::ExtendTokens { .. }
            | AccessChange::Restore { .. }
            | AccessChange::Disable
            | AccessChange::RequireTls(_) => return Ok(()),
        };
        // Checked early, so that an unauthorized client cannot make the node hash.
        auth.check(need)?;
        *secret = match std::mem::take(secret) {
            Secret::Password(password) => {
                Secret::Hash(self.passwords.hash(move || secrets::hash_password(&password)).await?)
            }
            Secret::Key(key) => Secret::Hash(secrets::hash_key(&key)),
            Secret::Hash(hash) if bcrypt_cost(&hash) > Some(BCRYPT_COST_MAX) => {
                let reason = format!("the cost of a bcrypt hash must be at most {BCRYPT_COST_MAX}");
                return Err(WireError::BadInput { reason });
            }
            other @ (Secret::None | Secret::Hash(_)) => other,
        };
        Ok(())
    }
}

fn sign(token: &Token, access: &Access) -> Option<String> {
    (!access.token_key().is_empty()).then(|| token.write(access.token_key()))
}

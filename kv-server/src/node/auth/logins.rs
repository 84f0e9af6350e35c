//! Logins: by password, key or token.
//!
//! Passwords are hashed here, so none gets into the log or to another node. That takes two threads at most. After a few
//! failures, whoever tries has to wait longer each time.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use kv_state::access::{Access, LiveAccess, Need, SUPERUSER};
use parking_lot::Mutex;
use raft_rpc::{
    AccessChange, BCRYPT_COST_MAX, LoggedIn, Login, Request, Secret, TimedRequest, WireError,
    WriteOperation, WriteRequest, bcrypt_cost,
};
use tokio::sync::{Semaphore, watch};

use crate::node::auth::{
    Caller, Pass, secrets,
    tokens::{self, LIFETIME, Token},
};

/// Threads that hash passwords at the same time: each takes 19 MiB and a whole core.
const THREADS_MAX: usize = 2;
/// Failures that cost nothing.
const FAILURES_FREE: u32 = 5;
/// The longest wait after a failure.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Most pairs of user and source whose failures are remembered.
const REMEMBERED_MAX: usize = 10_000;
/// How long a login waits for the leader to install a token signing key.
const TOKEN_KEY_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug)]
pub(crate) struct Logins {
    node: u64,
    live: LiveAccess,
    epoch: watch::Receiver<u64>,
    threads: Arc<Semaphore>,
    failures: Mutex<Failures>,
}

/// Failures in a row, by user and source, and until when the next try has to wait.
#[derive(Debug, Default)]
struct Failures(BTreeMap<(String, String), (u32, Instant)>);

impl Failures {
    /// How long a try has to wait.
    fn wait(&self, who: &(String, String), now: Instant) -> Option<Duration> {
        let (_count, until) = self.0.get(who)?;
        Some(until.saturating_duration_since(now)).filter(|wait| !wait.is_zero())
    }

    fn note(&mut self, who: (String, String), now: Instant) {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.retain(|_who, (_count, until)| *until > now);
        }
        if self.0.len() >= REMEMBERED_MAX {
            self.0.pop_first();
        }
        let (count, until) = self.0.entry(who).or_insert((0, now));
        *count += 1;
        let beyond = count.saturating_sub(FAILURES_FREE);
        if beyond > 0 {
            let wait = Duration::from_secs(1) * 2_u32.saturating_pow(beyond - 1).min(60);
            *until = now + wait.min(WAIT_MAX);
        }
    }
}

impl Logins {
    pub(crate) fn new(node: u64, live: LiveAccess, epoch: watch::Receiver<u64>) -> Self {
        let threads = Arc::new(Semaphore::new(THREADS_MAX));
        Self { node, live, epoch, threads, failures: Mutex::default() }
    }

    /// Who shows this. The connection is `is_private` if nobody can read along.
    pub(crate) async fn login(
        &self,
        login: Login,
        from: &str,
        is_private: bool,
    ) -> Result<(Caller, LoggedIn), WireError> {
        if !is_private {
            let reason = "secrets are not taken over a connection without TLS: use --tls-ca";
            return Err(self.refused(reason.to_owned()));
        }
        if !login.token.is_empty() {
            return self.by_token(&login.token);
        }
        let who = (login.user, from.to_owned());
        let wait = self.failures.lock().wait(&who, Instant::now());
        if let Some(wait) = wait {
            let retry_after_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX).max(1);
            let seconds = wait.as_secs() + 1;
            let reason = format!("too many failures: try again in {seconds} s");
            return Err(WireError::LoginRefused { node: self.node, reason, retry_after_ms });
        }
        self.wait_for_token_key().await;
        let access = self.live.now();
        // An unknown user takes as long as a known one.
        let stored = access.user(&who.0).map(|user| user.secret.clone()).unwrap_or_default();
        if !self.hashed(move || secrets::verify(stored.expose(), &login.secret)).await? {
            self.failures.lock().note(who, Instant::now());
            return Err(self.refused("the user or the password is wrong".to_owned()));
        }
        let caller = Caller::named(&who.0, &access);
        self.failures.lock().0.remove(&who);
        Ok((caller.clone(), Self::logged_in(&self.live.now(), caller, None)))
    }

    /// Waits for a key rotation in progress. After the timeout, the login succeeds without a token.
    async fn wait_for_token_key(&self) {
        let mut epoch = self.epoch.clone();
        let installed = epoch.wait_for(|_epoch| !self.live.now().needs_token_key());
        drop(tokio::time::timeout(TOKEN_KEY_TIMEOUT, installed).await);
    }

    fn by_token(&self, text: &str) -> Result<(Caller, LoggedIn), WireError> {
        let (access, now) = (self.live.now(), tokens::now());
        let token = Token::read(text, access.token_key(), now);
        let token = token.map_err(|reason| self.refused(reason.to_owned()))?;
        if token.user == SUPERUSER {
            return Ok((Caller::Superuser, LoggedIn::default()));
        }
        let user = access.user_by_id(token.user);
        let Some((name, _)) = user.filter(|(_name, user)| user.generation == token.generation)
        else {
            return Err(self.refused("the login has ended".to_owned()));
        };
        let caller = Caller::named(name, &access);
        // One that is still good for long is given back as it is.
        let same = (token.expires > now + LIFETIME / 2).then(|| (text.to_owned(), token));
        // Signed with the key that verified it, so that a renewal cannot outlive a concurrent rotation.
        Ok((caller.clone(), Self::logged_in(&access, caller, same)))
    }

    fn logged_in(access: &Access, caller: Caller, same: Option<(String, Token)>) -> LoggedIn {
        let Caller::User { id, generation, name } = caller else { return LoggedIn::default() };
        let now = tokens::now();
        let (token, expires) = match same {
            Some((text, token)) => (text, token.expires),
            None => {
                let token = Token { user: id, generation, expires: now + LIFETIME };
                // Until access is enabled nobody needs one.
                let is_usable = !access.token_key().is_empty();
                let text = is_usable.then(|| token.write(access.token_key()));
                (text.unwrap_or_default(), token.expires)
            }
        };
        let left = expires.saturating_sub(now).as_millis();
        let expires_in_ms = u64::try_from(left).unwrap_or(u64::MAX);
        LoggedIn { user: name.to_string(), token, expires_in_ms }
    }

    /// What shows another node that this one asks; `None` before access was enabled, when none is needed.
    pub(crate) fn token_of_node(&self) -> Option<String> {
        let access = self.live.now();
        let token = Token {
            user: SUPERUSER,
            generation: 0,
            expires: tokens::now() + Duration::from_secs(60),
        };
        (!access.token_key().is_empty()).then(|| token.write(access.token_key()))
    }

    /// Puts hashes in the place of secrets, and a key into what needs one.
    pub(crate) async fn prepare(
        &self,
        pass: &Pass,
        batch: &mut [TimedRequest],
    ) -> Result<(), WireError> {
        for timed in batch {
            let Request::Write(WriteRequest { operation: WriteOperation::Access(change), .. }) =
                &mut timed.request
            else {
                continue;
            };
            let (secret, need) = match change {
                AccessChange::AddUser { secret, .. } => (secret, Need::Admin),
                AccessChange::SetSecret { user, secret } => (secret, Need::Identity(user)),
                AccessChange::Enable { token_key } => {
                    token_key.clone_from(secrets::new_token_key().expose());
                    continue;
                }
                AccessChange::InitTokenKey { token_key } => {
                    *token_key = secrets::new_token_key();
                    continue;
                }
                AccessChange::RemoveUser { .. }
                | AccessChange::SignOut { .. }
                | AccessChange::Grant { .. }
                | AccessChange::Revoke { .. }
                | AccessChange::AddRole { .. }
                | AccessChange::RemoveRole { .. }
                | AccessChange::Allow { .. }
                | AccessChange::Deny { .. }
                | AccessChange::Restore { .. }
                | AccessChange::Disable
                | AccessChange::RequireTls(_) => continue,
            };
            // Nobody else can make the node work for it.
            pass.check(self.node, need)?;
            *secret = match std::mem::take(secret) {
                Secret::Password(password) => {
                    Secret::Hash(self.hashed(move || secrets::hash_password(&password)).await?)
                }
                Secret::Key(key) => Secret::Hash(secrets::hash_key(&key)),
                Secret::Hash(hash) if bcrypt_cost(&hash) > Some(BCRYPT_COST_MAX) => {
                    let reason =
                        format!("the cost of a bcrypt hash must be at most {BCRYPT_COST_MAX}");
                    return Err(WireError::BadInput { reason });
                }
                other @ (Secret::None | Secret::Hash(_)) => other,
            };
        }
        Ok(())
    }

    /// Does what takes a core for a while.
    async fn hashed<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WireError> {
        let stopping = || WireError::ShuttingDown { node: self.node };
        let permit =
            Arc::clone(&self.threads).acquire_owned().await.map_err(|_closed| stopping())?;
        // The thread holds the permit, because cancelling the request does not stop it.
        let work = move || {
            let _permit = permit;
            work()
        };
        tokio::task::spawn_blocking(work).await.map_err(|_ended| stopping())
    }

    fn refused(&self, reason: String) -> WireError {
        WireError::LoginRefused { node: self.node, reason, retry_after_ms: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_fails_again_and_again_waits_longer_each_time() {
        let (mut failures, now) = (Failures::default(), Instant::now());
        let who = |source: &str| ("ci".to_owned(), source.to_owned());
        let waits: Vec<u64> = (0..13)
            .map(|_| {
                failures.note(who("a"), now);
                failures.wait(&who("a"), now).map_or(0, |wait| wait.as_secs())
            })
            .collect();
        assert_eq!(waits, [0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(failures.wait(&who("b"), now), None, "others need not wait");
        assert_eq!(failures.wait(&who("a"), now + WAIT_MAX), None, "it passes");
    }

    #[test]
    fn no_more_failures_are_remembered_than_there_is_room_for() {
        let (mut failures, now) = (Failures::default(), Instant::now());
        for source in 0..2 * REMEMBERED_MAX {
            failures.note((String::new(), source.to_string()), now);
        }
        assert!(failures.0.len() <= REMEMBERED_MAX);
    }
}

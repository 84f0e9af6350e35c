//! What a client shows nodes to say who it is.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use raft_rpc::{Connection, Growing, KvClient, LoggedIn, Login, Redacted, WireError, context_for};
use tokio::task::unconstrained;
use tokio::time::Instant;

/// How long a login may take: nodes hash passwords slowly on purpose, and few at a time.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Who a client is, for a cluster that has users: given to [`ClientBuilder::credentials`](crate::ClientBuilder::credentials).
///
/// Each connection logs in when it is made, the first with the password, later ones with the token that the first was given.
///
/// ```
/// # kv_server::testing::run_on(3, async |cluster| {
/// # let (kv, endpoints) = (cluster.client(), cluster.endpoints());
/// # kv.cluster().finish_upgrade().await?;
/// use kv_client::{Client, Credentials, ErrorKind, Permission, Secret, prefix};
///
/// // An administrator sets up a user that may only read cities.
/// let access = kv.access();
/// access.add_role("readers").await?;
/// access.allow("readers", Permission::Read(prefix("city/"))).await?;
/// access.add_user("ci", Secret::Password("correct horse".to_owned())).await?;
/// access.grant("ci", "readers").await?;
/// # access.add_user("admin", Secret::Password("battery staple".to_owned())).await?;
/// # access.grant("admin", "root").await?;
/// access.enable().await?;
///
/// let credentials = Credentials::password("ci", "correct horse");
/// let kv = Client::builder().endpoints(endpoints).credentials(credentials).connect().await?;
/// assert_eq!(kv.get("city/NL/Delft").await?, None);
/// let error = kv.put("city/NL/Delft", "103163").await.expect_err("it may only read");
/// assert_eq!(error.kind(), ErrorKind::Denied);
/// # Ok(()) });
/// ```
#[derive(Clone)]
pub struct Credentials(Arc<Mutex<Known>>);

struct Known {
    user: String,
    /// Its password or key; empty if only a token was given.
    secret: Redacted<String>,
    token: Redacted<String>,
    /// When the token has to be replaced; `None` if that is not known.
    renew_at: Option<Instant>,
}

/// Secrets get into no log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.0.lock().user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// A user with its password or key. [Example](Self)
    pub fn password(user: impl Into<String>, secret: impl Into<String>) -> Self {
        Self::new(user.into(), secret.into(), String::new())
    }

    /// What an earlier login was answered with: see [`latest_token`](Self::latest_token). [Example](Self::latest_token)
    pub fn token(token: impl Into<String>) -> Self {
        Self::new(String::new(), String::new(), token.into())
    }

    fn new(user: String, secret: String, token: String) -> Self {
        let (secret, token) = (Redacted::new(secret), Redacted::new(token));
        Self(Arc::new(Mutex::new(Known { user, secret, token, renew_at: None })))
    }

    /// The user's name, once it is known. [Example](Self)
    #[must_use]
    pub fn user(&self) -> Option<String> {
        Some(self.0.lock().user.clone()).filter(|user| !user.is_empty())
    }

    /// What shows nodes for about an hour who this is, without the password; `None` before the first login. Whoever uses it
    /// within that time gets a new one.
    ///
    /// ```
    /// use kv_client::Credentials;
    ///
    /// let credentials = Credentials::password("ci", "correct horse");
    /// assert_eq!(credentials.latest_token(), None, "no connection was made yet");
    /// // Another process can go on with the token.
    /// let credentials = Credentials::token("kvt_…");
    /// ```
    #[must_use]
    pub fn latest_token(&self) -> Option<String> {
        Some(self.0.lock().token.expose().clone()).filter(|token| !token.is_empty())
    }

    /// Says over a new connection who this is.
    pub(crate) async fn log_in(
        &self,
        connection: &mut Connection<KvClient>,
    ) -> Result<(), Refused> {
        let (by_token, by_secret) = {
            let known = self.0.lock();
            let is_fresh = known.renew_at.is_none_or(|at| Instant::now() < at);
            let has_secret = !known.secret.expose().is_empty();
            let by_token = (!known.token.expose().is_empty() && (is_fresh || !has_secret))
                .then(|| Login { token: known.token.expose().clone(), ..Login::default() });
            let by_secret = has_secret.then(|| Login {
                user: known.user.clone(),
                secret: known.secret.expose().clone(),
                ..Login::default()
            });
            (by_token, by_secret)
        };
        let mut refused = None;
        for login in by_token.into_iter().chain(by_secret) {
            let mut call =
                pin!(connection.client.login(context_for(LOGIN_TIMEOUT), Growing(login)));
            let answer = tokio::select! {
                biased;
                answer = &mut call => answer,
                // The answer may have arrived together with the end.
                _ended = &mut connection.dispatch => unconstrained(call)
                    .now_or_never()
                    .ok_or_else(|| Refused::Lost("it was closed".to_owned()))?,
            };
            match answer {
                Ok(Ok(Growing(logged_in))) => {
                    self.remember(logged_in);
                    return Ok(());
                }
                // With the secret it may still work.
                Ok(Err(error)) => refused = Some(Refused::ByNode(error)),
                Err(error) => return Err(Refused::Lost(error.to_string())),
            }
        }
        refused.map_or(Ok(()), Err)
    }

    fn remember(&self, logged_in: LoggedIn) {
        let mut known = self.0.lock();
        let half = Duration::from_millis(logged_in.expires_in_ms / 2);
        known.renew_at = Instant::now().checked_add(half);
        known.token = Redacted::new(logged_in.token);
        known.user = logged_in.user;
    }
}

/// Why a login failed.
pub(crate) enum Refused {
    ByNode(WireError),
    /// The connection was lost meanwhile.
    Lost(String),
}

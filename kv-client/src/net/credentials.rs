//! Client credentials, and the login on each new connection.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use kv_types::{Fault, Growing, LoggedIn, Login, Redacted};
use parking_lot::Mutex;
use raft_rpc::{ClusterId, Connection, NativeClient, call_within};
use tokio::task::unconstrained;
use tokio::time::Instant;

/// The login timeout. Password hashing is deliberately slow, and nodes limit its concurrency.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A password, key or token, for [`ClientBuilder::credentials`](crate::ClientBuilder::credentials).
///
/// Each new connection logs in: the first with the password, later ones with the token that the first received.
/// Credentials are sent to other machines only over TLS, unless [plaintext is
/// allowed](crate::ClientBuilder::allow_plaintext_secrets).
///
/// ```
/// # kv_server::testing::run_on(3, async |cluster| {
/// # let (kv, endpoints) = (cluster.client(), cluster.endpoints());
/// # kv.cluster().finish_upgrade().await?;
/// use kv_client::{Client, Credentials, ErrorKind, prefix, admin::{Permission, Secret}};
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
pub struct Credentials(Arc<Mutex<State>>);

struct State {
    user: String,
    /// The password or key; empty if only a token was given.
    secret: Redacted<String>,
    token: Redacted<String>,
    /// The time at which to replace the token, if known.
    renew_at: Option<Instant>,
    /// The id of the cluster that was last connected to.
    cluster: Option<String>,
    /// The tokens to choose from, by the id of their cluster.
    by_cluster: Option<BTreeMap<String, Redacted<String>>>,
}

/// Omits the secrets, to keep them out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.0.lock().user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Creates credentials from a user name and its password or key. [Example](Self)
    pub fn password(user: impl Into<String>, secret: impl Into<String>) -> Self {
        Self::new(user.into(), secret.into(), String::new())
    }

    /// Creates credentials from the token of an earlier login. [Example](Self::latest_token)
    pub fn token(token: impl Into<String>) -> Self {
        Self::new(String::new(), String::new(), token.into())
    }

    fn new(user: String, secret: String, token: String) -> Self {
        let (secret, token) = (Redacted::new(secret), Redacted::new(token));
        let state = State { user, secret, token, renew_at: None, cluster: None, by_cluster: None };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Creates credentials from the tokens of several clusters, each after its [id](Self::cluster_id). A cluster receives only its
    /// own token, and the client is anonymous in any other.
    ///
    /// ```
    /// # kv_server::testing::run_on(1, async |cluster| {
    /// # let endpoints = cluster.endpoints();
    /// use kv_client::{Client, Credentials};
    ///
    /// let credentials = Credentials::tokens([("5bbeca2e411d6a575bbeca2e411d6a57", "kvt_…")]);
    /// let kv = Client::builder().endpoints(endpoints).credentials(credentials.clone()).connect().await?;
    /// assert_eq!(credentials.cluster_id(), kv.cluster().status().await?.cluster_id);
    /// assert_eq!(credentials.latest_token(), None, "the token is for another cluster");
    /// # Ok(()) });
    /// ```
    pub fn tokens(
        tokens: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        let tokens = tokens.into_iter().map(|(id, token)| (id.into(), Redacted::new(token.into())));
        let this = Self::token("");
        this.0.lock().by_cluster = Some(tokens.collect());
        this
    }

    /// Returns the id of the cluster in which they are used, once a node has responded. [Example](Self::tokens)
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.0.lock().cluster.clone()
    }

    /// Returns whether there is something to log in with at a node of `cluster`.
    pub(crate) fn apply_to(&self, cluster: Option<ClusterId>) -> bool {
        let (mut state, cluster) = (self.0.lock(), cluster.map(|id| id.to_string()));
        if state.cluster != cluster
            && let Some(tokens) = &state.by_cluster
        {
            let token = cluster.as_ref().and_then(|id| tokens.get(id)).cloned();
            (state.token, state.user) = (token.unwrap_or_default(), String::new());
        }
        state.cluster = cluster;
        state.by_cluster.is_none() || !state.token.expose().is_empty()
    }

    /// Returns the user's name, once it is known. [Example](Self)
    #[must_use]
    pub fn user(&self) -> Option<String> {
        Some(self.0.lock().user.clone()).filter(|user| !user.is_empty())
    }

    /// Returns the token from the latest login, or `None` before the first. It is valid for about an hour, and a login
    /// within that time renews it.
    ///
    /// ```
    /// use kv_client::Credentials;
    ///
    /// let credentials = Credentials::password("ci", "correct horse");
    /// assert_eq!(credentials.latest_token(), None, "no connection was made yet");
    /// // Another process can log in with the token.
    /// let credentials = Credentials::token("kvt_…");
    /// ```
    #[must_use]
    pub fn latest_token(&self) -> Option<String> {
        Some(self.0.lock().token.expose().clone()).filter(|token| !token.is_empty())
    }

    /// Returns whether they have a password or key, and so outlast a login.
    pub(crate) fn has_secret(&self) -> bool {
        !self.0.lock().secret.expose().is_empty()
    }

    /// Authenticates a new connection.
    pub(crate) async fn log_in(
        &self,
        connection: &mut Connection<NativeClient>,
    ) -> Result<(), Refused> {
        let (by_token, by_secret) = {
            let state = self.0.lock();
            let is_fresh = state.renew_at.is_none_or(|at| Instant::now() < at);
            let has_secret = !state.secret.expose().is_empty();
            let by_token = (!state.token.expose().is_empty() && (is_fresh || !has_secret))
                .then(|| Login { token: state.token.expose().clone(), ..Login::default() });
            let by_secret = has_secret.then(|| Login {
                user: state.user.clone(),
                secret: state.secret.expose().clone(),
                ..Login::default()
            });
            (by_token, by_secret)
        };
        let mut refused = None;
        for login in by_token.into_iter().chain(by_secret) {
            let mut call = pin!(call_within(LOGIN_TIMEOUT, |context| connection
                .client
                .login(context, Growing(login))));
            let response = kv_runtime::select! {
                biased;
                response = &mut call => response,
                ended = &mut connection.dispatch => {
                    // The next attempt or the caller polls it again, which a finished future does not allow.
                    connection.dispatch = Box::pin(std::future::ready(ended));
                    // The response may have arrived just before the close.
                    let response = unconstrained(call).now_or_never();
                    response.ok_or_else(|| Refused::Transient("it was closed".to_owned()))?
                }
            };
            match response {
                Ok(Ok(Growing(logged_in))) => {
                    self.remember(logged_in);
                    return Ok(());
                }
                Ok(Err(error @ (Fault::Overloaded { .. } | Fault::Saturated { .. }))) => {
                    return Err(Refused::Transient(error.to_string()));
                }
                // If the token was refused, the password may still work.
                Ok(Err(error)) => refused = Some(Refused::ByNode(error)),
                Err(error) => return Err(Refused::Transient(error.to_string())),
            }
        }
        refused.map_or(Ok(()), Err)
    }

    fn remember(&self, logged_in: LoggedIn) {
        let mut state = self.0.lock();
        let half = Duration::from_millis(logged_in.expires_in_ms / 2);
        state.renew_at = Instant::now().checked_add(half);
        state.token = Redacted::new(logged_in.token);
        state.user = logged_in.user;
    }
}

/// The reason why a login failed.
pub(crate) enum Refused {
    ByNode(Fault),
    /// The connection was lost during the login, or the node was too busy for it.
    Transient(String),
}

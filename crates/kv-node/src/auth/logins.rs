//! Logins by password, key or token.
//!
//! Passwords are hashed on the node that receives them, so none reaches the log or another node.

use std::{sync::Arc, time::Duration};

use crate::auth::{
    jwt, refusal, secrets,
    tokens::{self, SKEW, Token},
};
use kv_config::auth::TokenKind;
use kv_replica::pipeline::Source;
use kv_runtime::{entropy, unix_time};
use kv_state::access::{Access, Need, Rules};
use kv_types::{
    AccessChange, BCRYPT_COST_MAX, Fault, LoggedIn, Login, LoginRefusal, Secret, TokenId,
    bcrypt_cost,
};
use raft_core::NodeId;
use tokio::time::timeout;

use super::{Auth, AuthContext, Principal, context::Credential, token_uses::millis};

/// How long a login waits for the leader to install a token signing key.
const TOKEN_KEY_TIMEOUT: Duration = Duration::from_secs(2);
const ETCD_BCRYPT_COST: u32 = 10;

pub(super) fn refused(node: NodeId, reason: impl Into<LoginRefusal>) -> Fault {
    Fault::LoginRefused { node, reason: reason.into(), retry_after_ms: 0 }
}

impl Auth {
    /// Verifies the password or key of a client at `address`.
    ///
    /// # Errors
    /// The secret is wrong, or the client has failed too often.
    pub async fn verify_secret(
        &self,
        login: Login,
        address: &Arc<str>,
        rules: Rules,
    ) -> Result<Principal, Fault> {
        // etcd never delays the right password, and a throttle that lets it through would not slow down guessing.
        let source = (rules == Rules::Native)
            .then(|| Source { user: login.user.clone(), address: Arc::clone(address) });
        let access = self.live.now();
        let principal = Principal::named(&login.user, &access);
        let mut stored =
            access.user(&login.user).map(|user| user.secret.expose().clone()).unwrap_or_default();
        if stored.is_empty() && rules == Rules::Etcd && principal != Principal::Anonymous {
            return Err(refused(self.node, LoginRefusal::NoPassword));
        }
        // An unknown user takes as long as one with a password.
        if let Some(cost) = self.bcrypt_cost().filter(|_| stored.is_empty()) {
            stored = secrets::decoy(cost);
        }
        self.passwords.verify(source, stored, login.secret).await?;
        // With these settings, a password opens nothing in etcd. No other protocol may get around that.
        let settings = self.settings.load();
        if settings.auth.token == TokenKind::None {
            return Err(refused(self.node, refusal::NO_TOKENS));
        }
        if matches!(&settings.auth.token, TokenKind::Jwt(jwt) if jwt.signing_key.is_none()) {
            return Err(refused(self.node, LoginRefusal::VerifyOnly));
        }
        Ok(principal)
    }

    /// Returns the id of a token of this store, if its signature is valid.
    pub fn token_id(&self, text: &str) -> Option<TokenId> {
        Token::read(text, self.live.now().token_key()).ok().map(|token| token.id())
    }

    /// Verifies a token, and extends it unless it is a JWT. `extended_ms` is an expiry that this node may not have applied yet.
    ///
    /// # Errors
    /// The token is invalid, or its login has ended.
    pub fn verify_token(&self, text: &str, extended_ms: Option<u64>) -> Result<Principal, Fault> {
        let (access, refused) = (self.live.now(), |reason| refused(self.node, reason));
        if let TokenKind::Jwt(config) = &self.settings.load().auth.token
            && !text.starts_with(tokens::PREFIX)
        {
            let claims = jwt::verify(config, text).map_err(refused)?;
            if access.has_superseded(claims.revision()) {
                return Err(self::refused(self.node, LoginRefusal::StaleToken));
            }
            let credential = Credential::Jwt { revision: claims.revision() };
            let principal = Principal::named(&claims.username, &access).by(credential);
            let is_known = principal != Principal::Anonymous;
            return is_known
                .then_some(principal)
                .ok_or_else(|| refused("the user of the token does not exist"));
        }
        let token = Token::read(text, access.token_key()).map_err(refused)?;
        let user = access.user_by_id(token.user).filter(|(_name, user)| {
            user.generation == token.generation && !access.has_login_ended(token.id(), token.nonce)
        });
        let (name, _user) = user.ok_or_else(|| refused("the login has ended"))?;
        if !self.use_token(token.id(), extended_ms) {
            return Err(refused(refusal::EXPIRED));
        }
        Ok(Principal::named(name, &access).by(Credential::token(token.id(), token.nonce, &access)))
    }

    /// Extends a token unless it has expired, and returns whether it is valid.
    fn use_token(&self, token: TokenId, extended_ms: Option<u64>) -> bool {
        let ttl = self.settings.load().auth.token_ttl;
        let extended_ms = extended_ms.max(self.live.token_expiry_ms(token));
        self.token_uses.record(token, extended_ms, unix_time(), ttl)
    }

    /// Extends the token that a stream was opened with, because the stream has received a request.
    pub fn extend_token_of(&self, principal: &Principal) {
        if let Principal::User { credential: Credential::Token { id, .. }, .. } = principal {
            self.use_token(*id, None);
        }
    }

    /// Returns the change that ends the login of a principal, if that has used a token.
    pub fn logout_of(&self, principal: &Principal) -> Option<AccessChange> {
        let Principal::User { credential: Credential::Token { id, .. }, .. } = principal else {
            return None;
        };
        Some(self.end_token(*id))
    }

    fn end_token(&self, id: TokenId) -> AccessChange {
        let (now, ttl) = (unix_time(), self.settings.load().auth.token_ttl);
        // Another node may have extended it without logging that yet.
        let expires_ms = millis(now + ttl).max(id.expires.saturating_mul(1_000));
        let expires_ms = expires_ms.max(self.live.token_expiry_ms(id).unwrap_or(0));
        // The grace period, and the skew between nodes.
        let until_ms = expires_ms.saturating_add(millis(2 * SKEW));
        AccessChange::EndToken { token: id, now_ms: millis(now), until_ms }
    }

    /// Waits for extensions that are not logged yet. Returns the current time in milliseconds, and a batch of them.
    pub async fn next_extensions(&self) -> (u64, Vec<(TokenId, u64)>) {
        loop {
            let now = unix_time();
            let batch = self.token_uses.batch(now);
            if !batch.is_empty() {
                // Extensions must be kept during their grace period.
                return (millis(now.saturating_sub(SKEW)), batch);
            }
            self.token_uses.added().await;
        }
    }

    /// Notes that a batch of extensions has been applied.
    pub fn confirm_extensions(&self, batch: &[(TokenId, u64)]) {
        self.token_uses.confirm(batch, self.settings.load().auth.token_ttl);
    }

    /// Issues a token for a principal: a JWT if they are configured and the client `is_etcd`. `presented` is returned again
    /// if it is valid for long enough. The token is empty if there is no signing key.
    ///
    /// # Errors
    /// The node cannot sign a token.
    pub async fn issue_token(
        &self,
        principal: &Principal,
        presented: String,
        is_etcd: bool,
    ) -> Result<LoggedIn, Fault> {
        let Principal::User { id, generation, name, credential } = principal else {
            return Ok(LoggedIn::default());
        };
        // A JWT must not be exchanged for a token that outlives it.
        if let Credential::Jwt { .. } = credential {
            return Ok(LoggedIn { user: name.to_string(), token: presented, expires_in_ms: 0 });
        }
        // A rotation may be in progress.
        let mut epoch = self.epoch.subscribe();
        drop(
            timeout(TOKEN_KEY_TIMEOUT, epoch.wait_for(|_| !self.live.now().needs_token_key()))
                .await,
        );
        let (access, settings, now) = (self.live.now(), self.settings.load(), unix_time());
        // Otherwise a token could be renewed across a rotation of its key.
        principal.user(&access).ok_or_else(|| refused(self.node, "the login has ended"))?;
        let ttl = settings.auth.token_ttl;
        let (token, expires) =
            match (&settings.auth.token, Token::read(&presented, access.token_key())) {
                (TokenKind::Jwt(config), _) if is_etcd => {
                    let token = jwt::sign(config, name, access.revision(), now);
                    (
                        token.map_err(|reason| refused(self.node, reason))?,
                        now.saturating_add(config.ttl),
                    )
                }
                (_, Ok(token)) if token.expires > now + ttl / 2 => (presented, token.expires),
                // Its use has just extended it. With a second token, a logout would leave the other one valid.
                (_, Ok(token)) if token.nonce.is_some() => {
                    let logged = self.live.token_expiry_ms(token.id()).map(Duration::from_millis);
                    (presented, (now + ttl / 2).max(logged.unwrap_or_default()))
                }
                _ => {
                    let (expires, nonce) = (now + ttl, Some(entropy()));
                    let token = Token { user: *id, generation: *generation, expires, nonce };
                    (sign(&token, &access).unwrap_or_default(), token.expires)
                }
            };
        Ok(LoggedIn {
            user: name.to_string(),
            token,
            expires_in_ms: millis(expires.saturating_sub(now)),
        })
    }

    /// Returns the cost of new bcrypt hashes, or `None` if passwords are hashed with argon2id.
    fn bcrypt_cost(&self) -> Option<u32> {
        let settings = self.settings.load();
        let configured = u32::try_from(settings.auth.bcrypt_cost).ok().filter(|cost| *cost > 0);
        configured.or(settings.policies().auth.hashes_with_bcrypt.then_some(ETCD_BCRYPT_COST))
    }

    async fn hash_password(&self, password: String) -> Result<String, Fault> {
        let Some(cost) = self.bcrypt_cost() else {
            return self.passwords.hash(password, secrets::hash_password).await;
        };
        let hash =
            self.passwords.hash(password, move |it| secrets::hash_with_bcrypt(it, cost)).await?;
        hash.ok_or_else(|| Fault::BadInput {
            reason: "bcrypt: password length exceeds 72 bytes".to_owned(),
        })
    }

    /// Replaces the secrets in a change by their hashes, and generates a signing key where one is needed.
    ///
    /// # Errors
    /// A secret is invalid, or there is no memory to hash it.
    pub async fn prepare(
        &self,
        auth: &AuthContext,
        change: &mut AccessChange,
    ) -> Result<(), Fault> {
        let (secret, need) = match change {
            AccessChange::AddUser { secret, .. } => (secret, Need::Admin),
            AccessChange::SetSecret { secret, .. }
                if self.settings.load().policies().auth.only_admins_set_passwords =>
            {
                (secret, Need::Admin)
            }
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
            // A client knows neither the token's extensions nor this node's time.
            AccessChange::EndToken { token, .. } => {
                *change = self.end_token(*token);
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
            | AccessChange::SetAlarm { .. }
            | AccessChange::Restore { .. }
            | AccessChange::Disable
            | AccessChange::RequireTls(_) => return Ok(()),
        };
        // Checked early, so that an unauthorized client cannot make the node hash.
        auth.check(need)?;
        *secret = match std::mem::take(secret) {
            Secret::Password(password) => Secret::Hash(self.hash_password(password).await?),
            Secret::Key(key) => Secret::Hash(secrets::hash_key(&key)),
            Secret::Hash(hash) if bcrypt_cost(&hash) > Some(BCRYPT_COST_MAX) => {
                let reason = format!("the cost of a bcrypt hash must be at most {BCRYPT_COST_MAX}");
                return Err(Fault::BadInput { reason });
            }
            other @ (Secret::None | Secret::Hash(_)) => other,
        };
        Ok(())
    }
}

fn sign(token: &Token, access: &Access) -> Option<String> {
    (!access.token_key().is_empty()).then(|| token.write(access.token_key()))
}

//! Who asks over HTTP: by certificate, by the header `Authorization`, by the header `token` of etcd's clients, or by the cookie
//! that the page's login sets.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use http_body_util::{BodyExt as _, Limited};
use hyper::{
    HeaderMap, Request, StatusCode,
    body::Incoming,
    header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HeaderValue, SET_COOKIE},
};
use raft_rpc::{Login, WireError};
use serde::Deserialize;

use crate::{
    node::{
        auth::{Caller, Identity, Pass},
        handle::shared::Shared,
    },
    server::http::{Answer, JSON, TEXT, reply},
};

const COOKIE_NAME: &str = "kv-token";
/// The longest body of a login.
const LOGIN_BYTES_MAX: usize = 4 << 10;

/// Who speaks over a connection.
#[derive(Clone, Debug)]
pub(crate) struct Visitor {
    /// By its certificate, or since it comes from within the machine.
    pub(crate) caller: Caller,
    pub(crate) from: Arc<str>,
    /// Whether nobody can read along.
    pub(crate) is_private: bool,
    pub(crate) is_encrypted: bool,
}

impl Visitor {
    /// Who sends a request with these headers.
    pub(crate) async fn pass(
        &self,
        shared: &Shared,
        headers: &HeaderMap,
    ) -> Result<Arc<Pass>, WireError> {
        let shown = shared.access.now().is_enabled().then(|| login_in(headers)).flatten();
        let caller = match shown {
            Some(login) => shared.logins.login(login, &self.from, self.is_private).await?.0,
            None => self.caller.clone(),
        };
        Ok(Identity::new(&shared.access, caller).pass())
    }

    /// Answers what the page's form sends: `{"user":…,"secret":…}`.
    pub(crate) async fn log_in(&self, shared: &Shared, request: Request<Incoming>) -> Answer {
        #[derive(Deserialize)]
        struct Form {
            user: String,
            secret: String,
        }
        // Another page can send a form, but not this type without being permitted to.
        let is_json = request.headers().get(CONTENT_TYPE).is_some_and(|it| it == JSON);
        let body = Limited::new(request.into_body(), LOGIN_BYTES_MAX).collect().await;
        let form = body.ok().and_then(|body| serde_json::from_slice::<Form>(&body.to_bytes()).ok());
        let Some(Form { user, secret }) = form.filter(|_| is_json) else {
            let expected = "expected JSON: {\"user\":…,\"secret\":…}\n";
            return reply(StatusCode::BAD_REQUEST, TEXT, expected);
        };
        let login = Login { user, secret, token: String::new() };
        match shared.logins.login(login, &self.from, self.is_private).await {
            Ok((_caller, logged_in)) => {
                self.with_cookie(&logged_in.token, logged_in.expires_in_ms / 1_000)
            }
            Err(error) => refusal(&error),
        }
    }

    /// Makes the browser forget its login.
    pub(crate) fn log_out(&self) -> Answer {
        self.with_cookie("", 0)
    }

    fn with_cookie(&self, token: &str, seconds: u64) -> Answer {
        let secure = if self.is_encrypted { "; Secure" } else { "" };
        let cookie = format!(
            "{COOKIE_NAME}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"
        );
        let mut answer = reply(StatusCode::OK, JSON, "{}");
        // A token has only letters, digits, `-` and `_`.
        if let Ok(cookie) = HeaderValue::from_str(&cookie) {
            answer.headers_mut().insert(SET_COOKIE, cookie);
        }
        answer
    }
}

/// What the headers of a request say of who sends it.
fn login_in(headers: &HeaderMap) -> Option<Login> {
    let token = |token: &str| Login { token: token.to_owned(), ..Login::default() };
    if let Some(header) = headers.get(AUTHORIZATION) {
        // What cannot be understood shows nobody.
        let header = header.to_str().ok()?.trim();
        // Clients of etcd send a token alone.
        let Some((kind, shown)) = header.split_once(' ') else { return Some(token(header)) };
        if kind.eq_ignore_ascii_case("bearer") {
            return Some(token(shown.trim()));
        }
        let pair = BASE64.decode(shown.trim()).ok().and_then(|pair| String::from_utf8(pair).ok());
        let (user, secret) =
            pair.as_deref().and_then(|pair| pair.split_once(':')).unwrap_or_default();
        return Some(Login {
            user: user.to_owned(),
            secret: secret.to_owned(),
            ..Login::default()
        });
    }
    if let Some(shown) = headers.get("token") {
        return shown.to_str().ok().map(token);
    }
    let cookies = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let mut pairs = cookies.flat_map(|cookies| cookies.split(';')).map(str::trim);
    pairs.find_map(|pair| pair.strip_prefix(COOKIE_NAME)?.strip_prefix('=').map(token))
}

/// The answer to a request that failed.
pub(crate) fn refusal(error: &WireError) -> Answer {
    let status = match error {
        WireError::LoginRefused { retry_after_ms: 0, .. } => StatusCode::UNAUTHORIZED,
        WireError::LoginRefused { .. } => StatusCode::TOO_MANY_REQUESTS,
        WireError::Denied { reason, .. } if reason.starts_with(raft_rpc::ANONYMOUS) => {
            StatusCode::UNAUTHORIZED
        }
        WireError::Denied { .. } => StatusCode::FORBIDDEN,
        WireError::BadInput { .. } | WireError::TooLarge { .. } => StatusCode::BAD_REQUEST,
        WireError::NotLeader { .. }
        | WireError::NoLeader { .. }
        | WireError::Overloaded { .. }
        | WireError::Timeout { .. }
        | WireError::OutcomeUnknown { .. }
        | WireError::Compacted { .. }
        | WireError::FutureRevision { .. }
        | WireError::SessionExpired { .. }
        | WireError::BadSequence { .. }
        | WireError::TooStale { .. }
        | WireError::ShuttingDown { .. }
        | WireError::Storage { .. }
        | WireError::ChangeRefused { .. }
        | WireError::NoSpace { .. }
        | WireError::LeaseNotFound { .. }
        | WireError::Unsupported { .. } => StatusCode::SERVICE_UNAVAILABLE,
    };
    let text = if let WireError::Denied { reason, advice, .. } = error {
        format!("{reason}: {advice}\n")
    } else {
        format!("{error}\n")
    };
    reply(status, TEXT, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_show_who_asks() {
        let shown = |name, value: &'static str| {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            login_in(&headers).map(|login| (login.user, login.secret, login.token))
        };
        let token = |token: &str| Some((String::new(), String::new(), token.to_owned()));
        let nobody = Some(Default::default());
        assert_eq!(shown(AUTHORIZATION, "Bearer kvt_x"), token("kvt_x"));
        let pair = Some(("ci".to_owned(), "a:b".to_owned(), String::new()));
        assert_eq!(shown(AUTHORIZATION, "Basic Y2k6YTpi"), pair, "a password may have a colon");
        assert_eq!(shown(AUTHORIZATION, "kvt_x"), token("kvt_x"), "as clients of etcd");
        for odd in ["Basic !", "Basic Y2k=", "Digest x"] {
            assert_eq!(shown(AUTHORIZATION, odd), nobody, "{odd}");
        }
        assert_eq!(shown(COOKIE, "a=b; kv-token=kvt_x; c"), token("kvt_x"));
        assert_eq!(shown(COOKIE, "kv-token2=x"), None);
    }
}

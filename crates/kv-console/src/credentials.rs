//! Credentials over HTTP: the `Authorization` header, the `token` header of etcd's clients, or the console's cookie.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use http_body_util::{BodyExt as _, Limited};
use hyper::{
    HeaderMap, Request, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HeaderValue, SET_COOKIE},
};
use kv_net::IncomingBody;
use kv_service::{ConnInfo, Protocol, RequestContext, Service};
use kv_types::{Fault, Login};
use serde::Deserialize;

use crate::response::{HttpResponse, JSON, TEXT, reply};

const COOKIE_NAME: &str = "kv-token";
/// The maximum size of the body of a login request.
const LOGIN_BYTES_MAX: usize = 4 << 10;

/// Authenticates a request, or returns the response that refuses it.
///
/// # Errors
/// The credentials are refused.
pub async fn authenticate(
    service: &Service,
    conn: &Arc<ConnInfo>,
    headers: &HeaderMap,
) -> Result<RequestContext, HttpResponse> {
    let ctx = service.context(conn, Protocol::Http);
    service
        .authenticate(ctx.clone(), from_headers(headers))
        .await
        .map_err(|error| error_response(&ctx, &error))
}

/// Handles the console's login form: `{"user":…,"secret":…}`.
pub async fn log_in(
    service: &Service,
    conn: &Arc<ConnInfo>,
    request: Request<IncomingBody>,
) -> HttpResponse {
    #[derive(Deserialize)]
    struct Form {
        user: String,
        secret: String,
    }
    // Another site can submit a form, but this content type needs a CORS preflight.
    let is_json = request.headers().get(CONTENT_TYPE).is_some_and(|it| it == JSON);
    let body = Limited::new(request.into_body(), LOGIN_BYTES_MAX).collect().await;
    let form = body.ok().and_then(|body| serde_json::from_slice::<Form>(&body.to_bytes()).ok());
    let Some(Form { user, secret }) = form.filter(|_| is_json) else {
        return reply(StatusCode::BAD_REQUEST, TEXT, "expected JSON: {\"user\":…,\"secret\":…}\n");
    };
    let ctx = service.context(conn, Protocol::Http);
    match service.login(&ctx, Login { user, secret, token: String::new() }).await {
        Ok((_ctx, logged_in)) => set_cookie(conn, Some(&logged_in.token)),
        Err(error) => error_response(&ctx, &error),
    }
}

/// Ends the login, and clears its cookie. The cookie stays if the token does, so that the user can try again.
pub async fn log_out(
    service: &Arc<Service>,
    conn: &Arc<ConnInfo>,
    headers: &HeaderMap,
) -> HttpResponse {
    match authenticate(service, conn, headers).await {
        Ok(ctx) => {
            if let Err(error) = service.logout(&ctx).await {
                return error_response(&ctx, &error);
            }
        }
        // Credentials that are refused need no logout, unlike those that could not be checked.
        Err(response) if response.status() == StatusCode::UNAUTHORIZED => {}
        Err(response) => return response,
    }
    set_cookie(conn, None)
}

/// The cookie has no expiry of its own, because each use extends the token.
fn set_cookie(conn: &ConnInfo, token: Option<&str>) -> HttpResponse {
    let (token, expiry) = token.map_or(("", "; Max-Age=0"), |token| (token, ""));
    let secure = if conn.is_encrypted() { "; Secure" } else { "" };
    let cookie =
        format!("{COOKIE_NAME}={token}; Path=/{expiry}; HttpOnly; SameSite=Strict{secure}");
    let mut response = reply(StatusCode::OK, JSON, "{}");
    // A token has only letters, digits, `-` and `_`.
    if let Ok(cookie) = HeaderValue::from_str(&cookie) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    response
}

/// Returns the credentials in the headers of a request.
pub fn from_headers(headers: &HeaderMap) -> Option<Login> {
    let token = |token: &str| Login { token: token.to_owned(), ..Login::default() };
    if let Some(header) =
        headers.get(AUTHORIZATION).or_else(|| headers.get("grpc-metadata-authorization"))
    {
        // A header that is not ASCII counts as no credentials.
        let header = header.to_str().ok()?.trim();
        // etcd's clients send a bare token, without a scheme.
        let Some((kind, value)) = header.split_once(' ') else { return Some(token(header)) };
        if kind.eq_ignore_ascii_case("bearer") {
            return Some(token(value.trim()));
        }
        let pair = BASE64.decode(value.trim()).ok().and_then(|pair| String::from_utf8(pair).ok());
        let (user, secret) =
            pair.as_deref().and_then(|pair| pair.split_once(':')).unwrap_or_default();
        return Some(Login {
            user: user.to_owned(),
            secret: secret.to_owned(),
            ..Login::default()
        });
    }
    if let Some(value) = headers.get("token").or_else(|| headers.get("grpc-metadata-token")) {
        return value.to_str().ok().map(token);
    }
    let cookies = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let mut pairs = cookies.flat_map(|cookies| cookies.split(';')).map(str::trim);
    pairs.find_map(|pair| pair.strip_prefix(COOKIE_NAME)?.strip_prefix('=').map(token))
}

/// Returns the response to a failed request.
pub fn error_response(ctx: &RequestContext, error: &Fault) -> HttpResponse {
    let status = match error {
        Fault::LoginRefused { retry_after_ms: 0, .. } => StatusCode::UNAUTHORIZED,
        Fault::LoginRefused { .. } => StatusCode::TOO_MANY_REQUESTS,
        Fault::LimitExceeded { retry_after_ms: 0, .. } => StatusCode::INSUFFICIENT_STORAGE,
        Fault::LimitExceeded { .. } => StatusCode::TOO_MANY_REQUESTS,
        Fault::Denied { .. } if ctx.is_anonymous() => StatusCode::UNAUTHORIZED,
        Fault::Denied { .. } => StatusCode::FORBIDDEN,
        Fault::BadInput { .. }
        | Fault::TooLarge { .. }
        | Fault::ResponseTooLarge { .. }
        | Fault::ResponseExceedsMemory { .. } => StatusCode::BAD_REQUEST,
        Fault::NotLeader { .. }
        | Fault::NoLeader { .. }
        | Fault::Overloaded { .. }
        | Fault::Saturated { .. }
        | Fault::Timeout { .. }
        | Fault::OutcomeUnknown { .. }
        | Fault::Compacted { .. }
        | Fault::FutureRevision { .. }
        | Fault::SessionExpired { .. }
        | Fault::BadSequence { .. }
        | Fault::TooStale { .. }
        | Fault::ShuttingDown { .. }
        | Fault::Storage { .. }
        | Fault::Recovering { .. }
        | Fault::ChangeRefused { .. }
        | Fault::DiskFull { .. }
        | Fault::QuotaExceeded { .. }
        | Fault::ResponseLost { .. }
        | Fault::LeaseNotFound { .. }
        | Fault::Unsupported { .. } => StatusCode::SERVICE_UNAVAILABLE,
    };
    let text = if let Fault::Denied { reason, advice, .. }
    | Fault::Unsupported { reason, advice, .. } = error
    {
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
    fn parses_credentials_from_headers() {
        let parse = |name, value: &'static str| {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            from_headers(&headers).map(|login| (login.user, login.secret, login.token))
        };
        let token = |token: &str| Some((String::new(), String::new(), token.to_owned()));
        let empty = Some(Default::default());
        assert_eq!(parse(AUTHORIZATION, "Bearer kvt_x"), token("kvt_x"));
        let pair = Some(("ci".to_owned(), "a:b".to_owned(), String::new()));
        assert_eq!(parse(AUTHORIZATION, "Basic Y2k6YTpi"), pair, "a password may have a colon");
        assert_eq!(parse(AUTHORIZATION, "kvt_x"), token("kvt_x"), "bare token");
        for name in ["token", "grpc-metadata-token", "grpc-metadata-authorization"] {
            assert_eq!(
                parse(hyper::header::HeaderName::from_static(name), "kvt_x"),
                token("kvt_x"),
                "{name}"
            );
        }
        for invalid in ["Basic !", "Basic Y2k=", "Digest x"] {
            assert_eq!(parse(AUTHORIZATION, invalid), empty, "{invalid}");
        }
        assert_eq!(parse(COOKIE, "a=b; kv-token=kvt_x; c"), token("kvt_x"));
        assert_eq!(parse(COOKIE, "kv-token2=x"), None);
    }
}

//! The rules that protect HTTP routes from web pages: `etcd.hosts` against DNS rebinding, and `etcd.cors`.

use hyper::{
    HeaderMap, Method, Request, StatusCode, Version,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        COOKIE, HOST, HeaderValue, ORIGIN, VARY,
    },
    http::uri::Authority,
};
use kv_net::is_grpc;
use kv_service::{ConnInfo, NodeView};

use super::{HttpResponse, TEXT, probes::is_probe, reply};

/// The origin that a response may be shared with.
pub(super) struct Cors(HeaderValue);

impl Cors {
    pub(super) fn apply(self, headers: &mut HeaderMap) {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.0);
        headers.insert(
            ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        );
        headers.insert(
            ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        );
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
}

/// The decision on a request to the client port.
pub(super) enum Screened {
    Serve(Option<Cors>),
    Respond(HttpResponse),
}

/// Applies the rules. A request from a permitted origin loses its `Origin` header, for which the gateway would refuse it.
pub(super) fn screen<B>(view: &NodeView, conn: &ConnInfo, request: &mut Request<B>) -> Screened {
    // A page can set the content type, but browsers use HTTP/2 only with TLS.
    if request.version() == Version::HTTP_2 && is_grpc(request) {
        return Screened::Serve(None);
    }
    let settings = view.settings();
    if !conn.is_encrypted() && !is_host_allowed(&settings.etcd_hosts, request) {
        let advice = "unrecognized Host header: use TLS, or add the name to `etcd.hosts` (--host-whitelist)\n";
        return Screened::Respond(reply(StatusCode::MISDIRECTED_REQUEST, TEXT, advice));
    }
    let path = request.uri().path();
    let is_json_api = path.starts_with("/v3/") || path.starts_with("/v3beta/");
    if is_json_api && !settings.etcd_json {
        let advice = "the JSON gateway is disabled by `etcd.json` (--enable-grpc-gateway)\n";
        return Screened::Respond(reply(StatusCode::NOT_FOUND, TEXT, advice));
    }
    // The console is never shared with other origins.
    let is_shared =
        is_json_api || is_probe(path) || matches!(path, "/health" | "/version" | "/metrics");
    let allowed = |origin: &[u8]| settings.etcd_cors.iter().any(|it| it.as_bytes() == origin);
    let cors = match request.headers().get(ORIGIN) {
        // A browser presents the user's certificate for any page, and unlike a cookie, it cannot be dropped.
        Some(_) if conn.has_certificate() && is_json_api => return Screened::Serve(None),
        _ if is_shared && allowed(b"*") => Cors(HeaderValue::from_static("*")),
        Some(origin) if is_shared && allowed(origin.as_bytes()) => Cors(origin.clone()),
        Some(_) | None => return Screened::Serve(None),
    };
    if request.method() == Method::OPTIONS {
        let mut response = reply(StatusCode::OK, TEXT, "");
        cors.apply(response.headers_mut());
        return Screened::Respond(response);
    }
    if request.headers_mut().remove(ORIGIN).is_some() {
        // Another page must not act with the console's login.
        request.headers_mut().remove(COOKIE);
    }
    Screened::Serve(Some(cors))
}

fn is_host_allowed<B>(allowed: &[String], request: &Request<B>) -> bool {
    if allowed.is_empty() || allowed.iter().any(|it| it == "*") {
        return true;
    }
    let header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(header).is_some_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        allowed.iter().any(|it| it.eq_ignore_ascii_case(host))
    })
}

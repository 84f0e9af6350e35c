//! Keeps other websites from using the console through the browser of someone who can reach it.
//!
//! A browser attaches cookies, Basic credentials and client certificates to requests that any page starts, and a
//! cluster without users needs none of them. The checks therefore rely only on headers that a page cannot set.

use std::net::IpAddr;

use hyper::{
    HeaderMap, Request, StatusCode,
    header::{CONTENT_SECURITY_POLICY, HOST, HeaderValue, ORIGIN, REFERRER_POLICY},
};
use kv_service::NodeView;
use kv_types::units::host_of;

use crate::response::{HttpResponse, TEXT, reply};

/// Allows only the console's own files, forbids framing, and makes the browser reject strings in HTML sinks.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'self'; require-trusted-types-for 'script'";

/// Adds the headers that limit what a browser does with a response.
pub(super) fn restrict(headers: &mut HeaderMap) {
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
}

/// Refuses a host name that is not the cluster's. With DNS rebinding, another site's name resolves to this node, and
/// the browser takes that site's pages for the same origin.
pub(super) fn refuse_host<B>(view: &NodeView, request: &Request<B>) -> Option<HttpResponse> {
    let name = &host_of(host(request));
    let membership = view.membership();
    let members = membership.nodes().values();
    let mut addresses = members.flat_map(|node| [&node.client_addr, &node.peer_addr]);
    let is_own = name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok()
        || view.settings().http_hosts.iter().any(|own| own.eq_ignore_ascii_case(name))
        || addresses.any(|address| host_of(address).eq_ignore_ascii_case(name));
    let reason = "this name is not one of the cluster: use the address of a node, or add the name to `http.hosts`\n";
    (!is_own).then(|| reply(StatusCode::FORBIDDEN, TEXT, reason))
}

/// Refuses a request that a page of another origin has started.
pub fn refuse_other_origin<B>(request: &Request<B>) -> Option<HttpResponse> {
    let reason = "cross-origin request refused: open the console at the address that this request was sent to\n";
    (initiator(request) == Initiator::OtherOrigin)
        .then(|| reply(StatusCode::FORBIDDEN, TEXT, reason))
}

/// Returns whether a request is known to come from the console's own page. Edits require this.
pub(super) fn is_same_origin<B>(request: &Request<B>) -> bool {
    initiator(request) == Initiator::SameOrigin
}

/// The page that started a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Initiator {
    SameOrigin,
    OtherOrigin,
    /// The address bar, a program, or a GET request over plain HTTP.
    Unknown,
}

fn initiator<B>(request: &Request<B>) -> Initiator {
    let header = |name: &str| request.headers().get(name).map(|it| it.to_str().unwrap_or_default());
    // Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback. It also holds behind a proxy that rewrites `Host`.
    match (header("sec-fetch-site"), header(ORIGIN.as_str())) {
        (Some("same-origin"), _) => Initiator::SameOrigin,
        (Some("none") | None, None) => Initiator::Unknown,
        (None, Some(origin)) => match origin.split_once("://") {
            Some((_scheme, authority)) if authority.eq_ignore_ascii_case(host(request)) => {
                Initiator::SameOrigin
            }
            Some(_) | None => Initiator::OtherOrigin,
        },
        (Some(_), _) => Initiator::OtherOrigin,
    }
}

fn host<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    // HTTP/2 has no `Host` header.
    header.or_else(|| Some(request.uri().authority()?.as_str())).unwrap_or_default()
}

//! The read-only web console, which shows the cluster and its keys at `/` on every node.
//!
//! Other sites must not be able to read data through the browser of a user who can reach the port. The console
//! therefore loads no external resources, and serves data only for host names of this cluster, which prevents DNS
//! rebinding.

pub(crate) mod keys;
pub(crate) mod overview;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use hyper::{
    Request, StatusCode,
    body::Incoming,
    header::{CONTENT_SECURITY_POLICY, HOST, HeaderValue},
};
use kv_node::service::{ConnInfo, Operation, RequestContext, Service};
use kv_state::access::Need;
use raft_rpc::{Connector, WireError};
use serde::Serialize;

use crate::server::http::{
    HttpResponse, JSON, TEXT,
    console::overview::Overview,
    credentials::{authenticate, error_response},
    reply,
};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

/// The routes of the web console.
#[derive(Debug)]
pub(crate) struct Console {
    service: Arc<Service>,
    overview: Overview,
}

impl Console {
    pub(crate) fn new(service: Arc<Service>, connector: Arc<dyn Connector>) -> Self {
        Self { overview: Overview::new(Arc::clone(&service), connector), service }
    }

    /// Handles a request, or returns `None` if its path is not one of the console.
    pub(crate) async fn handle(
        &self,
        request: &Request<Incoming>,
        conn: &Arc<ConnInfo>,
        query: &BTreeMap<&str, &str>,
    ) -> Option<HttpResponse> {
        let path = request.uri().path();
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        // HTTP/2 has no `Host` header.
        let host = host.or_else(|| Some(request.uri().authority()?.as_str())).unwrap_or_default();
        // The static files need no login: they contain the login form.
        let mut response = match path {
            "/page.css" => reply(StatusCode::OK, "text/css", include_str!("page.css")),
            "/page.js" => reply(StatusCode::OK, "text/javascript", include_str!("page.js")),
            "/" => self.refuse_host(host).unwrap_or_else(|| {
                reply(StatusCode::OK, "text/html; charset=utf-8", include_str!("page.html"))
            }),
            "/node.json" | "/cluster.json" | "/keys.json" | "/history.json" => {
                match self.refuse_host(host) {
                    Some(refused) => refused,
                    None => match authenticate(&self.service, conn, request.headers()).await {
                        Ok(ctx) => self
                            .data(&ctx, path, query)
                            .await
                            .unwrap_or_else(|error| error_response(&ctx, &error)),
                        Err(refused) => refused,
                    },
                }
            }
            _ => return None,
        };
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
        Some(response)
    }

    async fn data(
        &self,
        ctx: &RequestContext,
        path: &str,
        query: &BTreeMap<&str, &str>,
    ) -> Result<HttpResponse, WireError> {
        let service = &self.service;
        let bytes = |name| keys::unhex(query.get(name).copied().unwrap_or_default());
        Ok(match (path, bytes("prefix").zip(bytes("from")), bytes("key")) {
            ("/node.json", ..) => json(&service.summary(ctx).await?),
            ("/cluster.json", ..) => {
                service.authorize(ctx, Operation::Admin, "status", Need::Operate)?;
                json(&*self.overview.get().await)
            }
            ("/keys.json", Some((prefix, from)), _) => {
                json(&keys::list(service, ctx, &prefix, &from).await?)
            }
            ("/history.json", _, Some(key)) => json(&keys::history(service, ctx, &key).await?),
            _ => reply(StatusCode::BAD_REQUEST, TEXT, "keys are given as hexadecimal digits\n"),
        })
    }

    fn refuse_host(&self, host: &str) -> Option<HttpResponse> {
        let name = without_port(host);
        let membership = self.service.view().membership();
        let members = membership.nodes().values();
        let other_names = &self.service.view().settings().http_hosts;
        let mut members = members.flat_map(|node| [&node.client_addr, &node.peer_addr]);
        let is_own = name.eq_ignore_ascii_case("localhost")
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || other_names.iter().any(|own| own.eq_ignore_ascii_case(name))
            || members.any(|address| without_port(address).eq_ignore_ascii_case(name));
        if is_own {
            return None;
        }
        let reason = "this name is not one of the cluster: use the address of a node, or add the name to `http.hosts`\n";
        Some(reply(StatusCode::FORBIDDEN, TEXT, reason))
    }
}

fn without_port(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|it| it.is_ascii_digit()) => host,
        Some(_) | None => address,
    }
}

fn json(value: &impl Serialize) -> HttpResponse {
    match serde_json::to_string(value) {
        Ok(text) => reply(StatusCode::OK, JSON, text),
        Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_optional_port() {
        for (address, host) in
            [("a.b:80", "a.b"), ("a.b", "a.b"), ("[::1]:80", "[::1]"), ("[::1]", "[::1]")]
        {
            assert_eq!(without_port(address), host);
        }
    }

    /// A key or value like `<img src=x onerror=alert(1)>` must be rendered as text.
    #[test]
    fn page_never_inserts_markup() {
        let script = include_str!("page.js");
        for sink in
            ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "srcdoc"]
        {
            assert!(!script.contains(sink), "{sink} interprets text as markup");
        }
        let page = include_str!("page.html");
        assert!(!page.contains("style=") && !page.contains("onclick"), "the policy forbids both");
    }
}

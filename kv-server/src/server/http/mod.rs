//! What the client port answers to HTTP: health, versions, metrics and the page; and to clients of etcd (`etcd/`).
//!
//! The first bytes of a connection tell it from the native protocol, so neither needs a port of its own.

pub(crate) mod console;
pub(crate) mod credentials;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt as _;
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS},
};
use kv_state::{access::Need, level::RELEASE};
use raft_rpc::Io;
use tokio::sync::Notify;

use crate::{
    node::{
        handle::shared::Shared,
        monitor::{
            exposition::Exposition,
            health::{Health, Verdict},
        },
        telemetry::metrics::Format,
    },
    server::{
        etcd::{self, Gateway},
        http::{
            console::Page,
            credentials::{Visitor, refusal},
        },
        net::http_connection,
    },
};

/// How long the head of a probe's request may take to arrive, and how long its connection may idle.
pub(crate) const HEAD_TIME: Duration = Duration::from_secs(5);

/// The release of etcd whose clients and tools work with this store; they ask for it.
pub(crate) const ETCD_SERVER: &str = "3.6.14";
const ETCD_CLUSTER: &str = "3.6.0";

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

/// Whether a connection that begins like this speaks HTTP: all methods are in capitals. A `Hello` of the native protocol
/// begins with its length, which is at most 4,096.
pub(crate) fn begins(first: [u8; 4]) -> bool {
    first.iter().all(|byte| byte.is_ascii_uppercase() || *byte == b' ')
}

/// What an HTTP/2 connection begins with.
pub(crate) const HTTP2: [u8; 4] = *b"PRI ";

/// Answers requests.
#[derive(Debug)]
pub(crate) struct HttpService {
    pub(crate) shared: Arc<Shared>,
    pub(crate) health: Health,
    pub(crate) exposition: Arc<Exposition>,
    pub(crate) page: Page,
    /// `None` if clients of etcd are not served.
    pub(crate) etcd: Option<Arc<Gateway>>,
}

/// What a connection lacks that the node's settings ask for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trust {
    /// Nothing.
    Enough,
    /// It is not encrypted.
    Plain,
    /// It shows no certificate.
    Nameless,
}

impl Trust {
    /// What to tell a client.
    pub(crate) const fn missing(self) -> Option<&'static str> {
        match self {
            Self::Enough => None,
            Self::Plain => Some("takes only connections with TLS: kvctl needs --tls-ca"),
            Self::Nameless => {
                Some("asks clients for a certificate: kvctl needs --tls-cert and --tls-key")
            }
        }
    }
}

pub(crate) type Answer = Response<Full<Bytes>>;

impl HttpService {
    /// Serves a connection, of which `first` was read already, until the other side closes it or `stop` is done. `calls`
    /// learns of calls for the gateway.
    pub(crate) async fn serve(
        self: Arc<Self>,
        (first, io): ([u8; 4], Io),
        (trust, visitor): (Trust, Visitor),
        stop: impl Future<Output = ()>,
        calls: Arc<Notify>,
    ) -> hyper::Result<()> {
        let visitor = Arc::new(visitor);
        let answer = move |request| {
            let visitor = Arc::clone(&visitor);
            if let Some(gateway) = self.etcd.clone().filter(|_| etcd::is_for(&request)) {
                calls.notify_one();
                return gateway.answer(request, trust, visitor).boxed();
            }
            let this = Arc::clone(&self);
            async move { this.answer(request, trust, &visitor).await.map(etcd::body) }.boxed()
        };
        // Clients of etcd may be silent between two requests.
        http_connection::serve(first, io, None, stop, answer).await
    }

    async fn answer(&self, request: Request<Incoming>, trust: Trust, visitor: &Visitor) -> Answer {
        if trust == Trust::Enough && request.method() == Method::POST {
            match request.uri().path() {
                "/login" => return visitor.log_in(&self.shared, request).await,
                "/logout" => return visitor.log_out(),
                _ => {}
            }
        }
        let request = &request;
        if let Some(refused) = refuse_method(request.method()) {
            return refused;
        }
        let is_probe = ["/livez", "/readyz"].contains(&request.uri().path());
        if !is_probe && let Some(reason) = trust.missing() {
            return reply(StatusCode::FORBIDDEN, TEXT, format!("{reason}\n"));
        }
        let asked = arguments(request.uri().query().unwrap_or_default());
        if let Some(answer) = self.tell_machine(request, visitor, &asked).await {
            return answer;
        }
        match visitor.pass(&self.shared, request.headers()).await {
            Ok(pass) => {
                let answer = self.page.answer(request, &asked, &pass).await;
                answer.unwrap_or_else(|| unknown("/, "))
            }
            Err(error) => refusal(&error),
        }
    }

    /// Answers on the port that is for health and metrics alone.
    pub(crate) async fn answer_probe(
        &self,
        request: &Request<Incoming>,
        visitor: &Visitor,
    ) -> Answer {
        if let Some(refused) = refuse_method(request.method()) {
            return refused;
        }
        let asked = arguments(request.uri().query().unwrap_or_default());
        self.tell_machine(request, visitor, &asked).await.unwrap_or_else(|| unknown(""))
    }

    /// What supervisors and monitoring ask for; `None` if it is something else.
    async fn tell_machine(
        &self,
        request: &Request<Incoming>,
        visitor: &Visitor,
        asked: &BTreeMap<&str, &str>,
    ) -> Option<Answer> {
        Some(match request.uri().path() {
            "/livez" => tell(self.health.is_live().await, asked),
            "/readyz" => tell(self.health.is_ready().await, asked),
            "/health" => self.health(asked).await,
            "/version" => version(),
            "/metrics" if self.shared.operations.load().open_metrics => self.metrics(request).await,
            "/metrics" => {
                let pass = visitor.pass(&self.shared, request.headers()).await;
                match pass.and_then(|pass| pass.check(self.shared.node(), Need::Operate)) {
                    Ok(()) => self.metrics(request).await,
                    Err(error) => refusal(&error),
                }
            }
            _ => return None,
        })
    }

    /// As etcd answers it.
    async fn health(&self, asked: &BTreeMap<&str, &str>) -> Answer {
        let serializable = asked.get("serializable") == Some(&"true");
        let ready =
            if serializable { self.health.is_live().await } else { self.health.is_ready().await };
        let excludes_space = asked.get("exclude") == Some(&"NOSPACE");
        let verdict = match ready {
            Ok(()) if !excludes_space && !self.health.has_space().await => {
                Err("ALARM NOSPACE".to_owned())
            }
            other => other,
        };
        etcd_health(&verdict)
    }

    async fn metrics(&self, request: &Request<Incoming>) -> Answer {
        let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let format = Format::accepted(accept.unwrap_or_default());
        match Arc::clone(&self.exposition).text(format).await {
            Some(text) => reply(StatusCode::OK, format.content_type(), text),
            None => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, "stopping\n"),
        }
    }
}

/// Nothing can be changed here.
pub(crate) fn refuse_method(method: &Method) -> Option<Answer> {
    if [Method::GET, Method::HEAD].contains(method) {
        return None;
    }
    let mut refused = reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET and HEAD\n");
    refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    Some(refused)
}

fn arguments(query: &str) -> BTreeMap<&str, &str> {
    query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect()
}

/// What supervisors read: the status code. The rest is for people.
fn tell(verdict: Verdict, asked: &BTreeMap<&str, &str>) -> Answer {
    match verdict {
        Ok(()) if asked.contains_key("verbose") => {
            reply(StatusCode::OK, TEXT, format!("ok: release {RELEASE}\n"))
        }
        Ok(()) => reply(StatusCode::OK, TEXT, "ok\n"),
        Err(reason) => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, reason + "\n"),
    }
}

/// The answer to `/health`.
pub(crate) fn etcd_health(verdict: &Verdict) -> Answer {
    let (status, reason) = match verdict {
        Ok(()) => (StatusCode::OK, ""),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason.as_str()),
    };
    // As etcd, which has text here.
    let is_healthy = verdict.is_ok().to_string();
    let body = serde_json::json!({ "health": is_healthy, "reason": reason });
    reply(status, JSON, body.to_string())
}

/// The answer to `/version`. Some of etcd's clients take no other fields.
pub(crate) fn version() -> Answer {
    let body = serde_json::json!({ "etcdserver": ETCD_SERVER, "etcdcluster": ETCD_CLUSTER });
    reply(StatusCode::OK, JSON, body.to_string())
}

/// `more` is what there is besides.
fn unknown(more: &str) -> Answer {
    let paths =
        format!("not found; there are {more}/livez, /readyz, /health, /version and /metrics\n");
    reply(StatusCode::NOT_FOUND, TEXT, paths)
}

pub(crate) fn reply(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_length_of_a_hello_is_taken_for_http() {
        for method in [*b"GET ", *b"HEAD", *b"POST", *b"PRI "] {
            assert!(begins(method), "{}", method.escape_ascii());
        }
        for length in 0..=4_096_u32 {
            assert!(!begins(length.to_le_bytes()), "{length}");
        }
        assert!(!begins([0x16, 3, 1, 2]), "TLS");
    }
}

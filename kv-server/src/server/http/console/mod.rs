//! The page that shows the cluster and its keys, at `/` of every node. It only reads.
//!
//! Whoever reaches the port may read everything anyway; but nobody else may through the browser of somebody who does. So the
//! page takes in nothing from elsewhere, and its data is given only under a name of this cluster: another page could have
//! made its own name lead here (DNS rebinding).

pub(crate) mod keys;
pub(crate) mod overview;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use hyper::{
    Request, StatusCode,
    body::Incoming,
    header::{CONTENT_SECURITY_POLICY, HOST, HeaderValue},
};
use kv_state::access::Need;
use raft_rpc::{Connector, WireError};
use serde::Serialize;
use tokio::sync::Mutex;

use crate::{
    node::{
        auth::Pass,
        dispatch::dispatcher::Router,
        handle::shared::Shared,
        monitor::{description::describe, status::StatusSource},
    },
    server::http::{Answer, JSON, TEXT, console::overview::Overview, credentials::refusal, reply},
};

pub(crate) use crate::node::monitor::summary::{Figures, NodeView};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

/// See the module.
#[derive(Debug)]
pub(crate) struct Page {
    shared: Arc<Shared>,
    router: Arc<Router>,
    status: Arc<StatusSource>,
    overview: Overview,
}

impl Page {
    pub(crate) fn new(
        (shared, router, status): (Arc<Shared>, Arc<Router>, Arc<StatusSource>),
        connector: Arc<dyn Connector>,
    ) -> Self {
        let last = Mutex::new(None);
        let overview =
            Overview { shared: Arc::clone(&shared), status: Arc::clone(&status), connector, last };
        Self { shared, router, status, overview }
    }

    /// `None` if there is nothing at this path.
    pub(crate) async fn answer(
        &self,
        request: &Request<Incoming>,
        asked: &BTreeMap<&str, &str>,
        pass: &Arc<Pass>,
    ) -> Option<Answer> {
        let path = request.uri().path();
        let mut answer = match path {
            "/page.css" => reply(StatusCode::OK, "text/css", include_str!("page.css")),
            "/page.js" => reply(StatusCode::OK, "text/javascript", include_str!("page.js")),
            "/" | "/node.json" | "/cluster.json" | "/keys.json" | "/history.json" => {
                let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
                // HTTP/2 has no such header.
                let host = host.or_else(|| Some(request.uri().authority()?.as_str()));
                match self.refuse_host(host.unwrap_or_default()) {
                    Some(refused) => refused,
                    None => self.tell(path, asked, pass).await,
                }
            }
            _ => return None,
        };
        answer.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
        Some(answer)
    }

    async fn tell(&self, path: &str, asked: &BTreeMap<&str, &str>, pass: &Arc<Pass>) -> Answer {
        if ["/node.json", "/cluster.json"].contains(&path)
            && let Err(error) = pass.check(self.shared.node(), Need::Operate)
        {
            return refusal(&error);
        }
        let bytes = |name| keys::unhex(asked.get(name).copied().unwrap_or_default());
        let client = || (Arc::clone(&self.router), Arc::clone(pass));
        match path {
            "/node.json" => json(&self.own().await),
            "/cluster.json" => json(&*self.overview.now().await),
            "/keys.json" => match (bytes("prefix"), bytes("from")) {
                (Some(prefix), Some(from)) => found(keys::list(client(), &prefix, &from).await),
                _ => bad_input(),
            },
            "/history.json" => match bytes("key") {
                Some(key) => found(keys::history(client(), &key).await),
                None => bad_input(),
            },
            _ => {
                let page = include_str!("page.html");
                reply(StatusCode::OK, "text/html; charset=utf-8", page)
            }
        }
    }

    async fn own(&self) -> NodeView {
        let status = self.status.collect().await;
        let description = describe(&self.shared, &self.status).await;
        NodeView::new(&self.shared, &status, &description, self.status.disk_free())
    }

    fn refuse_host(&self, host: &str) -> Option<Answer> {
        let name = without_port(host);
        let cluster = Arc::clone(&self.shared.cluster.borrow());
        let members = cluster.membership().nodes().values();
        let other_names = &self.shared.operations.load().http_hosts;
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

fn json(value: &impl Serialize) -> Answer {
    match serde_json::to_string(value) {
        Ok(text) => reply(StatusCode::OK, JSON, text),
        Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error}\n")),
    }
}

fn found(found: Result<serde_json::Value, WireError>) -> Answer {
    match found {
        Ok(value) => json(&value),
        Err(error) => refusal(&error),
    }
}

fn bad_input() -> Answer {
    reply(StatusCode::BAD_REQUEST, TEXT, "keys are given as hexadecimal digits\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_perhaps_a_port() {
        for (address, host) in
            [("a.b:80", "a.b"), ("a.b", "a.b"), ("[::1]:80", "[::1]"), ("[::1]", "[::1]")]
        {
            assert_eq!(without_port(address), host);
        }
    }

    /// A name or value like `<img src=x onerror=alert(1)>` has to stay text.
    #[test]
    fn the_page_takes_in_nothing_but_text() {
        let script = include_str!("page.js");
        for way in
            ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "srcdoc"]
        {
            assert!(!script.contains(way), "{way} makes markup of text");
        }
        let page = include_str!("page.html");
        assert!(!page.contains("style=") && !page.contains("onclick"), "the policy forbids both");
    }
}

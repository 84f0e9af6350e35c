//! `http.listen`: separate listeners for health checks and metrics, in plaintext unless their scheme is `https`.

use std::{sync::Arc, time::Duration};

use futures::TryStreamExt as _;
use hyper::StatusCode;
use kv_config::listen::Scheme;
use kv_net::{Io, Port};
use tokio::time::timeout;

use crate::server::{
    http::{self, TEXT, reply},
    listen::{
        accept::Acceptor,
        brief,
        lobby::{AWAITING_AUTH, Lobby},
        socket::{Incoming, Remote},
    },
    net::http_connection::{self, HttpOptions},
};

const LIFETIME: Duration = Duration::from_secs(10);

/// Serves probes until the node shuts down.
pub(crate) async fn run(incoming: Incoming, lobby: Arc<Lobby>) {
    let serve = |io, remote| timeout(LIFETIME, serve(io, remote, Arc::clone(&lobby)));
    let incoming = incoming.inspect_err(|error| lobby.record_accept_error(error));
    let mut connections = brief::accept(incoming, lobby.stopping(), serve).await;
    while connections.join_next().await.is_some() {}
}

async fn serve(io: Io, mut remote: Remote, lobby: Arc<Lobby>) -> Option<()> {
    if remote.scheme == Scheme::Unspecified {
        remote.scheme = Scheme::Plaintext;
    }
    let (io, first) = remote.secure(io, lobby.tls.as_deref(), Port::Client).await.ok()?;
    if !http::is_http(first) || lobby.node.get().is_some_and(|it| refusal(it, &remote).is_some()) {
        return None;
    }
    let handle = |request| {
        let (lobby, remote) = (Arc::clone(&lobby), remote.clone());
        async move {
            let Some(node) = lobby.node.get() else {
                return http::while_starting(&request, lobby.progress.to_string());
            };
            // The connection may be older than the node.
            if let Some(reason) = refusal(node, &remote) {
                return reply(StatusCode::FORBIDDEN, TEXT, format!("{reason}\n"));
            }
            let is_closed =
                || !node.service.view().settings().open_metrics && node.service.awaits_auth();
            if http::is_metrics(&request) && !remote.arrival(Port::Client).is_local && is_closed() {
                return http::while_starting(&request, AWAITING_AUTH.to_owned());
            }
            let conn = node.service.connect(remote.address, remote.transport);
            node.http.handle_probe(&request, &conn).await
        }
    };
    http_connection::serve(first, io, HttpOptions::for_probes(), lobby.stopping(), handle)
        .await
        .ok()
}

/// Returns the reason why a connection is not secure enough, if any.
fn refusal(node: &Acceptor, remote: &Remote) -> Option<&'static str> {
    let is_exempt = remote.lacks_tls() && remote.scheme != Scheme::Tls;
    node.trust(remote, Port::Client).refusal_reason().filter(|_| !is_exempt)
}

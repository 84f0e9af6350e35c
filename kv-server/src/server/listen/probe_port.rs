//! `http.listen`: a separate plaintext port for health checks and metrics, for clients without TLS.

use std::{sync::Arc, time::Duration};

use raft_rpc::{handshake, tcp_io};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::server::{
    http::{self, HttpService},
    listen::accept::{ACCEPT_BACKOFF, Remote},
    net::{handshake_limit::HandshakeLimit, http_connection},
};

/// Beyond this many connections, a new one displaces the oldest.
const CONNECTIONS_MAX: usize = 64;
const LIFETIME: Duration = Duration::from_secs(10);

/// Serves probes until the node shuts down.
pub(crate) async fn run(listener: TcpListener, http: Arc<HttpService>) {
    let (slots, mut connections) = (HandshakeLimit::new(CONNECTIONS_MAX), JoinSet::new());
    loop {
        let accepted = tokio::select! {
            biased;
            () = http.service.view().stopping() => break,
            Some(_ended) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, from)) = accepted else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let (slot, http) = (slots.admit().await, Arc::clone(&http));
        connections.spawn(async move {
            tokio::select! {
                () = slot.evicted() => {}
                // Connection errors are not worth logging here.
                _served = timeout(LIFETIME, serve(stream, Remote::tcp(from), &http)) => {}
            }
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve(stream: TcpStream, remote: Remote, http: &Arc<HttpService>) -> Option<()> {
    let mut io = tcp_io(stream).ok()?;
    let first = handshake::first_bytes(&mut io).await.ok().filter(|first| http::is_http(*first))?;
    let conn = http.service.connect(remote.address, remote.transport);
    let handle = |request| {
        let (http, conn) = (Arc::clone(http), Arc::clone(&conn));
        async move { http.handle_probe(&request, &conn).await }
    };
    http_connection::serve(
        first,
        io,
        Some(http::HEADER_TIMEOUT),
        http.service.view().stopping(),
        handle,
    )
    .await
    .ok()
}

//! `http.listen`: health and metrics in plain text, on a port of their own, for those who cannot speak TLS.

use std::{sync::Arc, time::Duration};

use raft_rpc::{handshake, tcp_io};
use tokio::{net::TcpListener, task::JoinSet, time::timeout};

use crate::{
    node::auth::Caller,
    server::{
        http::{self, HttpService, credentials::Visitor},
        net::http_connection,
    },
};

/// Connections at once; the others wait in the queue of the port.
const CONNECTIONS_MAX: usize = 64;
/// How long one may last. Its other side makes a new one.
const TIME: Duration = Duration::from_secs(10);

/// Answers until the node winds down.
pub(crate) async fn run(listener: TcpListener, service: Arc<HttpService>) {
    let lifecycle = Arc::clone(&service.shared.lifecycle);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = lifecycle.winding_down() => break,
            Some(_ended) = connections.join_next(), if !connections.is_empty() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let Ok((stream, from)) = accepted else { continue };
                let service = Arc::clone(&service);
                // Whoever has left, or takes too long, needs no answer.
                connections.spawn(async move {
                    drop(timeout(TIME, answer(stream, from.ip().to_string().into(), service)).await);
                });
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn answer(
    stream: tokio::net::TcpStream,
    from: Arc<str>,
    service: Arc<HttpService>,
) -> Result<(), handshake::HandshakeError> {
    let mut io = tcp_io(stream)?;
    let first = handshake::first_bytes(&mut io).await?;
    if !http::begins(first) {
        return Ok(());
    }
    let visitor =
        Arc::new(Visitor { caller: Caller::Nobody, from, is_private: false, is_encrypted: false });
    let lifecycle = Arc::clone(&service.shared.lifecycle);
    let answer = move |request| {
        let (service, visitor) = (Arc::clone(&service), Arc::clone(&visitor));
        async move { service.answer_probe(&request, &visitor).await }
    };
    // As above.
    drop(
        http_connection::serve(first, io, Some(http::HEAD_TIME), lifecycle.winding_down(), answer)
            .await,
    );
    Ok(())
}

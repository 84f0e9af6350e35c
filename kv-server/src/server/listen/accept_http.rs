//! Connection limits for HTTP. etcd's clients count against the client limit; other connections yield to probes.

use std::{future::pending, ops::ControlFlow, pin::Pin, sync::Arc, time::Duration};

use kv_net::{Port, when_woken};
use raft_rpc::{HandshakeError, Refusal};
use tokio::{sync::watch, time::sleep};

use super::permit::Permit;
use crate::server::{
    http::{HttpClient, Trust, handover::HttpConnection},
    listen::{
        accept::{Acceptor, PortState},
        error::ConnectionError,
        socket::Remote,
    },
    net::{connection_limit::Seat, handshake_limit::HandshakePermit, http_connection::HTTP2},
};

/// A connection that has not called etcd's API is evicted only after it has been idle for this long.
pub(crate) const HTTP_IDLE_MIN: Duration = Duration::from_secs(1);
/// The maximum lifetime of a connection that does not count as a client.
const HTTP_LIFETIME: Duration = Duration::from_secs(60);

impl Acceptor {
    /// Serves an HTTP connection. The limit of the port applies to it if it is an etcd client.
    pub(super) async fn serve_http(
        &self,
        connection: HttpConnection,
        remote: Remote,
        port: &PortState,
        permit: Permit,
    ) -> Result<(), ConnectionError> {
        let trust = self.trust(&remote, Port::Client);
        let lapsed = self.certificate_lapsed(&remote);
        let may_lose_trust = remote.lacks_tls() && trust == Trust::Sufficient;
        let plaintext_from = may_lose_trust.then(|| Arc::clone(&remote.address));
        let conn = self.service.connect(Arc::clone(&remote.address), remote.transport.clone());
        let is_withdrawn = self.withdrawal(&remote, &conn);
        let client =
            Arc::new(HttpClient::new(Arc::clone(&conn), trust, remote.protocols, plaintext_from));
        let served = async {
            match permit {
                // Only gRPC uses HTTP/2.
                Permit::Handshake(permit) if connection.first != HTTP2 => {
                    self.serve_http1(connection, (client, conn.identified()), port, permit).await
                }
                Permit::Handshake(_) | Permit::Client(_) => {
                    self.serve_as_client(connection, (client, conn.identified()), port, permit)
                        .await
                }
            }
        };
        let must_close = async {
            kv_runtime::select! {
                biased;
                // A graceful shutdown would let watches keep sending values.
                () = self.wait_for_access(is_withdrawn), if trust == Trust::Sufficient => {}
                // A client whose certificate was revoked earlier gets the reason in a response.
                () = lapsed, if trust == Trust::Sufficient => {}
                // It can only make probes, so it must not keep a client's slot.
                () = sleep(HTTP_LIFETIME), if trust != Trust::Sufficient => {}
                () = self.service.list_until_closed(&conn) => {}
            }
        };
        kv_runtime::select! {
            biased;
            () = when_woken(must_close) => Ok(()),
            served = served => served,
        }
    }

    async fn serve_as_client(
        &self,
        mut connection: HttpConnection,
        (client, identified): (Arc<HttpClient>, watch::Receiver<bool>),
        port: &PortState,
        permit: Permit,
    ) -> Result<(), ConnectionError> {
        let client_limit = &port.connections;
        let seat = match permit {
            Permit::Handshake(permit) => client_limit.seat(permit).await,
            Permit::Client(permit) => Some(Seat::Taken(permit)),
        };
        let Some(seat) = seat else {
            return Err(HandshakeError::Refused(
                Refusal::Busy { limit: client_limit.max as u64 }.into(),
            )
            .into());
        };
        let _open = self.telemetry.metrics.connections.clients.hold(1);
        let is_http2 = connection.first == HTTP2;
        let tracked;
        (connection.io, tracked) = client_limit.clients.track(connection.io);
        let stop = async {
            kv_runtime::select! {
                () = port.closed() => {}
                () = tracked.evicted(), if is_http2 => {}
            }
        };
        kv_runtime::select! {
            biased;
            () = seat.keep(client_limit, &tracked, identified) => Err(ConnectionError::Evicted),
            // A drain would outlast the wait of the connection that needs the permit.
            () = tracked.evicted(), if !is_http2 => Ok(()),
            served = Arc::clone(&self.http).serve(connection, client, stop) => Ok(served?),
        }
    }

    async fn serve_http1(
        &self,
        mut connection: HttpConnection,
        (client, identified): (Arc<HttpClient>, watch::Receiver<bool>),
        port: &PortState,
        handshake_permit: HandshakePermit,
    ) -> Result<(), ConnectionError> {
        let client_limit = &port.connections;
        let connections = &self.telemetry.metrics.connections;
        // At the limit, the connection keeps its handshake permit instead, so that a probe still gets a response.
        let permit = self.http_limit.acquire().await.ok_or(handshake_permit);
        let open = connections.http.hold(1);
        let tracked;
        (connection.io, tracked) = self.http_limit.clients.track(connection.io);
        let served = Arc::clone(&self.http).serve(connection, Arc::clone(&client), port.closed());
        tokio::pin!(served);
        let client_permit = async {
            client.called_etcd().await;
            match client_limit.acquire().await {
                Some(permit) => permit,
                None => client_limit.displace(identified.clone()).await,
            }
        };
        let displaced = async {
            match &permit {
                Ok(_permit) => pending().await,
                Err(handshake_permit) => handshake_permit.evicted().await,
            }
        };
        // An evicted connection is dropped at once: it may have stalled within a request.
        let _client_permit = kv_runtime::select! {
            () = tracked.evicted() => return Ok(()),
            () = displaced => return Err(ConnectionError::Evicted),
            flow = serve_until_promoted(served.as_mut(), client_permit) => match flow {
                ControlFlow::Continue(permit) => permit,
                ControlFlow::Break(served) => return Ok(served.unwrap_or(Ok(()))?),
            },
        };
        let tracked = tracked.move_to(&client_limit.clients);
        tracked.suspect(identified.clone());
        drop((permit, open));
        let _open = connections.clients.hold(1);
        kv_runtime::select! {
            () = tracked.evicted() => Ok(()),
            served = served => Ok(served?),
        }
    }
}

/// Serves a connection until it closes, acquires a client permit, or reaches `HTTP_LIFETIME`.
async fn serve_until_promoted<T, P>(
    served: Pin<&mut impl Future<Output = T>>,
    client_permit: impl Future<Output = P>,
) -> ControlFlow<Option<T>, P> {
    kv_runtime::select! {
        served = served => ControlFlow::Break(Some(served)),
        permit = client_permit => ControlFlow::Continue(permit),
        // This also closes a client that never reads its responses, which could otherwise block probes.
        () = sleep(HTTP_LIFETIME) => ControlFlow::Break(None),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_expires_without_client_permit() {
        let served = || Box::pin(pending::<()>());
        let probe = serve_until_promoted(served().as_mut(), pending::<()>()).await;
        assert_eq!(probe, ControlFlow::Break(None));
        let client = serve_until_promoted(served().as_mut(), ready(7)).await;
        assert_eq!(client, ControlFlow::Continue(7));
    }
}

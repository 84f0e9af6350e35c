//! Connections that speak HTTP: clients of etcd stay, as native ones do, and all others make room for probes.

use std::{ops::ControlFlow, pin::Pin, sync::Arc, time::Duration};

use raft_rpc::Io;
use tokio::{sync::Notify, time::sleep};

use crate::server::{
    http::{self, Trust, credentials::Visitor},
    listen::accept::{Acceptor, ConnectionError, full},
    net::{connection_limit::Places, handshake_limit::Stranger},
};

/// Connections that have carried anything within this time stay open: probes have to get through.
pub(crate) const HTTP_IDLE_MIN: Duration = Duration::from_secs(1);
/// How long a connection may speak HTTP, unless it calls what etcd has. Its other side makes a new one.
const HTTP_TIME: Duration = Duration::from_secs(60);

impl Acceptor {
    /// Serves whoever speaks HTTP: a client of etcd for as long as it likes, others for a minute.
    pub(crate) async fn serve_http(
        &self,
        (first, io): ([u8; 4], Io),
        asks: (Trust, Visitor),
        places: &Places,
        stranger: Stranger,
    ) -> Result<(), ConnectionError> {
        let connections = &self.shared.metrics.connections;
        // Nobody else speaks HTTP/2.
        let is_client = first == http::HTTP2;
        let first_places = if is_client { places } else { &self.http_places };
        let place = first_places.take().await;
        drop(stranger);
        let (Some(place), Some(http)) = (place, &self.http) else {
            return Err(full(first_places.limit));
        };
        let open = if is_client { &connections.clients } else { &connections.http }.hold(1);
        let (io, client) = first_places.clients.track(io);
        let stop = async {
            tokio::select! {
                () = self.shared.lifecycle.winding_down() => {}
                () = client.evicted() => {}
            }
        };
        let calls = Arc::new(Notify::new());
        let served = Arc::clone(http).serve((first, io), asks, stop, Arc::clone(&calls));
        if is_client {
            return Ok(served.await?);
        }
        tokio::pin!(served);
        let client_place = async {
            calls.notified().await;
            places.take().await
        };
        let _client_place = match briefly(served.as_mut(), client_place).await {
            ControlFlow::Continue(place) => place,
            ControlFlow::Break(served) => return Ok(served.unwrap_or(Ok(()))?),
        };
        let _tracked = client.move_to(&places.clients);
        drop((place, open));
        let _open = connections.clients.hold(1);
        Ok(served.await?)
    }
}

/// Serves until `HTTP_TIME` is over, or the connection has become a client's with a place of its own.
async fn briefly<T, P>(
    served: Pin<&mut impl Future<Output = T>>,
    client_place: impl Future<Output = Option<P>>,
) -> ControlFlow<Option<T>, P> {
    tokio::select! {
        served = served => ControlFlow::Break(Some(served)),
        Some(place) = client_place => ControlFlow::Continue(place),
        // Who does not read the answers gives way too: probes have to get through.
        () = sleep(HTTP_TIME) => ControlFlow::Break(None),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_over_http_ends_after_a_minute_unless_a_client_of_etcd_has_a_place_for_it()
    {
        let served = || Box::pin(pending::<()>());
        let probe = briefly(served().as_mut(), pending::<Option<()>>()).await;
        assert_eq!(probe, ControlFlow::Break(None));
        let one_too_many = briefly(served().as_mut(), ready(None::<()>)).await;
        assert_eq!(one_too_many, ControlFlow::Break(None));
        let client = briefly(served().as_mut(), ready(Some(7))).await;
        assert_eq!(client, ControlFlow::Continue(7));
    }
}

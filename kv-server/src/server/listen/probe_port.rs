//! `http.listen`: separate listeners for health checks and metrics, in plaintext unless their scheme is `https`.

use std::{sync::Arc, time::Duration};

use kv_config::listen::Scheme;
use kv_net::{Io, Port};
use tokio::time::timeout;

use crate::server::{
    http::{self, HttpService, Trust},
    listen::{
        accept::Acceptor,
        brief,
        socket::{Incoming, Remote},
    },
    net::http_connection::{self, HttpOptions},
};

const LIFETIME: Duration = Duration::from_secs(10);

/// Serves probes until the node shuts down.
pub(crate) async fn run(incoming: Incoming, acceptor: Arc<Acceptor>, http: Arc<HttpService>) {
    let serve =
        |io, remote| timeout(LIFETIME, serve(io, remote, Arc::clone(&acceptor), Arc::clone(&http)));
    let mut connections = brief::accept(incoming, http.service.view().stopping(), serve).await;
    while connections.join_next().await.is_some() {}
}

async fn serve(
    io: Io,
    mut remote: Remote,
    acceptor: Arc<Acceptor>,
    http: Arc<HttpService>,
) -> Option<()> {
    if remote.scheme == Scheme::Unspecified {
        remote.scheme = Scheme::Plaintext;
    }
    let (io, first) = remote.secure(io, acceptor.tls.as_deref(), Port::Client).await.ok()?;
    let is_exempt = remote.lacks_tls() && remote.scheme != Scheme::Tls;
    if !http::is_http(first)
        || !is_exempt && acceptor.trust(&remote, Port::Client) != Trust::Sufficient
    {
        return None;
    }
    let conn = http.service.connect(remote.address, remote.transport);
    let handle = |request| {
        let (http, conn) = (Arc::clone(&http), Arc::clone(&conn));
        async move { http.handle_probe(&request, &conn).await }
    };
    let stop = http.service.view().stopping();
    http_connection::serve(first, io, HttpOptions::for_probes(), stop, handle).await.ok()
}

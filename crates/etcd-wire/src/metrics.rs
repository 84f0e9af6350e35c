//! [`Metrics`]: the page that etcd serves at `/metrics`.

use std::error::Error;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{
    Request,
    client::conn::{http1, http2},
    header::HOST,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kv_net::Io;

const BODY_BYTES_MAX: usize = 16 << 20;

/// The text of a member's metrics.
#[derive(Debug)]
pub struct Metrics(String);

impl Metrics {
    /// Requests the page over an established connection.
    ///
    /// # Errors
    /// The connection fails, or the page is too large.
    pub async fn fetch(io: Io, is_tls: bool) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let (io, body) = (TokioIo::new(io), Empty::<Bytes>::new());
        // Our TLS connections negotiate HTTP/2, which etcd otherwise reserves for gRPC.
        let response = if is_tls {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
            drop(kv_runtime::spawn(connection));
            sender.send_request(Request::get("https://localhost/metrics").body(body)?).await?
        } else {
            let (mut sender, connection) = http1::handshake(io).await?;
            drop(kv_runtime::spawn(connection));
            sender
                .send_request(Request::get("/metrics").header(HOST, "localhost").body(body)?)
                .await?
        };
        let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await?.to_bytes();
        Ok(Self(String::from_utf8_lossy(&body).into_owned()))
    }

    /// Returns the text of a gauge without labels, or `None` if etcd does not serve it.
    #[must_use]
    pub fn gauge(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    }
}

//! [`WatchedUploads`]: gives up an upload to a server that has gone silent.
//!
//! While a file is being sent, the kernel ends a connection that makes no progress, since `reqwest` sets `TCP_USER_TIMEOUT`. That
//! leaves a server or a proxy that takes the whole file, and never responds.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use http_body_util::{BodyExt as _, Full};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, PutPayload};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// The longest silence after a file has been sent. Some megabytes of it may still be in buffers on the way.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// A connector whose requests fail if the server stays silent once they are sent.
#[derive(Debug)]
pub(super) struct WatchedUploads;

impl HttpConnector for WatchedUploads {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Watched(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Watched(HttpClient);

/// The body of a request, which the client drops once it has written the last byte.
struct Body {
    content: Bytes,
    _unsent: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

#[async_trait]
impl HttpService for Watched {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let ((head, mut body), (unsent, sent)) = (request.into_parts(), oneshot::channel());
        // Anything but a file is small, and counts as sent at once.
        if body.as_bytes().is_none() && body.content_length() > 0 {
            let content = body.collect().await?.to_bytes();
            body = PutPayload::from(Bytes::from_owner(Body { content, _unsent: unsent })).into();
        } else {
            drop(unsent);
        }
        let silence = async {
            let _dropped = sent.await;
            sleep(SILENCE_MAX).await;
        };
        let (head, body) = tokio::select! {
            response = self.0.execute(HttpRequest::from_parts(head, body)) => response?.into_parts(),
            () = silence => return Err(silent()),
        };
        let (mut parts, mut content) = (body.bytes_stream(), Vec::new());
        while let Some(part) =
            timeout(SILENCE_MAX, parts.try_next()).await.map_err(|_late| silent())??
        {
            content.extend_from_slice(&part);
        }
        let body = Full::new(Bytes::from(content)).map_err(|never| match never {});
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Returns an error of a kind that is always retried. Every write of a backup can be repeated.
fn silent() -> HttpError {
    let message = format!("the server has been silent for {} s", SILENCE_MAX.as_secs());
    HttpError::new_boxed(HttpErrorKind::Request, message.into())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// A server that takes its time to read a request, and then to respond.
    #[derive(Debug)]
    struct Slow([u64; 2]);

    #[async_trait]
    impl HttpService for Slow {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let [reading, responding] = self.0.map(Duration::from_secs);
            sleep(reading).await;
            assert_eq!(request.into_body().collect().await?.to_bytes(), "file");
            sleep(responding).await;
            Ok(HttpResponse::new("done".to_owned().into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_time_after_the_last_byte_is_limited() {
        for (times, succeeds, seconds) in [([600, 1], true, 601), ([1, 600], false, 46)] {
            let (client, started) = (Watched(HttpClient::new(Slow(times))), Instant::now());
            let response = client.call(HttpRequest::new(PutPayload::from("file").into())).await;
            assert_eq!((response.is_ok(), started.elapsed().as_secs()), (succeeds, seconds));
        }
    }
}

//! The routing of requests that older nodes do not support.

use kv_types::AdminResponse;

use super::*;
use crate::{Client, fake::Fake};

/// Sends a request that was introduced by protocol version 7 to nodes 1 to `count`.
async fn raise_level(fake: &Fake, count: u64) -> Result<Response> {
    let kv = Client::builder()
        .connector(fake.connector().await)
        .endpoints((1..=count).map(|id| fake.address(id)))
        .connect_lazily()?;
    let deadline = Deadline::after(Duration::from_secs(5), None);
    administer(kv.directory(), AdminRequest::RaiseLevel { to: 2 }, deadline).await
}

#[tokio::test(start_paused = true)]
async fn newer_request_skips_old_nodes() {
    let fake = Fake::new(3);
    fake.install(1, "0.1.0", (6, 6));
    fake.install(2, "0.1.0", (6, 6));
    let start = Instant::now();
    let raised = Response::Admin(AdminResponse::LevelRaised { level: 2 });
    assert_eq!(raise_level(&fake, 3).await, Ok(raised));
    assert_eq!(fake.contacted(), [3], "although node 1 is the leader");

    let error = raise_level(&fake, 2).await.expect_err("no node supports it");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unsupported, Effect::None));
    let text = "node 1 (node-1:3330) runs release 0.1.0, which cannot do this";
    assert_eq!(error.to_string(), text);
    assert_eq!(error.hint(), "install release 0.2.0 or newer on it");
    assert_eq!(start.elapsed(), Duration::ZERO, "no backoff");

    // Node 3 supports it, and could come back.
    fake.kill(3);
    let error = raise_level(&fake, 3).await.expect_err("it does not come back");
    assert_eq!((error.kind(), error.to_string()), (ErrorKind::Unsupported, text.to_owned()));
    assert!(start.elapsed() > Duration::from_secs(4), "retries until the deadline");
}

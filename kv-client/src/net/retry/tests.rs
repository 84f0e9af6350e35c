//! The routing of requests that older nodes do not support.

use kv_types::calls;

use super::*;
use crate::{Client, fake::Fake};

/// Sends a request that needs the newest protocol version to nodes 1 to `count`.
async fn request(fake: &Fake, count: u64) -> Result<u64> {
    let kv = Client::builder()
        .connector(fake.connector().await)
        .endpoints((1..=count).map(|id| fake.address(id)))
        .connect_lazily()?;
    kv.manage(calls::access_digest()).await
}

#[tokio::test(start_paused = true)]
async fn newer_request_skips_old_nodes() {
    let fake = Fake::new(3);
    fake.install(1, "0.7.0", (6, 12));
    fake.install(2, "0.7.0", (6, 12));
    let start = Instant::now();
    let from_node_3 = Ok(3);
    assert_eq!(request(&fake, 3).await, from_node_3, "although node 1 is the leader");

    let error = request(&fake, 2).await.expect_err("no node supports it");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unsupported, Effect::None));
    let text = "node 1 (node-1:3330) runs release 0.7.0, which cannot do this";
    assert_eq!(error.to_string(), text);
    assert_eq!(error.hint(), "install release 0.8.0 or newer on it");
    assert_eq!(start.elapsed(), Duration::ZERO, "no backoff");

    // Node 3 supports it, and could come back.
    fake.kill(3);
    let error = request(&fake, 3).await.expect_err("it does not come back");
    assert_eq!((error.kind(), error.to_string()), (ErrorKind::Unsupported, text.to_owned()));
    assert!(start.elapsed() > Duration::from_secs(4), "retries until the deadline");
}

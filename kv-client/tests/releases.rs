//! The client against fake nodes of other releases. Tokio's clock is paused, as in `client.rs`.

use std::time::Duration;

use crate::fake::{Act, Fake};
use kv_client::{Client, ClientBuilder, Effect, Error, ErrorKind, Result};
use tokio::time::Instant;

async fn builder(fake: &Fake, nodes: &[u64]) -> ClientBuilder {
    Client::builder()
        .connector(fake.connector().await)
        .endpoints(nodes.iter().map(|id| fake.address(*id)))
}

async fn client(fake: &Fake, nodes: &[u64]) -> Client {
    builder(fake, nodes).await.connect_lazily().expect("good endpoints")
}

fn failure<T: std::fmt::Debug>(result: Result<T>) -> Error {
    result.expect_err("the call fails")
}

#[tokio::test(start_paused = true)]
async fn incompatible_node_is_skipped() -> Result<()> {
    let fake = Fake::new(2);
    fake.lead(0);
    fake.install(1, "2.1.0", (90, 91));
    let kv = client(&fake, &[1, 2]).await;
    let start = Instant::now();
    kv.put("key", "value").await?;
    assert_eq!(start.elapsed(), Duration::ZERO, "fails over immediately");
    let status = kv.cluster().status().await?;
    let reason = status.nodes[0].status.as_ref().expect_err("not asked");
    assert!(reason.contains("release 2.1.0 speaks protocol versions 90 to 91"), "{reason}");

    // Node 1 is downgraded to a compatible release, and the other node dies.
    fake.install(1, "0.7.0", (6, 12));
    fake.kill(2);
    kv.put("key", "value 2").timeout(Duration::from_secs(10)).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn calls_fail_immediately_if_all_nodes_are_incompatible() -> Result<()> {
    let fake = Fake::new(2);
    for node in [1, 2] {
        fake.install(node, "2.1.0", (90, 91));
    }
    let release = env!("CARGO_PKG_VERSION");
    let text = format!(
        "node-1:3330 (release 2.1.0) speaks protocol versions 90 to 91, this kv-client ({release}) 12 to 13"
    );
    let start = Instant::now();
    let kv = client(&fake, &[1, 2]).await;
    for error in [
        failure(kv.put("key", "value").await),
        failure(kv.get("key").await),
        failure(kv.cluster().members().await),
        failure(kv.cluster().status().await),
        failure(builder(&fake, &[1, 2]).await.connect().await),
        failure(client(&fake, &[1]).await.get("key").await),
    ] {
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Protocol, Effect::None), "{error}");
        assert!(!error.is_retryable(), "the error is permanent");
        assert_eq!(error.to_string(), text);
        assert_eq!(error.hint(), "install kv-client 2.1.0 or newer");
    }
    assert_eq!(start.elapsed(), Duration::ZERO, "fails without retries");

    // A node that is merely down may run a compatible release.
    fake.kill(2);
    let error = failure(client(&fake, &[1, 2]).await.get("key").await);
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn node_before_0_7_0_is_refused_with_the_remedy() {
    let fake = Fake::new(1);
    fake.install(1, "0.6.0", (6, 11));
    let error = failure(client(&fake, &[1]).await.get("key").await);
    assert_eq!(error.kind(), ErrorKind::Protocol, "{error}");
    assert_eq!(error.hint(), "install release 0.7.0 or newer there");
}

#[tokio::test(start_paused = true)]
async fn write_is_unknown_if_node_returns_incompatible() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "1").await?;
    fake.install(1, "2.1.0", (90, 91));
    fake.script(1, [Act::ApplyAndCut]);
    let start = Instant::now();
    let error = failure(kv.put("key", "2").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::OutcomeUnknown, Effect::Unknown));
    assert!(start.elapsed() < Duration::from_secs(1), "took {:?}", start.elapsed());
    assert_eq!(fake.value("key").as_deref(), Some(&b"2"[..]), "it did take effect");
    Ok(())
}

//! Restarts of the whole cluster, after SIGKILL and SIGTERM.

use std::fmt::Write as _;

use kv_client::{Client, Consistency, prefix};
use tests::{
    cluster::{Cluster, N1},
    programs,
};

use crate::{backup::shell, named_members::named};

async fn put_many(client: &Client, name: &str, count: usize) {
    let puts = (0..count).map(|number| {
        let put = client.put(format!("{name}/{number:04}"), format!("{name} {number}"));
        async move { put.await.unwrap() }
    });
    futures::future::join_all(puts).await;
}

/// Returns all keys and values as text, for comparison.
async fn content(client: &Client, consistency: Consistency) -> String {
    use futures::StreamExt as _;
    let mut items = client.range(prefix("")).consistency(consistency).stream();
    let mut text = String::new();
    while let Some(item) = items.next().await {
        let item = item.unwrap();
        writeln!(text, "{:?} {:?} {} {}", item.key, item.value, item.create_revision, item.version)
            .unwrap();
    }
    text
}

#[tokio::test]
async fn crash_of_all_nodes_loses_nothing() {
    let mut cluster = Cluster::started(programs!(), 4).await;
    let client = cluster.client().await;
    put_many(&client, "kept", 500).await;
    client.delete("kept/0007").await.unwrap();
    client.put("kept/0008", "changed").await.unwrap();
    let before = content(&client, Consistency::Linearizable).await;
    let state = cluster.wait_for_equal_states().await;

    cluster.kill_all();
    cluster.start_all();
    let lead = cluster.wait_for_agreement().await;
    assert!(lead.term > state.term, "the restart begins a new term");

    let client = cluster.client().await;
    let after = content(&client, Consistency::Linearizable).await;
    assert_eq!(after, before);
    let again = cluster.wait_for_equal_states().await;
    assert_eq!(again.revision, state.revision);
    for id in cluster.ids() {
        let direct = cluster.client_of(id).await;
        let stale = content(&direct, Consistency::Stale { max_age: None }).await;
        assert_eq!(stale, before, "node {id}");
    }
}

#[tokio::test]
async fn graceful_shutdown_exits_with_0_and_loses_nothing() {
    let mut cluster = Cluster::started(programs!(), 4).await;
    let client = cluster.client().await;
    put_many(&client, "kept", 100).await;
    let before = content(&client, Consistency::Linearizable).await;
    let applied = cluster.wait_for_equal_states().await.applied_index;
    for id in cluster.ids() {
        assert_eq!(cluster.stop(id), Some(0), "node {id}: {}", cluster.log(id));
    }
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let client = cluster.client().await;
    assert_eq!(content(&client, Consistency::Linearizable).await, before);
    for id in cluster.ids() {
        let log = cluster.log(id);
        let started = log.lines().rfind(|line| line.contains(" replayed=")).expect("a start");
        assert!(started.contains(" formatted=false"), "node {id}, the second start: {started}");
        // The nodes append entries of their own, of which the last may have been committed but not applied.
        let durable = started.split(' ').find_map(|it| it.strip_prefix("durable_index="));
        let durable: u64 = durable.expect("a field of the start").parse().unwrap();
        assert!(durable >= applied, "node {id} had up to {applied} in tables: {started}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_ends_the_leases_of_its_copy() {
    let mut cluster = named(1).await;
    cluster.start(N1);
    cluster.wait_for_success(N1, "put k v");
    shell(&cluster, "kvctl lease grant 1h --id 7; kvctl put holder a --lease 7", 0);
    cluster.stop(N1);
    cluster.recover(N1, cluster.directory(N1));
    cluster.start(N1);
    cluster.wait_for_value(N1, "holder", "a");
    let old = cluster.http(N1, "/v3/lease/keepalive", r#"{"ID":7}"#);
    shell(&cluster, "kvctl lease grant 1h --id 8", 0);
    let new = cluster.http(N1, "/v3/lease/keepalive", r#"{"ID":8}"#);
    assert_eq!([old, new].map(|it| it.contains(r#""TTL":"3600""#)), [false, true]);
}

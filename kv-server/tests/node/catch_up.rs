//! Nodes that catch up after an outage.

use std::time::Duration;

use kv_client::{Client, Revision};
use kv_testbed::Setup;
use tokio::time::sleep;

use crate::native::other_than;

async fn put_many(client: &Client, name: &str, count: usize) {
    let puts = (0..count).map(|number| {
        let put = client.put(format!("{name}/{number:04}"), format!("{name} {number}"));
        async move { put.await.unwrap() }
    });
    futures::future::join_all(puts).await;
}

#[test]
fn frozen_follower_catches_up() {
    Setup::nodes(4).run(async |cluster| {
        let lead = cluster.leader().await;
        let follower = other_than(lead);
        let client = cluster.client_of(lead);
        put_many(&client, "before", 100).await;
        let term = cluster.parts(lead).consensus.role().term;
        let pause = cluster.process(follower).pause(None);
        put_many(&client, "while away", 500).await;
        // Long enough for its election timeout to expire.
        sleep(Duration::from_secs(2)).await;
        drop(pause);
        assert_eq!(cluster.converged().await, Revision(601));
        assert_eq!(
            (cluster.leader().await, cluster.parts(lead).consensus.role().term),
            (lead, term)
        );
    });
}

#[test]
fn restarted_node_catches_up_from_the_log() {
    Setup::nodes(4).run(async |cluster| {
        let lead = cluster.leader().await;
        let follower = other_than(lead);
        cluster.kill(follower);
        let client = cluster.client_of(lead);
        put_many(&client, "while away", 3_000).await;
        cluster.restart(follower).await;
        assert_eq!(cluster.converged().await, Revision(3_001));
    });
}

#[test]
fn writes_need_three_of_four_nodes() {
    Setup::nodes(4).run(async |cluster| {
        let client = cluster.client();
        client.put("with", "four").await.unwrap();
        cluster.kill(3);
        client.put("with", "three").await.unwrap();
        cluster.kill(4);
        let refused = client.put("with", "two").timeout(Duration::from_secs(2)).await;
        refused.expect_err("two of four are no quorum");
        cluster.restart(4).await;
        cluster.leader().await;
        client.put("with", "three again").await.unwrap();
    });
}

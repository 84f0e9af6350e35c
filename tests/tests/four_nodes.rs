//! The founding test: four server processes elect a leader, replicate writes, and survive the loss of that leader.

use kv_client::Client;
use tests::{cluster::Cluster, programs};

#[tokio::test]
async fn four_nodes_survive_the_loss_of_their_leader() -> kv_client::Result<()> {
    // Start four nodes, and wait until they agree on a leader.
    let mut cluster = Cluster::started_calm(programs!(), 4).await;
    let leader = cluster.wait_for_agreement().await;
    let followers = cluster.others(leader.node);

    // Write through the leader, and through a follower.
    let [first, second, third]: [Client; 3] = [
        cluster.client_of(leader.node).await,
        cluster.client_of(followers[0]).await,
        cluster.client_of(followers[1]).await,
    ];
    first.put("colour", "green").await?;
    second.put("shape", "round").await?;

    // A third node has both at once.
    assert_eq!(third.get("colour").await?.unwrap().value, "green");
    assert_eq!(third.get("shape").await?.unwrap().value, "round");

    // Kill the leader with SIGKILL. The others elect one of themselves.
    cluster.kill(leader.node);
    let successor = cluster.wait_for_leader_above(leader.term, &followers).await;
    assert_ne!(successor.node, leader.node);

    // Nothing is lost, and writes continue.
    second.put("colour", "blue").await?;
    assert_eq!(third.get("colour").await?.unwrap().value, "blue");
    assert_eq!(third.get("shape").await?.unwrap().value, "round");
    Ok(())
}

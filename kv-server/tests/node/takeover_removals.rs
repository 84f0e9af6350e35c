//! Takeovers by nodes that the cluster has removed, or was about to.

use kv_client::{Client, tools::Takeovers as _};
use kv_testbed::{Cluster, client_addr, eventually, peer_addr};
use tokio::time::sleep;

use crate::switches::{FIRST, run, voters};
use crate::takeovers::{MINUTE, crash_source, kill, restart, take_over};

/// Stops all nodes, and lets node 6 take over on its own.
async fn take_over_alone(cluster: &Cluster) {
    kill(cluster, &cluster.ids());
    restart(cluster, &[6]).await;
    take_over(cluster, 6, &[]).await;
}

/// Has the leader log the removal of node 6, without learning whether that is committed.
async fn log_removal(cluster: &Cluster, leader: u64) {
    (1..=6).for_each(|id| cluster.network().cut(id, leader));
    cluster.client_of(leader).cluster().remove(6).await.unwrap_err();
    let members = cluster.parts(leader).cluster.current().membership().nodes().len();
    assert_eq!(members, 5, "the removal is in force");
}

async fn assert_not_readable(kv: &Client, id: u64, reason: &str) {
    let members = kv.superseded().await.unwrap();
    let data = &members.iter().find(|it| it.id == id).unwrap().data;
    assert!(data.as_ref().is_err_and(|it| it.contains(reason)), "{data:?}");
}

/// A node that has restarted cannot tell whether the end of its log is committed.
#[test]
fn removed_node_does_not_stop_a_voter_that_waits_for_a_quorum() {
    run(async |cluster, _kv| {
        let former = cluster.leader().await;
        cluster.kill(6);
        log_removal(cluster, former).await;
        take_over_alone(cluster).await;
        // A node calls back only the addresses of `node.peers`.
        cluster.operate(|it| {
            let entry = |id: u64| (id.to_string(), vec![format!("http://{}", peer_addr(id))]);
            it.members.name = former.to_string();
            it.members.peers = (1..=6).map(entry).collect();
        });
        restart(cluster, &[former]).await;
        cluster.supervise(sleep(MINUTE)).await;
        cluster.operate(|it| it.members = Default::default());
        restart(cluster, &[former % 3 + 1]).await;
        assert_eq!(cluster.supervise(voters(&cluster.client_of(former))).await, FIRST);
    });
}

#[test]
fn removed_node_does_not_stop_the_cluster_through_a_node_that_missed_the_removal() {
    run(async |cluster, _kv| {
        kill(cluster, &[5, 6]);
        cluster.client_of(1).cluster().remove(6).await.unwrap();
        cluster.converged().await;
        take_over_alone(cluster).await;
        restart(cluster, &[5]).await;
        cluster.supervise(sleep(MINUTE)).await;
        assert!(cluster.log(5).contains("superseded by a takeover"));
        restart(cluster, &[1, 2, 3, 4]).await;
        cluster.supervise(sleep(MINUTE)).await;
        assert_eq!(voters(&cluster.client_of(1)).await, FIRST);
        assert_not_readable(&cluster.client_of(1), 5, "a takeover that node 1 ignores").await;

        // Nor does its news keep the others from a takeover of their own.
        kill(cluster, &FIRST);
        assert_eq!(voters(&take_over(cluster, 4, &[]).await).await, [4]);
    });
}

#[test]
fn removed_node_does_not_stop_the_cluster_with_a_second_takeover() {
    run(async |cluster, _kv| {
        kill(cluster, &[5, 6]);
        cluster.client_of(1).cluster().remove(6).await.unwrap();
        cluster.converged().await;
        take_over_alone(cluster).await;
        let members = cluster.client_of(6).cluster();
        members.add_learner(peer_addr(7).to_string(), client_addr(7).to_string()).await.unwrap();
        cluster.join(7).await;
        cluster.supervise(eventually(async || members.promote(7).await)).await;
        cluster.kill(6);
        take_over(cluster, 7, &[]).await;
        restart(cluster, &[6]).await;
        cluster.supervise(sleep(MINUTE)).await;
        restart(cluster, &[1, 2, 3, 4, 5]).await;
        cluster.supervise(sleep(MINUTE)).await;
        assert!(cluster.log(5).contains("superseded by a takeover"));
        assert_eq!(voters(&cluster.client_of(1)).await, FIRST);
    });
}

#[test]
fn removed_node_does_not_stop_the_cluster_after_a_takeover_that_failed() {
    run(async |cluster, _kv| {
        kill(cluster, &[1, 2, 3, 6]);
        crash_source(cluster).await;
        restart(cluster, &FIRST).await;
        cluster.client_of(1).cluster().remove(4).await.unwrap();
        cluster.converged().await;
        kill(cluster, &cluster.ids());
        restart(cluster, &[4]).await;
        take_over(cluster, 4, &[]).await;
        restart(cluster, &[1, 2, 3, 5, 6]).await;
        cluster.supervise(sleep(MINUTE)).await;
        assert!(cluster.log(6).contains("superseded by a takeover"));
        assert_eq!(voters(&cluster.client_of(1)).await, FIRST);
    });
}

#[test]
fn voter_that_has_logged_the_removal_of_the_last_survivor_is_reported() {
    run(async |cluster, _kv| {
        let former = cluster.leader().await;
        cluster.partition(&[former]);
        log_removal(cluster, former).await;
        take_over_alone(cluster).await;
        restart(cluster, &[former]).await;
        cluster.supervise(sleep(MINUTE)).await;
        assert_not_readable(&cluster.client_of(6), former, "removed all survivors").await;
        cluster.client_of(former).put("key", "").await.unwrap_err();
    });
}

#[test]
fn survivor_follows_a_source_whose_removal_was_never_committed() {
    run(async |cluster, _kv| {
        let former = cluster.leader().await;
        cluster.partition(&[former]);
        log_removal(cluster, former).await;
        cluster.client_of(6).put("key", "").await.unwrap();
        cluster.client_of(6).get("key").await.unwrap();
        kill(cluster, &Vec::from_iter((1..=5).filter(|id| *id != former)));
        cluster.network().heal();
        assert_eq!(voters(&take_over(cluster, 6, &[]).await).await, [former, 6]);
    });
}

#[test]
fn voter_that_has_removed_only_the_source_is_superseded() {
    run(async |cluster, _kv| {
        cluster.partition(&[5, 6]);
        cluster.client_of(1).cluster().remove(5).await.unwrap();
        let kv = take_over(cluster, 5, &[]).await;
        assert!(cluster.log(5).contains("restarting: taking over"));
        cluster.network().heal();
        cluster.supervise(sleep(MINUTE)).await;
        assert!((1..=4).all(|id| cluster.log(id).contains("superseded by a takeover")));
        assert_eq!(voters(&kv).await, [5, 6]);
    });
}

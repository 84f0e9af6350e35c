//! Writes whose client gives up before they are proposed.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use kv_test_client::{FrontEnd, Op, Session, ok};
use kv_testbed::{Cluster, Setup, until};
use tokio::time::{sleep, timeout};

use crate::native::other_than;

const PATIENCE: Duration = Duration::from_millis(500);
const WRITES: [Op<'_>; 3] = [
    Op::Put("key", 1),
    Op::DeleteRange("k"),
    Op::Txn { absent: "absent", put: "other", delete: "key" },
];

async fn session(cluster: &Cluster, front_end: FrontEnd, node: u64) -> Session {
    let mut session =
        Session::connect(front_end, Arc::clone(cluster.connector()), cluster.endpoint(node)).await;
    // The node then has a session for the client, and a connection to its leader.
    session.run(Op::Put("first", 1)).await.unwrap();
    session
}

/// Cuts off a follower, and waits until it knows.
async fn isolate(cluster: &Cluster, node: u64) {
    cluster.partition(&[node]);
    until("it has no leader", async || cluster.parts(node).consensus.role().leader.is_none()).await;
}

#[test]
fn write_that_waits_for_a_leader_ends_with_its_client() {
    for front_end in FrontEnd::APIS {
        for write in WRITES {
            Setup::nodes(3).run(async |cluster| {
                let leader = cluster.leader().await;
                let mut session = session(cluster, front_end, other_than(leader)).await;
                isolate(cluster, other_than(leader)).await;
                timeout(PATIENCE, session.run(write)).await.unwrap_err();
                let written = cluster.client_of(leader).put("key", "new").await.unwrap().revision;
                cluster.network().heal();
                sleep(10 * PATIENCE).await;
                assert_eq!(cluster.converged().await, written, "{front_end:?}: {write:?}");
            });
        }
    }
}

#[test]
fn dropped_write_of_the_rust_client_is_cancelled() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let kv = cluster.client_of(other_than(leader));
        kv.put("first", "").await.unwrap();
        isolate(cluster, other_than(leader)).await;
        timeout(PATIENCE, kv.put("key", "old")).await.unwrap_err();
        let written = cluster.client_of(leader).put("key", "new").await.unwrap().revision;
        cluster.network().heal();
        sleep(10 * PATIENCE).await;
        assert_eq!(cluster.converged().await, written);
        kv.put("next", "").await.unwrap();
    });
}

#[test]
fn write_succeeds_although_another_of_its_batch_is_abandoned() {
    Setup::nodes(3).run(async |cluster| {
        let follower = other_than(cluster.leader().await);
        let mut hasty = session(cluster, FrontEnd::Grpc, follower).await;
        let mut patient = session(cluster, FrontEnd::Grpc, follower).await;
        isolate(cluster, follower).await;
        let give_up = async {
            timeout(PATIENCE, hasty.run(Op::Put("hasty", 1))).await.unwrap_err();
            sleep(PATIENCE).await;
            cluster.network().heal();
        };
        tokio::join!(give_up, patient.run(Op::Put("patient", 1))).1.unwrap();
        assert_eq!(cluster.client().get("hasty").await.unwrap(), None);
    });
}

#[test]
fn batched_read_that_waits_for_memory_is_not_abandoned() {
    Setup::nodes(1).operate(|it| it.client_memory_bytes = 8 << 20).run(async |cluster| {
        let mut sessions = join_all([(); 40].map(|()| session(cluster, FrontEnd::Grpc, 1))).await;
        sessions[0].run(Op::Put("large", 900_000)).await.unwrap();
        for found in join_all(sessions.iter_mut().map(|it| it.run(Op::Get("large")))).await {
            assert_eq!(found, ok(&["large"]));
        }
    });
}

#[test]
fn writes_that_queue_behind_a_stalled_leader_end_with_their_clients() {
    for through_follower in [false, true] {
        Setup::nodes(3).run(async |cluster| {
            let leader = cluster.leader().await;
            let node = if through_follower { other_than(leader) } else { leader };
            let mut session = session(cluster, FrontEnd::Grpc, node).await;
            // A range delete is measured on another thread before it is proposed.
            let written = cluster.client().put("key", "kept").await.unwrap().revision;
            let pause = cluster.process(leader).pause(Some(kv_runtime::simulation::BLOCKING_POOL));
            timeout(PATIENCE, session.run(Op::DeleteRange("k"))).await.unwrap_err();
            sleep(PATIENCE).await;
            drop(pause);
            sleep(PATIENCE).await;
            assert_eq!(
                cluster.converged().await,
                written,
                "through a follower: {through_follower}"
            );
        });
    }
}

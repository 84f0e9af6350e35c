//! Clients and followers while the leader is killed or frozen.

use std::{cell::Cell, time::Duration};

use futures::future::join_all;
use kv_client::Consistency;
use kv_testbed::{Cluster, Setup, TIMEOUT, until};
use raft_rpc::{
    Role, WireError,
    etcd::messages::{PutRequest, PutResponse},
};
use tokio::time::{Instant, timeout};

use crate::native::{Native, put};

async fn wait_for_equal_states(cluster: &Cluster) {
    let state = |id| {
        let applied = cluster.parts(id).state.applied();
        (applied.index, applied.state_hash)
    };
    until("equal states", async || cluster.ids().into_iter().all(|id| state(id) == state(1))).await;
}

#[test]
fn restarted_leader_follows_and_catches_up() {
    Setup::nodes(4).run(async |cluster| {
        let (old, kv) = (cluster.leader().await, cluster.client());
        for number in 0..50 {
            kv.put(format!("before/{number:02}"), "x").await.unwrap();
        }
        cluster.kill(old);
        let new = Native::connect(cluster, cluster.leader().await).await.status().await;
        for number in 0..50 {
            kv.put(format!("after/{number:02}"), "y").await.unwrap();
        }
        cluster.restart(old).await;
        wait_for_equal_states(cluster).await;
        let status = Native::connect(cluster, old).await.status().await;
        assert_eq!(
            (status.role, status.leader, status.term),
            (Role::Follower, Some(new.id), new.term)
        );
        assert_eq!(status.revision, 101, "100 writes after revision 1");
        for key in ["before/49", "after/49"] {
            let stale =
                cluster.client_of(old).get(key).consistency(Consistency::Stale { max_age: None });
            assert!(stale.await.unwrap().is_some(), "{key}");
        }
    });
}

/// The closed connections trigger the election.
#[test]
fn killed_leader_is_replaced_before_the_election_timeout() {
    let setup = Setup::nodes(4).configure(|config| {
        (config.raft.election, config.raft.election_jitter) =
            (Duration::from_secs(2), Duration::from_millis(100));
    });
    setup.run(async |cluster| {
        let (old, kv) = (cluster.leader().await, cluster.client());
        kv.put("key", "before").await.unwrap();
        let killed_at = Instant::now();
        cluster.kill(old);
        kv.put("key", "after").await.unwrap();
        assert!(killed_at.elapsed() < Duration::from_secs(1), "{:?}", killed_at.elapsed());
    });
}

/// The follower learns of the new leader long before the frozen one can respond. It reports an unknown outcome
/// immediately, so that the client can retry with the same tag.
#[test]
fn write_forwarded_to_frozen_leader_returns_after_failover() {
    Setup::nodes(4).run(async |cluster| {
        let old = cluster.leader().await;
        let through = old % 4 + 1;
        let follower = Native::connect(cluster, through).await;
        // This connects it to the leader, so that the next write is sent and then blocks.
        follower.one(put("handed", "on")).await.unwrap();
        let frozen = cluster.process(old).pause(None);
        let responses = timeout(TIMEOUT, follower.batch(vec![put("waiting", "")], 10 * TIMEOUT)).await.unwrap();
        assert!(matches!(responses[..], [Err(WireError::OutcomeUnknown { node, .. })] if node == through), "{responses:?}");
        drop(frozen);
        wait_for_equal_states(cluster).await;
    });
}

/// A follower connects to the leader for its first write, and a frozen leader lets that handshake time out.
#[test]
fn first_write_through_a_follower_does_not_wait_for_a_frozen_leader() {
    const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
    Setup::nodes(3).run(async |cluster| {
        let old = cluster.leader().await;
        let (_frozen, frozen_at) = (cluster.process(old).pause(None), Instant::now());
        cluster.client_of(old % 3 + 1).put("first", "write").await.unwrap();
        assert!(frozen_at.elapsed() < HANDSHAKE_TIMEOUT, "{:?}", frozen_at.elapsed());
    });
}

/// Their node retries the writes, and applies each once.
#[test]
fn failover_is_transparent_to_etcd_clients() {
    const CLIENTS: u64 = 16;
    /// The number of writes before a failover, and after it.
    const WRITES: usize = 100;
    Setup::nodes(3).run(async |cluster| {
        for (round, is_killed) in [true, true, false].into_iter().enumerate() {
            let (leader, completed) = (cluster.leader().await, &Cell::new(0));
            let write = async |client: u64| {
                let (node, key) = ((leader + client % 2) % 3 + 1, format!("{round}-{client}"));
                let (etcd, mut count) = (cluster.etcd(node).await, 0);
                let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
                while completed.get() < 2 * WRITES {
                    etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap();
                    count += 1;
                    completed.update(|it| it + 1);
                }
                assert_eq!(cluster.client_of(node).get(key).await.unwrap().unwrap().version, count);
            };
            let fail = async {
                until("some writes", async || completed.get() >= WRITES).await;
                assert!(completed.get() < 3 * WRITES / 2, "the clients are still writing");
                if is_killed {
                    cluster.kill(leader);
                }
                (!is_killed).then(|| cluster.process(leader).pause(None))
            };
            let (_, _frozen) = tokio::join!(join_all((0..CLIENTS).map(write)), fail);
            if is_killed {
                cluster.restart(leader).await;
            }
        }
    });
}

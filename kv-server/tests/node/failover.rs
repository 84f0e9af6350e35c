//! Clients and followers while the leader is killed or frozen.

use std::{assert_matches, cell::Cell, time::Duration};

use etcd_wire::messages::{PutRequest, PutResponse};
use futures::future::join_all;
use kv_client::Consistency;
use kv_testbed::{Links, Setup, TIMEOUT, until};
use kv_types::{Fault, Revision, Role};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    native::{Native, other_than, put},
    starting::grpc_put,
};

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
        cluster.converged().await;
        let status = Native::connect(cluster, old).await.status().await;
        assert_eq!(
            (status.role, status.leader, status.term),
            (Role::Follower, Some(new.id), new.term)
        );
        assert_eq!(status.revision, Revision(101), "100 writes after revision 1");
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
        assert_matches!(responses[..], [Err(Fault::OutcomeUnknown { node, .. })] if node.get() == through, "{responses:?}");
        drop(frozen);
        cluster.converged().await;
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

#[test]
fn etcd_write_whose_response_is_lost_is_neither_repeated_nor_denied() {
    for heals in [true, false] {
        Setup::nodes(3).run(async |cluster| {
            let leader = cluster.leader().await;
            let (follower, network) = (other_than(leader), cluster.network());
            let etcd = cluster.etcd(follower).await;
            grpc_put(etcd.clone()).await.unwrap();
            network.cut(leader, follower);
            let put = kv_runtime::spawn(grpc_put(etcd));
            let revision = || cluster.parts(leader).state.applied().revision;
            until("it is committed", async || revision() == Revision(3)).await;
            cluster.partition(&[follower]);
            until("it gives up on the leader", async || {
                cluster.parts(follower).consensus.role().leader.is_none()
            })
            .await;
            if heals {
                network.heal();
                assert_eq!(put.await.unwrap().unwrap().header.unwrap().revision, 3);
            } else {
                let error = put.await.unwrap().unwrap_err();
                assert_eq!(error.message, "etcdserver: request timed out");
            }
            assert_eq!(revision(), Revision(3));
        });
    }
}

#[test]
fn writes_that_wait_for_a_slow_link_survive_its_reset() {
    Setup::nodes(3).run(async |cluster| {
        let (leader, network) = (cluster.leader().await, cluster.network());
        let etcd = cluster.etcd(other_than(leader)).await;
        network.set_links(Links { bytes_per_second: Some(2_000_000), ..Links::default() });
        let value = (0..6_000).flat_map(|_| kv_runtime::entropy().to_le_bytes()).collect();
        let request = PutRequest { key: "k".into(), value, ..PutRequest::default() };
        let put = async |number| {
            // Five times as fast as the link.
            sleep(Duration::from_millis(5) * number).await;
            etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &request).await.unwrap();
        };
        tokio::join!(join_all((0..80).map(put)), async {
            until("some are done", async || {
                cluster.parts(leader).state.applied().revision > Revision(10)
            })
            .await;
            network.reset(leader);
        });
        assert_eq!(cluster.converged().await, Revision(81));
    });
}

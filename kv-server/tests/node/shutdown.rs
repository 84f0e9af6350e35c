//! Node shutdown after a failed sync and under load.

use std::{assert_matches, cell::Cell, time::Duration};

use futures::{future::join_all, poll};
use kv_replica::ReplicaFailure;
use kv_server::ServerFailure;
use kv_testbed::{Cluster, Setup, until};
use kv_types::{Consistency, Fault, LeaseId, Revision, TimedRequest};
use lsm_store::vfs::{self, FaultKind, FaultWhen, OpSet};
use tokio::time::sleep;

use crate::{
    http::KeptAlive,
    native::{Native, get, put, revision, value},
    starting::grpc_put,
};

/// Stops a node, and runs `clients` once it refuses new connections.
async fn while_draining(cluster: &Cluster, id: u64, clients: impl Future<Output = ()>) {
    let is_closed = async || cluster.connector().connect(&cluster.endpoint(id)).await.is_err();
    tokio::join!(cluster.stop(id), async {
        until("the node drains", is_closed).await;
        clients.await;
    });
}

async fn connect(cluster: &Cluster, id: u64) -> KeptAlive {
    KeptAlive::over(cluster.dial(id).await)
}

#[test]
fn failed_sync_stops_node_without_acknowledging() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        revision(client.one(put("key-01", "content 01")).await);
        cluster.disk(1).files.add_fault(vfs::Fault {
            ops: OpSet::SYNCS,
            when: FaultWhen::Always,
            kind: FaultKind::Io,
            path_contains: String::new(),
        });
        let response = client.one(put("key-02", "content 02")).await;
        assert_matches!(response, Err(Fault::OutcomeUnknown { .. } | Fault::Storage { .. }));
        let failure = cluster.exit(1).await.expect_err("it failed");
        assert_matches!(failure, ServerFailure::Replica(ReplicaFailure::Log { .. }));
        assert!(failure.to_string().contains("sync"), "it says what failed: {failure}");
    });
}

#[test]
fn acknowledged_writes_survive_stop_under_load() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        client.one(put("first", "x")).await.expect("it leads");
        // So that the stop finds writes in flight.
        cluster.disk(1).set_sync_time(Duration::from_millis(50));
        let calls: Vec<_> = (0..64_u32)
            .map(|n| {
                let (client, timeout_ms) = (client.clone(), 10_000);
                kv_runtime::spawn(async move {
                    sleep(Duration::from_millis(5) * n).await;
                    let batch = (0..16)
                        .map(|m| TimedRequest { timeout_ms, request: put(format!("{n}/{m}"), "x") })
                        .collect();
                    (n, client.execute(batch).await)
                })
            })
            .collect();
        until("some are done", async || client.status().await.revision > Revision(32)).await;
        cluster.stop(1).await;
        cluster.restart(1).await;
        let client = Native::connect(cluster, 1).await;
        let mut acknowledged = 0;
        for call in calls {
            // An interrupted call has an unknown outcome.
            let (n, Some(responses)) = call.await.expect("no panic") else {
                continue;
            };
            for (m, response) in responses.into_iter().enumerate() {
                if response.is_ok() {
                    acknowledged += 1;
                    let key = format!("{n}/{m}");
                    let found = client.one(get(key.clone(), Consistency::Linearizable)).await;
                    assert!(value(found).is_some(), "{key} was acknowledged and is lost");
                }
            }
        }
        assert!(acknowledged > 0, "no write was acknowledged");
    });
}

#[test]
fn graceful_stop_leaves_nothing_to_replay() {
    Setup::nodes(4).run(async |cluster| {
        let kv = cluster.client();
        for number in 0..100 {
            kv.put(format!("kept/{number}"), "value").await.unwrap();
        }
        cluster.converged().await;
        let (leader, mut ids) = (cluster.leader().await, cluster.ids());
        // Last, so that no successor appends an entry meanwhile.
        ids.sort_by_key(|id| *id == leader);
        for &id in &ids {
            cluster.stop(id).await;
        }
        for id in ids {
            cluster.restart(id).await;
            let log = cluster.log(id);
            let started = log.lines().rfind(|line| line.contains(" replayed=")).unwrap();
            assert!(
                started.contains(" formatted=false") && started.contains(" replayed=0"),
                "{started}"
            );
        }
    });
}

#[test]
fn stopping_node_follows_the_leader_until_its_requests_are_done() {
    for stops_leader in [false, true] {
        Setup::nodes(3).run(async |cluster| {
            let leader = cluster.leader().await;
            let stopping = if stops_leader { leader } else { leader % 3 + 1 };
            let (client, other) = (Native::connect(cluster, stopping).await, stopping % 3 + 1);
            let next = revision(client.one(put("key", "old")).await) + 1;
            let request = get("key", Consistency::AtLeast(next));
            let call = vec![TimedRequest { timeout_ms: 30_000, request }];
            let mut reading = Box::pin(client.execute(call));
            assert!(poll!(&mut reading).is_pending());
            // Requests are read in order, so the node has the first read once this one returns.
            value(client.one(get("key", Consistency::Linearizable)).await);

            let other_client = Native::connect(cluster, other).await;
            while_draining(cluster, stopping, async {
                until("another node leads", async || {
                    other_client.status().await.leader.is_some_and(|id| id != stopping)
                })
                .await;
                revision(other_client.one(put("key", "new")).await);
                let mut responses = reading.await.expect("the read completes");
                assert_eq!(value(responses.remove(0)).as_deref(), Some(&b"new"[..]));
            })
            .await;
        });
    }
}

#[test]
fn idle_connections_get_a_last_request() {
    Setup::nodes(1).run(async |cluster| {
        let mut used = connect(cluster, 1).await;
        used.send_put("").await;
        assert!(!used.receive_ok().await.contains("connection: close"));
        let puts = [used, connect(cluster, 1).await].map(async |mut client| {
            client.send_put("").await;
            client.receive_ok().await;
        });
        while_draining(cluster, 1, async { drop(join_all(puts).await) }).await;
    });
}

#[test]
fn stop_under_load_fails_no_request() {
    for stops_leader in [false, true] {
        Setup::nodes(3).run(async |cluster| {
            let leader = cluster.leader().await;
            let stopping = if stops_leader { leader } else { leader % 3 + 1 };
            let counts = [0; 3].map(Cell::new);
            let json = async {
                let (mut client, mut response) = (connect(cluster, stopping).await, String::new());
                while !response.contains("connection: close") {
                    client.send_put("").await;
                    response = client.receive_ok().await;
                    counts[0].update(|it| it + 1);
                }
            };
            let grpc = async {
                let channel = cluster.etcd(stopping).await;
                let refused = loop {
                    match grpc_put(channel.clone()).await {
                        Ok(_) => counts[1].update(|it| it + 1),
                        Err(error) => break error,
                    }
                };
                // This is h2's text for a call that was not sent because of a GOAWAY, and that a gRPC library sends elsewhere.
                assert!(refused.message.contains("not a result of an error"), "{refused:?}");
            };
            let native = async {
                let client =
                    cluster.client_builder(&[stopping, stopping % 3 + 1]).connect().await.unwrap();
                while cluster.ids().contains(&stopping) {
                    client.put("native", "1").await.unwrap();
                    counts[2].update(|it| it + 1);
                }
            };
            let stop = async {
                until("all clients write", async || counts.iter().all(|it| it.get() > 10)).await;
                cluster.stop(stopping).await;
            };
            tokio::join!(json, grpc, native, stop);
        });
    }
}

#[test]
fn stopping_node_renews_a_lease_and_waits_for_a_slow_reader() {
    Setup::nodes(1).run(async |cluster| {
        for number in 0..8 {
            cluster.client().put(format!("a{number}"), vec![0; 1 << 20]).await.unwrap();
        }
        let used = async |lease| {
            let mut client = connect(cluster, 1).await;
            client.grant(lease).await;
            client
        };
        let (mut renewer, mut reader, idle) =
            tokio::join!(used(LeaseId(1)), used(LeaseId(2)), used(LeaseId(3)));
        reader.send("kv/range", "", r#"{"key":"YQ==","range_end":"Yg=="}"#).await;
        let head = reader.receive_head().await;
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("chunked"), "{head}");
        while_draining(cluster, 1, async {
            renewer.send("lease/keepalive", "", r#"{"ID":1}"#).await;
            let renewed = renewer.receive_all().await;
            assert!(renewed.contains(r#""TTL":"600""#) && !renewed.contains("error"), "{renewed}");
            assert_eq!(idle.receive_all().await, "");
            assert!(reader.receive_all().await.ends_with("\r\n0\r\n\r\n"), "it is truncated");
        })
        .await;
    });
}

#[test]
fn contender_gets_a_lock_that_is_released_during_the_stop() {
    Setup::nodes(1).run(async |cluster| {
        let contend = async |id| {
            let mut client = connect(cluster, 1).await;
            client.grant(id).await;
            client.send("lock/lock", "", &format!(r#"{{"name":"YQ==","lease":{id}}}"#)).await;
            until("it has joined the queue", async || cluster.converged().await > Revision(id.0))
                .await;
            client
        };
        let (mut holder, mut contender) = (contend(LeaseId(1)).await, contend(LeaseId(2)).await);
        holder.receive_ok().await;
        while_draining(cluster, 1, async {
            holder.send("lease/revoke", "", r#"{"ID":1}"#).await;
            contender.receive_ok().await;
        })
        .await;
    });
}

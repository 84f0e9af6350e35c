//! Leases and locks while the disks of all nodes hang.

use std::time::Duration;

use kv_testbed::{Setup, until};
use raft_rpc::{AdminRequest, AdminResponse, Request, Response, StorageState, TimedRequest};
use tokio::time::timeout;

use crate::native::{Native, put};

const TTL: Duration = Duration::from_secs(3);

#[test]
fn lock_is_kept_while_writes_stall() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        let node = Native::connect(cluster, 1).await;
        let lock = kv.lock("job").ttl(TTL).acquire().await.unwrap();

        let stall = cluster.disk(1).stall();
        let slow_grant = kv_runtime::spawn(kv.lease(TTL).keep_alive().into_future());
        // Writes that are sent one by one occupy every batch of the connection.
        for _ in 0..20 {
            drop(kv_runtime::spawn(kv.put("key", "value").into_future()));
            let lost = timeout(TTL / 15, lock.lost()).await;
            assert!(lost.is_err(), "the lock was lost");
        }
        assert_eq!(node.status().await.storage, StorageState::Stalled);
        drop(stall);

        assert!(!slow_grant.await.unwrap().unwrap().is_lost());
        kv.put("key", "fenced").fenced_by(&lock).await.unwrap();
    });
}

#[test]
fn follower_forwards_renewals_past_stalled_writes() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        let lease = kv.lease(Duration::from_secs(600)).await.unwrap();
        let follower = Native::connect(cluster, cluster.leader().await % 3 + 1).await;
        follower.one(put("key", "value")).await.unwrap();

        let _stalls = [1, 2, 3].map(|id| cluster.disk(id).stall());
        // As many calls as a follower has in flight to its leader.
        for _ in 0..64 {
            let (client, before) = (follower.clone(), follower.status().await.forwarded);
            let batch = vec![TimedRequest { timeout_ms: 60_000, request: put("key", "value") }];
            drop(kv_runtime::spawn(async move { client.execute(batch).await }));
            until("the write is forwarded", async || follower.status().await.forwarded > before)
                .await;
        }
        let renewal = Request::Admin(AdminRequest::KeepAlive { leases: vec![lease.id()] });
        let renewed = AdminResponse::KeptAlive { ttls_ms: vec![600_000] };
        assert_eq!(follower.one(renewal).await, Ok(Response::Admin(renewed)));
    });
}

#[test]
fn slow_request_is_logged_with_its_key() {
    Setup::nodes(1).operate(|it| it.slow = Duration::from_millis(10)).run(async |cluster| {
        cluster.disk(1).set_sync_time(Duration::from_millis(20));
        Native::connect(cluster, 1).await.one(put("city/Utrecht\n", "")).await.unwrap();
        let log = cluster.log(1);
        let line =
            log.lines().find(|it| it.contains("slow request") && it.contains("put")).expect(&log);
        for part in ["city/Utrecht\\n", "took_ms=", "queue_ms=", "quorum_ms=", "from=\"127.0.1.0\""]
        {
            assert!(line.contains(part), "no {part} in {line}");
        }
    });
}

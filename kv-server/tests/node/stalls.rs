//! Leases, locks and writes while disks hang or fill up.

use std::time::Duration;

use etcd_wire::{
    client::Channel,
    messages::{LeaseKeepAliveResponse, LeaseRequest},
};
use futures::future::join_all;
use kv_client::ErrorKind;
use kv_test_client::KEEP_ALIVE;
use kv_testbed::{Setup, TIMEOUT, until};
use kv_types::{
    AdminRequest, AdminResponse, LeaseId, Request, Response, StorageState, TimedRequest,
};
use tokio::time::{sleep, timeout};

use crate::native::{Native, other_than, put};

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

/// Renews a lease with etcd's protocol, and returns its TTL in seconds.
async fn renew(etcd: &Channel, lease: LeaseId) -> Option<i64> {
    let request = LeaseRequest { id: lease.0.cast_signed() };
    let response = etcd.ask::<LeaseKeepAliveResponse>(KEEP_ALIVE, &request);
    Some(timeout(TIMEOUT, response).await.ok()?.ok()?.ttl)
}

#[test]
fn revoked_lease_is_not_renewed_while_the_leader_applies_nothing() {
    // The leader must stay in office although it is stalled.
    Setup::nodes(3).configure(|it| it.raft.disk_stall = Duration::from_secs(60)).run(
        async |cluster| {
            let leader = cluster.leader().await;
            let follower = other_than(leader);
            let (client, etcd) = (cluster.client_of(follower), cluster.etcd(follower).await);
            let lease = client.lease(Duration::from_secs(120)).await.unwrap().id();
            let revision = client.put("held", "yes").lease_id(lease).await.unwrap().revision;
            cluster.converged().await;

            let stall = cluster.process(leader).pause(Some("kv-apply"));
            client.revoke_lease(lease).await.unwrap();
            assert_eq!(client.get("held").await.unwrap(), None);
            assert_eq!(
                cluster.parts(leader).state.applied().revision,
                revision,
                "it is not stalled"
            );

            // A renewal may wait for the leader's apply, so that resumes after a while.
            let (at_leader, etcd_at_leader) =
                (cluster.client_of(leader), cluster.etcd(leader).await);
            let natives =
                join_all([&client, &at_leader].map(async |it| it.renew_leases(&[lease]).await));
            let etcds = join_all([&etcd, &etcd_at_leader].map(|it| renew(it, lease)));
            let resume = async {
                sleep(Duration::from_secs(1)).await;
                drop(stall);
            };
            let (natives, etcds, ()) = tokio::join!(natives, etcds, resume);
            assert_eq!(natives.into_iter().flat_map(Result::unwrap).collect::<Vec<_>>(), [None; 2]);
            assert_eq!(etcds, [Some(0); 2]);
        },
    );
}

#[test]
fn writes_resume_although_a_report_of_free_space_is_lost() {
    Setup::nodes(3).run(async |cluster| {
        let (leader, second) = (cluster.leader().await, Duration::from_secs(1));
        let (kv, full) = (cluster.client_of(leader).with_timeout(second), leader % 3 + 1);
        let (files, spare) = (cluster.disk(full).files, full % 3 + 1);
        cluster.stop(spare).await;
        files.set_capacity(Some(files.used() + (1 << 20)));
        let is_refused =
            async || kv.put("k", "").await.is_err_and(|it| it.kind() == ErrorKind::NoSpace);
        until("the leader knows", is_refused).await;
        cluster.restart(spare).await;
        until("it has a quorum", async || kv.put("k", "").await.is_ok()).await;

        cluster.network().cut(full, leader);
        files.set_capacity(None);
        until("it has space", async || cluster.log(full).contains("enough free disk space")).await;
        sleep(second / 10).await;
        cluster.network().reset(leader);
        cluster.network().heal();
        sleep(second).await;
        cluster.stop(spare).await;
        sleep(second).await;
        kv.put("k", "").await.unwrap();
    });
}

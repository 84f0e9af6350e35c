//! Leases and locks while the disks of all nodes hang.

use std::{sync::Arc, time::Duration};

use kv_client::Client;
use raft_rpc::{
    AdminRequest, AdminResponse, Request, Response, StorageState, TimedRequest, context_for,
};
use tokio::time::timeout;

use crate::{
    cluster::{Cluster, TIMEOUT, put, until},
    gated_disk::GatedDisk,
};

const TTL: Duration = Duration::from_secs(3);

/// Starts a cluster that tolerates a loaded machine, and a client of its leader.
fn start(size: u64) -> (Cluster, Arc<GatedDisk>, Client) {
    let disk = Arc::new(GatedDisk::default());
    let cluster = Cluster::start_on(size, disk.clone(), |config| {
        config.raft.election = Duration::from_secs(2)
    });
    let leader = cluster.addresses[&cluster.leader(1, None)].0.to_string();
    let client = Client::builder().endpoints([leader]).timeout(TIMEOUT);
    let client = cluster.runtime.block_on(client.connect()).unwrap();
    (cluster, disk, client)
}

#[test]
fn lock_is_kept_while_writes_stall() {
    let (cluster, disk, kv) = start(1);
    let (runtime, node) = (&cluster.runtime, cluster.client(1));
    let lock = runtime.block_on(kv.lock("job").ttl(TTL).acquire()).unwrap();

    let stall = disk.stall_syncs("");
    let slow_grant = runtime.spawn(kv.lease(TTL).keep_alive().into_future());
    // Writes that are sent one by one occupy every batch of the connection.
    for _ in 0..20 {
        drop(runtime.spawn(kv.put("key", "value").into_future()));
        let lost = runtime.block_on(async { timeout(TTL / 15, lock.lost()).await });
        assert!(lost.is_err(), "the lock was lost");
    }
    assert_eq!(cluster.status(&node).storage, StorageState::Stalled);
    drop(stall);

    assert!(!runtime.block_on(slow_grant).unwrap().unwrap().is_lost());
    runtime.block_on(kv.put("key", "fenced").fenced_by(&lock).into_future()).unwrap();
}

#[test]
fn follower_forwards_renewals_past_stalled_writes() {
    let (cluster, disk, kv) = start(3);
    let lease = cluster.runtime.block_on(kv.lease(Duration::from_secs(600)).into_future()).unwrap();
    let follower = cluster.client(cluster.leader(1, None) % 3 + 1);
    cluster.one(&follower, put("key", "value")).unwrap();

    let _stall = disk.stall_syncs("");
    // As many calls as a follower has in flight to its leader.
    for _ in 0..64 {
        let (client, before) = (follower.clone(), cluster.status(&follower).forwarded);
        let batch = vec![TimedRequest { timeout_ms: 60_000, request: put("key", "value") }];
        drop(
            cluster
                .runtime
                .spawn(async move { client.execute(context_for(2 * TIMEOUT), batch).await }),
        );
        until("the write is forwarded", || cluster.status(&follower).forwarded > before);
    }
    let renewal = Request::Admin(AdminRequest::KeepAlive { leases: vec![lease.id()] });
    let renewed = AdminResponse::KeptAlive { ttls_ms: vec![600_000] };
    assert_eq!(cluster.one(&follower, renewal), Ok(Response::Admin(renewed)));
}

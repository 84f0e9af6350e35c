//! Node shutdown after a failed sync and under load, and in-process clients.

use std::{net::TcpStream, sync::Arc};

use futures::poll;
use kv_server::{ServerFailure, replica::ReplicaFailure};
use lsm_store::vfs::{Fault, FaultKind, FaultWhen, MemVfs, OpSet};
use raft_rpc::{Consistency, TimedRequest, WireError, context_for};

use crate::cluster::{Cluster, TIMEOUT, get, put, revision, until, value};

#[test]
fn failed_sync_stops_node_without_acknowledging() {
    let disk = MemVfs::new(1);
    let mut cluster = Cluster::start_on(1, Arc::new(disk.clone()), |_config| {});
    let client = cluster.client(1);
    revision(cluster.one(&client, put("key-01", "content 01")));
    disk.add_fault(Fault {
        ops: OpSet::SYNCS,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: String::new(),
    });
    let response = cluster.one(&client, put("key-02", "content 02"));
    assert!(
        matches!(response, Err(WireError::OutcomeUnknown { .. } | WireError::Storage { .. })),
        "{response:?}"
    );
    let node = cluster.take(1);
    let (sender, ended) = std::sync::mpsc::sync_channel(1);
    let waiting = std::thread::spawn(move || sender.send(node.wait()));
    let failure =
        ended.recv_timeout(TIMEOUT).expect("the node stops on its own").expect_err("it failed");
    waiting.join().expect("no panic").expect("it was received");
    assert!(matches!(failure, ServerFailure::Replica(ReplicaFailure::Log { .. })), "{failure:?}");
    assert!(failure.to_string().contains("sync"), "it says what failed: {failure}");
}

#[test]
fn acknowledged_writes_survive_stop_under_load() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(1);
    cluster.one(&client, put("first", "x")).expect("it leads");
    let calls: Vec<_> = (0..64_u32)
        .map(|n| {
            let (client, timeout_ms) = (client.clone(), 10_000);
            cluster.runtime.spawn(async move {
                let batch = (0..16)
                    .map(|m| TimedRequest { timeout_ms, request: put(format!("{n}/{m}"), "x") })
                    .collect();
                (n, client.execute(context_for(TIMEOUT), batch).await)
            })
        })
        .collect();
    until("some are done", || cluster.status(&client).revision > 32);
    let node = cluster.take(1);
    node.stop_handle().stop();
    node.wait().expect("a graceful shutdown");
    cluster.restart(1);
    let client = cluster.client(1);
    let mut acknowledged = 0;
    for call in calls {
        // An interrupted call has an unknown outcome.
        let (n, Ok(responses)) = cluster.runtime.block_on(call).expect("no panic") else {
            continue;
        };
        for (m, response) in responses.into_iter().enumerate() {
            if response.is_ok() {
                acknowledged += 1;
                let key: &'static str = Box::leak(format!("{n}/{m}").into_boxed_str());
                let found = cluster.one(&client, get(key, Consistency::Linearizable));
                assert!(value(found).is_some(), "{key} was acknowledged and is lost");
            }
        }
    }
    assert!(acknowledged > 0, "no write was acknowledged");
}

#[test]
fn stopping_node_follows_the_leader_until_its_requests_are_done() {
    for stops_leader in [false, true] {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader(1, None);
        let stopping = if stops_leader { leader } else { leader % 3 + 1 };
        let (client, other) = (cluster.client(stopping), stopping % 3 + 1);
        let next = revision(cluster.one(&client, put("key", "old"))) + 1;
        let request = get("key", Consistency::AtLeast(next));
        let call = vec![TimedRequest { timeout_ms: 30_000, request }];
        let mut reading = Box::pin(client.execute(context_for(TIMEOUT), call));
        assert!(cluster.runtime.block_on(async { poll!(&mut reading) }).is_pending());
        // Requests are read in order, so the node has the first read once this one returns.
        value(cluster.one(&client, get("key", Consistency::Linearizable)));

        let (node, other_client) = (cluster.take(stopping), cluster.client(other));
        let stopped = std::thread::spawn(move || node.stop());
        until("the node drains", || TcpStream::connect(cluster.addresses[&stopping].0).is_err());
        cluster.leader(other, Some(stopping));
        revision(cluster.one(&other_client, put("key", "new")));
        let mut responses = cluster.runtime.block_on(reading).expect("the read completes");
        assert_eq!(value(responses.remove(0)).as_deref(), Some(&b"new"[..]));
        stopped.join().expect("no panic").expect("a graceful shutdown");
    }
}

#[test]
fn in_process_client_serves_requests() {
    let mut cluster = Cluster::start(1);
    let node = cluster.take(1);
    let client = cluster.client_through(&*node.in_process(), 1);
    revision(cluster.one(&client, put("key-01", "content 01")));
    let found = cluster.one(&client, get("key-01", Consistency::Linearizable));
    assert_eq!(value(found).as_deref(), Some(&b"content 01"[..]));
    node.stop().expect("a graceful shutdown");
}

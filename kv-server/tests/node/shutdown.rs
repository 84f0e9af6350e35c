//! Node shutdown after a failed sync and under load, and in-process clients.

use std::{
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use futures::poll;
use kv_client::Client;
use kv_server::{ServerFailure, replica::ReplicaFailure};
use lsm_store::vfs::{Fault, FaultKind, FaultWhen, MemVfs, OpSet};
use raft_rpc::{Consistency, TimedRequest, WireError, context_for, etcd::client::Channel};

use crate::{
    cluster::{Cluster, TIMEOUT, get, put, revision, until, value},
    http::KeptAlive,
    starting::grpc_put,
};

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

#[test]
fn idle_connections_get_a_last_request() {
    let mut cluster = Cluster::start(1);
    let address = cluster.addresses[&1].0;
    let mut used = KeptAlive::connect(address).unwrap();
    used.send_put("").unwrap();
    assert!(!used.receive().unwrap().contains("connection: close"));
    let mut clients = [used, KeptAlive::connect(address).unwrap()];
    let node = cluster.take(1);
    let stopped = std::thread::spawn(move || node.stop());
    until("the node drains", || TcpStream::connect(address).is_err());
    clients.iter_mut().for_each(|client| client.send_put("").unwrap());
    for mut client in clients {
        let response = client.receive().unwrap();
        assert!(response.contains("200 OK"), "{response}");
    }
    stopped.join().unwrap().unwrap();
}

#[test]
fn requests_in_the_listen_backlog_are_served() {
    let mut cluster = Cluster::start(1);
    let address = cluster.addresses[&1].0;
    revision(cluster.one(&cluster.client(1), put("key", "value")));
    // These take all handshake permits, so that the node stops accepting for a moment.
    let silent: Vec<_> = (0..260).map(|_| TcpStream::connect(address).unwrap()).collect();
    let mut client = KeptAlive::connect(address).unwrap();
    client.send_put("connection: close\r\n").unwrap();
    cluster.stop(1);
    assert!(client.receive().unwrap().contains("200 OK"));
    drop(silent);
}

#[test]
fn stop_under_load_fails_no_request() {
    for stops_leader in [false, true] {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader(1, None);
        let stopping = if stops_leader { leader } else { leader % 3 + 1 };
        let [address, other] = [stopping, stopping % 3 + 1].map(|id| cluster.addresses[&id].0);
        let (node, runtime) = (cluster.take(stopping), &cluster.runtime);
        let (counts, has_stopped) = ([0; 3].map(AtomicUsize::new), AtomicBool::new(false));
        let json = || {
            let (mut client, mut response) = (KeptAlive::connect(address).unwrap(), String::new());
            while !response.contains("connection: close") {
                client.send_put("").unwrap();
                response = client.receive().unwrap();
                assert!(response.contains("200 OK"), "{response}");
                counts[0].fetch_add(1, Relaxed);
            }
        };
        let grpc = async || {
            let channel = Channel::connect(&address.to_string()).await.unwrap();
            let refused = loop {
                let Err(error) = grpc_put(channel.clone()).await else {
                    counts[1].fetch_add(1, Relaxed);
                    continue;
                };
                break error;
            };
            // This is h2's text for a call that was not sent because of a GOAWAY, and that a gRPC library sends elsewhere.
            assert!(refused.message.contains("not a result of an error"), "{refused:?}");
        };
        let native = async || {
            let builder = Client::builder().endpoints([address, other].map(|it| it.to_string()));
            let client = builder.timeout(TIMEOUT).connect().await.unwrap();
            while !has_stopped.load(Relaxed) {
                client.put("native", "1").await.unwrap();
                counts[2].fetch_add(1, Relaxed);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(json);
            scope.spawn(|| runtime.block_on(grpc()));
            scope.spawn(|| runtime.block_on(native()));
            scope.spawn(|| {
                let _stopped = SetOnDrop(&has_stopped);
                until("all clients write", || counts.iter().all(|count| count.load(Relaxed) > 10));
                node.stop().unwrap();
            });
        });
    }
}

/// Ends the clients of a test, even if it fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn stopping_node_renews_a_lease_and_waits_for_a_slow_reader() {
    let mut cluster = Cluster::start(1);
    let (address, client) = (cluster.addresses[&1].0, cluster.client(1));
    for number in 0..8 {
        revision(cluster.one(&client, put(format!("a{number}"), vec![0; 1 << 20])));
    }
    let [mut renewer, mut reader, idle] = [1, 2, 3].map(|id| {
        let mut client = KeptAlive::connect(address).unwrap();
        client.send("lease/grant", "", &format!(r#"{{"ID":{id},"TTL":600}}"#)).unwrap();
        assert!(client.receive().unwrap().contains("200 OK"));
        client
    });
    reader.send("kv/range", "", r#"{"key":"YQ==","range_end":"Yg=="}"#).unwrap();
    assert!(reader.receive().is_err(), "this reads only the head of a chunked response");
    let node = cluster.take(1);
    let stopped = std::thread::spawn(move || node.stop());
    until("the node drains", || TcpStream::connect(address).is_err());
    renewer.send("lease/keepalive", "", r#"{"ID":1}"#).unwrap();
    let renewed = renewer.receive_all().unwrap();
    assert!(renewed.contains(r#""TTL":"600""#) && !renewed.contains("error"), "{renewed}");
    assert_eq!(idle.receive_all().unwrap(), "");
    assert!(reader.receive_all().unwrap().ends_with("\r\n0\r\n\r\n"), "the response is truncated");
    stopped.join().unwrap().unwrap();
}

#[test]
fn contender_gets_a_lock_that_is_released_during_the_stop() {
    let mut cluster = Cluster::start(1);
    let (address, native) = (cluster.addresses[&1].0, cluster.client(1));
    let [mut holder, mut contender] = [1, 2].map(|id| {
        let mut client = KeptAlive::connect(address).unwrap();
        client.send("lease/grant", "", &format!(r#"{{"ID":{id},"TTL":600}}"#)).unwrap();
        assert!(client.receive().unwrap().contains("200 OK"));
        client.send("lock/lock", "", &format!(r#"{{"name":"YQ==","lease":{id}}}"#)).unwrap();
        until("it has joined the queue", || cluster.status(&native).revision > id);
        client
    });
    assert!(holder.receive().unwrap().contains("200 OK"));
    let node = cluster.take(1);
    let stopped = std::thread::spawn(move || node.stop());
    until("the node drains", || TcpStream::connect(address).is_err());
    holder.send("lease/revoke", "", r#"{"ID":1}"#).unwrap();
    let response = contender.receive().unwrap();
    assert!(response.contains("200 OK"), "{response}");
    stopped.join().unwrap().unwrap();
}

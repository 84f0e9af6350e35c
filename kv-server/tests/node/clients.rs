//! Client requests: reads and writes on any node, limits, overload, quorum loss and restarts.

use std::time::Duration;

use crate::cluster::{Cluster, STALE, TIMEOUT, get, put, revision, until, value};
use bytes::Bytes;
use kv_server::level::Level;
use raft_rpc::{
    Consistency, KeyRange, Projection, RangeRequest, Request, Response, Role, WireError,
    WriteOperation, WriteRequest,
};

#[test]
fn single_node_serves_requests() {
    let cluster = Cluster::start(1);
    let client = cluster.client(1);
    assert_eq!(revision(cluster.one(&client, put("key-01", "content 01"))), 2);
    assert_eq!(revision(cluster.one(&client, put("key-02", "content 02"))), 3);
    let found = cluster.one(&client, get("key-02", Consistency::Linearizable));
    assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]));
    let range = Request::Range(RangeRequest {
        range: KeyRange { start: Bytes::new(), end: None },
        limit: None,
        reverse: true,
        projection: Projection::KeysOnly,
        revision: None,
        consistency: Consistency::Linearizable,
    });
    match cluster.one(&client, range) {
        Ok(Response::Page { items, more: false, revision: 3 }) => {
            let keys: Vec<_> = items.into_iter().map(|item| item.key).collect();
            assert_eq!(keys, ["key-02", "key-01"]);
        }
        other => panic!("expected a page: {other:?}"),
    }
    let status = cluster.status(&client);
    assert_eq!((status.role, status.leader, status.revision), (Role::Leader, Some(1), 3));
    assert_eq!((status.voter, status.members.len(), status.peers.len()), (true, 1, 0));
}

#[test]
fn follower_forwards_writes_and_serves_reads() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let at_leader = cluster.client(leader);
    let (at_follower, at_third) = (cluster.client(followers[0]), cluster.client(followers[1]));
    assert_eq!(cluster.leader(followers[0], None), leader);

    let first = revision(cluster.one(&at_leader, put("key-01", "content 01")));
    assert_eq!(cluster.status(&at_follower).forwarded, 0);
    let second = revision(cluster.one(&at_follower, put("key-02", "content 02")));
    assert!(second > first, "{second} after {first}");
    assert_eq!(cluster.status(&at_follower).forwarded, 1, "the write was forwarded");
    assert_eq!(cluster.status(&at_leader).forwarded, 0);

    for client in [&at_leader, &at_follower, &at_third] {
        let found = cluster.one(client, get("key-02", Consistency::Linearizable));
        assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]), "at once, on every node");
        let found = cluster.one(client, get("key-02", Consistency::AtLeast(second)));
        assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]));
        until("a stale read sees it", || {
            value(cluster.one(client, get("key-02", STALE))).is_some()
        });
    }
    let requests = (0..200).map(|n| put(format!("batch/{n:03}"), "x")).collect();
    for response in cluster.batch(&at_follower, requests, TIMEOUT) {
        revision(response);
    }
    assert_eq!(cluster.status(&at_follower).forwarded, 201);
    until("equal hashes at equal indexes", || {
        let states = [&at_leader, &at_follower, &at_third].map(|client| {
            let status = cluster.status(client);
            (status.applied_index, status.state_hash)
        });
        states.iter().all(|state| *state == states[0])
    });
    let status = cluster.status(&at_follower);
    assert!(status.peers.iter().all(|peer| peer.connected), "{:?}", status.peers);
    assert_eq!(status.role, Role::Follower);
}

#[test]
fn cluster_survives_leader_restart() {
    let mut cluster = Cluster::start(3);
    let old = cluster.leader(1, None);
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    revision(cluster.one(&cluster.client(old), put("key-01", "content 01")));
    let client = cluster.client(others[0]);
    assert_eq!(cluster.leader(others[0], None), old);
    cluster.stop(old);
    // Send immediately: the follower waits for the election, then forwards or proposes the write.
    revision(cluster.one(&client, put("key-02", "content 02")));
    let new = cluster.leader(others[0], Some(old));
    assert!(others.contains(&new), "node {new} leads");
    cluster.restart(old);
    let found = cluster.one(&cluster.client(old), get("key-02", Consistency::Linearizable));
    assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]));
    until("connected, broken, connected again", || {
        let status = cluster.status(&client);
        status.peers.iter().any(|peer| peer.id == old && peer.connected && peer.changes >= 3)
    });
}

#[test]
fn data_survives_restart() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(1);
    let requests = (0..100).map(|n| put(format!("{n}"), "x")).collect();
    let responses = cluster.batch(&client, requests, TIMEOUT);
    let last = responses.into_iter().map(revision).max().expect("a hundred");
    cluster.stop(1);
    cluster.restart(1);
    let client = cluster.client(1);
    let found = cluster.one(&client, get("99", Consistency::Linearizable));
    assert_eq!(value(found).as_deref(), Some(&b"x"[..]));
    assert_eq!(cluster.status(&client).revision, last);
}

#[test]
fn oversized_request_fails_alone_in_batch() {
    let cluster = Cluster::start(1);
    let client = cluster.client(1);
    let requests = vec![
        put(vec![b'k'; 4097], "x"),
        put("fits", vec![0; 1 << 20]),
        put("key", vec![0; (1 << 20) + 1]),
        put("", "x"),
        put(vec![b'k'; 4096], "x"),
    ];
    let responses = cluster.batch(&client, requests, TIMEOUT);
    let texts: Vec<String> = responses
        .iter()
        .map(|response| response.as_ref().map_or_else(ToString::to_string, |_| "ok".to_owned()))
        .collect();
    assert_eq!(
        texts,
        [
            "key is 4097 bytes, limit is 4096 (fixed on node 1)",
            "ok",
            "value is 1048577 bytes, limit is 1048576 (limits.value on node 1)",
            "a key has at least one byte",
            "ok",
        ]
    );
}

#[test]
fn new_cluster_reports_newest_level() {
    let cluster = Cluster::start(3);
    for id in 1..=3 {
        cluster.leader(id, None);
        assert_eq!(cluster.level(&cluster.client(id)), Level::NEWEST.get(), "node {id}");
    }
}

#[test]
fn full_queue_rejects_writes_as_overloaded() {
    let cluster = Cluster::start_with(1, |config| config.limits.queue = 4);
    let client = cluster.client(1);
    cluster.one(&client, put("first", "x")).expect("it leads");
    // Wait for the bootstrap commands to leave the queue.
    assert_eq!(cluster.level(&client), Level::NEWEST.get());
    let requests = (0..10).map(|n| put(format!("{n}"), "x")).collect();
    let responses = cluster.batch(&client, requests, TIMEOUT);
    let (taken, refused): (Vec<_>, Vec<_>) = responses.into_iter().partition(Result::is_ok);
    // An internal proposal may occupy one slot.
    assert!([(4, 6), (3, 7)].contains(&(taken.len(), refused.len())), "{refused:?}");
    for response in refused {
        assert!(matches!(response, Err(WireError::Overloaded { node: 1, .. })), "{response:?}");
    }
    cluster.one(&client, put("later", "x")).expect("the queue has capacity again");
}

#[test]
fn quorum_loss_allows_only_stale_reads() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let client = cluster.client(leader);
    revision(cluster.one(&client, put("key-01", "content 01")));
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.stop(id);
    }
    until("the leader steps down", || cluster.status(&client).leader.is_none());
    let alarms = cluster.status(&client).alarms;
    assert_eq!(alarms.len(), 2, "both links are broken: {alarms:?}");
    assert!(alarms.iter().all(|alarm| alarm.starts_with("no connection to node ")), "{alarms:?}");
    let responses = cluster.batch(&client, vec![put("key-02", "x")], Duration::from_millis(200));
    assert_eq!(responses, [Err(WireError::NoLeader { node: leader })]);
    let reads = vec![get("key-01", Consistency::Linearizable)];
    let responses = cluster.batch(&client, reads, Duration::from_millis(200));
    assert_eq!(responses, [Err(WireError::NoLeader { node: leader })]);
    let found = cluster.one(&client, get("key-01", STALE));
    assert_eq!(value(found).as_deref(), Some(&b"content 01"[..]));
    until("the data exceeds its maximum age", || {
        let young = get("key-01", Consistency::Stale { max_age_ms: Some(1) });
        matches!(cluster.one(&client, young), Err(WireError::TooStale { max_age_ms: 1, .. }))
    });
}

#[test]
fn read_at_future_revision_times_out() {
    let cluster = Cluster::start(1);
    let client = cluster.client(cluster.leader(1, None));
    let reads = vec![get("key", Consistency::AtLeast(1_000_000))];
    let responses = cluster.batch(&client, reads, Duration::from_millis(50));
    assert_eq!(responses, [Err(WireError::Timeout { node: 1 })]);
}

/// The keys are listed before the range is deleted, and a concurrent write must not be missed.
#[test]
fn deletes_large_range_completely() {
    let cluster = Cluster::start_with(1, |config| config.storage.memtable_bytes = 8 << 20);
    let client = cluster.client(1);
    for n in 0..120_u8 {
        revision(cluster.one(&client, put(format!("large/{n:03}"), vec![n; 900_000])));
    }
    revision(cluster.one(&client, put("other", "stays")));
    let range = KeyRange { start: Bytes::from("large/"), end: Some(Bytes::from("large0")) };
    let delete = |range| {
        let operation = WriteOperation::DeleteRange { range };
        Request::Write(WriteRequest { tag: None, operation })
    };
    let (first, second) = (delete(range.clone()), put("large/120", "written at the same time"));
    let responses = cluster.batch(&client, vec![first, second], TIMEOUT);
    let [Ok(Response::Deleted { count, .. }), Ok(Response::Written { .. })] = &*responses else {
        panic!("expected two writes: {responses:?}")
    };
    let rest = cluster.one(&client, delete(range));
    let Ok(Response::Deleted { count: rest, .. }) = rest else { panic!("{rest:?}") };
    assert_eq!(count + rest, 121, "every key once: {count} first, then {rest}");
    let other = cluster.one(&client, get("other", Consistency::Linearizable));
    assert_eq!(value(other).as_deref(), Some(&b"stays"[..]));
}

//! Client requests: reads and writes on any node, limits, overload, quorum loss and restarts.

use std::{assert_matches, time::Duration};

use crate::native::{Native, STALE, get, put, revision, value};
use bytes::Bytes;
use futures::future::join_all;
use kv_state::level::Level;
use kv_testbed::{Setup, TIMEOUT, until};
use kv_types::{
    Consistency, Fault, KeyRange, Projection, RangeRequest, Request, Response, Revision, Role,
    WriteOperation, WriteRequest,
};
use raft_core::NodeId;

#[test]
fn single_node_serves_requests() {
    Setup::nodes(1).run_from_start(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        assert_eq!(revision(client.one(put("key-01", "content 01")).await), Revision(2));
        assert_eq!(revision(client.one(put("key-02", "content 02")).await), Revision(3));
        let found = client.one(get("key-02", Consistency::Linearizable)).await;
        assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]));
        let range = Request::Range(RangeRequest {
            range: KeyRange { start: Bytes::new(), end: None },
            limit: None,
            reverse: true,
            projection: Projection::KeysOnly,
            revision: None,
            consistency: Consistency::Linearizable,
        });
        match client.one(range).await {
            Ok(Response::Page { items, more: false, revision: Revision(3) }) => {
                let keys: Vec<_> = items.into_iter().map(|item| item.key).collect();
                assert_eq!(keys, ["key-02", "key-01"]);
            }
            other => panic!("expected a page: {other:?}"),
        }
        let status = client.status().await;
        assert_eq!(
            (status.role, status.leader, status.revision),
            (Role::Leader, Some(1), Revision(3))
        );
        assert_eq!((status.voter, status.members.len(), status.peers.len()), (true, 1, 0));
    });
}

#[test]
fn follower_forwards_writes_and_serves_reads() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        let at_leader = Native::connect(cluster, leader).await;
        let (at_follower, at_third) = (
            Native::connect(cluster, followers[0]).await,
            Native::connect(cluster, followers[1]).await,
        );

        let first = revision(at_leader.one(put("key-01", "content 01")).await);
        assert_eq!(at_follower.status().await.forwarded, 0);
        let second = revision(at_follower.one(put("key-02", "content 02")).await);
        assert!(second > first, "{second} after {first}");
        assert_eq!(at_follower.status().await.forwarded, 1, "the write was forwarded");
        assert_eq!(at_leader.status().await.forwarded, 0);

        for client in [&at_leader, &at_follower, &at_third] {
            let found = client.one(get("key-02", Consistency::Linearizable)).await;
            assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]), "at once, on every node");
            let found = client.one(get("key-02", Consistency::AtLeast(second))).await;
            assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]));
            until("a stale read sees it", async || {
                value(client.one(get("key-02", STALE)).await).is_some()
            })
            .await;
        }
        let requests = (0..200).map(|n| put(format!("batch/{n:03}"), "x")).collect();
        for response in at_follower.batch(requests, TIMEOUT).await {
            revision(response);
        }
        assert_eq!(at_follower.status().await.forwarded, 201);
        until("equal hashes at equal indexes", async || {
            let statuses =
                join_all([&at_leader, &at_follower, &at_third].map(Native::status)).await;
            let states =
                Vec::from_iter(statuses.into_iter().map(|it| (it.applied_index, it.state_hash)));
            states.iter().all(|state| *state == states[0])
        })
        .await;
        let status = at_follower.status().await;
        assert!(status.peers.iter().all(|peer| peer.connected), "{:?}", status.peers);
        assert_eq!(status.role, Role::Follower);
    });
}

#[test]
fn cluster_survives_leader_restart() {
    Setup::nodes(3).run(async |cluster| {
        let old = cluster.leader().await;
        let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
        revision(Native::connect(cluster, old).await.one(put("key-01", "content 01")).await);
        let client = Native::connect(cluster, others[0]).await;
        cluster.stop(old).await;
        // Send immediately: the follower waits for the election, then forwards or proposes the write.
        revision(client.one(put("key-02", "content 02")).await);
        let new = cluster.leader().await;
        assert!(others.contains(&new), "node {new} leads");
        cluster.restart(old).await;
        let found =
            Native::connect(cluster, old).await.one(get("key-02", Consistency::Linearizable)).await;
        assert_eq!(value(found).as_deref(), Some(&b"content 02"[..]));
        until("connected, broken, connected again", async || {
            let status = client.status().await;
            status.peers.iter().any(|peer| peer.id == old && peer.connected && peer.changes >= 3)
        })
        .await;
    });
}

#[test]
fn data_survives_restart() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        let requests = (0..100).map(|n| put(format!("{n}"), "x")).collect();
        let responses = client.batch(requests, TIMEOUT).await;
        let last = responses.into_iter().map(revision).max().expect("a hundred");
        cluster.stop(1).await;
        cluster.restart(1).await;
        let client = Native::connect(cluster, 1).await;
        let found = client.one(get("99", Consistency::Linearizable)).await;
        assert_eq!(value(found).as_deref(), Some(&b"x"[..]));
        assert_eq!(client.status().await.revision, last);
    });
}

#[test]
fn oversized_request_fails_alone_in_batch() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        let requests = vec![
            put(vec![b'k'; 4097], "x"),
            put("fits", vec![0; 1 << 20]),
            put("key", vec![0; (1 << 20) + 1]),
            put("", "x"),
            put(vec![b'k'; 4096], "x"),
        ];
        let responses = client.batch(requests, TIMEOUT).await;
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
    });
}

#[test]
fn new_cluster_reports_newest_level() {
    Setup::nodes(3).run_from_start(async |cluster| {
        for id in 1..=3 {
            let client = Native::connect(cluster, id).await;
            while client.status().await.leader.is_none() {}
            assert_eq!(client.level().await, Level::NEWEST.get(), "node {id}");
        }
    });
}

#[test]
fn full_queue_rejects_writes_as_overloaded() {
    Setup::nodes(1).configure(|config| config.limits.queue = 4).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        client.one(put("first", "x")).await.expect("it leads");
        // Wait for the bootstrap commands to leave the queue.
        assert_eq!(client.level().await, Level::NEWEST.get());
        let requests = (0..10).map(|n| put(format!("{n}"), "x")).collect();
        let responses = client.batch(requests, TIMEOUT).await;
        let (taken, refused): (Vec<_>, Vec<_>) = responses.into_iter().partition(Result::is_ok);
        // An internal proposal may occupy one slot.
        assert!([(4, 6), (3, 7)].contains(&(taken.len(), refused.len())), "{refused:?}");
        for response in refused {
            assert_matches!(response, Err(Fault::Saturated { node, .. }) if node.get() == 1);
        }
        client.one(put("later", "x")).await.expect("the queue has capacity again");
    });
}

#[test]
fn quorum_loss_allows_only_stale_reads() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let client = Native::connect(cluster, leader).await;
        revision(client.one(put("key-01", "content 01")).await);
        for id in (1..=3).filter(|id| *id != leader) {
            cluster.stop(id).await;
        }
        until("the leader steps down", async || client.status().await.leader.is_none()).await;
        let alarms = client.status().await.alarms;
        assert_eq!(alarms.len(), 2, "both links are broken: {alarms:?}");
        assert!(
            alarms.iter().all(|alarm| alarm.starts_with("no connection to node ")),
            "{alarms:?}"
        );
        let responses = client.batch(vec![put("key-02", "x")], Duration::from_millis(200)).await;
        assert_eq!(responses, [Err(Fault::NoLeader { node: NodeId::new(leader).unwrap() })]);
        let reads = vec![get("key-01", Consistency::Linearizable)];
        let responses = client.batch(reads, Duration::from_millis(200)).await;
        assert_eq!(responses, [Err(Fault::NoLeader { node: NodeId::new(leader).unwrap() })]);
        let found = client.one(get("key-01", STALE)).await;
        assert_eq!(value(found).as_deref(), Some(&b"content 01"[..]));
        until("the data exceeds its maximum age", async || {
            let young = get("key-01", Consistency::Stale { max_age_ms: Some(1) });
            matches!(client.one(young).await, Err(Fault::TooStale { max_age_ms: 1, .. }))
        })
        .await;
    });
}

#[test]
fn read_at_future_revision_times_out() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, cluster.leader().await).await;
        let reads = vec![get("key", Consistency::AtLeast(Revision(1_000_000)))];
        let responses = client.batch(reads, Duration::from_millis(50)).await;
        assert_eq!(responses, [Err(Fault::Timeout { node: NodeId::new(1).unwrap() })]);
    });
}

/// The keys are listed before the range is deleted, and a concurrent write must not be missed.
#[test]
fn deletes_large_range_completely() {
    Setup::nodes(1).configure(|config| config.storage.memtable_bytes = 8 << 20).run(
        async |cluster| {
            let client = Native::connect(cluster, 1).await;
            for n in 0..120_u8 {
                revision(client.one(put(format!("large/{n:03}"), vec![n; 900_000])).await);
            }
            revision(client.one(put("other", "stays")).await);
            let range = KeyRange { start: Bytes::from("large/"), end: Some(Bytes::from("large0")) };
            let delete = |range| {
                let operation = WriteOperation::DeleteRange { range };
                Request::Write(WriteRequest { tag: None, operation })
            };
            let (first, second) =
                (delete(range.clone()), put("large/120", "written at the same time"));
            let responses = client.batch(vec![first, second], TIMEOUT).await;
            let [Ok(Response::Deleted { count, .. }), Ok(Response::Written { .. })] = &*responses
            else {
                panic!("expected two writes: {responses:?}")
            };
            let rest = client.one(delete(range)).await;
            let Ok(Response::Deleted { count: rest, .. }) = rest else { panic!("{rest:?}") };
            assert_eq!(count + rest, 121, "every key once: {count} first, then {rest}");
            let other = client.one(get("other", Consistency::Linearizable)).await;
            assert_eq!(value(other).as_deref(), Some(&b"stays"[..]));
        },
    );
}

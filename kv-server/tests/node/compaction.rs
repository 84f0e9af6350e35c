//! Watches and header revisions across compactions, restarts and lagging nodes, over both protocols.

use bytes::Bytes;
use futures::StreamExt as _;
use kv_client::{Client, WatchEvent, WatchStream, prefix};
use kv_server::testing::TestCluster;
use raft_rpc::{
    Request, WriteOperation, WriteRequest,
    etcd::{
        client::{Answers, Channel},
        messages::{
            LeaseGrantRequest, LeaseGrantResponse, WatchCreateRequest, WatchResponse, Watching,
        },
    },
};
use tokio::time::timeout;

use crate::{
    cluster::{Cluster, TIMEOUT, put, revision},
    etcd::{connect, create, next, watch},
};

/// Writes more than the event cache holds, to keys that no test watches.
async fn overflow_cache(kv: &Client) -> u64 {
    let value = Bytes::from(vec![0; 1 << 20]);
    for number in 0..40 {
        kv.put(format!("bulk/{number}"), value.clone()).await.unwrap();
    }
    kv.revision().await.unwrap()
}

/// Returns the revision of the next change.
async fn next_change(events: &mut WatchStream) -> u64 {
    loop {
        let event = timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
        if let WatchEvent::Changes { revision, .. } = event {
            return revision;
        }
    }
}

async fn next_event(responses: &mut Answers<WatchResponse>) -> (u64, bool) {
    let response = next(responses).await;
    assert!(!response.canceled, "{response:?}");
    let event = &response.events[0];
    (event.kv.as_ref().unwrap().mod_revision.cast_unsigned(), event.prev_kv.is_some())
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_watches_survive_compactions() {
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let (requests, mut responses) = watch(&connect(&cluster).await).await;
    requests.send(Watching::Create(create("quiet"))).await.unwrap();
    assert!(next(&mut responses).await.created);
    let mut events = kv.watch(prefix("quiet")).from_revision(2).open();
    let native = tokio::spawn(async move { next_change(&mut events).await });

    kv.compact(overflow_cache(&kv).await).await.unwrap();
    kv.delete(prefix("bulk/")).await.unwrap();
    kv.compact(kv.put("other", "").await.unwrap().revision).await.unwrap();

    let written = kv.put("quiet", "").await.unwrap().revision;
    assert_eq!(next_event(&mut responses).await.0, written);
    assert_eq!(native.await.unwrap(), written);
}

#[test]
fn watch_survives_compaction_and_cache_overflow_in_one_batch() {
    let cluster = Cluster::start(1);
    let (node, address) = (cluster.client(1), cluster.addresses[&1].0.to_string());
    let kv = cluster.runtime.block_on(Client::connect([&address])).unwrap();
    let before = cluster.runtime.block_on(overflow_cache(&kv));
    let (_requests, mut responses) = cluster.runtime.block_on(async {
        let (requests, mut responses) = watch(&Channel::connect(&address).await.unwrap()).await;
        let request = WatchCreateRequest { prev_kv: true, ..create("quiet") };
        requests.send(Watching::Create(request)).await.unwrap();
        assert!(next(&mut responses).await.created);
        kv.put("quiet", "").await.unwrap();
        assert_eq!(next_event(&mut responses).await, (before + 1, false));
        (requests, responses)
    });

    let write = |operation| Request::Write(WriteRequest { tag: None, operation });
    let mut batch: Vec<_> = (0..40).map(|number| put(format!("bulk/{number}"), "")).collect();
    batch.extend([put("quiet", ""), put("other", ""), put("other", "")]);
    batch.push(write(WriteOperation::Compact { revision: before + 44 }));
    assert!(cluster.batch(&node, batch, TIMEOUT).iter().all(Result::is_ok));
    assert_eq!(cluster.runtime.block_on(next_event(&mut responses)), (before + 42, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_native_watch_survives_compaction_and_rolling_restart() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let kv = cluster.client();
    let first = kv.put("quiet", "").await.unwrap().revision;
    let mut events = cluster.client().watch(prefix("quiet")).from_revision(first).open();
    assert_eq!(next_change(&mut events).await, first);
    let native = tokio::spawn(async move { next_change(&mut events).await });
    // The first compaction leaves the watch exactly at the compaction revision.
    for writes in [1, 5] {
        for _ in 0..writes {
            kv.put("other", "").await.unwrap();
        }
        kv.compact(kv.revision().await.unwrap()).await.unwrap();
        for id in 1..=3 {
            cluster.stop(id).await.unwrap();
            cluster.restart(id).await.unwrap();
            cluster.node(id).unwrap().client().get("quiet").timeout(TIMEOUT).await.unwrap();
        }
    }
    let written = kv.put("quiet", "").await.unwrap().revision;
    assert_eq!(native.await.unwrap(), written);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_returns_no_compacted_previous_value() {
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let (requests, mut responses) = watch(&connect(&cluster).await).await;
    // This watch turns the cache on.
    requests.send(Watching::Create(create("unused"))).await.unwrap();
    assert!(next(&mut responses).await.created);
    kv.put("k", "1").await.unwrap();
    let compacted = kv.put("k", "2").await.unwrap().revision;
    kv.compact(compacted).await.unwrap();

    let start_revision = compacted.cast_signed();
    let request = WatchCreateRequest { start_revision, prev_kv: true, ..create("k") };
    requests.send(Watching::Create(request)).await.unwrap();
    assert!(next(&mut responses).await.created);
    assert_eq!(next_event(&mut responses).await, (compacted, false));
    kv.put("k", "3").await.unwrap();
    assert_eq!(next_event(&mut responses).await, (compacted + 1, true));
}

#[test]
fn snapshot_cancels_only_overtaken_watches() {
    let mut cluster = Cluster::start_with(3, |config| {
        let storage = &mut config.storage;
        (storage.log_segment_bytes, storage.flush_log_bytes) = (1 << 20, 1 << 20);
        (storage.log_trailing_entries, storage.log_trailing_bytes) = (0, 0);
        storage.log_lag_bytes = 1 << 20;
    });
    let addresses: Vec<String> = cluster.addresses.values().map(|it| it.0.to_string()).collect();
    let kv = Client::builder().endpoints(&addresses[..2]).timeout(TIMEOUT);
    let kv = cluster.runtime.block_on(kv.connect()).unwrap();
    cluster.runtime.block_on(kv.put("k", "").into_future()).unwrap();
    cluster.stop(3);
    let written = cluster.runtime.block_on(async {
        kv.compact(overflow_cache(&kv).await).await.unwrap();
        kv.put("k", "").await.unwrap().revision
    });
    cluster.stop(1);
    cluster.stop(2);

    cluster.restart(3);
    let (_requests, mut responses) = cluster.runtime.block_on(async {
        let (requests, mut responses) =
            watch(&Channel::connect(&addresses[2]).await.unwrap()).await;
        for start_revision in [written.cast_signed(), 3] {
            let request = WatchCreateRequest { start_revision, ..create("k") };
            requests.send(Watching::Create(request)).await.unwrap();
            assert!(next(&mut responses).await.created);
        }
        (requests, responses)
    });
    cluster.restart(1);
    cluster.restart(2);
    cluster.runtime.block_on(async {
        let cancelled = next(&mut responses).await;
        assert_eq!(
            (cancelled.watch_id, cancelled.compact_revision),
            (1, written.cast_signed() - 1)
        );
        assert_eq!(next_event(&mut responses).await.0, written);
    });
}

#[test]
fn lease_grant_on_lagging_node_reports_current_revision() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let lagging = leader % 3 + 1;
    cluster.stop(lagging);
    let (node, value) = (cluster.client(leader), Bytes::from(vec![0; 1 << 20]));
    let writes = (0..40).map(|_| revision(cluster.one(&node, put("bulk", value.clone()))));
    let written = writes.max().unwrap();

    cluster.restart(lagging);
    let granted: LeaseGrantResponse = cluster.runtime.block_on(async {
        let channel = Channel::connect(&cluster.addresses[&lagging].0.to_string()).await.unwrap();
        let request = LeaseGrantRequest { ttl: 60, id: 0 };
        // On a busy machine, catching up can take longer than a request may.
        let granted = async {
            loop {
                match channel.ask("etcdserverpb.Lease/LeaseGrant", &request).await {
                    Err(error) if error.message == "etcdserver: request timed out" => {}
                    result => return result.unwrap(),
                }
            }
        };
        timeout(4 * TIMEOUT, granted).await.unwrap()
    });
    assert_eq!(granted.header.unwrap().revision, written.cast_signed());
}

#[test]
fn watches_read_many_pages_of_compacted_history() {
    let cluster = Cluster::start(1);
    let (node, address) = (cluster.client(1), cluster.addresses[&1].0.to_string());
    let kv = Client::builder().endpoints([&address]).timeout(TIMEOUT);
    let kv = cluster.runtime.block_on(kv.connect()).unwrap();
    let first = cluster.runtime.block_on(overflow_cache(&kv)) + 1;
    let (_requests, mut responses, native) = cluster.runtime.block_on(async {
        let (requests, mut responses) = watch(&Channel::connect(&address).await.unwrap()).await;
        let all =
            WatchCreateRequest { range_end: "bulk0".into(), prev_kv: true, ..create("bulk/") };
        requests.send(Watching::Create(all)).await.unwrap();
        assert!(next(&mut responses).await.created);
        let mut events = kv.watch(prefix("bulk/")).from_revision(first).previous().open();
        kv.put("bulk/first", "").await.unwrap();
        assert_eq!(next_event(&mut responses).await.0, first);
        assert_eq!(next_change(&mut events).await, first);
        let native = tokio::spawn(async move {
            for revision in first + 1..=first + 40 {
                assert_eq!(next_change(&mut events).await, revision);
            }
        });
        (requests, responses, native)
    });

    let mut batch: Vec<_> = (0..40).map(|number| put(format!("bulk/{number}"), "")).collect();
    let operation = WriteOperation::Compact { revision: first + 40 };
    batch.push(Request::Write(WriteRequest { tag: None, operation }));
    assert!(cluster.batch(&node, batch, TIMEOUT).iter().all(Result::is_ok));
    let mut replaced = 0;
    while replaced < 40 {
        let response = cluster.runtime.block_on(next(&mut responses));
        assert!(!response.canceled, "it was cancelled after {replaced} events");
        replaced += response.events.iter().filter(|it| it.prev_kv.is_some()).count();
    }
    cluster.runtime.block_on(native).unwrap();
}

//! Expensive requests and large responses, through a follower and over both protocols.

use bytes::Bytes;
use etcd_wire::{
    client::Channel,
    messages::{
        DeleteRangeRequest, DeleteRangeResponse, Operation, Outcome, PutRequest, PutResponse,
        RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    },
};
use futures::future::{join_all, try_join_all};
use kv_client::{Client, Effect, ErrorKind, prefix, transaction};
use kv_testbed::{Cluster, Setup};

const TXN: &str = "etcdserverpb.KV/Txn";
const VALUE_BYTES: usize = 1 << 20;

fn key(number: usize) -> String {
    format!("k/{number:05}")
}

async fn fill(kv: &Client, keys: usize) {
    for number in 0..keys {
        kv.put(key(number), Bytes::from(vec![7; VALUE_BYTES])).await.expect("a put");
    }
}

async fn follower(cluster: &Cluster) -> Channel {
    cluster.etcd(cluster.leader().await % 3 + 1).await
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() }
}

fn put(key: &'static str) -> Operation {
    Operation::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

fn txn(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    let success = operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

#[test]
fn oversized_requests_have_no_effect() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        fill(&kv, 17).await;
        for batch in 0..260 {
            let puts = (0..100).map(|at| transaction::put(format!("k/{batch}/{at}"), ""));
            kv.txn().then(puts).commit().await.unwrap();
        }
        let (etcd, revision) = (follower(cluster).await, kv.revision().await.unwrap());

        let drain = DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv: true };
        let drained = etcd.ask::<DeleteRangeResponse>("etcdserverpb.KV/DeleteRange", &drain).await;
        let error = drained.map(drop).unwrap_err();
        assert!(error.message.contains("larger than 16 MiB"), "{error}");

        let counts = vec![Operation::Range(RangeRequest { count_only: true, ..all_keys() }); 120];
        let counts = txn(counts.into_iter().chain([put("other")]));
        let error = etcd.ask::<TxnResponse>(TXN, &counts).await.unwrap_err();
        assert!(error.message.contains("would read more than"), "{error}");

        let counts = (0..120).map(|_| transaction::count(prefix("k/")));
        let counts = kv.txn().then(counts.chain([transaction::put("other", "")]));
        let error = counts.commit().await.unwrap_err();
        assert_eq!((error.kind(), error.effect()), (ErrorKind::BadInput, Effect::None));
        assert_eq!(kv.revision().await.unwrap(), revision);
    });
}

#[test]
fn sorted_read_with_limit_works_on_large_range() {
    Setup::nodes(1).run(async |cluster| {
        fill(&cluster.client(), 17).await;
        let newest = RangeRequest { sort_target: 3, sort_order: 2, limit: 1, ..all_keys() };
        let request =
            txn([Operation::Range(newest.clone()), put("k/new"), Operation::Range(newest)]);
        let etcd = cluster.etcd(1).await;
        let response: TxnResponse = etcd.ask(TXN, &request).await.unwrap();
        let found = [0, 2].map(|index| {
            let Some(Outcome::Range(found)) = &response.responses[index].response else {
                panic!("not a range")
            };
            (
                found.kvs[0].key.clone(),
                found.kvs[0].version,
                found.kvs.len(),
                found.count,
                found.more,
            )
        });
        assert_eq!(found, [(key(16).into(), 1, 1, 17, true), ("k/new".into(), 1, 1, 18, true)]);
    });
}

#[test]
fn batched_responses_may_exceed_a_frame() {
    Setup::nodes(3).run(async |cluster| {
        const KEYS: usize = 40;
        let kv = cluster.client();
        fill(&kv, KEYS).await;
        let etcd = follower(cluster).await;
        let puts = (0..KEYS).map(async |number| {
            let key = key(number).into();
            let put =
                PutRequest { key, prev_kv: true, ignore_value: true, ..PutRequest::default() };
            etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap().prev_kv.unwrap()
        });
        for previous in join_all(puts).await {
            assert_eq!((previous.value.len(), previous.version), (VALUE_BYTES, 1));
        }
        let deletes = (0..KEYS).map(|number| kv.delete(key(number)).previous().into_future());
        for deleted in try_join_all(deletes).await.unwrap() {
            assert_eq!(
                deleted.previous.map(|it| (it.value.len(), it.version)),
                Some((VALUE_BYTES, 2))
            );
        }
    });
}

#[test]
fn batched_delete_removes_only_its_range() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        for keys in [0..6_000, 6_000..12_000] {
            kv.txn().then(keys.map(|it| transaction::put(key(it), ""))).commit().await.unwrap();
        }
        let revision = kv.put("k0", "").await.unwrap().revision;
        let deleted = kv.delete(prefix("k/")).in_batches().await.unwrap();
        assert_eq!((deleted.count, deleted.revision), (12_000, revision + 2));
        assert_eq!(kv.count(kv_client::all()).await.unwrap().count, 1);
    });
}

#[test]
fn etcd_write_burst_survives_silent_leader() {
    Setup::nodes(3).run(async |cluster| {
        let kv = cluster.client();
        kv.put("ready", "").await.unwrap();
        let etcd = follower(cluster).await;
        cluster.partition(&[kv.cluster().status().await.unwrap().leader.unwrap()]);
        // A range keeps the gateway from grouping them.
        let request = txn([put("counter"), Operation::Range(all_keys())]);
        try_join_all((0..100).map(|_| etcd.ask::<TxnResponse>(TXN, &request))).await.unwrap();
        cluster.network().heal();
        assert_eq!(kv.get("counter").await.unwrap().unwrap().version, 100);
    });
}

#[test]
fn listing_that_only_starts_with_large_values_is_served() {
    Setup::nodes(1).operate(|it| it.client_memory_bytes = 32 << 20).run(async |cluster| {
        let item = |number| (key(number), vec![7; if number < 30 { 100_000 } else { 1 }]);
        cluster.client().put_many((0..1_000).map(item)).await.unwrap();
        let etcd = cluster.etcd(1).await;
        for (limit, expected) in [(0, 1_000), (700, 700), (25, 25)] {
            let request = RangeRequest {
                key: "k/".into(),
                range_end: "k0".into(),
                limit,
                ..Default::default()
            };
            let found: RangeResponse = etcd.ask("etcdserverpb.KV/Range", &request).await.unwrap();
            assert_eq!((found.count, found.more), (1_000, limit > 0));
            assert!(
                found.kvs.into_iter().map(|it| it.key).eq((0..expected).map(key).map(Bytes::from))
            );
        }
    });
}

//! Jobs that pass over all keys take little memory, whether they succeed or are refused.

use std::time::Duration;

use etcd_wire::{
    client::Channel,
    messages::{
        HashKvRequest, HashKvResponse, HeaderResponse, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, Nothing, Operation, Outcome, RangeRequest, RangeResponse,
        RequestOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
    },
};
use futures::future::join_all;
use kv_client::transaction::put;
use tests::{
    cluster::{Cluster, node},
    programs,
};

use crate::{
    backup::{assert_contains, shell},
    memory::status_bytes,
};

const RANGE: &str = "etcdserverpb.KV/Range";
const TXN: &str = "etcdserverpb.KV/Txn";

/// A node that has restarted after it was filled, so that it has no freed memory to reuse.
struct Filled {
    cluster: Cluster,
    etcd: Channel,
    /// The lease of all keys.
    lease: i64,
    idle_bytes: usize,
}

fn key(number: usize) -> String {
    format!("{number:06}/")
}

fn below(end: usize) -> RangeRequest {
    RangeRequest { key: key(0).into(), range_end: key(end).into(), ..Default::default() }
}

fn transaction(range: RangeRequest) -> TxnRequest {
    TxnRequest {
        success: vec![RequestOp { request: Some(Operation::Range(range)) }],
        ..Default::default()
    }
}

impl Filled {
    /// `sizes` returns the padding of a key, and the length of its value.
    async fn new(
        client_memory: &str,
        keys: usize,
        sizes: impl Fn(usize) -> (usize, usize),
    ) -> Self {
        let mut cluster = Cluster::new(programs!(), 1).await;
        cluster.set_extra_arguments(&[
            "--limits-client-memory",
            client_memory,
            "--storage-block-cache",
            "1MiB",
            "--network-threads",
            "1",
            "--storage-reader-threads",
            "2",
        ]);
        cluster.start_all();
        let client = cluster.client().await;
        let lease = client.lease(Duration::from_secs(3_600)).await.unwrap().id();
        for batch in Vec::from_iter(0..keys).chunks(keys / 100) {
            let puts = batch.iter().map(|number| {
                let (padding, value_bytes) = sizes(*number);
                put(key(*number) + &"k".repeat(padding), vec![b'v'; value_bytes]).lease_id(lease)
            });
            client.txn().then(puts).commit().await.unwrap();
        }
        cluster.stop(node(1));
        cluster.start_all();
        cluster.wait_for_agreement().await;
        let etcd = Channel::connect(&cluster.endpoint(node(1))).await.unwrap();
        Self {
            idle_bytes: status_bytes(&cluster, 1, "VmHWM:"),
            lease: lease.0.cast_signed(),
            cluster,
            etcd,
        }
    }

    #[track_caller]
    fn assert_growth_below(&self, mib: usize) {
        let growth = status_bytes(&self.cluster, 1, "VmHWM:").saturating_sub(self.idle_bytes) >> 20;
        println!("the node has grown by {growth} MiB");
        assert!(growth < mib);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn listing_is_refused_before_it_fills_the_budget() {
    let node = Filled::new("64MiB", 700, |_| (0, 100_000)).await;
    let (sort_target, sort_order) = (SortTarget::Mod.into(), SortOrder::Descend.into());
    let sorted = RangeRequest { sort_target, sort_order, ..below(700) };
    for request in [
        below(700),
        RangeRequest { limit: 690, ..below(700) },
        RangeRequest { min_mod_revision: 3, ..below(700) },
        sorted.clone(),
    ] {
        let refused = node.etcd.ask::<RangeResponse>(RANGE, &request).await.unwrap_err();
        assert_contains(&refused.message, "limits.client-memory");
    }
    let newest = RangeRequest { limit: 3, ..sorted };
    assert_eq!(node.etcd.ask::<RangeResponse>(RANGE, &newest).await.unwrap().kvs.len(), 3);
    node.etcd
        .ask::<HashKvResponse>("etcdserverpb.Maintenance/HashKV", &HashKvRequest::default())
        .await
        .unwrap();
    node.etcd
        .ask::<HeaderResponse>("etcdserverpb.Maintenance/Defragment", &Nothing::default())
        .await
        .unwrap();
    shell(&node.cluster, "$KVCTL du", 0);
    node.assert_growth_below(48);
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_and_leases_stay_within_the_budget() {
    const KEYS: usize = 4_400;
    let node = Filled::new("32MiB", KEYS, |_| (4_000, 0)).await;
    let all = transaction(below(KEYS));
    let lease = LeaseTimeToLiveRequest { id: node.lease, keys: true };
    join_all([(); 2].map(async |()| {
        let refused = node.etcd.ask::<TxnResponse>(TXN, &all).await.unwrap_err();
        assert_eq!(refused.code, Some(8), "{refused:?}");
        let keys =
            node.etcd.ask::<LeaseTimeToLiveResponse>("etcdserverpb.Lease/LeaseTimeToLive", &lease);
        assert_contains(&keys.await.map(drop).unwrap_err().message, "limits.client-memory");
    }))
    .await;
    node.assert_growth_below(24);

    // The budget holds one of these at a time.
    let some = transaction(below(3_600));
    for response in join_all([(); 2].map(|()| node.etcd.ask::<TxnResponse>(TXN, &some))).await {
        let Some(Outcome::Range(found)) = response.unwrap().responses.remove(0).response else {
            panic!("not a range")
        };
        assert_eq!(found.kvs.len(), 3_600);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn du_sorts_more_prefixes_than_it_keeps_in_memory() {
    const KEYS: usize = 40_000;
    let node = Filled::new("32MiB", KEYS, |number| (0, number % 7)).await;
    let mut expected = Vec::from_iter(0..KEYS);
    expected.sort_by_key(|number| 7 - number % 7);
    let expected =
        expected.into_iter().map(|it| format!("{}\t1\t{}", key(it).len() + it % 7, key(it)));
    assert!(shell(&node.cluster, "$KVCTL du", 0).trim_end().lines().eq(expected));
    assert_contains(&shell(&node.cluster, "TMPDIR=missing $KVCTL du", 7), "TMPDIR");

    let table = shell(&node.cluster, "$KVCTL range --limit 10001 -o table", 0);
    assert_eq!((table.matches("revision").count(), table.matches('/').count()), (2, 10_001));
}

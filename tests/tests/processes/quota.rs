//! `kvctl` near the quota.

use kv_client::{ErrorKind, prefix};
use kv_test_client::value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::backup::{assert_contains, shell};

const VALUE: usize = 128 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn the_names_of_deleted_keys_do_not_keep_an_empty_store_full() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "1MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let line = |n: u64| {
        let parts = (0..32_u8).map(|at| format!("{:032x}", xxh3_128_with_seed(&[at], n)));
        format!("{{\"key\":\"k/{}\",\"value\":\"\"}}\n", parts.collect::<String>())
    };
    std::fs::write(cluster.root().join("keys"), (0..6_000).map(line).collect::<String>()).unwrap();
    let refused = shell(&cluster, "kvctl import keys", 4);
    assert_contains(&refused, "node 1 has reached its quota");
    assert_contains(&refused, "`kvctl compact`), or raise `quota.size`");

    // With a lower quota, the names exceed it however well they compress.
    cluster.kill(node(1));
    cluster.set_extra_arguments(&["--quota-size", "256KiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    let deleted = kv.delete(prefix("k/")).await.unwrap();
    assert!(deleted.count > 600, "{deleted:?}");
    kv.compact(deleted.revision).await.unwrap();
    kv.put("a", "1").await.unwrap();

    cluster.kill(node(1));
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    for _ in 0..2 {
        kv.put("blob", value(VALUE)).await.unwrap();
    }
    let refused = kv.put("a", "2").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "the quota still applies");
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_to_blob_files_warns_only_near_the_quota() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "1MiB", "--first-level", "3"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    let warns = || shell(&cluster, "kvctl upgrade", 0).contains("more than 80 % of `quota.size`");
    for number in 0..7 {
        assert!(!warns(), "with {number} eighths of the quota");
        kv.put(format!("k/{number}"), value(VALUE)).await.unwrap();
    }
    wait_until(WAIT_LIMIT, async || warns().then_some(()).ok_or("no warning".to_owned()))
        .await
        .unwrap();
    shell(&cluster, "kvctl upgrade finish --yes", 0);
    assert!(!warns());
}

//! `kvctl` near the quota.

use kv_client::{ErrorKind, prefix};
use kv_test_client::value;
use tests::{
    cluster::{Cluster, node},
    programs,
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::{
    access::client_as,
    backup::{assert_contains, assert_protected, protected, shell, wipe},
};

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
    kv.cluster().compact(deleted.revision).await.unwrap();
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
async fn compacting_all_history_frees_a_full_store_and_changes_no_key() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "1MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    kv.put("__compact", "mine").await.unwrap();
    let fill = async |keys: u32| {
        for number in 0..100 {
            if let Err(error) = kv.put(format!("k/{}", number % keys), value(VALUE)).await {
                return assert_eq!(error.kind(), ErrorKind::NoSpace);
            }
        }
        panic!("the quota does not apply");
    };
    fill(1).await;
    let before = shell(&cluster, "kvctl range -o json", 0);
    shell(&cluster, "kvctl compact --yes --all", 0);
    assert!(shell(&cluster, "kvctl range -o json", 0) == before, "a key has changed");

    // The keys alone fill the store.
    kv.delete("k/0").await.unwrap();
    shell(&cluster, "kvctl compact --yes --all; kvctl defrag", 0);
    fill(100).await;
    assert_contains(&shell(&cluster, "kvctl compact --yes --all", 4), "except for the values");
    let older = kv.get("k/0").at(kv.revision().await.unwrap() - 1).await;
    assert_eq!(older.unwrap_err().kind(), ErrorKind::Compacted);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_fills_the_quota_stays_locked_and_resumes() {
    let mut cluster = protected().await;
    let alice = client_as(&cluster, "alice", "alice's").await;
    for number in 0..100 {
        alice.put(format!("k/{number}"), value(VALUE)).await.unwrap();
    }
    shell(&cluster, "admin snapshot save all.zst", 0);
    wipe(&mut cluster, &["--quota-size", "256KiB"]).await;
    let restore = "kvctl snapshot restore all.zst";
    assert_contains(&shell(&cluster, restore, 4), "has reached its quota");
    assert_eq!(cluster.client().await.get("k/0").await.unwrap_err().kind(), ErrorKind::Denied);
    cluster.stop(node(1));
    cluster.set_extra_arguments(&[]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    shell(&cluster, restore, 0);
    assert_eq!(shell(&cluster, "admin del --prefix k/", 0).trim(), "100");
    assert_protected(&cluster).await;
}

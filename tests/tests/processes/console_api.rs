//! The routes behind the web console agree with `kvctl`.

use std::{sync::Arc, time::Duration};

use kv_client::{Client, LeaseId, Revision};
use kv_test_client::{
    Visitor,
    console::{fields, text},
};
use raft_rpc::TcpConnector;
use serde_json::{Value, json};
use tests::{
    cluster::{Cluster, node},
    programs,
};
use xxhash_rust::xxh3::xxh3_64;

async fn one_node(arguments: &[&str]) -> (Cluster, Client, Visitor) {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(arguments);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (kv, address) = (cluster.client().await, cluster.endpoint(node(1)));
    (cluster, kv, Visitor::new(Arc::new(TcpConnector), address))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_exported_and_deleted_as_it_was_seen() {
    let (cluster, kv, visitor) = one_node(&["--http-anonymous-edit"]).await;
    let lease = kv.lease(Duration::from_secs(600)).id(LeaseId((1 << 62) + 1)).await.unwrap();
    kv.put_many((0..1_500).map(|at| (format!("a/{at}"), "\"é\n"))).await.unwrap();
    kv.put(b"a/\xff".to_vec(), b"\xfe".to_vec()).lease(&lease).await.unwrap();
    kv.put("a0", "outside").await.unwrap();
    let parse = |text: &str| Vec::from_iter(text.lines().map(|it| it.parse::<Value>().unwrap()));
    let expected = cluster.kvctl(&[node(1)], &["export", "--prefix", "a/"]).stdout;
    let seen = visitor.get("count?prefix=a/").await["revision"].clone();
    kv.put("a/new", "unseen").await.unwrap();

    let route = format!("export?prefix=a/&revision={seen}");
    let first = visitor.get(&route).await;
    let last = visitor.get(&format!("{route}&from={}", text(&first["next"]))).await;
    assert_eq!(last["next"], Value::Null);
    let lines = [first, last].map(|page| page["lines"].as_str().unwrap().to_owned()).concat();
    assert_eq!(parse(&lines), parse(str::from_utf8(&expected).unwrap()));

    let delete =
        |prefix: &str, seen: &Value| format!("DELETE /api/keys?prefix={prefix}&revision={seen}");
    assert_eq!(visitor.status(&delete("a/", &seen), b"").await, 409);
    let seen = visitor.get("count?prefix=a/").await["revision"].clone();
    for prefix in ["", "a"] {
        assert_eq!(visitor.status(&delete(prefix, &seen), b"").await, 400);
    }
    assert_eq!(visitor.get(&format!("leased?prefix=a/&revision={seen}")).await["count"], 1);
    visitor.json(&delete("a/", &seen), b"").await;
    assert_eq!(visitor.status(&delete("a/", &seen), b"").await, 409, "nothing is left");
    assert_eq!(visitor.tree("").await, ["a0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn space_tells_live_data_from_history_and_adds_up_to_the_quota() {
    let (cluster, kv, visitor) = one_node(&["--quota-size", "64MiB"]).await;
    let large: Vec<u8> =
        (0..1_000_u64).flat_map(|at| xxh3_64(&at.to_le_bytes()).to_le_bytes()).collect();
    kv.put_many((0..600).map(|at| (format!("many/{at:03}/k"), "v"))).await.unwrap();
    kv.put("gone/k", large.clone()).await.unwrap();
    kv.delete("gone/k").await.unwrap();
    for _ in 0..3 {
        kv.put("hot", large.clone()).await.unwrap();
    }
    let du = |arguments: &[&str]| {
        String::from_utf8(cluster.kvctl(&[node(1)], &[&["du"], arguments].concat()).stdout).unwrap()
    };
    let sizes = || {
        let lines = Vec::from_iter(du(&["-o", "json"]).lines().map(|it| it.parse().unwrap()));
        json!(["/prefix", "/keys", "/bytes", "/history_bytes"].map(|it| fields(&lines, it)))
    };
    let expected = json!([["", "gone/", "many/"], [1, 0, 600], [8003, 0, 6600], [16006, 8012, 0]]);
    assert_eq!(sizes(), expected);
    assert_eq!(du(&["many/"]).lines().count(), 600, "several pages");
    assert_eq!(du(&[]), "8003\t1\t\n6600\t600\tmany/\n", "as in release 0.4.0");
    let table = du(&["-o", "table"]);
    assert!(
        table.contains("(keys without a /)") && table.contains("% of the quota of 64.0 MiB"),
        "{table}"
    );

    // In blob files, the sizes come from the references.
    assert!(cluster.kvctl(&[node(1)], &["defrag"]).status.success());
    assert_eq!(sizes(), expected);
    let space = visitor.get("space").await;
    let (stored, used) =
        (space["total"]["stored_bytes"].as_u64(), space["quota"]["used_bytes"].as_u64());
    assert!(Some(30_000) < stored && stored <= used, "{space}");
    let largest = space["largest_keys"].as_array().unwrap().iter().map(|it| text(&it["key"]));
    assert_eq!(Vec::from_iter(largest), ["hot", "gone/k", "many/000/k"]);
    assert_eq!(visitor.get("space?prefix=many/").await["quota"], Value::Null);

    kv.cluster()
        .compact(Revision(visitor.get("session").await["revision"].as_u64().unwrap()))
        .await
        .unwrap();
    let space = visitor.get("space").await;
    assert_eq!([&space["count"], &space["total"]["history_bytes"]], [2, 0]);
}

//! Every command writes Kubernetes' objects by the API server's rules.

use std::fs;

use kv_client::{Client, Revision, prefix};
use serde_json::json;
use tests::{cluster::Cluster, programs};

use crate::backup::{assert_contains, shell};

/// Objects with their owners, in the order of their keys.
const OBJECTS: [(&str, &[&str]); 5] = [
    ("namespaces/shop", &[]),
    ("persistentvolumeclaims/shop/claim", &["pod"]),
    ("pods/shop/other", &["set"]),
    ("pods/shop/pod", &["set"]),
    ("statefulsets/shop/set", &[]),
];

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

/// Writes the objects, and returns the last revision.
async fn put_objects(kv: &Client) -> u64 {
    for (path, owners) in OBJECTS {
        let owners = Vec::from_iter(owners.iter().map(|uid| json!({ "uid": uid })));
        let metadata = json!({ "name": name(path), "uid": name(path), "ownerReferences": owners });
        kv.put(
            format!("/registry/{path}"),
            json!({ "kind": "K", "metadata": metadata }).to_string(),
        )
        .await
        .unwrap();
    }
    kv.revision().await.unwrap().0
}

async fn assert_written_in_order(kv: &Client, command: &str) {
    let items = kv.range(prefix("/registry/")).await.unwrap().items;
    let revisions = Vec::from_iter(items.iter().map(|it| it.mod_revision));
    let [namespace, claim, other, pod, set] = revisions[..] else { panic!("{command}: {items:?}") };
    assert!(
        set < pod.min(other) && pod != other && pod < claim && claim < namespace,
        "{command}: {revisions:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_object_has_a_revision_of_its_own_and_follows_its_owner() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let good = put_objects(&kv).await;
    shell(
        &cluster,
        "admin export > all.jsonl; admin snapshot save all.zst; admin backup run dest --once",
        0,
    );
    for command in [
        &format!("revert --prefix /registry/ --to {good}"),
        &format!("revert --all --to {good}"),
        "import all.jsonl",
        "snapshot restore all.zst --prefix /registry/",
        "backup restore dest --prefix /",
    ] {
        let before = kv.revision().await.unwrap();
        shell(&cluster, "admin del --prefix /registry/", 0);
        assert_eq!(kv.revision().await.unwrap().since(before), OBJECTS.len() as u64);
        shell(&cluster, &format!("admin {command}"), 0);
        assert_written_in_order(&kv, command).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_run_writes_only_what_is_missing() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let good = put_objects(&kv).await;
    shell(&cluster, "admin export > all.jsonl; admin snapshot save all.zst", 0);
    for command in [
        &format!("revert --prefix /registry/ --to {good}"),
        "import all.jsonl",
        "snapshot restore all.zst --prefix /registry/",
    ] {
        let before = kv.delete("/registry/namespaces/shop").await.unwrap().revision;
        shell(&cluster, &format!("admin {command}"), 0);
        assert_eq!(kv.revision().await.unwrap(), before + 1, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_format_stops_a_command_before_its_first_write() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    put_objects(&kv).await;
    let good = kv.put("/registry/zones/shop/later", &b"\0k8s\x09later"[..]).await.unwrap().revision;
    shell(
        &cluster,
        "admin export > all.jsonl; admin snapshot save all.zst; admin del --prefix /registry/",
        0,
    );
    let before = kv.revision().await.unwrap();
    for command in [
        &format!("revert --prefix /registry/ --to {good}"),
        "import all.jsonl",
        "snapshot restore all.zst --prefix /registry/",
    ] {
        assert_contains(
            &shell(&cluster, &format!("admin {command}"), 4),
            "/registry/zones/shop/later is in a format",
        );
        assert_eq!(kv.revision().await.unwrap(), before, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_write_one_revision_refuse_several_objects() {
    let cluster = Cluster::started(programs!(), 1).await;
    let object = |name| json!({ "kind": "K", "metadata": { "name": name } }).to_string();
    let file = json!({ "a": object("a"), "b": object("b") });
    fs::write(cluster.root().join("pods.json"), file.to_string()).unwrap();
    let puts = ["a", "b"].map(|name| format!("then put /registry/pods/{name} {}\n", object(name)));
    fs::write(cluster.root().join("pods.txn"), puts.concat()).unwrap();
    assert_contains(&shell(&cluster, "admin txn pods.txn", 2), "would share a revision");
    assert_contains(
        &shell(&cluster, "admin apply pods.json --prefix /registry/pods/", 2),
        "Kubernetes",
    );
    // A manifest that an application keeps is no object of the API server.
    shell(&cluster, "admin apply pods.json --prefix /manifests/", 0);
    shell(&cluster, "admin del --prefix /manifests/", 0);
    let kv = cluster.client().await;
    assert_eq!(kv.revision().await.unwrap(), Revision(3));

    put_objects(&kv).await;
    let delete = |paths: &str, code| {
        shell(&cluster, &format!("printf 'then del /registry/%s\\n' {paths} | admin txn"), code)
    };
    assert_contains(&delete("pods/shop/pod pods/shop/other", 2), "would share a revision");
    delete("pods/shop/pod missing", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_find_objects_under_any_root_and_behind_other_keys() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    for key in ["/app/1", "/app/2", "/flat/1", "/flat/2", "/registry/pods/a"] {
        kv.put(key, "other").await.unwrap();
    }
    for key in ["/blobs/1", "/blobs/2", "/blobs/3"] {
        kv.put(key, vec![b'x'; 1_000_000]).await.unwrap();
    }
    for key in ["/k8s/pods/b", "/k8s/pods/c", "/registry/pods/b", "/registry/pods/c"] {
        kv.put(
            key,
            json!({ "kind": "K", "metadata": { "name": name(key), "uid": key } }).to_string(),
        )
        .await
        .unwrap();
    }
    let delete = |key| json!({ "op": "delete", "key": key });
    let nested = json!({ "op": "txn", "then": [delete("/k8s/pods/c")] });
    for (then, code) in [
        (json!([delete("/k8s/pods/b"), nested]), 2),
        (json!([delete("/flat/1"), delete("/flat/2")]), 0),
    ] {
        let said =
            shell(&cluster, &format!("echo '{}' | admin txn", json!({ "then": then })), code);
        assert_eq!(said.contains("would share a revision"), code == 2, "{said}");
    }
    // Two objects, and one revision for the other keys.
    for prefix in ["/registry/", "/"] {
        let before = kv.revision().await.unwrap();
        shell(&cluster, &format!("admin del --prefix {prefix}"), 0);
        assert_eq!(kv.revision().await.unwrap().since(before), 3, "{prefix}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_for_objects_takes_few_reads_and_outlasts_large_values() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    for number in 0..20 {
        kv.put(format!("/large/{number}"), vec![b'x'; 1_000_000]).await.unwrap();
    }
    kv.put_many((0..2_000).map(|it| (format!("/small/{it}/name"), "v"))).await.unwrap();
    let script = r"printf 'then del /large/%s\n' {0..19} | admin txn; echo x > secret; admin user add root < secret
        admin user grant root root; admin user add app < secret; admin role add app; admin user grant app app
        admin role allow app read /; admin role allow app write /; admin limit set --user app --reads 10; admin auth enable
        app() { kvctl --user app --password-file secret --yes $@; }
        printf 'then del /small/%s/name\n' {0..999} | app txn; app del --prefix /small/";
    shell(&cluster, script, 0);
}

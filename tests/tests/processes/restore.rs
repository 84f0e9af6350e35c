//! Saving a snapshot and restoring it into another cluster, without revisions going backwards.

use std::{assert_matches, fs, path::Path, time::Duration};

use futures::StreamExt as _;
use kv_client::{
    Client, Conditional, ErrorKind, KeyValue, LeaseId, Revision, WatchEvent, all, prefix,
    transaction::put,
};
use kv_test_client::require;
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};

use crate::backup::{assert_contains, shell};

/// The number of ordinary keys, enough for several batches.
const MANY: u64 = 2_500;

/// Runs `kvctl snapshot`, and returns its JSON result or error and its exit code.
fn snapshot(cluster: &Cluster, arguments: &[&str]) -> (Value, i32) {
    let output = cluster.kvctl(&cluster.ids(), &[&["-o", "json", "snapshot"], arguments].concat());
    let code = output.status.code().unwrap();
    let text = if code == 0 { output.stdout } else { output.stderr };
    let last = text.trim_ascii().rsplit(|byte| *byte == b'\n').next().unwrap();
    (
        serde_json::from_slice(last).unwrap_or_else(|error| {
            panic!("{error}: {output:?}", output = String::from_utf8_lossy(&text))
        }),
        code,
    )
}

async fn everything(client: &Client) -> Vec<KeyValue> {
    client.range(all()).stream().map(Result::unwrap).collect().await
}

/// Writes keys with history, binary data and an empty value.
async fn fill(client: &Client) {
    for first in (0..MANY).step_by(500) {
        let some =
            (first..first + 500).map(|number| put(format!("many/{number:05}"), "x".repeat(100)));
        client.txn().then(some).commit().await.unwrap();
    }
    client.put("changed", "1").await.unwrap();
    client.put("changed", "2").await.unwrap();
    client.put("gone", "1").await.unwrap();
    client.delete("gone").await.unwrap();
    client.put(b"\xff\x00", b"\n\xfe").await.unwrap();
    client.put("empty", "").await.unwrap();
}

#[tokio::test]
async fn restore_keeps_data_and_invalidates_old_revisions() {
    let mut old = Cluster::started(programs!(), 3).await;
    let leader = old.wait_for_agreement().await;
    let client = old.client().await;
    fill(&client).await;
    let lease = client.lease(Duration::from_secs(600)).await.unwrap();
    client.put("held/1", "a").lease(&lease).await.unwrap();
    client.put("held/2", "b").lease(&lease).await.unwrap();
    old.kill(leader.node);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("store.zst");
    let path = file.to_str().unwrap();
    let (saved, code) = snapshot(&old, &["save", path]);
    assert_eq!(code, 0, "{saved}");
    assert_eq!((&saved["keys"], &saved["leases"]), (&(MANY + 5).into(), &1.into()), "{saved}");
    let expected = everything(&client).await;
    // The old cluster advances past the snapshot.
    let late = client.put("changed", "3").await.unwrap().revision;
    assert!(saved["revision"].as_u64().unwrap() < late.0, "{saved}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "no temporary file is left");

    let (verified, code) = snapshot(&old, &["verify", path]);
    assert_eq!((code, &verified["keys"]), (0, &saved["keys"]), "{verified}");
    let damaged = directory.path().join("damaged.zst");
    let mut bytes = fs::read(&file).unwrap();
    bytes.truncate(bytes.len() / 2);
    fs::write(&damaged, bytes).unwrap();
    for command in ["verify", "restore"] {
        let (error, code) = snapshot(&old, &[command, damaged.to_str().unwrap()]);
        assert_eq!((code, &error["kind"]), (6, &"bad_file".into()), "{error}");
    }
    let (error, code) = snapshot(&old, &["restore", path]);
    assert_eq!((code, &error["effect"]), (4, &"none".into()), "into a store in use: {error}");
    assert_eq!(everything(&client).await.len(), expected.len(), "nothing was written");

    // One cluster at a time.
    drop((client, lease, old));
    let mut new = Cluster::started(programs!(), 3).await;
    new.wait_for_agreement().await;
    let client = new.client().await;
    simulate_interrupted_restore(&client, &file).await;
    let (restored, code) = snapshot(&new, &["restore", path]);
    assert_eq!((code, &restored["keys"]), (0, &saved["keys"]), "{restored}");

    let found = everything(&client).await;
    let pairs = |items: &[KeyValue]| -> Vec<_> {
        items
            .iter()
            .map(|it| (it.key.clone(), it.value.clone(), it.lease != LeaseId::NONE))
            .collect()
    };
    assert!(pairs(&found) == pairs(&expected), "keys, values or leases differ");
    assert!(found.iter().all(|it| it.version == 1 && it.create_revision > late), "all are new");
    let leases = client.leases().await.unwrap();
    let held = leases.iter().find(|it| it.ttl_ms == 600_000).expect("the lease is there");
    assert_eq!(client.revoke_lease(held.lease).await.unwrap().count, 2, "with its keys");

    assert_old_revisions_rejected(&client, &expected, late.0).await;
    // The same holds after a restart from disk.
    let leader = new.wait_for_agreement().await;
    new.kill(leader.node);
    new.start(leader.node);
    let client = new.client_of(leader.node).await;
    wait_until(WAIT_LIMIT, async || match client.revision().await {
        Ok(revision) if revision > late => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await
    .unwrap();
    assert_old_revisions_rejected(&client, &expected, late.0).await;
}

/// Recreates the state that an interrupted restore of `file` leaves behind.
async fn simulate_interrupted_restore(client: &Client, file: &Path) {
    let text = zstd::decode_all(fs::File::open(file).unwrap()).unwrap();
    let last = text.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap();
    let last: Value = serde_json::from_slice(last).unwrap();
    client.raise_revision(Revision(20_000_000_000)).await.unwrap();
    client.put("__restore", last["xxh3"].as_str().unwrap()).await.unwrap();
    client.put("many/00000", "x").await.unwrap();
    client.put("many/00000", "x").await.unwrap();
}

/// Asserts that revisions of the old store are rejected, not mistaken for revisions of the new one.
async fn assert_old_revisions_rejected(client: &Client, before: &[KeyValue], late: u64) {
    let mut watch = client.watch(all()).from_revision(Revision(late + 1)).await.unwrap();
    let error = watch.next().await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Compacted, "{error}");
    let mut watch =
        client.watch(prefix("changed")).from_revision(Revision(late + 1)).resync().await.unwrap();
    let event = watch.next().await.unwrap().unwrap();
    assert_matches!(&event, WatchEvent::State { items, .. } if items.len() == 1);
    let known = before.iter().find(|it| it.key == "changed").unwrap();
    let put = client.put("changed", "4").if_revision(known.mod_revision).await.unwrap();
    assert_matches!(put, Conditional::Refused { .. });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and etcdctl"]
async fn an_incomplete_restore_is_visible_to_etcdctl_and_in_the_metrics() {
    require::program("etcdctl", "etcd-client");
    require::program("curl", "curl");
    let cluster = Cluster::started(programs!(), 1).await;
    let etcdctl = format!("etcdctl --endpoints {}", cluster.endpoint(node(1)));
    let (save, status) =
        (format!("{etcdctl} snapshot save x.db"), format!("{etcdctl} endpoint status"));
    let metrics = "curl -fsS $KVCTL_ENDPOINTS/{readyz,health,metrics}";
    let kv = cluster.client().await;
    kv.put(kv_types::RESTORE_MARKER, "").await.unwrap();
    assert_contains(&shell(&cluster, &format!("! {save}"), 0), "is incomplete");
    assert_contains(&shell(&cluster, &status, 0), "is incomplete");
    assert_contains(&shell(&cluster, metrics, 0), "\nkv_restoring 1");
    kv.delete(kv_types::RESTORE_MARKER).await.unwrap();
    shell(&cluster, &save, 0);
    assert!(!shell(&cluster, &status, 0).contains("is incomplete"));
    assert_contains(&shell(&cluster, metrics, 0), "\nkv_restoring 0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_keeps_the_lease() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let old = kv.put("key", "old").ttl(Duration::from_secs(600)).await.unwrap().revision;
    kv.put("key", "new").keep_lease().await.unwrap();
    let lease = kv.get("key").await.unwrap().unwrap().lease;
    let rollback = format!("kvctl put key --from-revision {old}");
    shell(&cluster, &rollback, 0);
    let found = kv.get("key").await.unwrap().unwrap();
    assert_eq!((&*found.value, found.lease), (&b"old"[..], lease));
    kv.revoke_lease(lease).await.unwrap();
    assert_contains(&shell(&cluster, &rollback, 2), "--permanent");
    shell(&cluster, &format!("{rollback} --permanent"), 0);
}

/// The earlier attempt may still be running. It used to go on, and report success without the keys that had been deleted.
#[tokio::test(flavor = "multi_thread")]
async fn restore_that_starts_over_fences_the_earlier_attempt() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.zst");
    cluster.client().await.put("a", "1").await.unwrap();
    assert_eq!(snapshot(&cluster, &["save", file.to_str().unwrap()]).1, 0);
    crate::backup::wipe(&mut cluster, &[]).await;
    let client = cluster.client().await;
    simulate_interrupted_restore(&client, &file).await;
    let earlier = client.get("__restore").await.unwrap().unwrap();

    assert_eq!(snapshot(&cluster, &["restore", file.to_str().unwrap()]).1, 0);
    // The restore compacts at its last delete.
    let last_delete = client.revision().await.unwrap() - 1;
    let then = client.range(all()).at(last_delete).await.unwrap().items;
    assert_matches!(&*then, [claim] if claim.key == earlier.key && claim.value != earlier.value);
}

//! Full disks, using a small tmpfs where the test is permitted to mount one.

use std::fs;

use kv_client::{ErrorKind, prefix};
use kv_types::StorageState;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    mount::Mount,
    programs,
};
use xxhash_rust::xxh3::xxh3_64;

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn full_disk_refuses_writes_until_space_is_freed() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    let id = node(1);
    let _mount = Mount::new(cluster.directory(id), "64m");
    let ballast = cluster.directory(id).join("ballast");
    fs::write(&ballast, vec![1; 24 << 20]).unwrap();
    cluster.set_extra_arguments(&[
        "--storage-reserve",
        "12MiB",
        "--storage-memtable",
        "1MiB",
        "--storage-log-segment",
        "1MiB",
        "--storage-log-trailing",
        "0",
    ]);
    cluster.start(id);
    cluster.wait_for_agreement().await;
    let file = cluster.root().join("value");
    let mut noise = 1_u64;
    let mut value = Vec::new();
    while value.len() < 1 << 19 {
        noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        value.extend_from_slice(&noise.to_le_bytes());
    }
    fs::write(&file, value).unwrap();
    let put = |cluster: &Cluster, key: &str| {
        let file = file.to_str().unwrap();
        cluster.kvctl(&[id], &["-o", "json", "put", key, "--file", file])
    };
    let mut written = 0;
    let (refused, status) = loop {
        let output = put(&cluster, &format!("key/{written}"));
        if output.status.success() {
            written += 1;
            assert!(written < 1_000, "the disk is not full after {written} writes");
            continue;
        }
        // Flushing the log to tables can free space temporarily.
        let status = cluster.status_of(id).await;
        if status.storage == StorageState::Full {
            break (output, status);
        }
    };
    let stderr = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(4), "{stderr}");
    for part in ["\"kind\":\"no_space\"", "\"effect\":\"none\"", "is full"] {
        assert!(stderr.contains(part), "`{part}` is not in:\n{stderr}");
    }
    assert!(status.alarms.iter().any(|alarm| alarm.contains("the disk is full")), "{status:?}");
    assert!(cluster.kvctl(&[id], &["get", "key/0"]).status.success(), "reads still work");

    fs::remove_file(ballast).unwrap();
    cluster.wait_for_status(id, "has free space", |s| s.storage == StorageState::Ok).await;
    assert!(put(&cluster, "after").status.success(), "writes resume");
    assert_eq!(cluster.stop(id), Some(0), "{}", cluster.log(id));
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn node_starts_on_a_full_disk_after_sending_a_snapshot() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    let id = node(1);
    let _mount = Mount::new(cluster.directory(id), "16m");
    cluster.set_extra_arguments(&["--storage-reserve=4MiB", "--storage-log-segment=1MiB"]);
    cluster.start(id);
    cluster.wait_for_agreement().await;
    cluster.kill(id);
    let checkpoint = cluster.directory(id).join("snapshot/1");
    fs::create_dir_all(&checkpoint).unwrap();
    fs::write(cluster.directory(id).join("ballast"), vec![1; 16 << 20]).unwrap_err();

    cluster.start(id);
    cluster.wait_for_status(id, "is full", |s| s.storage == StorageState::Full).await;
    assert!(!checkpoint.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs permission to mount"]
async fn compaction_recovers_full_follower_disks() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    let small = [node(2), node(3)];
    let _mounts: Vec<_> =
        small.iter().map(|id| Mount::new(cluster.directory(*id), "32m")).collect();
    cluster.set_extra_arguments(&[
        "--storage-reserve=16MiB",
        "--storage-memtable=1MiB",
        "--storage-log-segment=1MiB",
        "--storage-log-trailing=0",
        "--raft-election=1s",
    ]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let moved = cluster.kvctl(&cluster.ids(), &["transfer-leader", "1"]);
    assert!(moved.status.success(), "{moved:?}");
    let value: Vec<u8> =
        (0..1_u64 << 14).flat_map(|at| xxh3_64(&at.to_le_bytes()).to_le_bytes()).collect();
    let (kv, mut written) = (cluster.client().await, 0);
    let refused = loop {
        match kv.put(format!("{}/{written}", written % 4), value.clone()).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");

    let kv = cluster.client().await;
    for part in ["0/", "1/", "3/"] {
        kv.cluster().compact(kv.delete(prefix(part)).await.unwrap().revision).await.unwrap();
    }
    for n in 0..written / 4 {
        let accepted = wait_until(WAIT_LIMIT, async || {
            kv.put(format!("new/{n}"), value.clone()).await.map_err(|error| error.to_string())
        });
        accepted.await.unwrap();
    }
    assert_eq!(kv.get("2/2").await.unwrap().unwrap().value, value);
    cluster.wait_for_equal_states().await;
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn full_follower_reports_committed_changes_of_limits_and_access() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    let full = node(1);
    let _mount = Mount::new(cluster.directory(full), "16m");
    cluster.set_extra_arguments(&["--storage-reserve=4MiB", "--storage-log-segment=1MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let succeed = |cluster: &Cluster, through: &[_], command: &str| {
        let output = cluster.kvctl(through, &Vec::from_iter(command.split(' ')));
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    succeed(&cluster, &[full], "limit set --prefix a/ --keys 1");
    succeed(&cluster, &cluster.ids(), "transfer-leader 2");
    fs::write(cluster.directory(full).join("ballast"), vec![1; 16 << 20]).unwrap_err();
    succeed(&cluster, &[node(2)], "put k v");
    cluster.wait_for_status(full, "is full", |s| s.storage == StorageState::Full).await;
    succeed(&cluster, &[node(2)], "put k w");

    succeed(&cluster, &[full], "limit set --prefix b/ --keys 1");
    succeed(&cluster, &[full], "role add web");
    assert!(succeed(&cluster, &[node(2)], "limit list").contains("b/"));
    succeed(
        &cluster,
        &cluster.ids(),
        &format!("snapshot save {}", cluster.root().join("saved").display()),
    );
}

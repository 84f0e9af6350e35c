//! The history that a cluster holds for its backups, and its removal from the disk.

use std::{fs, path::Path};

use etcd_wire::{
    client::Channel,
    messages::{HeaderResponse, Nothing},
};
use kv_client::{ErrorKind, Revision};
use serde_json::Value;
use tests::{
    cluster::{Cluster, node},
    process::wait_for,
    programs,
};

use crate::{
    backup::{assert_contains, shell},
    continuous_backup::{ONCE, assert_restores, covered, report, restart, spawn, wait_for_log},
    monitoring::fetch,
};

async fn started_with(arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(arguments);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    cluster
}

/// Returns bytes that cannot be compressed, and can therefore be found in a file.
pub(crate) fn noise(seed: u64, bytes: u64) -> Vec<u8> {
    let word = |at: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed);
    (0..bytes / 8).flat_map(|at| word(at).to_le_bytes()).collect()
}

fn slot(cluster: &Cluster) -> Value {
    report(cluster, "admin backup list", 0)["backups"].get(0).cloned().unwrap_or_default()
}

fn wait_for_alarm(cluster: &Cluster, text: &str) {
    wait_for(text, || shell(cluster, "admin doctor || true", 0).contains(text).then_some(()));
}

async fn defragment(cluster: &Cluster) {
    for id in cluster.ids() {
        let etcd = Channel::connect(&cluster.endpoint(id)).await;
        let method = "etcdserverpb.Maintenance/Defragment";
        etcd.unwrap().ask::<HeaderResponse>(method, &Nothing::default()).await.unwrap();
    }
}

/// Returns the names of the files below `directory` that contain `bytes`.
fn files_with(directory: &Path, bytes: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files_with(&path, bytes));
        } else if fs::read(&path).is_ok_and(|it| memchr::memmem::find(&it, bytes).is_some()) {
            found.push(path.display().to_string());
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_reads_history_that_clients_see_as_compacted() {
    let mut cluster = started_with(&[]).await;
    shell(
        &cluster,
        &format!("kvctl put a 1; {ONCE}; kvctl put a 2; kvctl put b 1; kvctl del a"),
        0,
    );
    let (kv, expected) = (cluster.client().await, shell(&cluster, "kvctl log --since 3", 0));
    kv.cluster().compact(kv.put("b", "2").await.unwrap().revision).await.unwrap();
    defragment(&cluster).await;
    restart(&mut cluster).await;

    let kv = cluster.client().await;
    assert_eq!(kv.get("a").at(Revision(3)).await.unwrap_err().kind(), ErrorKind::Compacted);
    let held = slot(&cluster);
    assert_eq!((&held["revision"], &held["holding"]), (&2.into(), &true.into()));
    assert_ne!(held["held_bytes"], 0);
    let metrics = fetch(&cluster.endpoint(node(1)), "/metrics").await.unwrap();
    assert_contains(
        &metrics,
        &format!(r#"kv_backup_gaps_total{{backup={},mode="once"}} 0"#, held["name"]),
    );

    shell(&cluster, ONCE, 0);
    assert_eq!(covered(&cluster), [(2, 6)]);
    assert_eq!(shell(&cluster, "kvctl log --since 3 --until 5 --backup dest", 0), expected);
    // The prefix of an unchanged key is in the snapshot or in a segment, and a typo in neither.
    for (selection, code) in [("2 2 --prefix a", 0), ("6 6 --prefix b", 0), ("2 6 --prefix c", 1)] {
        shell(&cluster, &format!("kvctl diff {selection} --backup dest"), code);
    }
    assert_restores(&cluster, Revision(6));
    assert_eq!(slot(&cluster)["held_bytes"], 0);

    shell(&cluster, "kvctl backup drop dest", 0);
    assert_eq!(slot(&cluster), Value::Null);
    shell(&cluster, "kvctl backup drop dest", 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_hold_is_given_up_after_an_alarm() {
    for limit in ["--history-backup-hold", "--quota-size"] {
        let cluster = started_with(&[limit, "4MiB"]).await;
        shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
        let kv = cluster.client().await;
        let churn = async |seeds: std::ops::Range<u64>| {
            for seed in seeds {
                let written = kv.put("a", noise(seed, 64 << 10)).await.unwrap();
                kv.cluster().compact(written.revision).await.unwrap();
            }
        };
        churn(0..54).await;
        wait_for_alarm(&cluster, "little room left");
        assert_eq!(slot(&cluster)["holding"], true);
        churn(54..if limit == "--quota-size" { 60 } else { 66 }).await;
        wait_for_alarm(&cluster, "was given up");
        churn(100..130).await;
        assert_eq!(slot(&cluster)["holding"], false);
        // The cache of events may still have the changes, but their times and users are gone.
        assert_contains(&shell(&cluster, ONCE, 0), "the backup has a gap");
        assert_eq!(covered(&cluster).len(), 2);
        assert_contains(
            &shell(&cluster, "kvctl log a --backup dest 2>&1 > /dev/null", 0),
            "after a gap",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_changes_from_the_cache_are_not_saved_without_their_times() {
    let cluster = started_with(&[]).await;
    let script = format!(
        "kvctl put a 1; {ONCE}; kvctl put a 2; {ONCE}; kvctl backup drop dest
        kvctl put a 3; kvctl put a 4; kvctl compact --yes $(kvctl put a 5); {ONCE}"
    );
    assert_contains(&shell(&cluster, &script, 0), "the backup has a gap");
    assert_eq!(covered(&cluster), [(2, 3), (6, 6)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_has_never_succeeded_is_a_problem() {
    let cluster = started_with(&[]).await;
    shell(&cluster, "touch file; kvctl backup run file/dest --once", 7);
    assert_eq!(slot(&cluster)["until"], Value::Null);
    assert_contains(&shell(&cluster, "kvctl doctor", 6), "file/dest fails");
    let metrics = fetch(&cluster.endpoint(node(1)), "/metrics").await.unwrap();
    assert!(metrics.lines().any(|it| it.starts_with("kv_backup_failing{") && it.ends_with(" 1")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_keeps_trying_reports_even_a_wrong_key() {
    let cluster = started_with(&[]).await;
    let mut runner = spawn(&cluster, "", "dest --keep-trying --encrypt-to nobody");
    wait_for_log(&mut runner, "starting over");
    assert_contains(&shell(&cluster, "kvctl doctor", 6), "not an age recipient");
    assert_eq!(runner.ended(), None);
    runner.terminate();
    assert_eq!(runner.wait().code(), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_value_leaves_every_file_once_no_backup_holds_it() {
    let mut cluster = Cluster::started_calm(programs!(), 3).await;
    let kv = cluster.client().await;
    shell(&cluster, ONCE, 0);
    // One is stored in a table, and the other in a blob file.
    let secrets = [noise(1, 64), noise(2, 8 << 10)];
    for secret in &secrets {
        kv.put("secret", secret.clone()).await.unwrap();
    }
    kv.delete("secret").await.unwrap();
    kv.cluster().compact(kv.put("later", "1").await.unwrap().revision).await.unwrap();
    let copies = |cluster: &Cluster, secret: &[u8]| {
        Vec::from_iter(
            cluster
                .ids()
                .into_iter()
                .flat_map(|id| files_with(cluster.directory(id), &secret[8..56])),
        )
    };
    assert_contains(&shell(&cluster, "kvctl defrag", 6), "holds it");
    assert!(secrets.iter().all(|secret| copies(&cluster, secret).len() >= 3));

    shell(&cluster, ONCE, 0);
    cluster.wait_for_equal_states().await;
    cluster.kill(node(3));
    assert_contains(&shell(&cluster, "kvctl defrag", 6), "error: node 3");
    cluster.start(node(3));
    cluster.wait_for_equal_states().await;
    // A node only waits a few seconds for the others.
    wait_for("the erasure", || {
        cluster.kvctl(&cluster.ids(), &["defrag"]).status.success().then_some(())
    });
    assert_eq!(Vec::from_iter(secrets.iter().flat_map(|secret| copies(&cluster, secret))), [""; 0]);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_for_equal_states().await;
    assert_eq!(shell(&cluster, "kvctl range", 0), "later\t1\n");
}

//! Backups of clusters that are rolled back, recovered or restored, and whose clocks jump.

use std::{fs, path::Path};

use kv_test_client::require;
use kv_types::Revision;
use tests::{
    cluster::{Cluster, node},
    programs,
};

use crate::{
    backup::{assert_contains, shell, wipe},
    backup_holds::noise,
    continuous_backup::{ONCE, covered, files, report, restart, start},
};

/// Lua clients round revisions from this one on.
const LUA_LIMIT: u64 = 100_000_000_000_000;

async fn revision(cluster: &Cluster) -> Revision {
    cluster.client().await.revision().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_rolled_back_between_rounds_is_noticed() {
    // It reaches the revision of the backup, or passes it.
    for writes in [1, 2] {
        let mut cluster = Cluster::started(programs!(), 1).await;
        let data = cluster.directory(node(1)).display().to_string();
        shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
        cluster.stop(node(1));
        shell(&cluster, &format!("cp -a {data} image"), 0);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        shell(&cluster, "kvctl put lost 1", 0);
        let runner = start(&cluster, "", "dest --interval 1h --timeout 60s");

        cluster.kill(node(1));
        shell(&cluster, &format!("rm -r {data}; mv image {data}"), 0);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        shell(&cluster, &format!("for n in $(seq {writes}); do kvctl put new $n; done"), 0);
        runner.terminate();
        assert_eq!(runner.wait().code(), Some(4));
        assert_eq!(covered(&cluster), [(2, 3)]);
    }
}

/// Recovers a cluster whose backup lacks the revisions 3 and 4, and continues the backup.
async fn recover_ahead_of_the_backup() -> Cluster {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.start_all();
    cluster.wait_for_agreement().await;
    shell(&cluster, &format!("kvctl put a 1; {ONCE}; kvctl put a precious; kvctl del a"), 0);
    cluster.stop(node(1));
    let (server, data) = (cluster.programs().node.display(), cluster.directory(node(1)).display());
    let recover = format!("{server} recover --data-dir {data} --into $PWD/recovered 2> /dev/null");
    let command = shell(&cluster, &recover, 0);
    cluster.forget(node(1));
    cluster.join(&Vec::from_iter(command.split_whitespace().map(str::to_owned)));
    cluster.wait_for_agreement().await;
    assert!((1 << 40..LUA_LIMIT).contains(&revision(&cluster).await.0));
    let id = report(&cluster, "kvctl backup list", 0)["incarnation"]["id"].take();
    shell(
        &cluster,
        &format!(
            "kvctl compact --yes $(kvctl put b 1); kvctl backup run dest --once --incarnation {id}"
        ),
        0,
    );
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_keeps_the_history_that_a_backup_holds() {
    let cluster = recover_ahead_of_the_backup().await;
    assert_eq!(shell(&cluster, "kvctl get a --backup dest --at 3", 0), "precious\n");
    shell(&cluster, "kvctl backup verify dest", 0);
    let slot = &report(&cluster, "kvctl backup list", 0)["backups"][0];
    assert_eq!((&slot["gaps"], &slot["held_bytes"]), (&0.into(), &0.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_revisions_rise_and_fit_into_14_digits() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
    let mut reached = 0;
    // The margin leads ahead of the clock, and only the destination remembers that.
    for options in ["", "--margin 90000000000000", ""] {
        wipe(&mut cluster, &[]).await;
        shell(&cluster, &format!("kvctl backup restore dest {options}"), 0);
        let before = std::mem::replace(&mut reached, revision(&cluster).await.0);
        assert!((before + 1..LUA_LIMIT).contains(&reached), "{reached} after {before}");
    }
    let id = report(&cluster, "kvctl backup list", 0)["incarnation"]["id"].take();
    shell(&cluster, &format!("{ONCE} --incarnation {id}; kvctl backup verify dest"), 0);
    assert_eq!(report(&cluster, "kvctl backup list", 0)["backups"][0]["gaps"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_does_not_shrink_while_its_backup_stands_still() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let held = |cluster: &Cluster| {
        report(cluster, "kvctl backup list", 0)["backups"][0]["held_bytes"].as_u64()
    };
    shell(&cluster, ONCE, 0);
    let kv = cluster.client().await;
    kv.cluster().compact(kv.put("big", noise(1, 500_000)).await.unwrap().revision).await.unwrap();
    let before = held(&cluster);
    assert!(before >= Some(500_000), "{before:?}");
    shell(
        &cluster,
        "for n in 1 2 3; do last=$(kvctl put tick $n); done; kvctl compact --yes $((last - 2))",
        0,
    );
    restart(&mut cluster).await;
    assert_eq!(held(&cluster), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn no_jump_of_the_clocks_expires_a_backup_or_dates_a_restore() {
    require::program("faketime", "faketime");
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(
        &cluster,
        &format!("kvctl put a 1; {ONCE}; kvctl put a 2; {ONCE} --snapshot-every 1ms"),
        0,
    );
    // `faketime` would stay behind as the node's parent.
    let library = shell(&cluster, "faketime -m -f +0 printenv LD_PRELOAD", 0);
    let shifted =
        format!("LD_PRELOAD={} FAKETIME=+30d FAKETIME_DONT_FAKE_MONOTONIC=1", library.trim());
    let mut arguments = Vec::from_iter(shifted.split(' ').map(str::to_owned));
    arguments.push(cluster.programs().node.display().to_string());
    arguments.extend(cluster.arguments(node(1)));
    cluster.stop(node(1));
    cluster.start_as(node(1), Path::new("env"), &arguments);
    cluster.wait_for_agreement().await;
    let shifted = format!("env '{}' $KVCTL backup", shifted.replace(' ', "' '"));
    shell(&cluster, &format!("kvctl put a 3; {shifted} run dest --once; {shifted} prune dest"), 0);
    assert_eq!(files(&cluster, "snapshots").len(), 2, "none has expired, and none was due");

    wipe(&mut cluster, &[]).await;
    assert_contains(&shell(&cluster, &format!("{shifted} restore dest"), 4), "correct the clocks");
    assert!(!fs::exists(cluster.root().join("dest/restores")).unwrap());
}

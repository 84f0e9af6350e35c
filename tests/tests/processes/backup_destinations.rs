//! Destinations that are copied, unmounted, rolled back, full or unreadable.

use kv_types::Revision;
use tests::{cluster::Cluster, programs};

use crate::{
    backup::{assert_contains, shell},
    continuous_backup::{
        ONCE, assert_restores, covered, files, report, start, wait_for_log, wait_for_revision,
    },
};

/// Returns the position of each backup on record.
fn positions(cluster: &Cluster) -> Vec<u64> {
    let list = report(cluster, "kvctl backup list", 0);
    list["backups"].as_array().unwrap().iter().map(|it| it["revision"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_has_its_own_hold_but_another_name_does_not() {
    let cluster = Cluster::started(programs!(), 1).await;
    let elsewhere = "kvctl put a 2; kvctl backup run other --once";
    shell(&cluster, &format!("kvctl put a 1; {ONCE}; ln -s dest other; {elsewhere}"), 0);
    assert_eq!(positions(&cluster), [3]);
    for (copy, expected) in [("cp -a", [3, 4]), ("cp -al", [4, 5])] {
        let script =
            format!("{ONCE}; kvctl backup drop other || true; rm -r other; {copy} dest other");
        shell(&cluster, &format!("{script}; {elsewhere}"), 0);
        assert_eq!(positions(&cluster), expected, "{copy}");
    }
    shell(&cluster, &format!("kvctl compact --yes $(kvctl put a 3); {ONCE}"), 0);
    assert_eq!(covered(&cluster), [(2, 6)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_older_destination_takes_no_hold() {
    let cluster = Cluster::started(programs!(), 1).await;
    let script =
        format!("kvctl put a 1; {ONCE}; cp -a dest older; kvctl put a 2; {ONCE}; mv dest disk");
    shell(&cluster, &format!("{script}; kvctl put a 3"), 0);
    assert_contains(&shell(&cluster, ONCE, 4), "dest is empty, but the backup of that name");
    assert_contains(
        &shell(&cluster, &format!("rmdir dest; mv older dest; {ONCE}"), 4),
        "ends at revision 2",
    );
    assert_eq!(positions(&cluster), [3]);

    shell(&cluster, "rm -r dest; mv disk dest", 0);
    let mut runner = start(&cluster, "", "dest --interval 20ms");
    runner.freeze();
    shell(
        &cluster,
        "mv dest disk; mkdir dest; kvctl put a 4; kvctl compact --yes $(kvctl put a 5)",
        0,
    );
    runner.thaw();
    wait_for_log(&mut runner, "but the backup of that name");
    runner.freeze();
    shell(&cluster, "rm -r dest; mv disk dest", 0);
    runner.thaw();
    wait_for_revision(&cluster, Revision(6));
    runner.kill();
    assert_eq!(covered(&cluster), [(2, 6)]);

    shell(&cluster, &format!("rm -r dest; kvctl backup drop dest; {ONCE}"), 0);
    assert_eq!(covered(&cluster), [(6, 6)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_keeps_the_period_and_a_running_writer_accepts_it() {
    let cluster = Cluster::started(programs!(), 1).await;
    let script = format!("for n in 1 2 3; do kvctl put a $n; {ONCE} --snapshot-every 1ms; done");
    shell(&cluster, &format!("{script}; kvctl put a 4; {ONCE}"), 0);
    assert_contains(&shell(&cluster, "kvctl backup prune dest", 0), "nothing has expired");
    let runner = start(&cluster, "", "dest --interval 1h");
    assert_contains(
        &shell(&cluster, "kvctl backup prune dest --retain 1ms", 0),
        "deleted 2 snapshots",
    );
    shell(&cluster, "kvctl put a 5", 0);
    runner.terminate();
    assert_eq!(runner.wait().code(), Some(0));
    assert_eq!(covered(&cluster), [(4, 6)]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_standby_on_another_machine_notices_the_missing_mount() {
    let cluster = Cluster::started(programs!(), 1).await;
    let on =
        |host| format!(r#"PATH="$PATH" unshare --uts sh -c 'hostname {host}; exec "$0" "$@"'"#);
    let mut standby = start(&cluster, &on("one"), "dest");
    wait_for_log(&mut standby, "saved a snapshot");
    let writer = start(&cluster, &on("two"), "dest --interval 1h");
    shell(&cluster, "kvctl put a 1", 0);
    wait_for_log(&mut standby, "standing by");
    standby.freeze();
    writer.terminate();
    assert_eq!(writer.wait().code(), Some(0));
    shell(&cluster, "mv dest disk; mkdir dest", 0);
    standby.thaw();
    wait_for_log(&mut standby, "dest is empty, but");
    drop(standby);
    assert_eq!(shell(&cluster, "ls dest", 0), "");
    wait_for_log(&mut start(&cluster, &on("three"), "dest"), "if it should be two:/");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_full_destination_expires_its_files() {
    let cluster = Cluster::started(programs!(), 1).await;
    let script = format!(
        r#"export -f kvctl admin; mkdir dest; unshare --mount bash -ec '
        mount -t tmpfs -o size=1m none dest
        fill() {{
            rm -f dest/filler
            for n in 1 2; do head -c 100000 /dev/urandom | kvctl put a -; {ONCE} --retain 1d --snapshot-every 1ms; done
            kvctl put a 0; {ONCE}; cat /dev/zero > dest/filler || true; kvctl put a 1
            if {ONCE}; then exit 1; fi
        }}
        fill; {ONCE} --retain 1ms
        fill; kvctl backup prune dest --retain 1ms; {ONCE}; kvctl backup verify dest'"#
    );
    assert_contains(&shell(&cluster, &script, 0), "valid: 1 snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_or_oversized_file_is_named() {
    let cluster = Cluster::started(programs!(), 1).await;
    shell(
        &cluster,
        &format!("kvctl put a 1; {ONCE}; kvctl put a 2; {ONCE} --snapshot-every 1ms"),
        0,
    );
    let newest = files(&cluster, "snapshots").pop().unwrap();
    std::fs::remove_file(&newest).unwrap();
    // Even root can neither open nor stat this, as with a damaged inode.
    std::os::unix::fs::symlink(&newest, &newest).unwrap();
    assert_contains(&assert_restores(&cluster, Revision(3)), "looking for an older snapshot");
    std::fs::remove_file(&newest).unwrap();

    let huge = "truncate -s 3G dest/changes/*2.zst; kvctl backup verify dest";
    assert_contains(&shell(&cluster, huge, 6), "the limit is 1GiB");
    let header =
        "{ echo age-encryption.org/v1; yes -- '-> a' | head -c 100000 || true; } > header.age";
    assert_contains(
        &shell(&cluster, &format!("{header}; kvctl snapshot verify header.age"), 6),
        "header exceeds",
    );
    let armored =
        "echo -----BEGIN AGE ENCRYPTED FILE----- > armored.age; kvctl snapshot verify armored.age";
    assert_contains(&shell(&cluster, armored, 2), "age --decrypt");
}

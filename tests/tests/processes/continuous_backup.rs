//! `kvctl backup` with a directory: the whole disaster, and each way in which a backup can be incomplete.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use kv_client::{Client, ErrorKind, all, prefix, transaction::put};
use kv_types::{AccessChange, RESTORE_MARKER, Revision};
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node},
    process::{Process, wait_for},
    programs,
    releases::V0_7_0,
};
use tokio::sync::oneshot;

use crate::{
    backup::{LIST_ACCESS, PUT_PADDING, assert_contains, assert_protected, protected, shell, wipe},
    secured::Secured,
};

pub(crate) const ONCE: &str = "admin backup run dest --once";

/// Like [`spawn`], but waits until the process has written.
pub(crate) fn start(cluster: &Cluster, variables: &str, arguments: &str) -> Process {
    let mut runner = spawn(cluster, variables, arguments);
    wait_for_log(&mut runner, "backing up to");
    runner
}

/// Starts `backup run` with `arguments` and nothing but `variables`.
pub(crate) fn spawn(cluster: &Cluster, variables: &str, arguments: &str) -> Process {
    let (root, kvctl) = (cluster.root().display(), cluster.programs().kvctl.display());
    let endpoints = cluster.endpoints(&cluster.ids());
    let script = format!(
        "cd '{root}' && exec env -i {variables} '{kvctl}' --endpoints {endpoints} backup run {arguments}"
    );
    let log = tempfile::NamedTempFile::new_in(cluster.root()).unwrap().keep().unwrap().1;
    Process::start(Path::new("sh"), &["-c".to_owned(), script], &log, Stdio::null())
}

pub(crate) fn wait_for_log(runner: &mut Process, text: &str) {
    wait_for(text, || {
        let (ended, log) = (runner.ended(), runner.log());
        assert!(log.contains(text) || ended.is_none(), "{log}");
        log.contains(text).then_some(())
    });
}

/// Returns the JSON output of a command that must end with `code`.
pub(crate) fn report(cluster: &Cluster, command: &str, code: i32) -> Value {
    let output = shell(cluster, &format!("{command} -o json"), code);
    serde_json::from_str(output.lines().next().unwrap()).unwrap()
}

/// Returns the first and the last revision of each covered period.
pub(crate) fn periods(report: &Value) -> Vec<(u64, u64)> {
    let bounds = |it: &Value| Some((it["first_revision"].as_u64()?, it["last_revision"].as_u64()?));
    report["covered"].as_array().unwrap().iter().map(|it| bounds(it).unwrap()).collect()
}

pub(crate) fn covered(cluster: &Cluster) -> Vec<(u64, u64)> {
    periods(&report(cluster, "kvctl backup verify dest --allow-gaps", 0))
}

pub(crate) fn wait_for_revision(cluster: &Cluster, revision: Revision) {
    // It is not valid while it awaits a snapshot.
    let verify = "verify() { kvctl backup verify dest \"$@\" || true; }; verify";
    wait_for("the backup to catch up", || {
        (periods(&report(cluster, verify, 0)).last()?.1 >= revision.0).then_some(())
    });
}

/// Returns the files in a folder of the backup, in order.
pub(crate) fn files(cluster: &Cluster, folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.root().join("dest").join(folder)).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// Returns the lines of a snapshot file that have `field`.
fn lines_with(cluster: &Cluster, file: &str, field: &str) -> Vec<Value> {
    let plain = zstd::decode_all(&*fs::read(cluster.root().join(file)).unwrap()).unwrap();
    let lines = serde_json::Deserializer::from_slice(&plain).into_iter::<Value>();
    lines.map(Result::unwrap).filter(|line| line.get(field).is_some()).collect()
}

/// Checks that the backup has the same keys at `revision` as the cluster, with the same metadata.
#[track_caller]
pub(crate) fn assert_restores(cluster: &Cluster, revision: Revision) -> String {
    let said = shell(
        cluster,
        &format!("kvctl --yes backup restore dest --to {revision} --save at.zst"),
        0,
    );
    let expected = shell(cluster, &format!("admin range --revision {revision} -o json"), 0);
    let expected: Vec<Value> =
        expected.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    assert_eq!(lines_with(cluster, "at.zst", "key"), expected, "revision {revision}");
    said
}

/// Restarts the only node. That empties its cache of events, which outlasts a compaction.
pub(crate) async fn restart(cluster: &mut Cluster) {
    cluster.stop(node(1));
    cluster.start_all();
    cluster.wait_for_agreement().await;
}

/// Formats a time for `--to`.
fn rfc_3339(cluster: &Cluster, time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap();
    let date = format!("date -u -d @{} +%FT%T", since.as_secs());
    format!("{}.{:03}Z", shell(cluster, &date, 0).trim(), since.subsec_millis())
}

/// Puts, overwrites and deletes keys, alone and in transactions, until `stop` completes.
async fn write_until(kv: Client, mut stop: oneshot::Receiver<()>) {
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    for n in 0_u32.. {
        pace.tick().await;
        let key = format!("app/{}", n % 50);
        match n % 7 {
            0 => drop(kv.delete(key).await.unwrap()),
            1 => {
                let puts = [put(key, n.to_le_bytes().to_vec()), put("count", n.to_string())];
                kv.txn().then(puts).commit().await.unwrap();
            }
            _ => drop(kv.put(key, n.to_string()).await.unwrap()),
        }
        if stop.try_recv().is_ok() {
            return;
        }
    }
}

async fn wait_for_writes(kv: &Client, count: u64) -> u64 {
    let revision = kv.revision().await.unwrap() + count;
    let mut changes = kv.watch(all()).from_revision(revision).await.unwrap();
    while futures::StreamExt::next(&mut changes).await.unwrap().unwrap().revision() < revision {}
    revision.0
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restores_the_second_before_a_mistake_after_losing_everything() {
    let mut secured = Secured::start(3).await;
    secured.root.change_access(AccessChange::RequireTls(true)).await;
    let connector = secured.connector_of("alice");
    let cluster = &mut secured.cluster;
    let kv = Client::builder().endpoints([cluster.endpoints(&cluster.ids())]).connector(connector);
    let kv = kv.timeout(WAIT_LIMIT).connect().await.unwrap();
    let as_alice = "--tls-ca certs/ca.pem --user alice --password-file secret";
    fs::write(cluster.root().join("secret"), "alice").unwrap();
    let run = format!("dest --interval 100ms {as_alice}");
    kv.put("config/before", "the backup").await.unwrap();
    let (stop, stopped) = oneshot::channel();
    let writer = tokio::spawn(write_until(kv.clone(), stopped));

    let mut runner = start(cluster, "", &run);
    wait_for_log(&mut runner, "saved a snapshot");
    wait_for_writes(&kv, 20).await;
    runner.kill();
    kv.put("config/while", "the backup is down").await.unwrap();
    secured.root.add_user("late").await;
    let cluster = &mut secured.cluster;
    let runner = start(cluster, "", &run);
    let status = format!("kvctl {as_alice} status -o json 2> /dev/null || true");
    let leader = wait_for("a leader", || {
        serde_json::from_str::<Value>(&shell(cluster, &status, 0)).ok()?["leader"].as_u64()
    });
    cluster.kill(node(leader));
    wait_for_writes(&kv, 1).await;
    cluster.start_all();
    let elected = SystemTime::now();
    while elected.elapsed().unwrap() < Duration::from_millis(1_200) {
        wait_for_writes(&kv, 10).await;
    }

    let before = SystemTime::now() - Duration::from_secs(1);
    let mistake = kv.delete(prefix("config/")).await.unwrap().revision;
    wait_for_revision(cluster, Revision(wait_for_writes(&kv, 10).await));
    stop.send(()).unwrap();
    writer.await.unwrap();
    let (revision, last) = (kv.revision_at(before).await.unwrap(), kv.revision().await.unwrap());
    assert!(revision < mistake - 1, "there were writes during that second");
    let export = format!("kvctl {as_alice} export");
    let expected = shell(cluster, &format!("{export} --revision {revision}"), 0);
    assert_contains(&expected, "config/while");
    let users = format!("kvctl {as_alice} user list; kvctl {as_alice} role list");
    let expected_users = shell(cluster, &users, 0);
    assert_contains(&expected_users, "late");
    for id in cluster.ids() {
        cluster.kill(id);
        fs::remove_dir_all(cluster.directory(id)).unwrap();
    }
    runner.kill();
    assert_eq!(covered(cluster).len(), 1, "there is no gap");

    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (endpoints, to) = (cluster.endpoints(&cluster.ids()), rfc_3339(cluster, before));
    let restore = format!(
        "export KVCTL_ENDPOINTS={endpoints} KVCTL_TLS_CA=certs/ca.pem
        kvctl backup restore dest --to {to}"
    );
    assert_contains(&shell(cluster, &restore, 0), &format!("rebuilt revision {revision},"));
    assert_eq!(shell(cluster, &export, 0), expected);
    assert_eq!(shell(cluster, &users, 0), expected_users);
    shell(cluster, "kvctl --tls-ca certs/ca.pem get count", 4);
    assert!(kv.revision().await.unwrap() > last, "revisions do not go back");
}

/// Returns a cluster whose backup has snapshots at revisions 2 and 6, and a segment for each of 2, 4, 6 and 8.
async fn with_four_segments() -> Cluster {
    let cluster = Cluster::started(programs!(), 1).await;
    let script = format!(
        "umask 0; kvctl put a 1; {ONCE}
        kvctl put b 1; kvctl put a 2; {ONCE}
        kvctl del a; kvctl put c 1; {ONCE} --snapshot-every 1ms
        kvctl put a 3; kvctl del --prefix b --yes; {ONCE}"
    );
    shell(&cluster, &script, 0);
    assert_eq!(covered(&cluster), [(2, 8)]);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn every_covered_revision_is_restored_and_no_other() {
    let cluster = with_four_segments().await;
    for revision in 2..=8 {
        assert_restores(&cluster, Revision(revision));
    }
    for (to, reason) in [
        ("1", "it starts at revision 2"),
        ("9", "it ends at revision 8"),
        ("2h", "it starts at revision 2"),
        (&rfc_3339(&cluster, SystemTime::now()), "it ends at revision 8"),
    ] {
        assert_contains(
            &shell(&cluster, &format!("kvctl backup restore dest --to {to}"), 4),
            reason,
        );
    }
    assert_contains(&shell(&cluster, "kvctl backup restore dest", 4), "the cluster is not empty");
    shell(&cluster, "kvctl backup restore dest --to 7 --prefix b", 0);
    assert_eq!(shell(&cluster, "kvctl range", 0), "a\t3\nb\t1\nc\t1\n");

    for file in files(&cluster, "").iter().chain(&files(&cluster, "changes")) {
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o077, 0, "{file:?}");
    }
    assert_contains(&shell(&cluster, "kvctl backup verify nowhere", 7), "nowhere");
    assert_contains(&shell(&cluster, "mkdir new; kvctl backup verify new", 4), "holds no backup");
    assert_contains(&shell(&cluster, "kvctl backup run gs://bucket", 2), "gs:// is not supported");
    let keys = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b";
    for (endpoint, bucket) in [("", "id:hunter2/x@bucket"), ("id:hunter2@", "bucket")] {
        let endpoint = format!("AWS_ENDPOINT_URL=http://{endpoint}{}", cluster.endpoint(node(1)));
        let said =
            shell(&cluster, &format!("{keys} {endpoint} kvctl backup verify s3://{bucket}"), 2);
        assert!(!said.contains("hunter2"), "{said}");
    }

    // The clock of the backup process does not decide which changes precede a time.
    let stamps = cluster.client().await.stamps_of([Revision(8)]).await.unwrap();
    let to = rfc_3339(&cluster, stamps[0].time.unwrap());
    fs::remove_file(&files(&cluster, "snapshots")[1]).unwrap();
    advance_segment_clocks(&cluster, 300_000);
    let said =
        shell(&cluster, &format!("kvctl --yes backup restore dest --to {to} --save at.zst"), 0);
    assert_contains(&said, "rebuilt revision 8,");
}

/// Rewrites the segments as if the clock of the backup process had been ahead.
fn advance_segment_clocks(cluster: &Cluster, by_ms: u64) {
    let mut previous = 0;
    for path in files(cluster, "changes") {
        let file = fs::read(&path).unwrap();
        let plain = String::from_utf8(zstd::decode_all(&*file).unwrap()).unwrap();
        let (header, rest) = plain.split_once('\n').unwrap();
        let mut header: Value = serde_json::from_str(header).unwrap();
        header["previous"] = previous.into();
        for time in ["from_ms", "until_ms", "seen_ms"] {
            header[time] = (header[time].as_u64().unwrap() + by_ms).into();
        }
        let content = zstd::encode_all(format!("{header}\n{rest}").as_bytes(), 0).unwrap();
        previous = xxhash_rust::xxh3::xxh3_64(&content);
        let frame_header = &file[file.len() - 16..][..8];
        fs::write(path, [&content, frame_header, &previous.to_le_bytes()].concat()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn missing_or_damaged_file_is_named_before_anything_is_written() {
    let mut cluster = with_four_segments().await;
    shell(
        &cluster,
        "kvctl put x 1; kvctl backup run other --once; kvctl backup run other --once",
        0,
    );
    let (segments, snapshots) = (files(&cluster, "changes"), files(&cluster, "snapshots"));
    let name = |file: &Path| file.file_name().unwrap().to_str().unwrap().to_owned();
    let damage = |file: &Path, check: &dyn Fn()| {
        let intact = fs::read(file).unwrap();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 0x10;
        for content in [None, Some(flipped), Some(intact[..intact.len() - 1].to_vec())] {
            content.map_or_else(|| fs::remove_file(file), |it| fs::write(file, it)).unwrap();
            assert_contains(&shell(&cluster, "kvctl backup verify dest", 6), &name(file));
            check();
        }
        fs::write(file, intact).unwrap();
    };
    // An older snapshot stands in for a newer one.
    damage(&snapshots[1], &|| {
        assert_contains(&assert_restores(&cluster, Revision(8)), &name(&snapshots[1]))
    });
    damage(&segments[1], &|| drop(assert_restores(&cluster, Revision(8))));

    shell(&cluster, "kvctl del --all --yes", 0);
    let revision = shell(&cluster, "kvctl range --count -o json", 0);
    let index = cluster.root().join("dest/index.zst");
    for (file, to) in
        [(&snapshots[0], "--to 3"), (&segments[1], "--to 5"), (&segments[3], ""), (&index, "")]
    {
        damage(file, &|| {
            let said = shell(&cluster, &format!("kvctl backup restore dest {to}"), 6);
            assert_contains(said.split_once("error:").unwrap().1, &name(file));
        });
    }
    let foreign = "cp -r dest mixed; cp other/changes/*2.zst mixed/changes; kvctl backup restore mixed --to 4";
    assert_contains(&shell(&cluster, foreign, 6), "another backup");
    assert_eq!(shell(&cluster, "kvctl range --count -o json", 0), revision);

    // The next run does not build on a lost segment.
    fs::remove_file(&segments[3]).unwrap();
    assert_contains(
        &shell(&cluster, &format!("kvctl put d 1; {ONCE}"), 0),
        "taking a new snapshot",
    );
    assert_eq!(periods(&report(&cluster, "kvctl backup verify dest", 6)), [(2, 6), (11, 11)]);
    wipe(&mut cluster, &[]).await;
    shell(&cluster, "kvctl backup restore dest", 0);
    assert_eq!(shell(&cluster, "kvctl range", 0), "d\t1\n");

    // Nor on a segment that follows a lost one.
    let run = "kvctl backup run holed --once";
    shell(
        &cluster,
        &format!("for n in 1 2 3; do kvctl put d $n; {run}; done; rm holed/changes/*2.zst"),
        0,
    );
    assert_contains(&shell(&cluster, run, 0), "a recent segment is missing");
    shell(&cluster, "kvctl backup restore holed --save holed.zst", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_keeps_what_the_period_needs() {
    let cluster = with_four_segments().await;
    let retain_ms = || lines_with(&cluster, "dest/index.zst", "format")[0]["retain_ms"].as_u64();
    assert_eq!(retain_ms(), Some(7 * 24 * 3_600_000));
    shell(&cluster, &format!("{ONCE} --retain 30d; {ONCE}; cp -r dest before"), 0);
    assert_eq!(retain_ms(), Some(30 * 24 * 3_600_000));
    let without_index = shell(&cluster, &format!("rm dest/index.zst; {ONCE}"), 0);
    assert_contains(&without_index, "nothing is deleted");
    assert_eq!(retain_ms(), None);

    let newest = &files(&cluster, "snapshots")[1];
    let intact = fs::read(newest).unwrap();
    fs::write(newest, &intact[..intact.len() - 1]).unwrap();
    let said = shell(&cluster, &format!("{ONCE} --retain 1ms"), 0);
    assert_contains(&said, "the one before it is kept");
    fs::write(newest, intact).unwrap();
    assert_eq!(covered(&cluster), [(2, 8)]);

    let abandoned =
        "touch -d '2 hours ago' 'dest/snapshots/1-1-1.zst#1'; touch dest/changes/notes.txt";
    shell(&cluster, &format!("{abandoned}; {ONCE}; rm dest/changes/notes.txt"), 0);
    assert_eq!(covered(&cluster), [(6, 8)]);
    let counts = || (files(&cluster, "snapshots").len(), files(&cluster, "changes").len());
    assert_eq!(counts(), (1, 7));
    assert_restores(&cluster, Revision(7));

    // After a crash, any of the expired files may still exist.
    shell(
        &cluster,
        "cp before/snapshots/* dest/snapshots; cp before/changes/*1.zst dest/changes",
        0,
    );
    assert_eq!(covered(&cluster), [(6, 8)]);
    shell(&cluster, &format!("{ONCE} --retain 1ms"), 0);
    assert_eq!(counts(), (1, 8));
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_without_a_hold_leaves_a_reported_gap() {
    let mut cluster = with_four_segments().await;
    shell(&cluster, "kvctl backup drop dest; kvctl put d 1; kvctl put d 2", 0);
    let in_the_gap = rfc_3339(&cluster, SystemTime::now());
    shell(&cluster, "kvctl put d 3; kvctl compact --yes 11", 0);
    restart(&mut cluster).await;
    let script = format!("{ONCE}; kvctl put d 4; {ONCE}");
    assert_contains(&shell(&cluster, &script, 0), "the changes after revision 8 were compacted");
    assert_eq!(covered(&cluster), [(2, 8), (11, 12)]);
    assert_contains(
        &shell(&cluster, "kvctl backup verify dest", 6),
        "gap between revisions 8 and 11",
    );
    for to in ["10", &in_the_gap] {
        let restore = format!("kvctl backup restore dest --to {to}");
        assert_contains(&shell(&cluster, &restore, 4), "there is a gap after revision 8");
    }
    assert_restores(&cluster, Revision(12));

    // A watch can start at the compaction revision, even if that is a delete.
    shell(&cluster, "kvctl backup drop dest; kvctl del d; kvctl compact --yes 13", 0);
    restart(&mut cluster).await;
    shell(&cluster, ONCE, 0);
    assert_eq!(covered(&cluster), [(2, 8), (11, 13)]);
    assert_restores(&cluster, Revision(13));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn another_history_is_refused_and_a_restored_one_continues_on_request() {
    let mut cluster = with_four_segments().await;
    let mut runner = start(&cluster, "", "dest --interval 50ms");
    // The new cluster has the same id.
    wipe(&mut cluster, &[]).await;
    wait_for_log(&mut runner, "retrying: the cluster is empty");
    runner.freeze();
    assert_contains(&shell(&cluster, ONCE, 4), "the cluster is empty");
    let behind = shell(&cluster, "kvctl put a 0; kvctl backup run dest", 4);
    assert_contains(&behind, "has revision 8, but the cluster is only at revision 2");
    let overtake = format!("for n in $(seq 6); do kvctl put a $n; done; {ONCE}");
    assert_contains(&shell(&cluster, &overtake, 4), "another incarnation");
    assert_eq!(covered(&cluster), [(2, 8)]);

    shell(&cluster, "kvctl del a; kvctl backup restore dest --to 4 --margin 100", 0);
    runner.thaw();
    let id = report(&cluster, "kvctl backup list", 0)["incarnation"]["id"].take();
    let consent = format!("--incarnation {}", id.as_str().unwrap());
    wait_for_log(&mut runner, &consent);
    assert_eq!(runner.wait().code(), Some(4));
    shell(&cluster, &format!("{ONCE} {consent}"), 0);
    let revision = cluster.client().await.revision().await.unwrap();
    assert!(revision > Revision(108), "the margin counts from the newest revision: {revision}");
    assert_eq!(covered(&cluster), [(2, 8), (revision.0, revision.0)]);

    // Only one cluster at a time, since their number is limited.
    let kept = tempfile::tempdir().unwrap();
    shell(&cluster, &format!("cp -r dest {}", kept.path().display()), 0);
    drop(cluster);
    let other = Cluster::started(programs!(), 1).await;
    let run = format!("kvctl backup run {}/dest", kept.path().display());
    assert_contains(&shell(&other, &run, 4), "is a backup of cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_leases_are_restored_as_of_the_point_and_a_restore_can_be_rerun() {
    let mut cluster = protected().await;
    let script = format!(
        "{PUT_PADDING}; {ONCE}; admin put build/lease x --ttl 1h; echo x | admin user add bob; {ONCE}"
    );
    shell(&cluster, &script, 0);
    let users = shell(&cluster, LIST_ACCESS, 0);
    let to = rfc_3339(&cluster, SystemTime::now());
    // Neither change has a revision.
    shell(&cluster, &format!("admin user remove bob; admin user revoke ci builds; {ONCE}"), 0);
    let latest = shell(&cluster, "kvctl backup restore dest --save latest.zst", 0);
    assert_contains(&latest, "includes 5 users");
    assert_eq!(lines_with(&cluster, "latest.zst", "ttl_ms")[0]["ttl_ms"], 3_600_000);
    // The revision predates them, even once it has a later snapshot.
    let revision = covered(&cluster)[0].1;
    let at_revision =
        format!("kvctl --yes backup restore dest --to {revision} --earlier-users --save at.zst");
    for script in [at_revision.clone(), format!("{ONCE} --snapshot-every 1ms; {at_revision}")] {
        assert_contains(&shell(&cluster, &script, 0), "includes 6 users");
    }
    shell(&cluster, "kvctl backup run anonymous", 4);

    let restore = format!("kvctl backup restore dest --to {to} --earlier-users");
    wipe(&mut cluster, &["--limits-transaction", "8KiB"]).await;
    let interrupted = shell(&cluster, &restore, 4);
    assert_contains(&interrupted, "the restore is incomplete");
    assert_contains(&interrupted, "run this again with --to 2");
    shell(&cluster, &format!("admin get {RESTORE_MARKER}"), 0);
    assert_contains(&shell(&cluster, ONCE, 4), "being restored");
    cluster.set_extra_arguments(&[]);
    restart(&mut cluster).await;
    assert_contains(&shell(&cluster, &restore, 0), "starting an interrupted restore again");
    assert_eq!(shell(&cluster, LIST_ACCESS, 0), users);
    let lease =
        "admin del padding; admin lease revoke $(admin export --prefix build/lease | tr -dc 0-9)";
    shell(&cluster, lease, 0);
    assert_protected(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn runner_outlasts_its_destination_and_yields_to_another() {
    let cluster = Cluster::started(programs!(), 1).await;
    let mut first = start(&cluster, "", "dest --interval 20ms");
    wait_for_log(&mut first, "saved a snapshot");
    first.freeze();
    shell(&cluster, "mv dest/changes away; touch dest/changes; kvctl put a 1", 0);
    first.thaw();
    wait_for_log(&mut first, "the backup is stalled");
    first.freeze();
    shell(&cluster, "rm dest/changes; mv away dest/changes", 0);
    first.thaw();
    wait_for_revision(&cluster, Revision(2));

    // Only the signal makes this one write again.
    let second = start(&cluster, "", "dest --interval 1h");
    shell(&cluster, "kvctl put a 2", 0);
    wait_for_log(&mut first, "standing by");
    for runner in [first, second] {
        runner.terminate();
        assert_eq!(runner.wait().code(), Some(0));
    }
    assert_eq!(covered(&cluster), [(1, 3)]);
    assert_restores(&cluster, Revision(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_store_is_covered_without_new_files() {
    let cluster = Cluster::started(programs!(), 1).await;
    let mut runner = start(&cluster, "", "dest --interval 10ms");
    wait_for_log(&mut runner, "saved a snapshot");
    let to = rfc_3339(&cluster, SystemTime::now());
    runner.terminate();
    assert_eq!(runner.wait().code(), Some(0));
    assert_eq!(files(&cluster, "changes").len(), 1);
    shell(&cluster, &format!("kvctl --yes backup restore dest --to {to} --save at.zst"), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn old_segments_are_merged_and_stay_readable() {
    let cluster = Cluster::started(programs!(), 1).await;
    let (kv, runner) = (cluster.client().await, start(&cluster, "", "dest --interval 1ms"));
    let (stop, stopped) = oneshot::channel();
    let writer = tokio::spawn(write_until(kv.clone(), stopped));
    let newest = || lines_with(&cluster, "dest/index.zst", "segment")[0]["segment"].as_u64();
    while newest() < Some(330) {
        wait_for_writes(&kv, 20).await;
    }
    stop.send(()).unwrap();
    writer.await.unwrap();
    let merged = cluster.root().join("dest/changes/000000000001.zst");
    wait_for("the removal of a merged segment", || (!merged.exists()).then_some(()));
    runner.kill();
    shell(&cluster, ONCE, 0);
    let last = kv.revision().await.unwrap();
    assert_eq!(covered(&cluster), [(1, last.0)]);
    for revision in [2, 100, last.0] {
        assert_restores(&cluster, Revision(revision));
    }

    let pack = files(&cluster, "merged").remove(0);
    let content = fs::read(&pack).unwrap();
    fs::write(&pack, &content[..content.len() / 2]).unwrap();
    for command in ["verify dest", "restore dest --save cut.zst"] {
        assert_contains(&shell(&cluster, &format!("kvctl backup {command}"), 6), "merged/");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_of_a_scoped_client_is_native_and_never_becomes_permanent() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    kv.put("shop/open", "yes").await.unwrap();
    let _guard = kv.scoped("shop/").lock("job").acquire().await.unwrap();
    let lock = report(&cluster, "kvctl locks", 0);
    assert_eq!([&lock["lock"], &lock["kind"]], ["shop/__lock/job", "native"]);
    let script = format!(
        "{ONCE}; kvctl export > keys.jsonl; admin locks break shop/__lock/job
        admin backup restore dest --prefix shop/ --permanent; admin import --permanent keys.jsonl"
    );
    shell(&cluster, &script, 0);
    assert_eq!(shell(&cluster, "kvctl range", 0), "shop/open\tyes\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs earlier releases"]
async fn revisions_without_times_from_0_7_0_are_never_restored_too_late() {
    let mut cluster = Cluster::new(V0_7_0.programs(&programs!()), 1).await;
    cluster.set_extra_arguments(&["--first-level", "3"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    shell(&cluster, &format!("{ONCE}; kvctl put a 1; {ONCE}; kvctl put a 2"), 0);
    let to = rfc_3339(&cluster, SystemTime::now());
    shell(&cluster, &format!("kvctl put a 3; {ONCE}"), 0);
    cluster.stop(node(1));
    cluster.set_programs(&programs!());
    cluster.set_extra_arguments(&[]);
    cluster.start_all();
    let said =
        shell(&cluster, &format!("kvctl --yes backup restore dest --to {to} --save at.zst"), 0);
    assert_contains(&said, "have no recorded times");
    assert_contains(&said, "rebuilt revision 2,");
    assert_restores(&cluster, Revision(3));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_that_is_too_large_for_a_watch_leaves_no_gap() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = Client::builder().endpoints([cluster.endpoint(node(1))]).timeout(WAIT_LIMIT);
    let kv = kv.connect().await.unwrap();
    let padding = "x".repeat(4_080);
    for batch in 0..9 {
        let puts = (0..950).map(|n| put(format!("big/{batch}/{n}/{padding}"), "0"));
        kv.txn().then(puts).commit().await.unwrap();
    }
    let before = kv.put("kept", "1").await.unwrap().revision;
    shell(&cluster, ONCE, 0);
    let cache = kv.keyspace::<String, u8>("big/").cache().await.unwrap();
    kv.delete(prefix("big/")).await.unwrap();
    assert_eq!(cache.sync().await.unwrap().len(), 0, "a cache reloads");
    let mut watch = kv.watch(all()).from_revision(before + 1).await.unwrap();
    let refused = futures::StreamExt::next(&mut watch).await.unwrap();
    assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::TooLarge));

    shell(&cluster, &format!("kvctl put later 1; {ONCE}"), 0);
    assert_restores(&cluster, before + 2);
    assert_eq!(files(&cluster, "snapshots").len(), 1);
}

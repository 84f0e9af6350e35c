//! Data directories and backups written by earlier releases, opened by this one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use kv_client::{Client, Credentials, ErrorKind};
use kv_server::testing::TestCluster;
use regex::Regex;
use tempfile::TempDir;
use tests::{cluster::WAIT_LIMIT, process::run, programs};

use crate::fixture::OneNode;

/// The member list that the directories were created with. The addresses need not be reachable.
const CLUSTER: &str = "1=127.0.0.1:4331/127.0.0.1:3331";

fn data(name: &str) -> PathBuf {
    let tests = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    tests.parent().unwrap().join("crates/kv-replica/tests/data").join(name)
}

/// Runs `kvctl`, asserts success, and returns its standard output.
fn kvctl(endpoint: &str, arguments: &[&str]) -> String {
    let output = run(&programs!().kvctl, &[&["--endpoints", endpoint], arguments].concat());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Strips the leases from an export, because release 0.1.0 did not export them.
fn without_leases(export: &str) -> String {
    Regex::new(",\"lease\":[0-9]+").unwrap().replace_all(export, "").into_owned()
}

/// Unpacks an archive into the new `directory`.
fn unpack(packed: &str, directory: &Path) {
    let archive = directory.with_extension("tar");
    let packed = fs::File::open(data(packed)).unwrap();
    fs::write(&archive, zstd::decode_all(packed).unwrap()).unwrap();
    fs::create_dir(directory).unwrap();
    let unpacked = Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(directory).status();
    assert!(unpacked.unwrap().success(), "tar");
}

/// Unpacks a data directory into `scratch`, and starts a node on it.
async fn start_on(packed: &str, scratch: &Path) -> OneNode {
    let directory = scratch.join("node");
    unpack(packed, &directory);
    OneNode::start(&directory, scratch, CLUSTER).await
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_and_snapshot_of_0_1_0_open_completely() {
    let expected = fs::read_to_string(data("0.1.0/export.jsonl")).unwrap();
    let scratch = TempDir::new().unwrap();
    let node = start_on("0.1.0/node.tar.zst", scratch.path()).await;
    let exported = kvctl(&node.endpoint, &["export"]);
    assert!(exported.contains("\"key\":\"leased/kept/1\",\"value\":\"x\",\"lease\":66}"));
    assert_eq!(without_leases(&exported), expected);

    let snapshot = data("0.1.0/snapshot.zst");
    let snapshot = snapshot.to_str().unwrap();
    let fresh = TestCluster::start(1).await.unwrap();
    let endpoint = &fresh.endpoints()[0];
    let verified = kvctl(endpoint, &["snapshot", "verify", snapshot]);
    let keys = expected.lines().count().to_string();
    assert_eq!(verified.split('\t').nth(1), Some(&*keys), "{verified}");
    kvctl(endpoint, &["snapshot", "restore", snapshot]);
    assert_eq!(without_leases(&kvctl(endpoint, &["export"])), expected, "restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_0_3_0_opens_and_is_raised() {
    replay_transcript("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_0_4_0_opens_and_is_raised() {
    replay_transcript("0.4.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_0_5_0_opens_and_is_raised() {
    replay_transcript("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_0_6_0_opens_and_is_raised() {
    replay_transcript("0.6.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_0_7_0_opens_and_is_raised() {
    replay_transcript("0.7.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_that_writes_created_on_0_7_0_end_with_their_last_key() {
    let scratch = TempDir::new().unwrap();
    let _node = start_on("0.7.0/node.tar.zst", scratch.path()).await;
    let socket = format!("unix:{}/node/admin.sock", scratch.path().display());
    let leases_without = |key| {
        kvctl(&socket, &["del", key]);
        kvctl(&socket, &["lease", "list"]).lines().count()
    };
    assert_eq!(leases_without("leased/tables"), 9, "this lease was granted");
    assert_eq!(leases_without("expiring/tables/shared-1"), 9);
    assert_eq!(leases_without("expiring/tables/shared-2"), 8);
    assert_eq!(leases_without("expiring/log/put"), 7);
}

/// Repeats the commands that a release ran on its data directory, and logs in as one of its users.
async fn replay_transcript(release: &str) {
    let transcript = fs::read_to_string(data(release).join("transcript.txt")).unwrap();
    let scratch = TempDir::new().unwrap();
    let node = start_on(&format!("{release}/node.tar.zst"), scratch.path()).await;
    let socket = format!("unix:{}/node/admin.sock", scratch.path().display());
    let mut replayed = String::new();
    for command in transcript.lines().filter_map(|line| line.strip_prefix("$ kvctl ")) {
        let output = kvctl(&socket, &command.split(' ').collect::<Vec<_>>());
        replayed.extend(["$ kvctl ", command, "\n", &output]);
    }
    assert_eq!(replayed, transcript);
    assert!(kvctl(&socket, &["upgrade"]).starts_with("level 7\t"));

    let ci = Client::builder().endpoints([&node.endpoint]).timeout(WAIT_LIMIT);
    let ci = ci.credentials(Credentials::password("ci", "ci-password")).connect().await.unwrap();
    ci.put("build/new", "1").await.unwrap();
    assert_eq!(ci.get("config/mode").await.unwrap_err().kind(), ErrorKind::Denied);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_0_3_0_restores_keys_and_leases() {
    let snapshot = data("0.3.0/snapshot.zst");
    let (_fresh, kv) = restore("0.3.0", &["snapshot", "restore", snapshot.to_str().unwrap()]).await;
    assert_eq!(kv.leases().await.unwrap().len(), 3);
}

/// Restores a backup of a release into a new cluster, and compares the keys with that release's export.
async fn restore(release: &str, command: &[&str]) -> (TestCluster, Client) {
    let fresh = TestCluster::start(1).await.unwrap();
    let endpoint = &fresh.endpoints()[0];
    kvctl(endpoint, command);
    let restored = kvctl(endpoint, &["export"]);
    let expected = fs::read_to_string(data(release).join("export.jsonl")).unwrap();
    // Restored leases may get new ids.
    let lease = Regex::new("\"lease\":[0-9]+").unwrap();
    assert_eq!(lease.replace_all(&restored, "leased"), lease.replace_all(&expected, "leased"));
    let kv = Client::connect([endpoint]).await.unwrap();
    (fresh, kv)
}

/// The backups that have users: the release, the command that reads one, and its file.
const BACKUPS: [(&str, &str, &str); 8] = [
    ("0.4.0", "snapshot", "snapshot.zst"),
    ("0.4.0", "backup", "backup"),
    ("0.5.0", "snapshot", "snapshot.zst"),
    ("0.5.0", "backup", "backup"),
    ("0.6.0", "snapshot", "snapshot.zst"),
    ("0.6.0", "backup", "backup"),
    ("0.7.0", "snapshot", "snapshot.zst"),
    ("0.7.0", "backup", "backup"),
];

/// Copies a backup, since a restore leaves a record in it.
fn copy_of(release: &str, name: &str, scratch: &TempDir) -> String {
    let copy = scratch.path().join(format!("{release}-{name}"));
    let copied = Command::new("cp").arg("-r").arg(data(release).join(name)).arg(&copy).status();
    assert!(copied.unwrap().success());
    copy.display().to_string()
}

/// These backups stopped when they were checked in.
const ANY_AGE: [&str; 2] = ["--max-age", "1000000h"];

#[tokio::test(flavor = "multi_thread")]
async fn backups_from_0_4_0_on_restore_keys_and_leases() {
    let scratch = TempDir::new().unwrap();
    for (release, kind, name) in BACKUPS {
        let path = copy_of(release, name, &scratch);
        let (fresh, kv) = restore(release, &[kind, "restore", &path, "--skip-users"]).await;
        let leases = if release == "0.7.0" { 9 } else { 4 };
        assert_eq!(kv.leases().await.unwrap().len(), leases, "{path}");
        let age: &[_] = if kind == "backup" { &ANY_AGE } else { &[] };
        kvctl(&fresh.endpoints()[0], &[&[kind, "verify", &path], age].concat());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_from_0_4_0_on_restore_users() {
    let scratch = TempDir::new().unwrap();
    for (release, kind, name) in BACKUPS {
        let fresh = TestCluster::start(1).await.unwrap();
        let (endpoint, path) = (&fresh.endpoints()[0], copy_of(release, name, &scratch));
        kvctl(endpoint, &[kind, "restore", &path]);
        let ci = Client::builder().endpoints([endpoint]).timeout(WAIT_LIMIT);
        let ci =
            ci.credentials(Credentials::password("ci", "ci-password")).connect().await.unwrap();
        assert_eq!(ci.get("build/log").await.unwrap().unwrap().value, "1", "{path:?}");
        assert_eq!(ci.get("config/mode").await.unwrap_err().kind(), ErrorKind::Denied, "{path:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_from_0_6_0_on_restore_limits() {
    let scratch = TempDir::new().unwrap();
    for (release, kind, name) in BACKUPS.into_iter().filter(|it| it.0 >= "0.6.0") {
        let path = copy_of(release, name, &scratch);
        let (_fresh, kv) = restore(release, &[kind, "restore", &path, "--skip-users"]).await;
        let refused = kv.put("limited/more", "1").await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::LimitExceeded, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_and_merged_backups_restore() {
    let scratch = TempDir::new().unwrap();
    for release in ["0.5.0", "0.6.0", "0.7.0"] {
        let (backup, key) = (scratch.path().join(release), data(release).join("backup.key"));
        unpack(&format!("{release}/encrypted.tar.zst"), &backup);
        let [backup, key] = [&backup, &key].map(|path| path.to_str().unwrap());
        let (fresh, _kv) =
            restore(release, &["backup", "restore", backup, "--identity", key, "--skip-users"])
                .await;
        kvctl(
            &fresh.endpoints()[0],
            &[&["backup", "verify", backup, "--identity", key][..], &ANY_AGE].concat(),
        );
    }
}

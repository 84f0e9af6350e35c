//! Writes by other clients between the preview of `apply` and its transaction.

use std::{fs, io::Write as _, process::Stdio};

use kv_client::{prefix, transaction as txn};
use kv_server::testing::TestCluster;
use tests::programs;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use crate::terminal::terminal;

/// For each case, applies a file with `padding` further keys, and makes a write during the prompt. Expects the exit code.
async fn check(padding: usize, cases: Vec<(txn::Operation, Option<&str>, i32)>) {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let (kv, file) = (cluster.client(), tempfile::NamedTempFile::with_suffix(".env").unwrap());
    let padding: String = (0..padding).map(|n| format!("k{n}=1\n")).collect();
    fs::write(&file, format!("same=1\nchanged=2\nnew=2\n{padding}")).unwrap();
    for (meanwhile, option, code) in cases {
        let case = format!("{meanwhile:?} {option:?}");
        kv.txn().then([txn::delete_range(prefix("app/"))]).commit().await.unwrap();
        let before = ["app/same", "app/changed", "app/extra"].map(|key| txn::put(key, "1"));
        kv.txn().then(before).commit().await.unwrap();

        let (mut user, program) = terminal();
        let mut apply = Command::new(programs!().kvctl)
            .args(["apply", "--prefix", "app/", "--timeout", "60s"])
            .arg(file.path())
            .args(option)
            .env("KVCTL_ENDPOINTS", &cluster.endpoints()[0])
            .stdin(program)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut prompt, mut stderr) = (Vec::new(), BufReader::new(apply.stderr.take().unwrap()));
        stderr.read_until(b']', &mut prompt).await.unwrap();
        assert!(prompt.ends_with(b"[y/N]"), "{}", prompt.escape_ascii());
        let theirs = kv.txn().then([meanwhile]).commit().await.unwrap().revision;
        user.write_all(b"y\n").unwrap();
        assert_eq!(apply.wait().await.unwrap().code(), Some(code), "{case}");
        let next = kv.put("next", "").await.unwrap().revision;
        assert_eq!(next.since(theirs) - 1, u64::from(code == 0), "revisions written after {case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_writes_that_concern_the_plan_conflict() {
    let prune = Some("--prune");
    let cases = vec![
        (txn::put("app/same", "x"), None, 1),
        (txn::delete("app/same"), None, 1),
        (txn::put("app/changed", "x"), None, 1),
        (txn::delete("app/changed"), None, 1),
        (txn::put("app/new", "x"), None, 1),
        (txn::put("app/extra", "x"), None, 0),
        (txn::put("app/extra", "x"), prune, 1),
        (txn::delete("app/extra"), prune, 1),
        (txn::put("app/other", "x"), None, 0),
        (txn::put("app/other", "x"), prune, 1),
        (txn::put("app-test/same", "x"), prune, 0),
    ];
    check(0, cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_are_noticed_with_too_many_keys_to_compare_each() {
    let cases = vec![
        (txn::put("app/same", "x"), None, 1),
        (txn::delete("app/same"), None, 1),
        (txn::put("app-test/same", "x"), None, 0),
    ];
    check(5000, cases).await;
}

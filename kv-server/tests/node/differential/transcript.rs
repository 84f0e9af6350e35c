//! Replays responses recorded from a real etcd, to test the most common rules where etcd is not installed.
//!
//! `BLESS=overwrite cargo test -p kv-server --test node transcript` records them again.

use std::fmt::Write as _;

use kv_server::testing::TestCluster;

use super::{Etcd, Side, Workload};

const SEED: u64 = 1;
const REQUESTS: usize = 300;
/// One response per line. The requests are derived from the seed and the earlier responses.
const TRANSCRIPT: &str = include_str!("transcript.txt");
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/differential/transcript.txt");

#[tokio::test]
async fn responses_match_transcript() {
    if std::env::var("BLESS").is_ok_and(|it| it == "overwrite") {
        return record().await;
    }
    let cluster = TestCluster::start(1).await.unwrap();
    let (mut ours, mut workload) = (Side::of(&cluster).await, Workload::new(SEED));
    assert_eq!(TRANSCRIPT.lines().count(), REQUESTS);
    for expected in TRANSCRIPT.lines() {
        let call = workload.request();
        assert_eq!(ours.execute(&call).await, expected, "{call:?}");
        ours.rewritten.extend(workload.record_response(&call, expected));
    }
}

async fn record() {
    let etcd = Etcd::start();
    let (mut theirs, mut workload) = (Side::new(vec![etcd.connect().await]), Workload::new(SEED));
    let mut transcript = String::new();
    for _ in 0..REQUESTS {
        let call = workload.request();
        let response = theirs.execute(&call).await;
        writeln!(transcript, "{response}").unwrap();
        theirs.rewritten.extend(workload.record_response(&call, &response));
    }
    std::fs::write(FILE, transcript).unwrap();
}

//! Replays responses recorded from a real etcd, to test the most common rules where etcd is not installed.
//!
//! `BLESS=overwrite cargo test -p kv-server --test node transcript` records them again.

use std::fmt::Write as _;

use kv_server::testing::TestCluster;

use super::{Etcd, Play, Side};

const SEED: u64 = 1;
const REQUESTS: usize = 300;
/// One response per line. The requests are derived from the seed and the earlier responses.
const TRANSCRIPT: &str = include_str!("transcript.txt");
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/differential/transcript.txt");

#[tokio::test]
async fn answers_are_those_of_the_transcript() {
    if std::env::var("BLESS").is_ok_and(|it| it == "overwrite") {
        return record().await;
    }
    let cluster = TestCluster::start(1).await.unwrap();
    let (mut here, mut play) = (Side::of(&cluster).await, Play::new(SEED));
    assert_eq!(TRANSCRIPT.lines().count(), REQUESTS);
    for expected in TRANSCRIPT.lines() {
        let asked = play.request();
        assert_eq!(here.ask(&asked).await, expected, "{asked:?}");
        here.rewritten.extend(play.note(&asked, expected));
    }
}

async fn record() {
    let etcd = Etcd::start().expect("it is installed");
    let (mut there, mut play) = (Side::new(vec![etcd.connect().await]), Play::new(SEED));
    let mut transcript = String::new();
    for _ in 0..REQUESTS {
        let asked = play.request();
        let answer = there.ask(&asked).await;
        writeln!(transcript, "{answer}").unwrap();
        there.rewritten.extend(play.note(&asked, &answer));
    }
    std::fs::write(FILE, transcript).unwrap();
}

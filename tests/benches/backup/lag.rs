//! The time from a write's acknowledgement until the backup's index, which is written after the segments, includes it.

use std::{
    collections::BTreeMap,
    path::Path,
    time::{Duration, Instant},
};

use clap::Parser;
use kv_client::{Client, Revision};
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    keys,
    process::wait_for,
    programs,
};
use tokio::task::JoinSet;

use crate::{indexed, peak_mib, start, value};

/// How often writes are started, and the index is read.
const TICK: Duration = Duration::from_millis(5);
/// The limit on writes in flight. If the cluster cannot keep up, the achieved rate shows it.
const IN_FLIGHT_MAX: usize = 1_000;

/// Writes to a cluster of three nodes at a fixed rate, while it is backed up to a directory on the same disk.
#[derive(Parser, Debug)]
pub(crate) struct Options {
    /// Writes per second
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Duration in seconds
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Size of values in bytes; they are random hexadecimal digits
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Passed to `kvctl backup run`, so that the run includes snapshots
    #[arg(long, default_value = "20s")]
    snapshot_every: String,
}

pub(crate) async fn run(options: &Options) {
    let cluster = Cluster::started(programs!(), 3).await;
    let (endpoints, destination) = (cluster.endpoints(&cluster.ids()), cluster.root().join("dest"));
    let (recipient, every) = (keys::generate(&cluster.root().join("key")), &options.snapshot_every);
    let runner = start(
        &cluster,
        &format!("kvctl backup run dest --encrypt-to {recipient} --snapshot-every {every}"),
    );
    wait_for("the first snapshot", || runner.log().contains("saved a snapshot").then_some(()));

    let kv = Client::builder().endpoints([endpoints]).timeout(WAIT_LIMIT).connect().await.unwrap();
    let (mut lags, elapsed) = measure(&kv, &destination, options).await;
    lags.sort_unstable();
    let lag = |percent: usize| lags[(lags.len() - 1) * percent / 100].as_secs_f64();
    println!(
        "writes       {} at {:.0} a second",
        lags.len(),
        lags.len() as f64 / elapsed.as_secs_f64()
    );
    println!("lag          median {:.2} s, p99 {:.2} s, max {:.2} s", lag(50), lag(99), lag(100));
    println!("peak memory  {} MiB", peak_mib(&runner).unwrap());
    let verified =
        cluster.kvctl(&cluster.ids(), &["backup", "verify", destination.to_str().unwrap()]);
    print!("{}", String::from_utf8_lossy(&verified.stderr));
    assert!(verified.status.success(), "{}", runner.log());
}

/// Returns the lag of each write, and the time until the last was acknowledged.
async fn measure(kv: &Client, destination: &Path, options: &Options) -> (Vec<Duration>, Duration) {
    let (started, total) = (Instant::now(), options.rate * options.seconds);
    let (mut writes, mut sent, mut last) = (JoinSet::new(), 0, started);
    // The time at which each revision was acknowledged, until the backup has it.
    let mut unsaved = BTreeMap::new();
    let mut lags = Vec::new();
    let mut ticks = tokio::time::interval(TICK);
    while (lags.len() as u64) < total {
        ticks.tick().await;
        let due = total.min((started.elapsed().as_secs_f64() * options.rate as f64) as u64);
        while sent < due && writes.len() < IN_FLIGHT_MAX {
            let key = format!("bench/{:08}", sent % options.keys);
            let put = kv.put(key, value(sent, options.value_bytes));
            writes.spawn(async move { (put.await.unwrap().revision, Instant::now()) });
            sent += 1;
        }
        while let Some(written) = writes.try_join_next() {
            let (revision, at) = written.unwrap();
            unsaved.insert(revision, at);
            last = last.max(at);
        }
        let later = unsaved.split_off(&Revision(indexed(destination, "revision") + 1));
        lags.extend(std::mem::replace(&mut unsaved, later).into_values().map(|at| at.elapsed()));
        let oldest = unsaved.first_key_value();
        assert!(oldest.is_none_or(|(_, at)| at.elapsed() < WAIT_LIMIT), "the backup has stalled");
    }
    (lags, last - started)
}

//! Measures how far `kvctl backup run` lags behind a steady stream of writes, and its memory.
//!
//! Run `cargo bench -p tests --bench backup [-- OPTIONS]`. The lag of a write is the time from its acknowledgement until the
//! backup's index, which is written after the segments, includes its revision.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use clap::Parser;
use kv_client::Client;
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    process::{Process, wait_for},
    programs,
};
use tokio::task::JoinSet;

/// How often writes are started, and the index is read.
const TICK: Duration = Duration::from_millis(5);
/// The limit on writes in flight. If the cluster cannot keep up, the achieved rate shows it.
const IN_FLIGHT_MAX: usize = 1_000;

/// Writes to a cluster of three nodes at a fixed rate, while it is backed up to a directory on the same disk.
#[derive(Parser, Debug)]
struct Options {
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
    /// Passed by Cargo.
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main]
async fn main() {
    let options = Options::parse();
    tempfile::env::override_temp_dir(Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap();
    let cluster = Cluster::started(programs!(), 3).await;
    let (endpoints, destination) = (cluster.endpoints(&cluster.ids()), cluster.root().join("dest"));
    let arguments = ["--endpoints", &endpoints, "backup", "run", destination.to_str().unwrap()];
    let arguments = arguments.into_iter().chain(["--snapshot-every", &options.snapshot_every]);
    let arguments: Vec<String> = arguments.map(str::to_owned).collect();
    let log = cluster.root().join("backup.log");
    let runner = Process::start(&cluster.programs().kvctl, &arguments, &log, Stdio::null());
    wait_for("the first snapshot", || runner.log().contains("saved a snapshot").then_some(()));

    let kv = Client::builder().endpoints([endpoints]).timeout(WAIT_LIMIT).connect().await.unwrap();
    let (mut lags, elapsed) = measure(&kv, &destination, &options).await;
    lags.sort_unstable();
    let lag = |percent: usize| lags[(lags.len() - 1) * percent / 100].as_secs_f64();
    let status = fs::read_to_string(format!("/proc/{}/status", runner.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap().trim();
    println!(
        "writes       {} at {:.0} a second",
        lags.len(),
        lags.len() as f64 / elapsed.as_secs_f64()
    );
    println!("lag          median {:.2} s, p99 {:.2} s, max {:.2} s", lag(50), lag(99), lag(100));
    println!("peak memory  {peak}");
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
        let later = unsaved.split_off(&(saved_revision(destination) + 1));
        lags.extend(std::mem::replace(&mut unsaved, later).into_values().map(|at| at.elapsed()));
        let oldest = unsaved.first_key_value();
        assert!(oldest.is_none_or(|(_, at)| at.elapsed() < WAIT_LIMIT), "the backup has stalled");
    }
    (lags, last - started)
}

fn value(seed: u64, bytes: usize) -> String {
    let words = (0_u64..).map(|at| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed));
    let mut value: String = words.take(bytes.div_ceil(16)).map(|it| format!("{it:016x}")).collect();
    value.truncate(bytes);
    value
}

fn saved_revision(destination: &Path) -> u64 {
    let index = zstd::decode_all(&*fs::read(destination.join("index.zst")).unwrap()).unwrap();
    serde_json::from_slice::<serde_json::Value>(&index).unwrap()["revision"].as_u64().unwrap()
}

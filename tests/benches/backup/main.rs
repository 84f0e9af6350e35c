//! Measures encrypted backups: their lag, the restore of a day from a distant bucket, and the memory for a million keys.
//!
//! Run `cargo bench -p tests --bench backup -- SCENARIO [OPTIONS]`.

mod bucket;
mod day;
mod lag;
mod million;

use std::{
    fs,
    path::Path,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use clap::{Parser, Subcommand};
use tests::{cluster::Cluster, process::Process};

#[derive(Parser, Debug)]
struct Options {
    #[command(subcommand)]
    scenario: Option<Scenario>,
    /// Passed by Cargo.
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Subcommand, Debug)]
enum Scenario {
    Lag(lag::Options),
    Day(day::Options),
    Million(million::Options),
}

#[tokio::main]
async fn main() {
    tempfile::env::override_temp_dir(Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap();
    let default = || Scenario::Lag(lag::Options::parse_from([""]));
    match Options::parse().scenario.unwrap_or_else(default) {
        Scenario::Lag(options) => lag::run(&options).await,
        Scenario::Day(options) => day::run(&options).await,
        Scenario::Million(options) => million::run(&options).await,
    }
}

/// Starts `kvctl` in the cluster's directory. `line` may set variables before the word `kvctl`.
fn start(cluster: &Cluster, line: &str) -> Process {
    let (root, endpoints) = (cluster.root().display(), cluster.endpoints(&cluster.ids()));
    let line = line.replacen("kvctl", &format!("'{}'", cluster.programs().kvctl.display()), 1);
    let script = format!("cd '{root}' && exec env KVCTL_ENDPOINTS={endpoints} {line}");
    let log = tempfile::NamedTempFile::new_in(cluster.root()).unwrap().keep().unwrap().1;
    Process::start(Path::new("sh"), &["-c".to_owned(), script], &log, Stdio::null())
}

/// Runs `kvctl`, and prints its time and its peak memory.
fn measure(cluster: &Cluster, what: &str, line: &str) {
    let (started, mut process, mut peak) = (Instant::now(), start(cluster, line), 0);
    let status = loop {
        peak = peak_mib(&process).unwrap_or(peak);
        match process.ended() {
            Some(status) => break status,
            #[expect(clippy::disallowed_methods, reason = "the memory is sampled")]
            None => thread::sleep(Duration::from_millis(10)),
        }
    };
    assert!(status.success(), "{}", process.log());
    println!("{what:<32} {:>6.1} s {peak:>5} MiB", started.elapsed().as_secs_f64());
}

fn peak_mib(process: &Process) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
    let kib = status.lines().find_map(|line| line.strip_circumfix("VmHWM:", "kB"))?;
    Some(kib.trim().parse::<u64>().ok()? / 1024)
}

/// Returns random hexadecimal digits.
fn value(seed: u64, bytes: usize) -> String {
    let words = (0_u64..).map(|at| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed));
    let mut value: String = words.take(bytes.div_ceil(16)).map(|it| format!("{it:016x}")).collect();
    value.truncate(bytes);
    value
}

/// Returns a field of a backup's index.
fn indexed(destination: &Path, field: &str) -> u64 {
    let index = zstd::decode_all(&*fs::read(destination.join("index.zst")).unwrap()).unwrap();
    serde_json::from_slice::<serde_json::Value>(&index).unwrap()[field].as_u64().unwrap()
}

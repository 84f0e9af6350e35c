//! Benchmarks a cluster of this store against an etcd cluster, in one run and with the same callers.
//!
//! Run `cargo bench -p tests --features etcd --bench cluster [-- OPTIONS]`; `--help` lists the options.
//!
//! * Both clusters run on this machine with default settings and on the same file system. Only one is under load at a
//!   time; they alternate row by row.
//! * This program is the client: closed loops over the same number of connections to the leader, using either each
//!   store's own protocol or etcd's for both.
//! * Every value read is verified in full, and all keys are read back at the end; a wrong or missing one ends the run.
//!
//! `target` defines the rows, `load` sends requests, `keys` verifies results, `usage` measures the servers' resources,
//! and `alone` benchmarks this store only. `watches`, `leases` and `listing` always use the etcd protocol.

mod alone;
mod connection;
mod etcd;
mod keys;
mod leases;
mod listing;
mod load;
mod report;
mod target;
mod usage;
mod watches;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use lsm_store::bench::Outcome;
use tokio::signal::unix::{SignalKind, signal};

use crate::etcd::Etcd;
use crate::report::Results;
use crate::target::{ROWS, Row, Target};

const OURS: &str = "this store";
const NODES: u16 = 4;

/// Compares a cluster of four nodes of this store with one of etcd, both on this machine.
///
/// Needs the program `etcd` in PATH (Debian: etcd-server). A first impression within a minute: --seconds 1 --rows 10000
#[derive(Clone, Parser, Debug)]
pub(crate) struct Options {
    /// Duration of each row, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Number of keys with 256-byte values; the same total size is also written as 16 KiB values
    #[arg(long, default_value_t = 100_000, value_parser = rows)]
    rows: usize,
    /// Only rows whose name contains this, such as "get" or "64 callers"
    #[arg(long, default_value = "", hide_default_value = true)]
    only: String,
    /// Number of runs, each on new clusters; the tables show medians
    #[arg(long, default_value_t = 1)]
    repeat: usize,
    /// Connections to each cluster, which all callers share
    #[arg(long, default_value_t = 1, value_parser = connections)]
    connections: usize,
    /// Use the etcd protocol and the same client for both stores
    #[arg(long, conflicts_with_all = ["alone", "nodes", "growth"])]
    etcd_protocol: bool,
    /// Instead, measure this many watches on one key over the etcd protocol, such as 1000
    #[arg(long, value_parser = rows, conflicts_with_all = ["alone", "nodes", "growth", "etcd_protocol"])]
    watches: Option<usize>,
    /// Instead, measure renewals of this many leases over the etcd protocol, such as 10000
    #[arg(long, value_parser = rows, conflicts_with_all = ["alone", "nodes", "growth", "etcd_protocol", "watches", "pages"])]
    leases: Option<usize>,
    /// Instead, measure a paginated listing of all keys over the etcd protocol
    #[arg(long, conflicts_with_all = ["alone", "nodes", "growth", "etcd_protocol", "watches"])]
    pages: bool,
    /// Measure only this store, including a stopped follower, its catch-up, idle load and a restart
    #[arg(long)]
    alone: bool,
    /// Measure only puts to this store, in clusters of these sizes, such as 1,3,5,7
    #[arg(
        long,
        value_delimiter = ',',
        value_parser = clap::value_parser!(u16).range(1..=9),
        conflicts_with = "alone"
    )]
    nodes: Vec<u16>,
    /// Measure only a single node of this store, with these numbers of keys, such as 300000,30000000
    #[arg(long, value_delimiter = ',', value_parser = rows, conflicts_with_all = ["alone", "nodes"])]
    growth: Vec<usize>,
    /// Directory for the data of all nodes, on the disk to be measured
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"), hide_default_value = true)]
    dir: PathBuf,
    /// Passed by Cargo.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    fn selected_rows(&self) -> impl Iterator<Item = Row> {
        ROWS.into_iter().filter(|row| row.name.contains(&self.only))
    }

    fn needs_large_values(&self) -> bool {
        let only_small = !self.nodes.is_empty() || !self.growth.is_empty() || self.pages;
        self.alone || !only_small && self.selected_rows().any(|row| row.large)
    }
}

/// Parses a key count, which must give every caller its own key.
fn rows(text: &str) -> Result<usize, String> {
    at_least(1000, text)
}

fn connections(text: &str) -> Result<usize, String> {
    at_least(1, text)
}

fn at_least(least: usize, text: &str) -> Result<usize, String> {
    let number: usize = text.parse().map_err(|error| format!("{error}"))?;
    if number < least { Err(format!("must be at least {least}")) } else { Ok(number) }
}

#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    // Dropping `run` kills the nodes.
    let done = tokio::select! {
        biased;
        stopped = shutdown_signal() => stopped,
        done = run(&options) => done,
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn shutdown_signal() -> Outcome<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    Err("interrupted".into())
}

async fn run(options: &Options) -> Outcome<()> {
    if options.selected_rows().next().is_none() {
        let names = ROWS.map(|row| row.name).join("; ");
        return Err(format!("no row contains {:?}: there are {names}", options.only).into());
    }
    std::fs::create_dir_all(&options.dir)?;
    tempfile::env::override_temp_dir(&options.dir)
        .map_err(|other| format!("temporary files are in {} already", other.display()))?;
    report::print_machine();
    if let Some(count) = options.watches {
        return watches::compare(count, options).await;
    }
    if let Some(count) = options.leases {
        return leases::compare(count, options).await;
    }
    if options.pages {
        return listing::compare(options).await;
    }
    if !options.nodes.is_empty() {
        return alone::sizes(options).await;
    }
    if !options.growth.is_empty() {
        return alone::growth(options).await;
    }
    if options.alone {
        return alone::all(options).await;
    }
    compare(options).await
}

async fn compare(options: &Options) -> Outcome<()> {
    let etcd = format!("etcd {}", Etcd::version()?);
    println!(
        "{NODES} nodes each, with their defaults. Both acknowledge a put when a majority has it in its log on disk, \
         each after fdatasync."
    );
    let mut results = Results::new(&[OURS, &etcd]);
    let mut verified = 0;
    for round in 0..options.repeat {
        let (_ours, ours) = alone::start(NODES, options).await?;
        let nodes = Etcd::start(NODES).await?;
        let connections = nodes.connect(options.connections).await?;
        let theirs = Target::fill(&etcd, nodes.processes(), connections, options).await?;
        let mut targets = [ours, theirs];
        // Alternate which store runs first.
        targets.rotate_left(round % 2);
        for row in options.selected_rows() {
            for target in &targets {
                let measured = target.measure(row).await?;
                eprintln!("{}, {}: {:.0} a second", target.name, row.name, measured.rate);
                results.add(row.name, &target.name, measured);
            }
        }
        for target in &targets {
            verified += target.verify().await?;
        }
    }
    results.print();
    println!("\n{verified} keys verified after the last write");
    Ok(())
}

//! `bench`: runs the workloads of [`crate::bench`] from the command line.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::Format;
use crate::bench::{Bench, Config, LsmStore, Outcome, Row, Settings, Workload};

/// The arguments of the `bench` command.
#[derive(Debug, Args)]
pub(super) struct BenchArgs {
    /// Workloads to run, by name or name prefix [default: all]
    #[arg(value_parser = parse_prefix)]
    workloads: Vec<String>,
    /// An empty directory for the store; removed at the end [default: a temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Number of keys, at least 1000
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1000..))]
    keys: u64,
    /// Length of the values in bytes, at least 16
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(16..))]
    value_bytes: u32,
    /// Block cache in MiB
    #[arg(long, default_value_t = 512)]
    cache_mib: usize,
    /// Time limit for each workload, in seconds
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Compress with LZ4
    #[arg(long)]
    lz4: bool,
    /// Also print the store's metrics at the end
    #[arg(long)]
    metrics: bool,
    /// Output format: a table, or one JSON object per line
    #[arg(short, long, default_value = "plain")]
    output: Format,
}

fn matching(start: &str) -> impl Iterator<Item = Workload> {
    Workload::ALL.into_iter().filter(move |workload| workload.name().starts_with(start))
}

fn parse_prefix(start: &str) -> Result<String, String> {
    if matching(start).next().is_some() {
        return Ok(start.to_owned());
    }
    let names: Vec<_> = Workload::ALL.into_iter().map(Workload::name).collect();
    Err(format!("no workload has this prefix; there are {}", names.join(", ")))
}

pub(super) fn run(args: BenchArgs) -> ExitCode {
    match measure(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(3)
        }
    }
}

fn measure(args: BenchArgs) -> Outcome<()> {
    let process = std::process::id();
    let parent = args.dir.unwrap_or_else(|| std::env::temp_dir().join(format!("lsmctl-{process}")));
    let ours = !parent.exists();
    let dir = parent.join("store");
    if dir.exists() {
        return Err(
            format!("{} already exists, and the benchmark would empty it", dir.display()).into()
        );
    }
    std::fs::create_dir_all(&parent)?;
    let config = Config {
        dir: dir.clone(),
        keys: args.keys,
        value_bytes: usize::try_from(args.value_bytes)?,
        row_time_max: Duration::from_secs(args.seconds),
        seed: 1,
        settings: Settings {
            cache_bytes: args.cache_mib << 20,
            compressed: args.lz4,
            ..Settings::default()
        },
    };
    let workloads: Vec<_> = if args.workloads.is_empty() {
        Workload::ALL.to_vec()
    } else {
        args.workloads.iter().flat_map(|start| matching(start)).collect()
    };
    let mut bench = Bench::<LsmStore>::new(config);
    if args.output == Format::Plain {
        println!("{}", Row::HEADER);
    }
    for workload in workloads {
        let row = bench.run(workload)?;
        match args.output {
            Format::Plain => println!("{}", row.line()),
            Format::Json => println!("{{{}}}", row.json_members()),
        }
    }
    if args.metrics
        && let Some(engine) = bench.engine()
    {
        let metrics = engine.store().metrics();
        match args.output {
            Format::Plain => print!("\n{metrics}"),
            Format::Json => println!("{}", serde_json::json!({ "metrics": metrics })),
        }
    }
    bench.close()?;
    if dir.exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    if ours {
        std::fs::remove_dir(&parent)?;
    }
    Ok(())
}

//! Runs the `db_bench` workloads on this store, on a real file system.
//!
//! `cargo bench -p lsm-store --bench db_bench [-- [--keys N] [--value-bytes N] [--cache-mib N] [--seconds N]
//! [--lz4] [--dir DIR] [--json] [WORKLOAD…]]`, where a workload is a name or name prefix. By default all of them run.
//! See `lsm_store::bench` for their descriptions.

#![expect(clippy::print_stdout, reason = "prints its results")]

use std::path::PathBuf;
use std::time::Duration;

use lsm_store::bench::{Bench, Config, LsmStore, Outcome, Row, Settings, Workload};

fn main() -> Outcome<()> {
    let args = Arguments::from_arguments(std::env::args().skip(1))?;
    let temporary = tempfile::tempdir()?;
    let dir = args.dir.clone().unwrap_or_else(|| temporary.path().to_owned()).join("store");
    let config = Config { dir, ..args.config.clone() };
    let mut bench = Bench::<LsmStore>::new(config);
    if !args.json {
        println!("{}", Row::HEADER);
    }
    for workload in args.workloads {
        let row = bench.run(workload)?;
        if args.json {
            println!("{{{}}}", row.json_members());
        } else {
            println!("{}", row.line());
        }
    }
    bench.close()
}

/// The command-line arguments.
struct Arguments {
    config: Config,
    dir: Option<PathBuf>,
    json: bool,
    workloads: Vec<Workload>,
}

impl Arguments {
    fn from_arguments(mut arguments: impl Iterator<Item = String>) -> Outcome<Self> {
        let mut args = Self {
            config: Config {
                dir: PathBuf::new(),
                keys: 200_000,
                value_bytes: 100,
                row_time_max: Duration::from_secs(10),
                seed: 1,
                settings: Settings::default(),
            },
            dir: None,
            json: false,
            workloads: Vec::new(),
        };
        while let Some(argument) = arguments.next() {
            let mut value =
                || arguments.next().ok_or_else(|| format!("{argument} needs a value after it"));
            match argument.as_str() {
                "--keys" => args.config.keys = value()?.parse()?,
                "--value-bytes" => args.config.value_bytes = value()?.parse()?,
                "--cache-mib" => {
                    args.config.settings.cache_bytes = value()?.parse::<usize>()? << 20
                }
                "--seconds" => args.config.row_time_max = Duration::from_secs(value()?.parse()?),
                "--lz4" => args.config.settings.compressed = true,
                "--dir" => args.dir = Some(value()?.into()),
                "--json" => args.json = true,
                // Passed by Cargo.
                "--bench" => {}
                name => {
                    let found = Workload::ALL.into_iter().filter(|w| w.name().starts_with(name));
                    let before = args.workloads.len();
                    args.workloads.extend(found);
                    if args.workloads.len() == before {
                        return Err(format!("no workload begins with {name:?}").into());
                    }
                }
            }
        }
        if args.workloads.is_empty() {
            args.workloads = Workload::ALL.to_vec();
        }
        Ok(args)
    }
}

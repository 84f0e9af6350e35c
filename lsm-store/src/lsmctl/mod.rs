//! `lsmctl`: inspect, verify, benchmark and repair a store from a terminal or a script.
//!
//! * `stats` and `dump` show the contents of a store, manifest, table or log segment; `verify` checks them. These
//!   commands are read-only. `stats` and `verify` lock the store against other processes.
//! * `bench` runs the `db_bench` workloads; `repair` salvages a damaged store into a new one.
//!
//! This is a library module, behind the `lsmctl` feature, because it reads formats that the public API does not expose;
//! the binary only calls [`main`]. Keys and values are printed only on request.
//!
//! Exit codes: 0 success, 1 damage found or data lost, 2 usage error, 3 operation failed (no such store, locked, I/O).

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program's module: it prints")]

mod bench;
mod dump;
mod repair;
mod stats;
mod verify;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, Subcommand, ValueEnum};
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::vfs::{RealVfs, Vfs, VfsLock};

use crate::manifest::current::{Listing, manifest_path};
use crate::manifest::file::{self, Header};
use crate::manifest::state::ManifestState;
use crate::store::lock::lock;

/// Inspect, verify, benchmark and repair lsm-store databases
#[derive(Debug, Parser)]
#[command(name = "lsmctl", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show a store's partitions, levels, sizes, floors and position
    Stats {
        /// The store's directory
        dir: PathBuf,
        /// Output format
        #[arg(short, long, default_value = "plain")]
        output: Format,
    },
    /// Show the content of one file: a manifest, a table (.sst) or a log segment (.wal)
    Dump {
        /// The file, or a store's directory for its current manifest
        path: PathBuf,
        /// Which user data to show
        #[arg(long, default_value = "none")]
        show: Show,
        /// Stop after this many entries or records
        #[arg(long, value_name = "N", default_value_t = u64::MAX, hide_default_value = true)]
        limit: u64,
    },
    /// Verify every byte of a closed store: checksums, order, bounds, counts, filters, levels and log
    ///
    /// Prints one line per problem and continues. Exits with code 1 if any problem is found.
    Verify {
        /// The store's directory
        dir: PathBuf,
        /// Output format
        #[arg(short, long, default_value = "plain")]
        output: Format,
    },
    /// Run the `db_bench` workloads on a new store and print one line for each
    Bench(bench::BenchArgs),
    /// Salvage the readable data of a damaged store into a new one, and report any losses
    ///
    /// The damaged store is not modified. In the ranges reported as lost, newer values and deletes are
    /// missing, so older values may reappear; prefer restoring from another copy of the store.
    /// Without a readable manifest the store is rebuilt from its tables, and deleted keys may reappear.
    /// Exits with code 1 if anything is lost.
    Repair {
        /// The damaged store's directory
        dir: PathBuf,
        /// The new store's directory, which must be missing or empty
        to: PathBuf,
        /// Confirm that data may be lost (required)
        #[arg(long, required = true)]
        accept_loss: bool,
        /// The store's id, if no manifest can be read
        #[arg(long, value_name = "ID", requires = "partition")]
        store_id: Option<u128>,
        /// A partition of the store, if no manifest can be read; repeat for each, in order. NAME keeps all
        /// versions, NAME:newest only the newest
        #[arg(long, value_name = "NAME", requires = "store_id")]
        partition: Vec<String>,
        /// Show the first and the last key of each lost range
        #[arg(long)]
        keys: bool,
        /// Output format
        #[arg(short, long, default_value = "plain")]
        output: Format,
    },
}

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    /// Human-readable text
    Plain,
    /// One JSON object
    Json,
}

/// The level of detail for entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
enum Show {
    /// Sequence numbers, kinds and sizes
    None,
    /// Also keys
    Keys,
    /// Keys and values
    Values,
}

/// The result of a command that ran to completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Intact,
    Damaged,
}

/// Runs the program with the process's own arguments.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs::new());
    let ended = match cli.command {
        Command::Stats { dir, output } => stats::run(&*vfs, &dir, output),
        Command::Dump { path, show, limit } => dump::run(&*vfs, &path, show, limit),
        Command::Verify { dir, output } => verify::run(&vfs, &dir, output),
        Command::Bench(args) => return bench::run(args),
        Command::Repair { dir, to, accept_loss: _, store_id, partition, keys, output } => {
            repair::run(vfs, (&dir, &to), store_id.map(|id| (id, partition)), keys, output)
        }
    };
    match ended {
        Ok(Outcome::Intact) => ExitCode::SUCCESS,
        Ok(Outcome::Damaged) => ExitCode::from(1),
        Err(error @ Error::Corruption { .. }) => {
            eprintln!("damaged: {error}");
            ExitCode::from(1)
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(3)
        }
    }
}

/// A closed store and its manifest state.
#[derive(Debug)]
struct ClosedStore {
    dir: PathBuf,
    manifest: PathBuf,
    header: Header,
    state: ManifestState,
    /// Held while the store is inspected.
    _lock: Box<dyn VfsLock>,
}

impl ClosedStore {
    /// Locks the store in `dir` and reads its manifest.
    fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Self> {
        let listing = Listing::read(vfs, dir)?;
        let Some((_, number)) = listing.current() else {
            let detail =
                format!("there is no store in {}: no CURRENT.* names a manifest", dir.display());
            return Err(Error::InvalidArgument(detail));
        };
        let guard = lock(vfs, dir)?;
        let manifest = manifest_path(dir, number);
        let (header, state) = file::read_any(vfs, &manifest, number)?;
        Ok(Self { dir: dir.to_path_buf(), manifest, header, state, _lock: guard })
    }
}

/// Formats bytes as a quoted string, escaping everything but printable ASCII.
fn readable(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// Returns the sorted entries of a directory, or none if it does not exist.
fn names(vfs: &dyn Vfs, dir: &Path) -> Result<Vec<PathBuf>> {
    if !vfs.exists(dir).context("look for", dir)? {
        return Ok(Vec::new());
    }
    let mut names = vfs.list(dir).context("list", dir)?;
    names.sort();
    Ok(names)
}

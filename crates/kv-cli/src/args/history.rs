//! The arguments of the commands that read or undo the history.

use std::ffi::OsString;

use clap::Args;
use kv_client_core::internals::Point;

use crate::time::{end_point, point};

#[derive(Args, Debug)]
pub(crate) struct At {
    /// Read the state at a revision, or at a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(long = "at", visible_alias = "revision", value_name = "WHEN", value_parser = point)]
    pub(crate) point: Option<Point>,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("keys").required(true).args(["key", "prefix", "since"]).multiple(true))]
pub(crate) struct Log {
    /// Key [default: all keys].
    #[arg(conflicts_with = "prefix")]
    pub(crate) key: Option<OsString>,
    /// All keys that start with P.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<OsString>,
    /// Start at a revision, or at a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(long, value_name = "WHEN", value_parser = point)]
    pub(crate) since: Option<Point>,
    /// End at a revision or a time; 09:10 includes that whole minute.
    #[arg(long, value_name = "WHEN", value_parser = end_point)]
    pub(crate) until: Option<Point>,
    /// Start each line of plain output with the time and the user. The other options imply this.
    #[arg(short, long)]
    pub(crate) long: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Diff {
    /// Older revision, or a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(value_parser = point)]
    pub(crate) from: Point,
    /// Newer revision or time [default: now].
    #[arg(value_parser = point)]
    pub(crate) to: Option<Point>,
    /// Only keys that start with P.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<OsString>,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("keys").required(true).args(["key", "prefix"]))]
pub(crate) struct Revert {
    /// Key.
    pub(crate) key: Option<OsString>,
    /// All keys that start with P. Those that did not exist then are deleted.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<OsString>,
    /// The state to return to: a revision, or a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(long, value_name = "WHEN", value_parser = point)]
    pub(crate) to: Point,
    /// Only show the changes.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Use several transactions, for more changes than fit into one. Readers may see a partial result.
    #[arg(long)]
    pub(crate) in_batches: bool,
}

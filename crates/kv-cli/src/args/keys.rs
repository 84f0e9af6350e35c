//! The arguments of `put`, `get`, `del`, `range` and `du`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv_types::{LeaseId, Revision};

use super::{At, FromBackup, Liberties, Prefix, duration};
use crate::time::{When, point};

#[derive(Args, Debug)]
#[command(mut_arg("permanent", |option| option.conflicts_with_all(["value", "file", "ttl", "lease"])))]
#[command(mut_arg("partial", |option| option.conflicts_with_all(["value", "file"])))]
pub(crate) struct Put {
    /// Key, 1 to 4096 bytes.
    pub(crate) key: OsString,
    /// Value; '-' reads it from standard input, including any trailing newline, and refuses empty input.
    #[arg(allow_hyphen_values = true, required_unless_present_any = ["file", "from_revision"], conflicts_with = "file")]
    pub(crate) value: Option<OsString>,
    /// Read the value from a file, which must not be empty.
    #[arg(long, value_name = "F")]
    pub(crate) file: Option<PathBuf>,
    /// Roll back: store the value that the key had at a revision or a time; exit code 1 if it had none. The key keeps its
    /// current lease, or else gets the one that it had then.
    #[arg(long, value_name = "WHEN", conflicts_with_all = ["value", "file"], value_parser = point)]
    pub(crate) from_revision: Option<When>,
    #[command(flatten)]
    pub(crate) liberties: Liberties,
    /// Write only if the key does not exist; otherwise exit code 1.
    #[arg(long, group = "condition")]
    pub(crate) if_absent: bool,
    /// Write only if the key was last changed at revision R; otherwise exit code 1.
    #[arg(long, value_name = "R", group = "condition")]
    pub(crate) if_revision: Option<Revision>,
    /// Write only if the current value is V; otherwise exit code 1.
    #[arg(long, value_name = "V", group = "condition", allow_hyphen_values = true)]
    pub(crate) if_value: Option<OsString>,
    /// Expire the key after this time, at least 500ms, unless it is written again.
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "lease")]
    pub(crate) ttl: Option<Duration>,
    /// Attach the key to a lease: it is deleted when the lease expires.
    #[arg(long, value_name = "ID")]
    pub(crate) lease: Option<LeaseId>,
    /// Keep the lease that the key is attached to, if any.
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    pub(crate) keep_lease: bool,
    /// Also print the previous value.
    #[arg(long)]
    pub(crate) prev: bool,
    #[command(flatten)]
    pub(crate) values: ShowValues,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct ShowValues {
    /// Show values in previews and messages even with --yes, or without a terminal.
    #[arg(long)]
    pub(crate) show_values: bool,
    /// Leave values out of previews and messages even on a terminal.
    #[arg(long, conflicts_with = "show_values")]
    pub(crate) hide_values: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Get {
    /// Keys. The value of a single key is printed alone; several are listed as by `kvctl range`, all as of one revision.
    #[arg(value_name = "KEY", required = true)]
    pub(crate) keys: Vec<OsString>,
    #[command(flatten)]
    pub(crate) at: At,
    #[command(flatten)]
    pub(crate) backup: FromBackup,
    #[command(flatten)]
    pub(crate) stale: Stale,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct Del {
    /// Key.
    pub(crate) key: Option<OsString>,
    /// Delete all keys that start with P, in one revision except for Kubernetes' objects; asks for
    /// confirmation. May take five minutes, unless --timeout is given.
    #[arg(long, value_name = "P", value_parser = Prefix::narrow_parser("pass --all instead"))]
    pub(crate) prefix: Option<Prefix>,
    /// Delete every key in the store, likewise.
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Range {
    #[command(flatten)]
    pub(crate) bounds: Bounds,
    /// Print at most N keys.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Omit values.
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Print only the number of keys.
    #[arg(long, conflicts_with_all = ["limit", "keys_only", "reverse"])]
    pub(crate) count: bool,
    /// List in reverse order.
    #[arg(long)]
    pub(crate) reverse: bool,
    #[command(flatten)]
    pub(crate) at: At,
    #[command(flatten)]
    pub(crate) stale: Stale,
}

#[derive(Args, Debug)]
pub(crate) struct Bounds {
    /// The same as --prefix.
    #[arg(value_name = "PREFIX", conflicts_with_all = ["prefix", "from", "to"])]
    pub(crate) starting_with: Option<Prefix>,
    /// Only keys that start with P.
    #[arg(long, value_name = "P", conflicts_with_all = ["from", "to"])]
    pub(crate) prefix: Option<Prefix>,
    /// Start at key K (inclusive).
    #[arg(long, value_name = "K")]
    pub(crate) from: Option<OsString>,
    /// Stop before key K (exclusive).
    #[arg(long, value_name = "K")]
    pub(crate) to: Option<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct Du {
    /// Only keys that start with PREFIX.
    pub(crate) prefix: Option<Prefix>,
    /// Number of levels to list below PREFIX, where `/` separates the levels of a key.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) depth: u32,
    #[command(flatten)]
    pub(crate) stale: Stale,
}

#[derive(Args, Debug)]
pub(crate) struct Stale {
    /// Read a node's own copy, which may be out of date; with AGE, fail if that copy may be
    /// older than that.
    #[arg(
        long,
        value_name = "AGE",
        num_args = 0..=1,
        require_equals = true,
        value_parser = duration
    )]
    #[expect(clippy::option_option, reason = "absent, present without a value, present with one")]
    pub(crate) stale: Option<Option<Duration>>,
}

//! The arguments of the commands that read or undo the history.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::ShowValues;
use super::files::Identities;
use super::prefix::{Prefix, not_empty};
use crate::time::{When, end_point, point};

#[derive(Args, Debug)]
pub(crate) struct At {
    /// Read the state at a revision, or at a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(long = "at", visible_alias = "revision", value_name = "WHEN", value_parser = point)]
    pub(crate) point: Option<When>,
}

#[derive(Args, Debug)]
pub(crate) struct FromBackup {
    /// Read the history from a continuous backup: a directory, or `s3://BUCKET/PREFIX`.
    #[arg(long = "backup", value_name = "DEST")]
    pub(crate) destination: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) identities: Identities,
}

/// The options that narrow the changes of a period.
#[derive(Args, Debug)]
pub(crate) struct Filters {
    /// Only keys that match GLOB, in which `*` stands for any text, including `/`, and `?` for one character. Can be repeated.
    #[arg(long = "match", value_name = "GLOB", conflicts_with = "key", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) globs: Vec<String>,
    /// Only the changes made by USER; `-` stands for those without a user.
    #[arg(long, value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) by: Option<String>,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("keys").required(true).args(["key", "prefix", "since", "globs", "by"]).multiple(true))]
pub(crate) struct Log {
    /// Key [default: all keys].
    #[arg(conflicts_with = "prefix")]
    pub(crate) key: Option<OsString>,
    /// All keys that start with P.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<Prefix>,
    /// Start at a revision, or at a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(long, value_name = "WHEN", value_parser = point)]
    pub(crate) since: Option<When>,
    /// End at a revision or a time; 09:10 includes that whole minute.
    #[arg(long, value_name = "WHEN", value_parser = end_point)]
    pub(crate) until: Option<When>,
    #[command(flatten)]
    pub(crate) filters: Filters,
    #[command(flatten)]
    pub(crate) backup: FromBackup,
    /// Start each line of plain output with the time and the user. The other options imply this.
    #[arg(short, long)]
    pub(crate) long: bool,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("start").required(true).args(["from", "since"]))]
pub(crate) struct Diff {
    /// Older revision, or a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(value_parser = point)]
    pub(crate) from: Option<When>,
    /// Newer revision or time [default: now].
    #[arg(value_parser = point)]
    pub(crate) to: Option<When>,
    /// Instead of FROM: start with the changes of this revision or time, as `kvctl log` does.
    #[arg(long, value_name = "WHEN", value_parser = point)]
    pub(crate) since: Option<When>,
    /// Instead of TO: end at a revision or a time; 09:10 includes that whole minute.
    #[arg(long, value_name = "WHEN", value_parser = end_point, conflicts_with = "to")]
    pub(crate) until: Option<When>,
    /// Only keys that start with P.
    #[arg(long, value_name = "P")]
    pub(crate) prefix: Option<Prefix>,
    #[command(flatten)]
    pub(crate) backup: FromBackup,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("keys").required(true).args(["key", "prefix", "all", "globs", "since", "namespace", "crd"]).multiple(true))]
#[command(group = clap::ArgGroup::new("start").required(true).args(["to", "since", "namespace", "crd"]))]
pub(crate) struct Revert {
    /// Key [default with --since: all keys].
    #[arg(conflicts_with = "prefix", value_parser = not_empty())]
    pub(crate) key: Option<OsString>,
    /// All keys that start with P. Those that did not exist then are deleted.
    #[arg(long, value_name = "P", value_parser = Prefix::narrow_parser("pass --all instead"))]
    pub(crate) prefix: Option<Prefix>,
    /// Every key in the store, likewise.
    #[arg(long, conflicts_with_all = ["key", "prefix", "globs", "namespace", "crd"])]
    all: bool,
    /// The state to return to: a revision, or a time such as 09:10, 2h (ago) or 2026-03-01T09:10:00Z.
    #[arg(long, value_name = "WHEN", value_parser = point, conflicts_with_all = ["until", "by"])]
    pub(crate) to: Option<When>,
    /// Undo the changes from this revision or time on. A key that was changed afterwards in another way is kept, and listed.
    #[arg(long, value_name = "WHEN", value_parser = point)]
    pub(crate) since: Option<When>,
    /// The last revision or time to undo; 09:10 includes that whole minute [default: now].
    #[arg(long, value_name = "WHEN", value_parser = end_point)]
    pub(crate) until: Option<When>,
    /// Bring back a deleted Kubernetes namespace with its objects. --prefix is the API server's --etcd-prefix [default: /registry].
    #[arg(long, value_name = "NAME", conflicts_with_all = ["key", "until", "globs", "by"])]
    pub(crate) namespace: Option<String>,
    /// Likewise, bring back a deleted custom resource definition with its resources.
    #[arg(long, value_name = "PLURAL.GROUP", conflicts_with_all = ["key", "until", "globs", "by"])]
    pub(crate) crd: Option<String>,
    #[command(flatten)]
    pub(crate) filters: Filters,
    #[command(flatten)]
    pub(crate) backup: FromBackup,
    /// Only show the changes.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) values: ShowValues,
    /// Use several transactions, for more changes than fit into one. Readers may see a partial result.
    #[arg(long)]
    pub(crate) in_batches: bool,
    #[command(flatten)]
    pub(crate) liberties: Liberties,
}

/// The options that let an old value return in a state that it never had.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Liberties {
    /// Restore a value even if its lease has ended: it then never expires.
    #[arg(long)]
    pub(crate) permanent: bool,
    /// Restore a value even if that undoes a transaction only in part.
    #[arg(long)]
    pub(crate) partial: bool,
}

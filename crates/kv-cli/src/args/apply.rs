//! The arguments of `apply`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::ShowValues;
use super::files::Reading;
use super::prefix::key_prefix;

#[derive(Args, Clone, Debug)]
// `apply` rejects this option, and explains why.
#[command(mut_arg("skip_bad", |option| option.hide(true)))]
pub(crate) struct Apply {
    /// Files in YAML, JSON, TOML, .env or another format of `kvctl import`; '-' for standard input.
    #[arg(value_name = "FILE", required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Prefix to put before each key of the file, such as app/.
    #[arg(long, value_name = "P", value_parser = key_prefix)]
    pub(crate) prefix: String,
    /// Delete the keys under the prefix that are not in the file, unless they have a lease.
    #[arg(long)]
    pub(crate) prune: bool,
    /// Delete up to N keys, by --prune or as surplus items of lists, and refuse more [default: half of the keys under the prefix].
    ///
    /// Without this option, lists may always lose five keys, and a prefix of up to three keys may lose more than half, as long as the
    /// file keeps or renames one of them. --yes does not imply it.
    #[arg(long, value_name = "N")]
    pub(crate) max_delete: Option<usize>,
    /// Only show the changes; exit code 1 if there are any.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) values: ShowValues,
    /// How to read the keys of the file; required if they seem to include the prefix.
    #[arg(long, value_name = "FORM")]
    pub(crate) keys: Option<KeyForm>,
    #[command(flatten)]
    pub(crate) reading: Reading,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyForm {
    /// The prefix is put before each key.
    Relative,
    /// The keys include the prefix, as in the output of `kvctl export`.
    Full,
}

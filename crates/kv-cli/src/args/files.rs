//! The arguments of `import`, `export` and `snapshot`.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use kv_backup::{BackupError, Keys};

use super::prefix::{Prefix, key_prefix, not_empty};
use super::{At, KeyForm, ShowValues, Stale, duration};
use crate::failure::Failure;

#[derive(Args, Debug)]
pub(crate) struct Import {
    /// File to import, which may be compressed with zstd; '-' for standard input.
    #[arg(required_unless_present_any = ["from_etcd", "from_etcd_snapshot"])]
    pub(crate) file: Option<PathBuf>,
    /// Prefix to put before each key of the file, such as app/.
    #[arg(long, value_name = "P", value_parser = key_prefix, conflicts_with_all = ["from_etcd", "from_etcd_snapshot"])]
    pub(crate) prefix: Option<String>,
    /// How to read the keys of the file; required if one starts with the prefix.
    #[arg(long, value_name = "FORM", requires = "prefix")]
    pub(crate) keys: Option<KeyForm>,
    /// Only show the keys that would be created or changed; exit code 1 if there are any.
    #[arg(long, conflicts_with_all = ["from_etcd", "from_etcd_snapshot"])]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) values: ShowValues,
    /// Delete up to N keys as surplus items of lists, and refuse more [default: five, or half of the lists' keys].
    #[arg(long, value_name = "N", conflicts_with_all = ["from_etcd", "from_etcd_snapshot"])]
    pub(crate) max_delete: Option<usize>,
    /// Number of concurrent writes.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) concurrency: u32,
    /// Also import keys that had a lease, without the lease: they never expire.
    #[arg(long)]
    pub(crate) permanent: bool,
    /// Also write the lost keys that are missing, if the history cannot show that nobody has deleted them since the takeover.
    #[arg(long, conflicts_with_all = ["from_etcd", "from_etcd_snapshot"])]
    pub(crate) recreate: bool,
    /// How long to retry a line before giving up.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(crate) patience: Duration,
    #[command(flatten)]
    pub(crate) reading: Reading,
    #[command(flatten)]
    pub(crate) etcd: FromEtcd,
}

/// The options for reading a file.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Reading {
    /// Skip and count invalid lines instead of stopping.
    #[arg(long)]
    pub(crate) skip_bad: bool,
    /// Format of the file [default: by its name, or JSON].
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<FileFormat>,
    /// Drop this field or column without a warning; can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) ignore: Vec<String>,
    /// Store any value that is not a string as JSON text; a nested map then stays one key.
    #[arg(long)]
    pub(crate) json_values: bool,
    /// What to do with a null or missing value in a YAML or JSON map [default: stop].
    #[arg(long, value_name = "ACTION")]
    pub(crate) nulls: Option<Nulls>,
    /// How to store a list of a YAML, JSON or TOML map [default: as the lists under the prefix are stored].
    #[arg(long, value_name = "LAYOUT", conflicts_with = "json_values")]
    pub(crate) lists: Option<Lists>,
    /// The lists whose layout applies without `--lists`.
    #[arg(skip)]
    pub(crate) stored_lists: Option<Arc<dyn StoredLists>>,
    /// Whether a list is stored as JSON if no layout applies.
    #[arg(skip)]
    pub(crate) falls_back_to_json: bool,
    /// Whether an earlier pass has found no repeated key.
    #[arg(skip)]
    pub(crate) is_checked: bool,
    /// Whether the file must be one state: it may have no field that is not imported, and no stream of changes.
    #[arg(skip)]
    pub(crate) is_strict: bool,
    /// Whether another file may fill an empty map, so that it is only reported as such.
    #[arg(skip)]
    pub(crate) is_layer: bool,
    #[command(flatten)]
    pub(crate) csv: CsvOptions,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lists {
    /// One key, whose value is the list in JSON.
    Json,
    /// One key for each item, such as servers/0/url, as Traefik and confd expect.
    Keys,
}

/// The source of the default of `--lists`: the lists that the destination of a file already has.
pub(crate) trait StoredLists: fmt::Debug + Send + Sync {
    /// Returns the layout for the file's list `name`. It depends on the names that were passed earlier. May block.
    fn layout(&self, name: &[u8]) -> Result<Layout, Failure>;
}

/// A layout, by the evidence for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Layout {
    /// The user has chosen it, or the list itself is stored in it.
    Known(Lists),
    /// The file's other lists are stored in it.
    Shared(Lists),
    /// Only lists that the file does not have are stored in it.
    Likely(Lists),
    Unknown,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Nulls {
    /// Store an empty value.
    Empty,
    /// Treat the key as absent from the file.
    Skip,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileFormat {
    /// One {"key":…,"value":…} per line, as `kvctl export` prints.
    Jsonl,
    /// The same objects in an array, or spread over several lines.
    Json,
    /// A table with a key column and a value column.
    #[value(alias = "tsv")]
    Csv,
    /// The output of `consul kv export`.
    Consul,
    /// The output of `etcdctl get -w json`.
    Etcd,
    /// One JSON object that maps keys to values; it may be nested, and have comments.
    #[value(alias = "jsonc")]
    JsonMap,
    /// A YAML mapping of keys to values, which may be nested.
    Yaml,
    /// NAME=value lines, as in a .env file.
    #[value(alias = "dotenv")]
    Env,
    /// A TOML document.
    Toml,
    /// A .properties file of Java.
    Properties,
}

/// The options for CSV files.
#[derive(Args, Clone, PartialEq, Eq, Debug, Default)]
#[command(next_help_heading = "CSV")]
pub(crate) struct CsvOptions {
    /// Column with the keys [default: key].
    #[arg(long, value_name = "NAME")]
    pub(crate) key_column: Option<String>,
    /// Column with the values [default: value].
    #[arg(long, value_name = "NAME")]
    pub(crate) value_column: Option<String>,
    /// The file has no header: each row is a key and a value.
    #[arg(long, conflicts_with_all = ["key_column", "value_column"])]
    pub(crate) no_header: bool,
    /// Character between cells, or 'tab' [default: detected].
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub(crate) delimiter: Option<u8>,
}

impl CsvOptions {
    pub(crate) fn is_given(&self) -> bool {
        *self != Self::default()
    }
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected 'tab', or one ASCII character other than a quote".to_owned()),
    }
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CutOverMode {
    /// When this process receives SIGUSR1.
    Wait,
    /// As soon as the stores are equal.
    Now,
    /// Only let etcd accept writes again after an unfinished cut-over.
    Abort,
}

/// The options for an import from etcd.
#[derive(Args, Debug)]
#[command(next_help_heading = "Import from etcd")]
pub(crate) struct FromEtcd {
    /// Client addresses of the etcd cluster, separated by commas.
    #[arg(long, value_name = "LIST", value_delimiter = ',', conflicts_with = "file")]
    pub(crate) from_etcd: Vec<String>,
    /// File written by `etcdctl snapshot save`; '-' for standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "from_etcd"])]
    pub(crate) from_etcd_snapshot: Option<PathBuf>,
    /// Do not import users, roles or the auth state, even if that leaves protected keys open.
    #[arg(long, conflicts_with = "file")]
    pub(crate) skip_users: bool,
    /// Keep copying changes until etcd has been idle for --idle; then compare both stores.
    #[arg(long, requires = "from_etcd")]
    pub(crate) follow: bool,
    /// Time without writes after which --follow stops.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = duration)]
    pub(crate) idle: Duration,
    /// End --follow by stopping etcd's writes; until then, this cluster serves no clients.
    #[arg(long, value_name = "WHEN", requires = "follow", conflicts_with = "idle")]
    pub(crate) cut_over: Option<CutOverMode>,
    /// Internal: run as the watchdog of this fence.
    #[arg(long, hide = true, requires = "cut_over")]
    pub(crate) watchdog: Option<u64>,
    /// Directory for the temporary copy of etcd's database [default: TMPDIR].
    #[arg(long, value_name = "DIR", requires = "from_etcd")]
    pub(crate) temp: Option<PathBuf>,
    /// User name in etcd.
    #[arg(long, value_name = "NAME", requires = "etcd_password_file")]
    pub(crate) etcd_user: Option<String>,
    /// File with that user's password.
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    pub(crate) etcd_password_file: Option<PathBuf>,
    /// CA certificate to verify etcd's certificates.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd_cacert: Option<PathBuf>,
    /// Client certificate to present to etcd.
    #[arg(long, value_name = "FILE", requires_all = ["etcd_key", "etcd_cacert"])]
    pub(crate) etcd_cert: Option<PathBuf>,
    /// Private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    pub(crate) etcd_key: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Export {
    /// Only keys that start with P.
    #[arg(long, value_name = "P", value_parser = Prefix::narrow_parser("omit --prefix"))]
    pub(crate) prefix: Option<Prefix>,
    /// Format to print.
    #[arg(long, value_name = "FORMAT", default_value = "jsonl")]
    pub(crate) format: ExportFormat,
    #[command(flatten)]
    pub(crate) at: At,
    #[command(flatten)]
    pub(crate) stale: Stale,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExportFormat {
    /// One {"key":…,"value":…} per line, with full keys.
    Jsonl,
    /// A nested map for `kvctl apply`, with keys relative to the prefix; skips keys that have a lease.
    Yaml,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Snapshot {
    /// Save all keys, leases, users and roles to a file.
    ///
    /// The format is JSON lines, compressed with zstd. An incomplete snapshot never replaces a file.
    ///
    /// The file holds password hashes, so only its owner can read it. Reading them takes the role `backup` or the permission
    /// `admin`.
    ///
    /// Prompts before overwriting an existing file; in a script, pass --force.
    Save {
        /// Output file or pipe; '-' for standard output.
        file: PathBuf,
        /// Overwrite an existing file without asking.
        #[arg(long)]
        force: bool,
        /// Leave out users, roles and limits.
        #[arg(long)]
        skip_users: bool,
        /// How long to retry a request before giving up.
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
        patience: Duration,
        #[command(flatten)]
        recipients: Recipients,
    },
    /// Check that a snapshot is complete and undamaged; exit code 6 if not.
    Verify {
        /// Snapshot; '-' for standard input.
        file: PathBuf,
        #[command(flatten)]
        identities: Identities,
    },
    /// Restore a snapshot into an empty cluster, or some of its keys into any cluster.
    ///
    /// The file is verified first; a pipe is copied to TMPDIR for that. If a restore is interrupted, rerun it.
    ///
    /// With --key, --prefix or --all, only those keys are restored, as new writes; other keys are unchanged. Prompts before
    /// overwriting existing values. Keys that had a lease are skipped and counted, unless --permanent is given; entries of
    /// locks are always skipped. Keys that have a lease in this cluster keep it.
    ///
    /// Without them, the cluster must be empty. Revisions continue above any that the old cluster can have reached, so
    /// watches and conditional writes that refer to an old revision fail. Create revisions and versions are reset, and
    /// leases get new ids and their full TTL. Keep clients disconnected until the restore is complete, and restart those
    /// that used the old cluster.
    ///
    /// Users, roles and the auth state are restored last. Existing users and roles are kept.
    Restore {
        /// Snapshot to restore; '-' for standard input.
        file: PathBuf,
        #[command(flatten)]
        options: RestoreOptions,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("selection").args(["keys", "prefixes", "all"]).multiple(true))]
pub(crate) struct RestoreOptions {
    /// Restore key K; can be repeated.
    #[arg(long = "key", value_name = "K", value_parser = not_empty())]
    pub(crate) keys: Vec<OsString>,
    /// Restore all keys that start with P; can be repeated.
    #[arg(long = "prefix", value_name = "P", value_parser = Prefix::narrow_parser("pass --all instead"))]
    pub(crate) prefixes: Vec<Prefix>,
    /// Restore every key as --prefix does, into a cluster that is in use.
    #[arg(long, conflicts_with_all = ["keys", "prefixes"])]
    pub(crate) all: bool,
    /// Also restore keys that had a lease, without the lease: they never expire.
    #[arg(long, requires = "selection")]
    pub(crate) permanent: bool,
    /// Do not restore users, roles or the auth state, even if that leaves protected keys open.
    #[arg(long)]
    pub(crate) skip_users: bool,
    /// Maximum number of revisions that the old cluster can have written after the snapshot.
    ///
    /// By default, revisions continue from the time of the nodes, so that no two restores use the same ones.
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with = "selection"
    )]
    pub(crate) margin: Option<u64>,
    /// How long to retry a request before giving up.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(crate) patience: Duration,
    #[command(flatten)]
    pub(crate) identities: Identities,
}

#[derive(Args, Debug)]
pub(crate) struct Recipients {
    /// Encrypt to an age public key, as `age-keygen` prints it; can be repeated.
    #[arg(long, value_name = "RECIPIENT")]
    encrypt_to: Vec<String>,
}

impl Recipients {
    pub(crate) fn keys(&self) -> Result<Keys, BackupError> {
        Keys::for_recipients(&self.encrypt_to)
    }
}

#[derive(Args, Debug)]
pub(crate) struct Identities {
    /// Decrypt with the age secret keys in FILE; can be repeated.
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
}

impl Identities {
    pub(crate) fn keys(&self) -> Result<Keys, BackupError> {
        Keys::from_identities(&self.identity)
    }
}

//! The command-line arguments.
//!
//! This module only parses. Rules that involve several arguments are declared as conflicts and groups, so that they
//! appear in `--help` and in error messages.

mod access;
mod apply;
mod backup;
mod cluster;
mod coordination;
mod etcdctl;
mod examples;
mod files;
mod global;
mod help;
mod history;
mod ignored;
mod keys;
mod limits;
mod prefix;
mod setup;
mod tips;
mod tls;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use kv_client::tools::DEFAULT_ENDPOINTS;

use clap::error::ErrorKind as UsageKind;
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use kv_types::units::Warning;

use crate::time::{When, nonzero_point};

pub(crate) use self::access::{
    Auth, NewSecret, PermissionArgs, PermissionKind, Role, RolePermission, User,
};
pub(crate) use self::apply::{Apply, KeyForm};
pub(crate) use self::backup::{Backup, BackupRestore, BackupRun, BackupVerify, Successor};
pub(crate) use self::cluster::{Addresses, Bench, Member, Members, Status, UpgradeStep, Workload};
pub(crate) use self::coordination::{Lease, Lock, Locks, Watch};
pub(crate) use self::files::{
    CsvOptions, CutOverMode, Export, ExportFormat, FileFormat, FromEtcd, Identities, Import,
    Layout, Lists, Nulls, Reading, RestoreOptions, Snapshot, StoredLists,
};
pub(crate) use self::global::{Format, Global};
pub(crate) use self::history::{At, Diff, Filters, FromBackup, Liberties, Log, Revert};
pub(crate) use self::keys::{Bounds, Del, Du, Get, Put, Range, ShowValues, Stale};
pub(crate) use self::limits::{Clients, Events, LimitSubject, Limits, SetLimits};
pub(crate) use self::prefix::{Prefix, check_separator};
pub(crate) use self::setup::Setup;
pub(crate) use self::tls::{NodeName, Tls};

const HELP_WIDTH: usize = 100;

const PIPE_HELP: &str = r#"Process JSON requests from standard input, one per line; for programs.

{"id":1,"op":"put|get|delete|cas|range","key":…,"value":…,"expect":…|null,"timeout_ms":5000,
"consistency":"linearizable|session|stale"}

range takes "prefix" or "from" and "to", and "limit". get and range take "revision", a number or a
time as a string, to read an older state.

Each response is one line, printed as soon as it is ready: {"id":1,"result":…,"revision":…}, or
{"id":1,"error":…,"kind":…,"effect":"none|unknown"}. Responses may be out of order; if one request
depends on another, wait for the response first. At most 1,024 requests are in flight.

A range that does not fit into one response has "more":true, and "next" with the fields of the request
that continues it: "from", "to" and "revision"."#;

const TXN_HELP: &str = r#"Run a transaction: check conditions, then apply one of two lists of operations, atomically. Exit
code 1 if a condition fails.

One statement per line:
  if KEY absent | exists | = VALUE | revision N | version N
  then put KEY VALUE | del KEY | get KEY | range PREFIX | count PREFIX
  else …
  in order

Quote a KEY or PREFIX that contains spaces, as in a shell. VALUE is the rest of the line, verbatim.

Or as JSON: {"when":[{"key":K,"absent":true}|{"key":K,"value":V}|{"key":K,"mod_revision":R}…],
"then":[{"op":"put|get|delete|range|count|txn",…}],"otherwise":[…],"in_order":true}

A condition or a delete may take "prefix", "from" and "to", or "all":true in place of "key".

Conditions and reads see the state before the transaction, and no key may be written twice. With `in
order`, reads see the effects of earlier operations, and the last write to a key wins."#;

/// Command-line client for a kv-server cluster.
///
/// Exit codes: 0 success; 1 key not found, or a condition failed; 2 bad usage or input; 3 no
/// leader, no response or overloaded, and nothing was written, or a read failed; 4 refused (too
/// large, compacted, no space, not permitted); 5 a write may or may not have been applied; 6 a
/// check found a problem; 7 local input or output failed; 130 interrupted.
#[derive(Parser, Debug)]
#[command(name = "kvctl", version, max_term_width = HELP_WIDTH)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
    #[arg(skip)]
    pub(crate) warnings: Vec<(Warning, String)>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Store a value.
    #[command(visible_alias = "set")]
    Put(Put),
    /// Print the value of a key, or list several keys; exit code 1 if a key does not exist.
    Get(Get),
    /// Delete a key, or all keys with a prefix; exit code 1 if no key has the prefix.
    #[command(visible_aliases = ["rm", "delete"])]
    Del(Del),
    /// List keys and values in key order, as of one revision.
    #[command(visible_alias = "ls")]
    Range(Range),
    /// Show which prefixes take up the most space.
    ///
    /// The table shows the live keys and values, and their history. For the whole store, it also estimates how much of the
    /// quota each prefix uses, after compression. The plain format has the live bytes, the keys and the prefix.
    Du(Du),
    /// Run a transaction; exit code 1 if a condition fails.
    #[command(long_about = TXN_HELP)]
    Txn {
        /// File with the transaction [default: standard input].
        file: Option<PathBuf>,
    },
    /// Print changes to a key, or to all keys with a prefix, as they happen.
    Watch(Watch),
    /// Manage leases; keys attached to a lease are deleted when it expires.
    #[command(subcommand)]
    Lease(Lease),
    /// Run a command while holding a lock, and exit with its status.
    ///
    /// The command gets the lock's name in `KV_LOCK` and the fencing token in `KV_FENCE`. SIGINT, SIGTERM, SIGHUP and SIGQUIT
    /// are forwarded to it and its child processes. If the lock is lost, they get SIGTERM, then SIGKILL before anyone else can
    /// acquire the lock, or after 5 s if the lock was broken; the exit code is then 4. As in a shell, it is 127 if the command
    /// was not found, and 126 if it could not be run.
    ///
    /// Without a command, the token is printed and the lock is held until Ctrl-C.
    ///
    /// `kvctl locks` lists locks, and breaks them.
    Lock(Lock),
    /// List locks with their holders and waiters, or break a lock.
    ///
    /// A lock whose holder is gone becomes free when its lease expires.
    Locks {
        #[command(subcommand)]
        step: Option<Locks>,
    },
    /// Show when keys changed and who changed them, oldest change first; exit code 1 if there is no change.
    Log(Log),
    /// Show what changed between two revisions or times; exit code 1 if anything did, or if no key has the prefix.
    Diff(Diff),
    /// Return keys to an earlier state, or undo the changes of a period or a user.
    ///
    /// Shows the changes, asks for confirmation, and applies them in one transaction. If the keys have changed in the meantime,
    /// nothing is written and the exit code is 1. Locks, and values whose lease has ended, are skipped. The exit code is also 1
    /// if nothing matches the selection, or if every change is skipped.
    #[command(alias = "undo")]
    Revert(Revert),
    /// Edit a value in $EDITOR; exit code 1 if the key changed in the meantime.
    ///
    /// The key keeps its lease. A final newline, carriage returns or a byte order mark that the editor adds are not stored.
    /// Asks before it stores an empty value, or JSON or YAML that the edit has broken. Text that is not stored stays in a file.
    Edit {
        /// Key; created if it does not exist.
        key: OsString,
    },
    /// Discard history older than a revision or a time; asks for confirmation.
    Compact {
        /// Oldest revision to keep, or a time such as 09:10 or 2h (ago).
        #[arg(value_parser = nonzero_point, required_unless_present = "all")]
        revision: Option<When>,
        /// Discard all history, including the values that the latest write has replaced or deleted.
        #[arg(long, conflicts_with = "revision")]
        all: bool,
    },
    /// Erase compacted history from the files of every node; exit code 6 if that fails on any.
    ///
    /// Compaction alone frees the space, so this is only needed to be sure that deleted values are gone. Reads and writes continue.
    Defrag,
    /// Make the keys under a prefix equal to a file, in one revision.
    ///
    /// Nested names are joined with '/', and values are stored as written. Shows the changes and prompts; in a script, pass
    /// --yes. Keys that the file does not have are deleted only with --prune, except for the surplus items of its lists.
    ///
    /// Later files override earlier ones: maps are merged, and lists and other values are replaced.
    ///
    /// If a key changes after the preview, nothing is written, and the exit code is 1. A change that is too large for one
    /// transaction is refused; `kvctl import` has no such limit.
    Apply(Apply),
    /// Import keys from a file, or all data from etcd.
    ///
    /// The file may be YAML, JSON, JSON lines, TOML, .env, .properties, CSV, or the output of `consul kv export` or
    /// `etcdctl get -w json`. Nested names are joined with '/'. Fields and columns that are not imported cause a warning.
    ///
    /// A key may occur only once, except in JSON lines with a rising `mod_revision`. Leader changes do not interrupt the import; --timeout limits a
    /// single request to a single node. If a line cannot be stored within --patience, the import stops with exit code 3; it is
    /// safe to run it again.
    ///
    /// Lines of keys that had a lease are skipped and counted, unless --permanent is given; entries of locks are always
    /// skipped. Keys that have a lease in this cluster keep it.
    ///
    /// An import from etcd preserves revisions, versions, lease ids and history. The cluster must be new, and must have
    /// no other writers. An interrupted import resumes when it is run again. Exit code 6 if the stores
    /// differ at the end.
    Import(Import),
    /// Export keys as JSON lines or as nested YAML, in key order, as of one revision.
    ///
    /// The exit code is 1 if no key has the prefix, or if all are skipped. JSON lines of keys that have a lease also have a "lease" field. To back up leases as well, use `kvctl snapshot`.
    Export(Export),
    /// Back up the whole store to a file, verify such a file, or restore it.
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Back up continuously to a directory or an S3 bucket, and restore any point in time.
    #[command(subcommand)]
    Backup(Backup),
    /// Process JSON requests from standard input, one per line; for programs.
    #[command(long_about = PIPE_HELP)]
    Pipe,
    /// Show the state of the cluster: exit code 0 if it is available and consistent, 6 if not, 3 if no
    /// node responds.
    Status(Status),
    /// Show each node's request rates, latency and alarms, refreshed every second.
    Top {
        /// Print once, and exit.
        #[arg(long)]
        once: bool,
    },
    /// List the client connections of all nodes, the busiest first, or close one.
    ///
    /// Requests and bytes are per second. Leases are those that the connection keeps alive. Unsent bytes are responses that the
    /// client has yet to read.
    Clients {
        #[command(subcommand)]
        step: Option<Clients>,
    },
    /// Show the timeline of elections, membership changes, upgrades, restores, repairs, alarms and overloads.
    ///
    /// Each node keeps its last 64 events of each kind on disk, with the times of its own clock. This needs no leader.
    Events(Events),
    /// Limit the space under a prefix, or the rates, watches, leases and connections of a user.
    #[command(subcommand, visible_alias = "limits")]
    Limit(Limits),
    /// Create a CA and certificates, or require TLS.
    #[command(subcommand)]
    Tls(Tls),
    /// Log in to a cluster with authentication. The login expires when it has been idle for an hour.
    Login {
        /// User name.
        name: Option<String>,
    },
    /// End the stored login on all nodes, and discard it. Fails if the cluster cannot be reached.
    Logout,
    /// Manage users.
    #[command(subcommand)]
    User(User),
    /// Manage roles and their permissions.
    ///
    /// The roles root (everything), operator (the cluster, but no keys), reader (all keys) and backup (reads all keys and
    /// users) are built in.
    #[command(subcommand)]
    Role(Role),
    /// Manage authentication, or explain a user's permissions.
    #[command(subcommand)]
    Auth(Auth),
    /// Restore a new cluster, and create its users and roles, as a file describes; safe to repeat.
    Setup(Setup),
    /// Diagnose the cluster and suggest fixes: exit code 0 if nothing is wrong, 6 if something is or a check was not
    /// permitted, 3 if no node responds.
    Doctor {
        /// Also write the state, settings, metrics and events of all nodes to FILE, as JSON, for a bug report. It has no keys,
        /// values or secrets, but does name addresses and users.
        #[arg(long, value_name = "FILE")]
        bundle: Option<PathBuf>,
    },
    /// List, add, remove or change members of the cluster.
    #[command(subcommand)]
    Members(Members),
    /// Show the progress of an upgrade, or finish it: exit code 0 if it can be finished, or already is, 6 if a node blocks it.
    ///
    /// Nodes are upgraded one at a time while the cluster stays up, and can be downgraded in the same way. New features become
    /// available when the level of the cluster is raised: `kvctl upgrade finish` does that once all nodes run the new release.
    Upgrade {
        #[command(subcommand)]
        step: Option<UpgradeStep>,
    },
    /// Transfer leadership to NODE, or to the most up-to-date node, and print the new leader.
    TransferLeader {
        /// Id of the new leader.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
    },
    /// Benchmark the cluster, using temporary keys.
    Bench(Bench),
    /// Print a shell completion script.
    Completions {
        /// Shell to print it for.
        shell: Shell,
        /// Also write the manual pages to this directory.
        #[arg(long, hide = true, value_name = "DIR")]
        man_pages: Option<PathBuf>,
    },
}

/// Builds the parser. Subcommands hide the global options, which would otherwise dominate their help.
fn command() -> clap::Command {
    let command = Cli::command();
    let global = command.get_arguments().filter(|argument| argument.is_global_set());
    let hidden: Vec<clap::Arg> = global.map(|argument| argument.clone().hide(true)).collect();
    command.mut_subcommands(|command| command.args(&hidden))
}

/// Returns the definition from which manual pages and completions are generated.
pub(crate) fn documented() -> clap::Command {
    help::document(Cli::command())
}

/// Parses a command line in the spelling of `kvctl`, or else in that of etcdctl.
fn try_parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    match parse_native(arguments) {
        Err(error) if error.use_stderr() => {
            let translation = etcdctl::translate(arguments)?.ok_or(error)?;
            let cli = parse_native(&translation.arguments)?;
            Ok(translation.complete(cli)?)
        }
        parsed => parsed,
    }
}

fn parse_native(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut matches = command()
        .try_get_matches_from(arguments)
        // Only a line that does not run can print the help, so the others skip laying it out.
        .or_else(|_error| help::document(command()).try_get_matches_from(arguments))
        .map_err(|error| tips::correct(error, arguments))?;
    etcdctl::refuse_ambiguous_leases(&matches)?;
    let has_default_timeout = matches.value_source("timeout") == Some(ValueSource::DefaultValue);
    let has_explicit_user = matches.value_source("user") == Some(ValueSource::CommandLine);
    let has_explicit_certificate =
        matches.value_source("tls_cert") == Some(ValueSource::CommandLine);
    let warnings = [ignored::warnings(&matches), etcdctl::warnings(&matches)].concat();
    let mut cli =
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command()))?;
    cli.global.has_default_timeout = has_default_timeout;
    cli.global.has_explicit_user = has_explicit_user;
    cli.global.has_explicit_certificate = has_explicit_certificate;
    cli.warnings = warnings;
    Ok(cli)
}

/// Parses a command line.
///
/// # Errors
/// The same as [`Parser::try_parse_from`].
pub(crate) fn parse(arguments: Vec<OsString>) -> Result<Cli, clap::Error> {
    let is_literal = arguments.iter().any(|it| it == "--");
    let cli = parse_with_help_as_value(arguments)?;
    if !is_literal {
        etcdctl::refuse_harmful(&cli.command)?;
    }
    Ok(cli)
}

/// In the position of a `put` value, `-h` and `--help` are values, not requests for help.
fn parse_with_help_as_value(mut arguments: Vec<OsString>) -> Result<Cli, clap::Error> {
    const PLACEHOLDER: &str = "a value\u{1}";
    let parsed = try_parse(&arguments);
    if !parsed.as_ref().is_err_and(|error| error.kind() == UsageKind::DisplayHelp) {
        return parsed;
    }
    for at in 0..arguments.len() {
        let word = arguments[at].clone();
        if word != "--help" && !word.as_encoded_bytes().starts_with(b"-h") {
            continue;
        }
        arguments[at] = PLACEHOLDER.into();
        if let Ok(mut cli) = try_parse(&arguments)
            && let Command::Put(put) = &mut cli.command
            && put.value.as_ref().is_some_and(|value| value == PLACEHOLDER)
        {
            put.value = Some(word);
            return Ok(cli);
        }
        arguments[at] = word;
    }
    parsed
}

/// Parses a duration that is not zero.
fn duration(text: &str) -> Result<Duration, String> {
    let duration = kv_types::units::duration(text)?;
    match duration {
        Duration::ZERO => Err("must be greater than zero".to_owned()),
        // A longer timeout would overflow the timers.
        duration => Ok(duration.min(Duration::from_secs(1_000 * 365 * 24 * 60 * 60))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &[&str]) -> Result<Cli, clap::Error> {
        super::parse(std::iter::once(&"kvctl").chain(line).map(OsString::from).collect())
    }

    fn put(line: &[&str]) -> Put {
        let Ok(Cli { command: Command::Put(put), .. }) = parse(line) else {
            panic!("{line:?} is a put")
        };
        put
    }

    #[test]
    fn definitions_are_consistent() {
        command().debug_assert();
    }

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        for bad in ["5", "0", "0s", "", "s", "-5s", "5M", "5 bananas"] {
            assert!(duration(bad).is_err(), "{bad:?} is invalid");
        }
        assert!(parse(&["--timeout", "5", "status"]).is_err(), "no unit");
        let chosen = |line: &[&str]| !parse(line).unwrap().global.has_default_timeout;
        assert!(chosen(&["status", "--timeout", "5s"]), "globals may follow the command");
        assert!(chosen(&["--timeout=5s", "status"]) && !chosen(&["status"]));
    }

    #[test]
    fn values_may_start_with_a_hyphen() {
        assert_eq!(put(&["put", "k", "-5"]).value, Some("-5".into()));
        assert_eq!(put(&["put", "k", "-"]).value, Some("-".into()));
        assert_eq!(put(&["put", "k", "--weird"]).value, Some("--weird".into()));
        for value in ["-h", "--help", "-ho"] {
            assert_eq!(put(&["put", "k", value]).value, Some(value.into()), "{value}");
            assert!(put(&["put", "--if-absent", "k", value]).if_absent, "{value}");
            for help in [&["put", value][..], &["get", "k", value], &["put", "k", "v", value]] {
                let kind = parse(help).map(|_cli| ()).map_err(|error| error.kind());
                assert_eq!(kind, Err(UsageKind::DisplayHelp), "{help:?}");
            }
        }
        let conditional = put(&["put", "k", "v", "--if-absent"]);
        assert!(conditional.if_absent, "the option is not a value");
        let first = put(&["put", "--if-absent", "k", "v"]);
        assert!(first.if_absent, "options may come first");
        assert_eq!(put(&["put", "k", "v", "--if-value", "-1"]).if_value, Some("-1".into()));
    }

    #[test]
    fn rejects_conflicting_arguments() {
        for line in [
            &["put", "k"][..],
            &["put", "k", "v", "--file", "f"],
            &["put", "k", "v", "--if-absent", "--if-revision", "3"],
            &["put", "k", "v", "--keep-lease", "--ttl", "30s"],
            &["del"],
            &["del", "k", "--prefix", "p"],
            &["watch"],
            &["watch", "k", "--prefix", "p"],
            &["get"],
            &["range", "p", "--prefix", "p"],
            &["range", "p", "--from", "a"],
            &["lock"],
            &["lock", "nightly", "--list"],
            &["lock", "--list", "--", "true"],
            &["lock", "--break", "nightly", "--", "true"],
            &["lock", "--list", "--break", "nightly"],
            &["range", "--prefix", "p", "--from", "a"],
            &["range", "--count", "--limit", "3"],
            &["diff", "--until", "3"],
            &["diff", "2", "--since", "3"],
            &["diff", "2", "3", "--until", "4"],
            &["import"],
            &["bench", "fly"],
            &["import", "f", "--concurrency", "0"],
            &["snapshot", "restore", "f", "--key", "k", "--margin", "5"],
            &["snapshot", "restore", "f", "--permanent"],
            &["members"],
            &["members", "add", "a:1"],
            &["members", "add", "a:1/a"],
            &["members", "remove", "0"],
            &["transfer-leader", "x"],
        ] {
            assert!(parse(line).is_err(), "{line:?} is rejected");
        }
    }

    #[test]
    fn empty_argument_never_selects_what_is_destroyed_or_widened() {
        for line in [
            "del --prefix X",
            "del X --prefix",
            "revert --to 2 --prefix X",
            "revert --since 2 X",
            "revert --since 2 --match X",
            "revert --since 2 --by X",
            "export --prefix X",
            "limit set --keys 1 --prefix X",
            "limit remove --prefix X",
            "snapshot restore f --prefix X",
            "backup restore d --key X",
            "lock X",
            "locks break X",
            "watch k --exec X",
        ] {
            let with =
                |word| Vec::from_iter(line.split(' ').map(|it| if it == "X" { word } else { it }));
            assert!(parse(&with("a/")).is_ok(), "{line}");
            assert!(parse(&with("")).is_err(), "{line}");
            assert_eq!(parse(&with("*")).is_err(), line.contains("--prefix"), "{line}");
        }
    }

    #[test]
    fn accepts_aliases() {
        assert_eq!(put(&["set", "k", "v"]).value, Some("v".into()));
        for line in [&["ls", "p"][..], &["rm", "k"], &["delete", "k"], &["get", "k1", "k2"]] {
            assert!(parse(line).is_ok(), "{line:?}");
        }
    }

    #[test]
    fn stale_age_requires_equals_sign() {
        let stale = |line: &[&str]| match parse(line) {
            Ok(Cli { command: Command::Get(get), .. }) => get.stale.stale,
            other => panic!("{line:?} is a get: {other:?}"),
        };
        assert_eq!(stale(&["get", "k"]), None);
        assert_eq!(stale(&["get", "--stale", "k"]), Some(None));
        assert_eq!(stale(&["get", "--stale=10s", "k"]), Some(Some(Duration::from_secs(10))));
    }
}

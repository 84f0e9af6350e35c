//! `kv-server migrate`: rehearses the move from etcd, and prepares the way back.

mod back;
mod check;
mod live;
mod manifest;
mod usage;

use std::{ffi::OsString, path::PathBuf};

use clap::{Arg, ArgMatches, Command, value_parser};

fn path(name: &'static str, value_name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value_name).value_parser(value_parser!(PathBuf)).help(help)
}

/// Returns the definition of the command line.
#[must_use]
pub fn command() -> Command {
    let endpoints = "Client URLs of etcd [default: the member's --advertise-client-urls]";
    let check = Command::new("check")
        .about("Rehearse the swap of one etcd member while it still serves")
        .after_help(
            "Run it on each member's host, as the user that will run the node. It converts a snapshot in a temporary directory \
             (TMPDIR), and changes nothing else. Without --manifest, it also reads the ETCD_* variables.\n\n\
             Exit codes: 0 the swap will succeed, if etcd is then stopped as the manual says; 1 there are problems.",
        )
        .args([
            path("manifest", "FILE", "The member's static pod manifest").conflicts_with("flags"),
            Arg::new("endpoints").long("endpoints").value_name("URL,…").help(endpoints),
            path("cacert", "FILE", "CA of etcd's server certificates [default: the member's --trusted-ca-file]"),
            path("cert", "FILE", "Client certificate [default: the member's --cert-file]").requires("key"),
            path("key", "FILE", "Key of the client certificate").requires("cert"),
            Arg::new("user").long("user").value_name("NAME").requires("password-file").help("A user with the role root"),
            path("password-file", "FILE", "File with that user's password").requires("user"),
            Arg::new("flags").value_name("ETCD_FLAG").num_args(0..).last(true).value_parser(value_parser!(OsString)).help("The member's flags"),
        ]);
    let back = Command::new("back")
        .about("Turn the data directory of a stopped node into that of an etcd member")
        .after_help(
            "Stop the clients and then all nodes, run it on each, and start etcd. Members with the same data print the same \
             cluster id, and only those form a cluster. The node's files are kept in a subdirectory.",
        )
        .args([
            path("data-dir", "DIR", "The node's data directory").required(true),
            path("wal-dir", "DIR", "etcd's --wal-dir, if it has one"),
            Arg::new("drop-revocations").long("drop-revocations").action(clap::ArgAction::SetTrue).help("Continue although etcd cannot enforce `kvctl tls revoke`"),
        ]);
    Command::new("migrate")
        .about("Rehearse the move from etcd, or move back to it")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([check, back])
}

/// Runs the command. Returns whether it has succeeded, and has printed the reason otherwise.
#[must_use]
pub fn run(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some(("check", matches)) => check::run(matches),
        Some(("back", matches)) => back::run(matches),
        Some(_) | None => false,
    }
}

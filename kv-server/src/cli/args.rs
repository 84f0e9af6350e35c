//! The command line. The flags of `run` are generated from the settings table.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::config::{
    Given, Origin,
    setting::{SETTINGS, Setting},
};

/// Returns the definition of the command line.
pub(super) fn command() -> Command {
    Command::new("kv-server")
        .version(env!("CARGO_PKG_VERSION"))
        .about("A strongly consistent, replicated key-value store")
        .after_help(
            "Exit codes: 0 clean shutdown; 1 failed to start; 2 usage or configuration error; \
             3 stopped after a storage failure, because it was removed from the cluster, or because \
             most other nodes were restored from outdated copies.",
        )
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(run_command())
        .subcommand(Command::new("etcd").about(
            "Run one node with etcd's flags; the default if the program is invoked as `etcd`",
        ))
        .subcommand(etcd_compat::migrate::command())
        .subcommand(dev_command())
        .subcommand(recover_command())
        .subcommand(
            Command::new("check-config")
                .about("Validate a configuration file, in TOML or in etcd's YAML")
                .arg(Arg::new("file").value_name("FILE").required(true)),
        )
        .subcommand(
            Command::new("man-pages")
                .about("Write the manual pages to a directory")
                .hide(true)
                .arg(
                    Arg::new("dir")
                        .value_name("DIR")
                        .required(true)
                        .value_parser(clap::value_parser!(PathBuf)),
                ),
        )
}

fn run_command() -> Command {
    let command = Command::new("run")
        .about("Run one node until SIGTERM or SIGINT")
        .long_about(
            "Run one node until SIGTERM or SIGINT. SIGHUP reloads the configuration \
             file.\n\nEvery setting can be given as a flag, as an \
             environment variable or in the configuration file, in this order of precedence. Durations \
             need a unit (50ms, 2s); sizes can have one (64MiB).",
        )
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE.toml")
                .help("Configuration file [env: KV_CONFIG]"),
        )
        .arg(
            Arg::new("exit-on-stdin-close")
                .long("exit-on-stdin-close")
                .action(ArgAction::SetTrue)
                .help("Stop when standard input is closed, so that the node never outlives its parent process"),
        );
    SETTINGS.iter().fold(command, |command, setting| command.arg(setting_argument(setting)))
}

fn setting_argument(setting: &'static Setting) -> Arg {
    let default = setting
        .default()
        .filter(|default| !default.is_empty())
        .map(|default| format!(" [default: {default}]"));
    let default = default.unwrap_or_default();
    let heading = match setting.section() {
        "node" => "Node",
        "raft" => "Consensus, [raft] in the file",
        "limits" => "Limits, [limits] in the file",
        "history" => "History, [history] in the file",
        "storage" => "Storage, [storage] in the file",
        "quota" => "Quota, [quota] in the file",
        "http" => "HTTP, [http] in the file",
        "etcd" => "etcd API, [etcd] in the file",
        "auth" => "Authentication, [auth] in the file",
        "audit" => "Audit, [audit] in the file",
        "tls" => "TLS, [tls] in the file",
        "log" => "Log, [log] in the file",
        other => other,
    };
    let argument = Arg::new(setting.name)
        .long(setting.flag)
        .help(format!("{}{default} [env: {}]", setting.help, setting.variable))
        .help_heading(heading);
    if setting.is_switch() {
        // `--join` is short for `--join=true`.
        argument
            .value_name("BOOL")
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
    } else {
        argument.value_name(setting.value_name).allow_hyphen_values(true)
    }
}

fn dev_command() -> Command {
    Command::new("dev")
        .about("Start a local cluster for development")
        .long_about(
            "Start a local cluster for development, with one process per node. Ctrl-C stops it; the next start \
             reuses the data.\n\nIf standard output is not a terminal, it has a line `node: id=… restart: COMMAND` for \
             each node, `ready: leader=2 endpoints=…` once all nodes are up, `leader: node=3 term=5` for each \
             new leader, and `down: node=2 restart: COMMAND` for each node that exits. Nodes are not \
             restarted automatically.",
        )
        .arg(
            Arg::new("nodes")
                .long("nodes")
                .value_name("N")
                .default_value("4")
                .value_parser(clap::value_parser!(u16).range(1..=32))
                .help("Number of nodes"),
        )
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_name("DIR")
                .help("Directory for the data [default: kv-data, or a temporary directory with --demo and --failover]"),
        )
        .arg(
            Arg::new("base-port")
                .long("base-port")
                .value_name("PORT")
                .default_value("3331")
                .value_parser(clap::value_parser!(u16).range(1..))
                .help("Client port of the first node; its peer port is 1000 higher"),
        )
        .arg(
            Arg::new("tls")
                .long("tls")
                .action(ArgAction::SetTrue)
                .conflicts_with_all(["demo", "failover"])
                .help("Encrypt all connections, with certificates in the subdirectory `certs`"),
        )
        .arg(
            Arg::new("demo")
                .long("demo")
                .action(ArgAction::SetTrue)
                .help("Run the failover demo and exit"),
        )
        .arg(
            Arg::new("failover")
                .long("failover")
                .value_name("N")
                .value_parser(clap::value_parser!(u32).range(1..=10_000))
                .conflicts_with("demo")
                .help("Kill the leader N times, measure how long writes are unavailable, and exit"),
        )
        .arg(
            Arg::new("freeze")
                .long("freeze")
                .action(ArgAction::SetTrue)
                .requires("failover")
                .help("With --failover: freeze the leader with SIGSTOP instead of killing it"),
        )
        .arg(
            Arg::new("verbose")
                .short('v')
                .long("verbose")
                .action(ArgAction::SetTrue)
                .help("Also print the node logs to standard error"),
        )
}

fn recover_command() -> Command {
    let directory = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("DIR")
            .required(true)
            .value_parser(clap::value_parser!(PathBuf))
            .help(help)
    };
    Command::new("recover")
        .about("Create a new cluster from one node's data after a permanent loss of quorum")
        .long_about(
            "Create a new cluster from one node's data after a permanent loss of quorum. Writes \
             that never reached this node are lost. If several nodes survive, run \
             this for each of them, and use the one whose log ends in the highest term and, within that term, at \
             the highest index: it has the most recent data.\n\nStop the node first. Its directory is not \
             modified. The copy is a new cluster with this node as its only member; nodes of the old cluster \
             cannot join it. Prints the command that starts the new cluster.",
        )
        .arg(directory("data-dir", "Data directory of the node"))
        .arg(directory("into", "New data directory; must be empty or not exist"))
        .arg(Arg::new("accept-loss").long("accept-loss").action(ArgAction::SetTrue).help(
            "Give up the keys that are damaged on this node, and list them. Use it only if no node has an intact copy",
        ))
}

/// Returns the settings given as flags.
pub(super) fn settings_from_flags(matches: &ArgMatches) -> Vec<Given> {
    SETTINGS
        .iter()
        .filter_map(|setting| {
            let text = matches.get_one::<String>(setting.name)?;
            Some(Given { setting, text: text.clone(), origin: Origin::Flag(setting.flag) })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn every_setting_is_listed_under_its_section() {
        for setting in SETTINGS {
            let argument = setting_argument(setting);
            let heading = argument.get_help_heading().unwrap().to_lowercase();
            assert!(heading.contains(setting.section()), "{}: {heading}", setting.name);
        }
    }

    #[test]
    fn flags_record_their_origin() {
        let matches = command()
            .try_get_matches_from([
                "kv-server",
                "run",
                "--id",
                "2",
                "--join",
                "--raft-election",
                "1s",
            ])
            .unwrap();
        let given = settings_from_flags(matches.subcommand_matches("run").unwrap());
        let shown: Vec<_> =
            given.iter().map(|g| (g.setting.name, g.text.as_str(), g.origin.to_string())).collect();
        assert_eq!(
            shown,
            [
                ("node.id", "2", "--id".to_owned()),
                ("node.join", "true", "--join".to_owned()),
                ("raft.election", "1s", "--raft-election".to_owned())
            ]
        );
    }

    #[test]
    fn unknown_flag_suggests_nearest() {
        let error = command()
            .try_get_matches_from(["kv-server", "run", "--raft-electoin", "1s"])
            .unwrap_err();
        assert!(error.to_string().contains("--raft-election"), "{error}");
        assert_eq!(error.exit_code(), 2);
    }
}

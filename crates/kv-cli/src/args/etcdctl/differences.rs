//! The commands and options of etcdctl that have no exact equivalent, and what to use instead.

use super::line::Line;

/// An etcdctl spelling that is refused.
#[derive(Debug)]
pub(in crate::args) struct Difference {
    what: String,
    tip: String,
}

impl Difference {
    pub(super) fn new(what: impl Into<String>, tip: impl Into<String>) -> Self {
        Self { what: what.into(), tip: tip.into() }
    }
}

impl From<Difference> for clap::Error {
    fn from(Difference { what, tip }: Difference) -> Self {
        let text = format!(
            "kvctl differs from etcdctl in '{what}'\n\n  tip: {tip}\n\nFor more information, try '--help'.\n"
        );
        Self::raw(clap::error::ErrorKind::UnknownArgument, text)
    }
}

pub(super) const DELETE_RANGE: &str = r#"to delete a range, pass {"then":[{"op":"delete","from":"KEY","to":"END"}]} to kvctl txn; "to" is optional"#;

/// Commands, with their tips. The first match counts, and a parent stands for all its subcommands.
const COMMANDS: &[(&str, &str)] = &[
    (
        "alarm disarm",
        "alarms clear when their cause is gone; one that was raised through etcd's API needs etcdctl alarm disarm",
    ),
    ("alarm", "kvctl doctor lists the alarms, and what to do about each"),
    ("auth status", "kvctl user list prints a note if authentication is disabled"),
    ("check datascale", "kvctl bench put --keep writes test keys, and kvctl du shows their size"),
    ("check", "kvctl bench put measures throughput and latency, without a verdict"),
    (
        "downgrade",
        "nodes can be downgraded one at a time until the upgrade is finished; kvctl upgrade shows whether it is",
    ),
    (
        "elect",
        "etcdctl elect works with this cluster; to run a command on one machine at a time, use kvctl lock NAME -- COMMAND",
    ),
    ("endpoint hashkv", "kvctl status shows whether all nodes have identical data"),
    (
        "endpoint",
        "kvctl status shows every node; it exits with 0 while the cluster is available, even if a node is down",
    ),
    (
        "lease timetolive",
        "kvctl lease list shows when each lease expires, and kvctl range -o json shows the lease of each key",
    ),
    (
        "make-mirror",
        "etcdctl make-mirror works with this cluster; for a single copy, pipe kvctl export into kvctl import -",
    ),
    (
        "member add",
        "kvctl members add PEER_HOST:PORT/CLIENT_HOST:PORT adds a learner, and kvctl members promote makes it a voter",
    ),
    ("member update", "kvctl members move ID PEER_HOST:PORT/CLIENT_HOST:PORT sets both addresses"),
    ("role get", "kvctl role list shows the permissions of every role"),
    (
        "role grant-permission",
        "kvctl role allow ROLE read|write PREFIX adds a permission and replaces none; run it twice for readwrite, and pass --exact for a single key",
    ),
    (
        "role revoke-permission",
        "kvctl role deny ROLE read|write PREFIX removes one permission; run it twice for readwrite, and pass --exact for a single key",
    ),
    (
        "snapshot status",
        "kvctl snapshot verify FILE checks a snapshot that kvctl has saved; for one from etcdctl, use etcdutl snapshot status",
    ),
    (
        "user get",
        "kvctl user list shows the roles of every user, and kvctl role list their permissions",
    ),
];

/// Options, as the command (empty for any), the names, and the tip.
const OPTIONS: &[(&str, &str, &str)] = &[
    ("", "--auth-jwt-token", "use kvctl login, or put a token into KVCTL_TOKEN"),
    ("", "--debug", "there is no debug log; kvctl doctor diagnoses the cluster"),
    ("", "--dial-timeout", "--timeout limits a whole request, including the time to connect"),
    (
        "",
        "-d --discovery-srv --discovery-srv-name --insecure-discovery",
        "SRV records are not used; list the nodes in --endpoints",
    ),
    ("", "--hex", "-o plain escapes binary data, and -o json encodes it in base64"),
    (
        "",
        "--insecure-skip-tls-verify",
        "certificates are always verified; pass the CA with --tls-ca FILE",
    ),
    ("", "--insecure-transport", "omit it: connections use TLS if you pass --tls-ca FILE"),
    ("", "--keepalive-time --keepalive-timeout", "omit it: keepalives are not configurable"),
    ("", "--max-recv-bytes --max-request-bytes", "omit it: the nodes set the limits on size"),
    (
        "compact",
        "--physical",
        "run kvctl compact REVISION, and then kvctl defrag to erase the history from the files",
    ),
    ("del", "--from-key --range", DELETE_RANGE),
    (
        "del",
        "--prev-kv",
        "to read and delete a key at once, pass the lines 'then get KEY' and 'then del KEY' to kvctl txn",
    ),
    (
        "get",
        "--max-create-rev --max-mod-rev --min-create-rev --min-mod-rev",
        "filter the output of kvctl range -o json by create_revision or mod_revision",
    ),
    (
        "members list",
        "--consistency",
        "omit it; without a leader, kvctl status still shows the nodes",
    ),
    (
        "put",
        "--ignore-lease",
        "--keep-lease keeps the lease, but also creates a key that does not exist",
    ),
    (
        "snapshot restore",
        "--data-dir --wal-dir --name --initial-cluster --initial-cluster-token --initial-advertise-peer-urls --skip-hash-check --bump-revision --mark-compacted",
        "start an empty cluster, and run kvctl snapshot restore FILE, or kvctl import --from-etcd-snapshot FILE for a snapshot from etcdctl",
    ),
    (
        "txn",
        "-i --interactive",
        "kvctl txn reads standard input without prompts, in the syntax that kvctl txn --help describes",
    ),
    ("watch", "-i --interactive", "run one kvctl watch for each key or prefix"),
    ("watch", "--progress-notify", "kvctl watch -o json always prints progress events"),
];

pub(super) fn check_command(command: &str) -> Result<(), Difference> {
    let parent = command.split(' ').next();
    match COMMANDS.iter().find(|(name, _)| *name == command || Some(*name) == parent) {
        Some((_, tip)) => Err(Difference::new(command.escape_debug().to_string(), *tip)),
        None => Ok(()),
    }
}

pub(super) fn check_options(line: &Line) -> Result<(), Difference> {
    for (_, names, tip) in OPTIONS.iter().filter(|it| it.0.is_empty() || it.0 == line.command) {
        if let Some(name) = names.split(' ').find(|name| line.has(name)) {
            return Err(Difference::new(name, *tip));
        }
    }
    Ok(())
}

//! Transcript tests for everything that `kvctl` prints.
//!
//! Each `.md` file here is both documentation and a test. Its ```` ```console ```` blocks run in order, in one shell,
//! against a new four-node cluster, and the output must match the file. `$ ` starts a command and `> ` continues it.
//! Standard error is part of the output, and a non-zero exit code is shown on the last line. Values that vary between
//! runs are replaced with a name in brackets; see [`redactions`]. The addresses of `kv-server dev` (127.0.0.1:3331 and
//! so on) stand for the real addresses of the nodes.
//!
//! After an intended change, run `BLESS=overwrite cargo test -p tests --test kvctl` and review the diff.

mod addresses;
mod applied_settings;
mod apply_conflicts;
#[path = "../../../kv-client/tests/fake/mod.rs"]
mod fake;
mod faulty_nodes;
mod logins;
mod shell;
mod terminal;

use std::{collections::BTreeSet, fs, path::PathBuf};

use kv_server::testing::TestCluster;
use kv_test_client::require;
use snapbox::{Assert, Data, Redactions, data::DataFormat};
use tests::{process::Programs, programs};
use tokio::sync::Semaphore;

use crate::{addresses::Addresses, shell::Shell};

/// Limits the number of concurrent clusters, which compete for CPU time.
static CLUSTER_SLOTS: Semaphore = Semaphore::const_new(4);

/// Defines a test for each transcript, and the list of their names.
macro_rules! transcripts {
    ($($(#[$attribute:meta])* $name:ident)*) => {
        const TRANSCRIPTS: &[&str] = &[$(stringify!($name)),*];
        $(#[tokio::test(flavor = "multi_thread")]
        $(#[$attribute])*
        async fn $name() {
            check(stringify!($name)).await;
        })*
    };
}

transcripts! {
    access apply differences errors examples habits help history imports intent keys layers leases locks members moving ranges snapshots status tour transactions
    upgrade watching
    #[ignore = "slow"] undo
    #[ignore = "needs etcdctl"] etcdctl
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/kvctl")
}

/// Returns the patterns of values that vary between runs, with their placeholders.
fn redactions() -> Redactions {
    let mut redactions = Redactions::new();
    for (name, pattern) in [
        ("[LEASE]", r#""lease":(?<redacted>[1-9]\d*)"#),
        ("[LEASE]", r"\blease (?<redacted>\d+) does not exist"),
        // As etcdctl prints it, padded with spaces to 16 digits.
        ("[ID]", r"\bcluster (?<redacted> *[0-9a-f]{13,16})\b"),
        ("[ID]", r"\b[0-9a-f]{13,16}\b"),
        ("[LOG]", r#"\{"level":"[^\n]*\}"#),
        // The endpoints are tried in turn, so the deadline decides which error is the last.
        ("[PORT]", r"\(\+1\) within 300ms: cannot connect to 127\.0\.0\.1:(?<redacted>[12]):"),
        ("[LEFT]", r#""left_ms":(?<redacted>\d+)"#),
        ("[PROCESS]", r"held by process (?<redacted>\d+)"),
        ("[HOST]", r" on (?<redacted>\S+), requested at"),
        ("[TIME]", r"requested at (?<redacted>[^\s,]+)"),
        ("[TIME]", r"\b\d{4}-\d\d-\d\dT[\d:]{8}\.\d{3}(?:Z|[+-]\d\d:\d\d)"),
        ("[SECONDS]", r#""seconds":(?<redacted>[\d.]+)"#),
        ("[TIME]", r"skipped, in (?<redacted>[\d.]+ s \(\d+ rows/s\))"),
        ("[CLUSTER]", r"\b[0-9a-f]{32}\b"),
        ("[FILE]", r"/\S+/kvctl-edit-\w+"),
        ("[NODE]", r"\bnode (?<redacted>\d) is at"),
        ("[NODE]", r"\bon node (?<redacted>\d)"),
        ("[NODE]", r#""leader":(?<redacted>\d),"term""#),
        ("[ROLE]", r#""role":"(?<redacted>leader|follower)""#),
        ("[STATE]", r#""state":"(?<redacted>connected|broken)""#),
        ("[HASH]", r#""state_hash":"(?<redacted>\w+)""#),
        (
            "[N]",
            r#""(?:term|leader_for_ms|\w+_index|elections|role_changes|(?:connection_)?changes|forwarded)":(?<redacted>\d+)"#,
        ),
    ] {
        let pattern = regex::Regex::new(pattern).unwrap();
        redactions.insert(name, pattern).unwrap();
    }
    redactions
}

/// Runs a transcript against a new cluster, and returns it with the actual output.
async fn replay(name: &str, text: &str, programs: &Programs) -> String {
    let cluster = match name {
        // These start their own clusters.
        "examples" | "tour" => None,
        "habits" | "intent" => Some(TestCluster::start(1).await.unwrap()),
        "status" | "upgrade" => Some(TestCluster::start_before_upgrade(4).await.unwrap()),
        _ => Some(TestCluster::start(4).await.unwrap()),
    };
    let addresses = match &cluster {
        Some(cluster) => Addresses::of(cluster).await,
        None => Addresses::free(),
    };
    let shell = Shell::new(&addresses, programs);
    addresses.documented(&shell.replay(&addresses.real(text)).await)
}

async fn check(name: &str) {
    let _permit = CLUSTER_SLOTS.acquire().await.unwrap();
    let path = directory().join(name).with_extension("md");
    let text = fs::read_to_string(&path).unwrap();
    if name == "etcdctl" {
        require::program(name, "etcd-client");
    }
    let found = replay(name, &text, &programs!()).await;
    Assert::new()
        .action_env("BLESS")
        // Backslashes are not path separators here.
        .normalize_paths(false)
        .redact_with(redactions())
        .eq(found, Data::read_from(&path, Some(DataFormat::Text)));
}

#[test]
fn every_transcript_has_a_test() {
    let files = fs::read_dir(directory()).unwrap().map(|entry| entry.unwrap().path());
    let names: BTreeSet<String> = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
        .collect();
    assert_eq!(names, TRANSCRIPTS.iter().map(ToString::to_string).collect());
}

#[test]
fn help_transcript_covers_every_command() {
    let text = fs::read_to_string(directory().join("help.md")).unwrap();
    let (mut command, mut listed) = (String::new(), BTreeSet::new());
    let mut in_list = false;
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("$ help ") {
            command = format!("{name} ");
        }
        in_list =
            line == "Commands:" || line.ends_with(" commands:") || in_list && !line.is_empty();
        // Continuation lines of a description are indented further.
        let name = line.strip_prefix("  ").and_then(|line| line.split(' ').next());
        if let Some(name) = name.filter(|name| in_list && !["", "help"].contains(name)) {
            listed.insert(format!("$ help {command}{name}"));
        }
    }
    assert!(listed.len() > 25, "the lists were found: {listed:?}");
    listed.retain(|command| !text.lines().any(|line| line == command));
    assert!(listed.is_empty(), "missing: {listed:#?}");
}

/// `example` fails for a command without examples, so this also requires one for each command.
#[test]
fn examples_of_every_command_are_run() {
    let [help, examples] =
        ["help.md", "examples.md"].map(|name| fs::read_to_string(directory().join(name)).unwrap());
    let run: BTreeSet<_> = examples
        .lines()
        .filter_map(|line| Some(line.strip_prefix("$ ")?.split_once("example ")?.1))
        .collect();
    for page in help.split("\n$ help ").skip(1) {
        let command = page.lines().next().unwrap();
        assert!(page.contains("\nExamples:\n  # "), "{command} has no example");
        // A command that needs a subcommand repeats the examples of its subcommands.
        let is_parent = page.contains(&format!("Usage: kvctl {command} <COMMAND>"));
        assert!(is_parent || run.contains(command), "examples.md lacks `example {command}`");
    }
}

#[test]
fn every_variable_of_kvctl_is_read() {
    let help = std::process::Command::new(programs!().kvctl).arg("--help").output();
    let help = String::from_utf8(help.unwrap().stdout).unwrap();
    let words = help.split(|it: char| !it.is_ascii_uppercase() && it != '_');
    let names: Vec<&str> = words.filter(|word| word.starts_with("KVCTL_")).collect();
    assert!(names.len() >= 7, "{help}");
    for name in names {
        let error = kv_client::ClientBuilder::from_vars([(name, "")]).unwrap_err();
        assert_eq!(error.to_string(), format!("{name} is empty"));
    }
}

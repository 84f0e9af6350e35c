//! The output of earlier releases, which programs and scripts rely on.
//!
//! `tests/compat/0.1` holds the transcripts of 0.1.0. Both its `kvctl` and the current one must reproduce them against
//! the current nodes. Tables, the wording of errors and hints, and version numbers may change, warnings may be added, and
//! JSON lines may gain fields. Everything else must match byte for byte.
//!
//! `tests/compat/0.3` holds transcripts of 0.3.0, for its `kvctl` against the nodes under test. `{RELEASE}` and `{LEVEL}` stand
//! for the release and the newest feature level of those nodes.

use std::{fs, path::PathBuf};

use futures::future::join_all;
use kv_server::level::Level;
use regex::Regex;
use snapbox::Assert;
use tests::{
    process::Programs,
    programs,
    releases::{Release, V0_1_0, V0_3_0},
};

use crate::{
    CLUSTER_SLOTS, redactions, replay,
    shell::{Part, parts},
};

fn directory(series: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("compat").join(series)
}

/// Corrected bugs of release 0.1.0: the command, its old output, and the correct output.
const CORRECTED: [(&str, &str, &str); 2] = [
    // Follows the shell's convention; 7 could be the command's own exit code.
    ("$ kvctl lock nightly -- no-such-program\n", "(exit code 7)", "(exit code 127)"),
    // A part of a range must not pass for all of it.
    ("$ kvctl txn next.json\n", "count\t2\n", "more\tjobs/1\\x00\ncount\t2\n"),
];

/// Usage errors of release 0.1.0 that are now accepted as etcdctl's spelling.
const NOW_ACCEPTED: [&str; 1] = ["$ kvctl lease grant 10"];

/// Applies [`CORRECTED`] to an old transcript.
fn corrected(old: &str) -> String {
    CORRECTED.iter().fold(old.to_owned(), |text, (command, wrong, right)| {
        let Some((before, after)) = text.split_once(command) else { return text };
        format!("{before}{command}{}", after.replacen(wrong, right, 1))
    })
}

/// Asserts that `found` matches the old transcript, ignoring the parts that may change.
fn compare(old: &str, found: &str) {
    let redactions = redactions();
    let (expected, found) = comparable(&redactions.redact(old), &redactions.redact(found));
    Assert::new().normalize_paths(false).eq(found, expected);
}

/// Checks the current `kvctl` against the old transcript called `name`, if there is one. Reuses the output of the
/// current transcript if both have the same commands.
pub(crate) async fn check(name: &str, text: &str, found: &str) {
    let Ok(old) = fs::read_to_string(directory("0.1").join(name).with_extension("md")) else {
        return;
    };
    let typed = |text: &str| -> String { parts(text).iter().filter_map(Part::typed).collect() };
    let expected = corrected(&old);
    if typed(&old) == typed(text) {
        compare(&expected, found);
    } else {
        compare(&expected, &replay(name, &old, &programs!()).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs earlier releases"]
async fn kvctl_0_1_output_is_unchanged() {
    replay_with_kvctl_of(V0_1_0, "0.1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs earlier releases"]
async fn kvctl_0_3_output_is_unchanged() {
    replay_with_kvctl_of(V0_3_0, "0.3").await;
}

async fn replay_with_kvctl_of(release: Release, series: &str) {
    let current = programs!();
    let programs = Programs { kvctl: release.programs(&current).kvctl, node: current.node };
    let paths: Vec<PathBuf> =
        fs::read_dir(directory(series)).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(paths.len() >= 10, "the transcripts are there: {paths:?}");
    let programs = &programs;
    join_all(paths.iter().map(async |path| {
        let _permit = CLUSTER_SLOTS.acquire().await.unwrap();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let text = fs::read_to_string(path)
            .unwrap()
            .replace("{RELEASE}", env!("CARGO_PKG_VERSION"))
            .replace("{LEVEL}", &Level::NEWEST.get().to_string());
        let found = replay(name, &text, programs).await;
        eprintln!("{name}");
        compare(&text, &found);
    }))
    .await;
}

/// Strips the parts that may change from both transcripts. Any remaining difference breaks compatibility.
fn comparable(old: &str, new: &str) -> (String, String) {
    let (mut expected, mut found) = (String::new(), String::new());
    for (old, new) in parts(old).iter().zip(&parts(new)) {
        for (part, text) in [(old, &mut expected), (new, &mut found)] {
            part.lines().iter().for_each(|line| text.extend([*line, "\n"]));
        }
        let (Part::Command { lines, printed: old }, Part::Command { printed: new, .. }) =
            (old, new)
        else {
            continue;
        };
        if NOW_ACCEPTED.contains(&lines[0]) {
            continue;
        }
        let is_table = lines.iter().any(|line| line.contains("-o table"));
        let [old, new] = [old, new].map(|printed| stable_lines(printed, is_table));
        for (at, line) in new.iter().enumerate() {
            let same = old.get(at).filter(|old| has_fields_of(line, old));
            found.extend([same.unwrap_or(line), "\n"]);
        }
        old.iter().for_each(|line| expected.extend([*line, "\n"]));
    }
    (expected, found)
}

/// Returns the output lines without tables, error messages, warnings and hints.
fn stable_lines<'a>(printed: &[&'a str], is_table: bool) -> Vec<&'a str> {
    const END_OF_USAGE: &str = "For more information, try '--help'.";
    let mut stable_lines = Vec::new();
    let mut rest = printed.iter();
    while let Some(line) = rest.next() {
        if line.starts_with("error: ") {
            if let Some(end) = rest.as_slice().iter().position(|line| *line == END_OF_USAGE) {
                rest.nth(end);
            }
        } else if !["hint: ", "warning: ", "level ", "condition did not hold", "waiting for lock "]
            .iter()
            .any(|advice| line.starts_with(advice))
            && (!is_table || line.starts_with("(exit code "))
        {
            stable_lines.push(*line);
        }
    }
    stable_lines
}

/// Returns whether a full or partial JSON line has all fields of the old one, in the same order. Messages and versions
/// may differ.
fn has_fields_of(new: &str, old: &str) -> bool {
    const TEXT: &str = r#""(?:[^"\\]|\\.)*""#;
    let message = Regex::new(&format!(r#""(error|hint|version)":{TEXT}"#)).unwrap();
    // A token is a bracket, a named field or a value. A name in brackets is a redacted value.
    let token = Regex::new(&format!(
        r#"{TEXT}:(?:{TEXT}|\[[A-Z]+\]|[^"\[\]{{}},]+)?|{TEXT}|[\[\]{{}}]|[^"\[\]{{}},]+"#
    ))
    .unwrap();
    if !old.starts_with('{') {
        return old == new;
    }
    let [old, new] = [old, new].map(|line| message.replace_all(line, r#""$1":"""#));
    let mut new_tokens = token.find_iter(&new).map(|found| found.as_str());
    token.find_iter(&old).all(|wanted| new_tokens.any(|found| found == wanted.as_str()))
}

#[test]
fn json_may_only_gain_fields_and_reword_messages() {
    let old = r#"{"id":1,"of":{"a":[N]},"list":[{"b":"x, \"y\""}],"error":"no","kind":"k"}"#;
    for (new, holds) in [
        (
            r#"{"id":1,"of":{"a":[N],"new":[{"c":2}]},"list":[{"b":"x, \"y\"","c":2}],"error":"why","kind":"k","z":1}"#,
            true,
        ),
        (&old.replace(r#""id":1"#, r#""id":2"#), false),
        (&old.replace(r#""id":1"#, r#""id":"1""#), false),
        (&old.replace(r#""kind":"k""#, r#""sort":"k""#), false),
        (&old.replace(r#", \"y\""#, ""), false),
        (&old.replace(r#"{"a":[N]}"#, "null"), false),
    ] {
        assert_eq!(has_fields_of(new, old), holds, "{new}");
    }
    assert!(!has_fields_of("put 2", "put 3"), "plain output is the same to the byte");
}

#[test]
fn errors_and_tables_may_change_but_not_exit_codes() {
    let usage = [
        "1 row",
        "error: what",
        "",
        "Usage: kvctl",
        "",
        "For more information, try '--help'.",
        "(exit code 2)",
    ];
    assert_eq!(stable_lines(&usage, false), ["1 row", "(exit code 2)"]);
    let advised =
        ["error: what", "hint: do", "2", "level 1, all nodes know level 2", "(exit code 4)"];
    assert_eq!(stable_lines(&advised, false), ["2", "(exit code 4)"]);
    assert_eq!(stable_lines(&["│ a │", "(exit code 1)"], true), ["(exit code 1)"]);
}

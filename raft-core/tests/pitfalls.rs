//! Keeps `PITFALLS.md` current: every pitfall and scenario has a row, and every test named there exists.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The number of pitfalls and the number of scenarios.
const ROWS: [usize; 2] = [97, 66];

fn crate_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the number of each table row in `text` and the tests in its last column.
fn rows(text: &str) -> Vec<(usize, Vec<String>)> {
    let mut rows = Vec::new();
    for line in text.lines().filter(|line| line.starts_with("| ")) {
        let columns: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let Ok(number) = columns[0].parse() else { continue };
        assert_eq!(columns.len(), 4, "expected a number, two text columns and the tests: {line}");
        let tests = columns[3].split("<br>").map(|test| test.trim().trim_matches('`').to_owned());
        rows.push((number, tests.collect()));
    }
    rows
}

/// Returns whether `text` defines a function `name` with a test attribute.
fn has_test(text: &str, name: &str) -> bool {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let heads = [format!("fn {name}("), format!("async fn {name}(")];
    lines.iter().enumerate().any(|(at, line)| {
        let attributes = lines[..at].iter().rev().take_while(|line| line.starts_with("#["));
        heads.iter().any(|head| line.starts_with(head))
            && attributes.into_iter().any(|it| *it == "#[test]" || it.starts_with("#[tokio::test"))
    })
}

#[test]
fn rows_are_complete_and_name_existing_tests() {
    let text = fs::read_to_string(crate_dir().join("PITFALLS.md")).expect("the tables");
    let (pitfalls, scenarios) = text.split_once("\n# Scenarios\n").expect("both parts");
    let mut files: BTreeMap<String, String> = BTreeMap::new();
    let mut missing = Vec::new();
    for (partition, count) in [pitfalls, scenarios].into_iter().zip(ROWS) {
        let rows = rows(partition);
        let numbers: Vec<usize> = rows.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, (1..=count).collect::<Vec<_>>(), "each once, in order");
        for (number, test) in
            rows.iter().flat_map(|(number, tests)| tests.iter().map(move |test| (number, test)))
        {
            let (file, name) = test.split_once("::").unwrap_or((test, ""));
            let text = files.entry(file.to_owned()).or_insert_with(|| {
                fs::read_to_string(crate_dir().join(Path::new(file))).unwrap_or_default()
            });
            // Every transcript is run by the test of its name.
            let is_transcript = name.is_empty() && file.starts_with("tests/transcripts/");
            if text.is_empty() || !(is_transcript || has_test(text, name)) {
                missing.push(format!("{number}: {test}"));
            }
        }
    }
    assert!(missing.is_empty(), "missing tests:\n{}", missing.join("\n"));
}

#[test]
fn has_test_matches_only_tests() {
    let text = "#[test]\n#[ignore = \"slow\"]\nfn one() {\n}\nfn two() {}\n// fn three() {\n";
    assert!(has_test(text, "one"), "with another attribute between");
    assert!(!has_test(text, "two"), "a helper");
    assert!(!has_test(text, "three"), "a comment");
    assert!(!has_test(text, "on"), "a part of a name");
}

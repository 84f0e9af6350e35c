//! Checks the documentation against the repository: links resolve, referenced files exist, and the folder map is
//! complete.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::{ARROWS, root, shown};

/// Returns the path and text of every document.
fn documents() -> Vec<(PathBuf, String)> {
    fn collect(directory: &Path, depth: usize, found: &mut Vec<(PathBuf, String)>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && depth > 0 {
                collect(&path, depth - 1, found);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path, text));
            }
        }
    }
    let mut found = Vec::new();
    collect(&root(), 0, &mut found);
    for directory in ARROWS.iter().map(|(member, _)| *member).chain(["docs"]) {
        collect(&root().join(directory), usize::MAX, &mut found);
    }
    assert!(found.len() > 20, "only {} documents found", found.len());
    found
}

/// Returns the lines of a Markdown text that are outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the targets of all `[text](target)` links.
fn links(text: &str) -> Vec<&str> {
    let after = prose(text).flat_map(|line| line.split("](").skip(1));
    after.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target).collect()
}

/// Returns the anchors that repository hosts generate for the headings of a text.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for heading in prose(text).filter(|line| line.starts_with('#')) {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        let name: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
        let again = (1..).map(|count| format!("{name}-{count}"));
        let free = [name.clone()].into_iter().chain(again).find(|name| !found.contains(name));
        found.extend(free);
    }
    found
}

#[test]
fn links_resolve() {
    let documents = documents();
    let (mut checked, mut dead) = (0, Vec::new());
    for (path, text) in &documents {
        for link in links(text).into_iter().filter(|link| !link.contains("://")) {
            checked += 1;
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match target {
                "" => path.clone(),
                target => path.parent().unwrap().join(target),
            };
            let exists = match fs::read_to_string(&target) {
                Ok(text) if !anchor.is_empty() => anchors(&text).contains(anchor),
                _ => target.exists(),
            };
            if !exists {
                dead.push(format!("{}: {link}", shown(path)));
            }
        }
    }
    assert!(checked > 50, "only {checked} links found");
    assert_eq!(dead, [""; 0]);
}

#[test]
fn index_lists_every_page_of_the_manual() {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    for (path, _) in documents() {
        let Ok(page) = path.strip_prefix(root().join("docs")) else { continue };
        let page = page.to_str().unwrap();
        let is_exempt = page == "README.md" || page.starts_with("internals/");
        assert!(is_exempt || links(&index).contains(&page), "{page}");
    }
}

#[test]
fn links_and_headings_in_code_are_ignored() {
    let text =
        "# A `b`: c_d\nsee [a](A.md) and [b](B.md#part)\n```\n# x\n[c](C.md)\n```\n## A b c_d\n";
    assert_eq!(links(text), ["A.md", "B.md#part"]);
    assert_eq!(anchors(text), ["a-b-c_d", "a-b-c_d-1"].map(str::to_owned).into());
}

/// Returns the repository-relative paths that appear in inline code.
fn named_files(text: &str) -> Vec<&str> {
    let quoted = prose(text).flat_map(|line| line.split('`').skip(1).step_by(2));
    let is_path = |quoted: &&str| {
        let folder = quoted.split_once('/').map(|(folder, _)| folder);
        let is_ours = |ours| folder == Some(ours);
        (ARROWS.iter().any(|(member, _)| is_ours(*member)) || is_ours("docs"))
            && !quoted.contains([' ', '*'])
    };
    quoted.filter(is_path).collect()
}

#[test]
fn referenced_files_exist() {
    let documents = documents().into_iter().filter(|(path, _)| {
        path.starts_with(root().join("docs")) || path.parent().is_some_and(|it| it == root())
    });
    let (mut checked, mut missing) = (0, Vec::new());
    for (path, text) in documents {
        for name in named_files(&text) {
            checked += 1;
            if !root().join(name).exists() {
                missing.push(format!("{}: {name}", shown(&path)));
            }
        }
    }
    assert!(checked > 50, "only {checked} names found");
    assert_eq!(missing, [""; 0]);
}

/// Returns the repository-relative paths in the folder map.
fn map(text: &str) -> BTreeSet<PathBuf> {
    let (_, map) = text.split_once("## The folders\n\n```text\n").unwrap();
    let (map, _) = map.split_once("```").unwrap();
    let (mut member, mut found) = (PathBuf::new(), BTreeSet::new());
    for line in map.lines() {
        let names = line.trim_start().split("  ").next().unwrap();
        if !line.starts_with(' ') {
            member = PathBuf::from(names);
            found.insert(member.clone());
            continue;
        }
        // All names on a line share the folder of the first one.
        let mut folder = member.clone();
        for name in names.split(", ") {
            let path = folder.join(name);
            folder = path.parent().unwrap().to_owned();
            found.insert(path);
        }
    }
    found
}

#[test]
fn architecture_shows_every_crate() {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let diagram = text.split("```").nth(1).unwrap();
    let shown: BTreeSet<_> = diagram.split([' ', '*', '\n']).collect();
    let mut missing = ARROWS.map(|(member, _)| member.trim_start_matches("crates/")).to_vec();
    missing.retain(|name| !shown.contains(name));
    assert_eq!(
        missing,
        ["workspace-hack", "kv-sim", "kv-test-client", "kv-testbed", "fuzz", "tests"]
    );
}

#[test]
fn folder_map_matches_the_repository() {
    let named = map(&fs::read_to_string(root().join("docs/internals/layout.md")).unwrap());
    let mut wrong: Vec<String> = named
        .iter()
        .filter(|path| !root().join(path).exists())
        .map(|path| format!("{} is gone", path.display()))
        .collect();
    for (member, _) in ARROWS {
        let source = Path::new(member).join("src");
        let entries = fs::read_dir(root().join(&source)).unwrap();
        let folders = entries.map(|entry| entry.unwrap()).filter(|entry| entry.path().is_dir());
        // `bin` folders hold only short entry points, and need not be listed.
        let folders = folders.map(|entry| source.join(entry.file_name()));
        let folders = folders.filter(|folder| !folder.ends_with("bin"));
        for path in folders.chain([PathBuf::from(member)]) {
            if !named.contains(&path) {
                wrong.push(format!("{} is missing", path.display()));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

//! The layering within crates, which the compiler does not check.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use regex::Regex;

use crate::{root, rust_files, tree};

/// Directories whose children must not import each other in a cycle, with their module paths.
const LAYERED: [(&str, &str); 5] = [
    ("crates/kv-state/src", "crate"),
    ("crates/kv-replica/src", "crate"),
    ("crates/kv-node/src", "crate"),
    ("crates/etcd-gateway/src", "crate"),
    ("kv-server/src/server", "crate::server"),
];

type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns the paths that a file names, with `use` trees expanded. Comments and unit tests are skipped.
pub(crate) fn paths(source: &str) -> Vec<String> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: Vec<_> = source.lines().map(|line| line.split("//").next().unwrap()).collect();
    let (code, mut prefixes, mut paths) = (code.join(" "), vec![String::new()], Vec::new());
    for token in Regex::new(r"\w+(::\w+)*(::\{)?|[{}]").unwrap().find_iter(&code) {
        let prefix = prefixes.last().unwrap().clone();
        match token.as_str() {
            "{" => prefixes.push(String::new()),
            "}" if prefixes.len() > 1 => drop(prefixes.pop()),
            tree if tree.ends_with('{') => prefixes.push(prefix + tree.trim_end_matches('{')),
            path => paths.push(prefix + path),
        }
    }
    paths
}

/// Returns the imports between the children of a directory.
fn imports(directory: &str, module: &str) -> Graph {
    let mut graph = Graph::new();
    for file in rust_files() {
        let Ok(relative) = file.strip_prefix(root().join(directory)) else { continue };
        let from = relative.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
        if relative.iter().any(|part| part.to_str().unwrap().contains("test")) {
            continue;
        }
        let paths = paths(&fs::read_to_string(&file).unwrap());
        let targets = paths.iter().filter_map(|path| path.strip_prefix(module)?.split("::").nth(1));
        graph
            .entry(from.to_owned())
            .or_default()
            .extend(targets.filter(|to| *to != from).map(str::to_owned));
    }
    graph
}

/// Returns the nodes that are on a cycle or lead to one.
fn cyclic(mut graph: Graph) -> Graph {
    while let Some(leaf) =
        graph.iter().find(|(_, targets)| targets.iter().all(|to| !graph.contains_key(to)))
    {
        let leaf = leaf.0.clone();
        graph.remove(&leaf);
    }
    graph
}

#[test]
fn folders_have_no_import_cycles() {
    for (directory, module) in LAYERED {
        let graph = imports(directory, module);
        assert!(graph.values().flatten().count() > 5, "{directory}: {graph:?}");
        assert_eq!(cyclic(graph), Graph::new(), "{directory}");
    }
}

#[test]
fn cycle_check_finds_nested_imports_and_cycles() {
    let found = paths("use crate::{a::{B, c::D}, e};\n// crate::f\nfn g() { crate::h::i() }");
    let found: Vec<_> = found.iter().filter(|path| path.starts_with("crate")).collect();
    assert_eq!(found, ["crate::a::B", "crate::a::c::D", "crate::e", "crate::h::i"]);
    let graph = [("a", "b"), ("b", "a"), ("c", "d")]
        .map(|(from, to)| (from.to_owned(), [to.to_owned()].into()));
    assert_eq!(Vec::from_iter(cyclic(graph.into()).into_keys()), ["a", "b"]);
}

#[test]
fn front_ends_use_only_the_service() {
    let front_ends = [
        "crates/etcd-gateway/src",
        "kv-server/src/server/native.rs",
        "kv-server/src/server/http/console",
    ];
    let mut files = rust_files();
    files.retain(|file| front_ends.iter().any(|it| file.starts_with(root().join(it))));
    let mut paths: Vec<_> =
        files.iter().flat_map(|file| paths(&fs::read_to_string(file).unwrap())).collect();
    paths.retain(|path| path.starts_with("kv_node::"));
    assert!(paths.len() > 20, "{paths:?}");
    paths.retain(|path| !path.starts_with("kv_node::service::"));
    assert_eq!(paths, [""; 0]);
}

#[test]
fn replica_and_state_machine_cannot_import_tokio() {
    let packages = tree(&["-p", "kv-replica"]);
    assert!(packages.contains("kv-state"), "{packages:?}");
    for forbidden in ["tokio", "tarpc", "futures", "raft-rpc"] {
        assert!(!packages.contains(forbidden), "kv-replica builds {forbidden}");
    }
}

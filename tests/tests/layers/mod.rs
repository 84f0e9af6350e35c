//! The layering within crates, which the compiler does not check.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::LazyLock,
};

use regex::Regex;

use crate::{ARROWS, root, rust_files, tree};

/// The modules that import each other, by crate. The lists may shrink but not grow.
const CYCLES: [(&str, &str); 6] = [
    // Each rule of Raft is a module with methods of the one state machine.
    (
        "raft-core",
        "apply common config io lease log membership outbox progress quarantine raft recovered role rollback snapshot \
         status types",
    ),
    // The cache holds the blocks that tables read through it, and one iterator merges tables and memtables.
    ("crates/lsm-table", "cache iter memtable platform sstable vfs"),
    // The parts of one exchange.
    ("raft-rpc", "extension handshake refusal"),
    // `Request` and `Response` contain the messages, which contain keys and operations.
    ("crates/kv-types", "access admin backup change_log inspection kv ordered space transaction"),
    // `Client` creates the handles, and each of them holds a client.
    ("kv-client", "admin builder client coordination kv"),
    // The simulated clients run workloads, which draw from the simulation's generator.
    ("crates/kv-sim", "sim workload"),
];

type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns the paths that a file names, with `use` trees expanded. Comments and unit tests are skipped.
pub(crate) fn paths(source: &str) -> Vec<String> {
    static TOKEN: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(?-u)\w+(::\w+)*(::\{)?|[{}]").unwrap());
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: Vec<_> = source.lines().map(|line| line.split("//").next().unwrap()).collect();
    let (code, mut prefixes, mut paths) = (code.join(" "), vec![String::new()], Vec::new());
    for token in TOKEN.find_iter(&code) {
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

/// Returns the imports between the children of a directory, including those through a re-export at its root.
fn imports(directory: &str, module: &str) -> Graph {
    let item = Regex::new(r"(?m-u)^pub (const fn|async fn|struct|enum|trait|type|const|fn) (\w+)");
    let (item, mut graph, mut owners) = (item.unwrap(), Graph::new(), BTreeMap::new());
    for file in rust_files() {
        let Ok(relative) = file.strip_prefix(root().join(directory)) else { continue };
        let from = relative.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
        if relative.to_str().unwrap().contains("test") || from == "lib" {
            continue;
        }
        let source = fs::read_to_string(&file).unwrap();
        owners.extend(item.captures_iter(&source).map(|it| (it[2].to_owned(), from.to_owned())));
        let paths = paths(&source);
        let targets = paths.iter().filter_map(|path| path.strip_prefix(module)?.split("::").nth(1));
        graph.entry(from.to_owned()).or_default().extend(targets.map(str::to_owned));
    }
    owners.retain(|name, _| !graph.contains_key(name));
    for (from, targets) in &mut graph {
        *targets = targets.iter().map(|to| owners.get(to).unwrap_or(to).clone()).collect();
        targets.remove(from);
    }
    graph
}

/// Returns the nodes that are on a cycle.
fn cyclic(graph: &Graph) -> Vec<&str> {
    let reaches_itself = |start: &&String| {
        let (mut reached, mut pending) = (BTreeSet::new(), vec![*start]);
        while let Some(node) = pending.pop() {
            pending.extend(graph.get(node).into_iter().flatten().filter(|to| reached.insert(*to)));
        }
        reached.contains(start)
    };
    graph.keys().filter(reaches_itself).map(String::as_str).collect()
}

#[test]
fn modules_have_no_unlisted_import_cycles() {
    let crates = ARROWS.map(|(member, _)| (member, "src", "crate"));
    let (mut found, mut edges) = (Vec::new(), 0);
    for (member, folder, module) in
        crates.into_iter().chain([("kv-server", "src/server", "crate::server")])
    {
        let graph = imports(&format!("{member}/{folder}"), module);
        edges += graph.values().flatten().count();
        found.push((member, cyclic(&graph).join(" ")));
    }
    assert!(edges > 300, "only {edges} imports found");
    found.retain(|(_, modules)| !modules.is_empty());
    let listed = CYCLES.map(|(member, modules)| (member, modules.to_owned()));
    assert_eq!(BTreeSet::from_iter(found), listed.into());
}

#[test]
fn cycle_check_finds_nested_imports_and_cycles() {
    let found = paths("use crate::{a::{B, c::D}, e};\n// crate::f\nfn g() { crate::h::i() }");
    let found: Vec<_> = found.iter().filter(|path| path.starts_with("crate")).collect();
    assert_eq!(found, ["crate::a::B", "crate::a::c::D", "crate::e", "crate::h::i"]);
    let graph = [("a", "b"), ("b", "a"), ("c", "a"), ("d", "e")]
        .map(|(from, to)| (from.to_owned(), [to.to_owned()].into()));
    assert_eq!(cyclic(&graph.into()), ["a", "b"]);
}

#[test]
fn front_ends_use_only_the_service() {
    let front_ends =
        ["crates/etcd-gateway/src", "kv-server/src/server/native.rs", "crates/kv-console/src"];
    let mut files = rust_files();
    files.retain(|file| front_ends.iter().any(|it| file.starts_with(root().join(it))));
    let mut paths: Vec<_> =
        files.iter().flat_map(|file| paths(&fs::read_to_string(file).unwrap())).collect();
    paths.retain(|path| path.starts_with("kv_node::") || path.starts_with("kv_service::"));
    assert!(paths.len() > 20, "{paths:?}");
    paths.retain(|path| !path.starts_with("kv_service::"));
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

//! Repository conventions as tests: crate layering, dependency trees, module headers, file sizes and documentation.
//!
//! Conventions that only reviewers enforce do not last. Exceptions are listed here with their size, which may shrink
//! but not grow.

// These have nothing to run, so they need no test binary of their own.
mod documents;
mod layers;
mod portability;
mod virtual_time;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The line limit for files that are not in [`LONG_FILES`].
const LINES_MAX: usize = 700;

/// Files that may exceed the limit because they cover a single topic, with their own limits.
const LONG_FILES: [(&str, usize); 1] = [
    // One test for each rule of the paper, in the paper's order.
    ("raft-core/tests/paper.rs", 760),
];

/// The workspace's crates from the bottom up, each with those that it may depend on. Dev-dependencies are exempt.
const ARROWS: [(&str, &[&str]); 29] = [
    ("raft-core", &[]),
    ("crates/lsm-table", &[]),
    ("lsm-store", &["lsm-table"]),
    ("crates/raft-log", &["lsm-store", "raft-core"]),
    ("crates/kv-types", &["raft-core"]),
    ("crates/kv-runtime", &[]),
    ("crates/kv-net", &["kv-runtime", "kv-types", "raft-core"]),
    ("crates/etcd-wire", &["kv-net", "kv-runtime", "kv-types"]),
    ("raft-rpc", &["kv-net", "kv-runtime", "kv-types", "raft-core"]),
    ("kv-client", &["kv-net", "kv-runtime", "kv-types", "raft-core", "raft-rpc"]),
    ("crates/kv-formats", &["kv-types"]),
    ("crates/kv-backup", &["kv-runtime", "kv-client", "kv-formats", "kv-types"]),
    (
        "crates/kv-cli",
        &[
            "kv-runtime",
            "etcd-wire",
            "kv-backup",
            "kv-client",
            "kv-formats",
            "kv-net",
            "kv-types",
            "raft-core",
            "raft-rpc",
        ],
    ),
    ("crates/kv-state", &["kv-types", "lsm-store", "lsm-table", "raft-core"]),
    (
        "crates/kv-replica",
        &["kv-state", "kv-types", "lsm-store", "lsm-table", "raft-core", "raft-log"],
    ),
    (
        "crates/kv-config",
        &["kv-net", "kv-replica", "kv-state", "kv-types", "raft-core", "raft-rpc"],
    ),
    (
        "crates/kv-telemetry",
        &["kv-config", "kv-net", "kv-replica", "kv-runtime", "kv-state", "kv-types", "raft-core"],
    ),
    (
        "crates/kv-node",
        &[
            "kv-config",
            "kv-net",
            "kv-replica",
            "kv-runtime",
            "kv-state",
            "kv-telemetry",
            "kv-types",
            "lsm-store",
            "raft-core",
            "raft-log",
            "raft-rpc",
        ],
    ),
    (
        "crates/kv-service",
        &[
            "kv-config",
            "kv-net",
            "kv-node",
            "kv-replica",
            "kv-runtime",
            "kv-state",
            "kv-telemetry",
            "kv-types",
            "raft-core",
            "raft-rpc",
        ],
    ),
    (
        "crates/etcd-gateway",
        &["etcd-wire", "kv-net", "kv-runtime", "kv-service", "kv-state", "kv-types", "raft-core"],
    ),
    (
        "crates/kv-console",
        &["kv-formats", "kv-net", "kv-runtime", "kv-service", "kv-state", "kv-types", "raft-core"],
    ),
    (
        "crates/etcd-compat",
        &[
            "etcd-wire",
            "kv-client",
            "kv-config",
            "kv-formats",
            "kv-net",
            "kv-node",
            "kv-replica",
            "kv-runtime",
            "kv-service",
            "kv-state",
            "kv-types",
            "lsm-store",
            "raft-core",
        ],
    ),
    (
        "kv-server",
        &[
            "etcd-compat",
            "etcd-gateway",
            "kv-cli",
            "kv-client",
            "kv-config",
            "kv-console",
            "kv-net",
            "kv-node",
            "kv-replica",
            "kv-runtime",
            "kv-service",
            "kv-state",
            "kv-telemetry",
            "kv-types",
            "lsm-store",
            "raft-core",
            "raft-log",
            "raft-rpc",
        ],
    ),
    ("crates/workspace-hack", &["kv-runtime", "kv-types", "lsm-table"]),
    (
        "crates/kv-sim",
        &[
            "kv-config",
            "kv-node",
            "kv-replica",
            "kv-state",
            "kv-types",
            "lsm-store",
            "raft-core",
            "raft-log",
            "raft-rpc",
        ],
    ),
    ("crates/kv-test-client", &["etcd-wire", "kv-runtime", "kv-types", "raft-rpc"]),
    (
        "crates/kv-testbed",
        &[
            "etcd-wire",
            "kv-client",
            "kv-net",
            "kv-node",
            "kv-runtime",
            "kv-server",
            "kv-sim",
            "kv-state",
            "kv-types",
            "lsm-store",
            "raft-core",
        ],
    ),
    ("fuzz", &["etcd-wire", "kv-backup", "kv-cli", "kv-server", "kv-types", "raft-rpc"]),
    (
        "tests",
        &[
            "etcd-wire",
            "kv-cli",
            "kv-client",
            "kv-replica",
            "kv-server",
            "kv-sim",
            "kv-state",
            "kv-test-client",
            "kv-types",
            "lsm-store",
            "raft-core",
            "raft-rpc",
        ],
    ),
];

/// The maximum number of direct dependencies of `raft-core`.
const CORE_DEPENDENCIES_MAX: usize = 5;

/// Packages that `kv-client` must not build.
const NOT_IN_THE_CLIENT: [&str; 10] = [
    "clap",
    "clap_builder",
    "clap_complete",
    "comfy-table",
    "indicatif",
    "console",
    "crossterm",
    "terminal_size",
    "hdrhistogram",
    "zstd",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn manifest(member: &str) -> toml::Table {
    let path = root().join(member).join("Cargo.toml");
    fs::read_to_string(path).unwrap().parse().unwrap()
}

/// Returns the names of a manifest's dependencies in `table`, including target-specific ones.
fn dependencies(manifest: &toml::Table, table: &str) -> BTreeSet<String> {
    let names = |manifest: &toml::Table| -> Vec<String> {
        let found = manifest.get(table).and_then(toml::Value::as_table);
        found.map(|table| table.keys().cloned().collect()).unwrap_or_default()
    };
    let mut all: BTreeSet<String> = names(manifest).into_iter().collect();
    if let Some(targets) = manifest.get("target").and_then(toml::Value::as_table) {
        all.extend(targets.values().filter_map(toml::Value::as_table).flat_map(names));
    }
    all
}

/// Returns every Rust file in the workspace.
fn rust_files() -> Vec<PathBuf> {
    fn collect(directory: &Path, found: &mut Vec<PathBuf>) {
        let mut entries: Vec<PathBuf> =
            fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
        entries.sort();
        for path in entries {
            if path.is_dir() {
                collect(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    for (member, _) in ARROWS {
        for part in ["src", "tests", "benches", "examples"] {
            let directory = root().join(member).join(part);
            if directory.is_dir() {
                collect(&directory, &mut found);
            }
        }
    }
    assert!(found.len() > 50, "only {} files found", found.len());
    found
}

fn shown(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

#[test]
fn every_crate_is_listed() {
    let directories =
        ["", "crates"].into_iter().flat_map(|parent| fs::read_dir(root().join(parent)).unwrap());
    let crates = directories
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.join("Cargo.toml").exists());
    let listed: BTreeSet<String> = ARROWS.iter().map(|(member, _)| (*member).to_owned()).collect();
    assert_eq!(crates.map(|path| shown(&path)).collect::<BTreeSet<_>>(), listed);
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let members: BTreeSet<String> =
        ARROWS.iter().map(|(member, _)| member.trim_start_matches("crates/").to_owned()).collect();
    for (member, allowed) in ARROWS {
        let allowed: BTreeSet<String> = allowed.iter().map(ToString::to_string).collect();
        let manifest = manifest(member);
        for table in ["dependencies", "build-dependencies"] {
            let found: BTreeSet<String> =
                dependencies(&manifest, table).intersection(&members).cloned().collect();
            let beyond: Vec<&String> = found.difference(&allowed).collect();
            assert!(beyond.is_empty(), "{member} depends on {beyond:?} by [{table}]");
        }
    }
}

#[test]
fn internal_crates_say_so_and_are_required_exactly() {
    let workspace = &manifest(".")["workspace"]["dependencies"];
    for (member, _) in ARROWS {
        if member.starts_with("crates/") && member != "crates/raft-log" {
            let header = fs::read_to_string(root().join(member).join("src/lib.rs")).unwrap();
            assert!(header.contains("This crate is internal"), "{member}");
            let required = workspace.get(member.trim_start_matches("crates/"));
            let version = required.and_then(|it| it.get("version")?.as_str());
            assert!(
                version.is_none_or(|it| it.starts_with('=')),
                "{member} is not required exactly"
            );
        }
    }
}

/// Looking for examples takes rustdoc a second or two per crate, so crates without any turn it off.
#[test]
fn no_example_goes_untested() {
    for (member, _) in ARROWS {
        let manifest = manifest(member);
        if manifest.get("lib").and_then(|lib| lib.get("doctest")).is_none() {
            continue;
        }
        for path in rust_files().iter().filter(|it| it.starts_with(root().join(member).join("src")))
        {
            let text = fs::read_to_string(path).unwrap();
            let comments = text.lines().map(str::trim).filter(|line| line.starts_with("//"));
            let mut openings = comments.filter_map(|line| line.split_once("```")).step_by(2);
            let is_rust = |language: &str| ["", "rust", "no_run"].contains(&language);
            assert!(!openings.any(|it| is_rust(it.1)), "{} has `doctest = false`", shown(path));
        }
    }
}

#[test]
fn server_depends_on_client_only_for_cli_and_embed() {
    let manifest = manifest("kv-server");
    let client = &manifest["dependencies"]["kv-client"];
    assert_eq!(client.get("optional").and_then(toml::Value::as_bool), Some(true), "{client}");
    let features = manifest["features"].as_table().unwrap();
    for (feature, parts) in features {
        let enables_client = parts.as_array().unwrap().iter().any(|part| {
            part.as_str().is_some_and(|part| part.trim_start_matches("dep:") == "kv-client")
        });
        assert_eq!(
            enables_client,
            ["cli", "embed"].contains(&feature.as_str()),
            "feature {feature}"
        );
    }
}

#[test]
fn raft_core_has_few_dependencies_and_no_io() {
    let found = dependencies(&manifest("raft-core"), "dependencies");
    assert!(found.len() <= CORE_DEPENDENCIES_MAX, "{found:?}");
    for forbidden in ["tokio", "tarpc", "tracing", "log", "rand", "libc", "rustix"] {
        assert!(!found.contains(forbidden), "raft-core depends on {forbidden}");
    }
    let header = fs::read_to_string(root().join("raft-core/src/lib.rs")).unwrap();
    assert!(header.contains("#![no_std]"), "raft-core could use the clock and files");
}

#[test]
fn store_has_no_network_or_consensus_dependencies() {
    let found = dependencies(&manifest("lsm-store"), "dependencies");
    for forbidden in ["tokio", "tarpc", "raft-core", "raft-rpc", "futures"] {
        assert!(!found.contains(forbidden), "lsm-store depends on {forbidden}");
    }
}

/// Returns the packages that a build with `arguments` links, according to an offline `cargo tree`.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args([
            "tree",
            "--offline",
            "--locked",
            "--prefix",
            "none",
            "--format",
            "{p}",
            "-e",
            "normal",
        ])
        .args(arguments)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo tree: {errors}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn client_has_no_cli_dependencies() {
    let packages = tree(&["-p", "kv-client"]);
    assert!(packages.contains("tarpc"), "the tree is complete: {packages:?}");
    for forbidden in NOT_IN_THE_CLIENT {
        assert!(!packages.contains(forbidden), "kv-client builds {forbidden}");
    }
    let with_tool = tree(&["-p", "kv-server"]);
    assert!(with_tool.contains("clap"), "the list of forbidden packages is about real ones");
}

#[test]
fn minimal_server_has_no_cli_dependencies() {
    let packages = server_tree("server");
    for forbidden in ["clap", "clap_builder", "shlex", "kv-client", "prost", "tonic"] {
        assert!(!packages.contains(forbidden), "kv-server without features builds {forbidden}");
    }
}

/// Returns the packages that `kv-server` needs with only these features.
fn server_tree(features: &str) -> BTreeSet<String> {
    tree(&["-p", "kv-server", "--no-default-features", "--features", features])
}

#[test]
fn each_program_builds_without_the_other() {
    assert!(!server_tree("cli,etcd").contains("kv-cli"), "the server builds kvctl");
    assert!(!server_tree("kvctl,s3").contains("lsm-store"), "kvctl builds the server");
    let both = tree(&["-p", "kv-server"]);
    assert!(both.contains("kv-cli") && both.contains("lsm-store"), "the names are real ones");
}

#[test]
fn s3_client_is_built_only_where_it_is_used() {
    assert!(!server_tree("cli,etcd").contains("object_store"), "the server makes no backups");
    assert!(!server_tree("kvctl").contains("reqwest"), "kvctl without `s3` builds an HTTP client");
    let with = server_tree("s3");
    assert!(with.contains("object_store") && with.contains("reqwest"), "the names are real ones");
}

/// The text of an error is for people. Code that acted on it would make it part of the protocol.
#[test]
fn no_layer_parses_a_message() {
    let parsers = ["starts_with(", "contains(", "strip_prefix(", "split_once("];
    let layers = "kv-types raft-rpc kv-state kv-replica kv-node kv-service etcd-gateway kv-console kv-client";
    let is_checked = |name: &str| {
        layers.split(' ').any(|layer| name.contains(&format!("{layer}/src/")))
            && !name.contains("tests")
    };
    let mut wrong = Vec::new();
    for path in rust_files().iter().filter(|path| is_checked(&shown(path))) {
        let text = fs::read_to_string(path).unwrap();
        for line in text.lines().take_while(|line| *line != "mod tests {") {
            let parses = |field| parsers.iter().any(|it| line.contains(&format!("{field}.{it}")));
            if ["reason", "advice", "alarm"].into_iter().any(parses) {
                wrong.push(format!("{}: {}", shown(path), line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn no_item_is_hidden_or_deprecated() {
    let is_marked =
        |line: &str| ["#[doc(hidden", "#[deprecated"].iter().any(|it| line.trim().starts_with(it));
    let mut files = rust_files();
    files.retain(|path| fs::read_to_string(path).unwrap().lines().any(is_marked));
    assert!(files.is_empty(), "make the item private, or public and documented: {files:#?}");
}

#[test]
fn every_file_has_a_module_header() {
    let without: Vec<String> = rust_files()
        .iter()
        .filter(|path| {
            let text = fs::read_to_string(path).unwrap();
            // A crate's README may be its header.
            let is_readme = |line: &&str| line.starts_with("#![doc = include_str!(");
            let first = text.lines().find(|line| {
                let attribute = line.starts_with("#![") && !is_readme(line);
                !line.trim().is_empty() && !attribute
            });
            !first.is_some_and(|line| {
                is_readme(&line) || (line.starts_with("//! ") && line.len() >= 20)
            })
        })
        .map(|path| shown(path))
        .collect();
    assert!(without.is_empty(), "no module header in: {without:#?}");
}

#[test]
fn files_stay_within_their_line_limits() {
    let listed: BTreeMap<&str, usize> = LONG_FILES.into();
    let mut wrong = Vec::new();
    let mut seen = BTreeSet::new();
    for path in rust_files() {
        let lines = fs::read_to_string(&path).unwrap().lines().count();
        let name = shown(&path);
        match listed.get(name.as_str()) {
            Some(most) => {
                seen.insert(name.clone());
                if lines > *most {
                    wrong.push(format!("{name} has grown from {most} to {lines} lines"));
                }
                if lines <= LINES_MAX {
                    wrong.push(format!("{name} has {lines} lines and need not be listed any more"));
                }
            }
            None if lines > LINES_MAX => {
                wrong.push(format!(
                    "{name} has {lines} lines, at most {LINES_MAX} without a reason"
                ));
            }
            None => {}
        }
    }
    wrong.extend(
        listed.keys().filter(|name| !seen.contains(**name)).map(|name| format!("{name} is gone")),
    );
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn folder_modules_use_mod_rs() {
    let wrong: Vec<String> = rust_files()
        .iter()
        // A folder `NAME` next to `tests/NAME.rs` holds that test's data.
        .filter(|path| !path.parent().is_some_and(|parent| parent.ends_with("tests")))
        .filter(|path| path.with_extension("").is_dir())
        .map(|path| shown(path))
        .collect();
    assert!(wrong.is_empty(), "a file beside a folder of its name: {wrong:#?}");
}

/// Returns the name of the public item that a line declares. Ignores fields, modules and re-exports.
fn public_name(line: &str) -> Option<&str> {
    let mut words = line.strip_prefix("pub ")?.split(' ').peekable();
    let keywords = ["async", "const", "fn", "struct", "enum", "trait", "type"];
    words.next_if(|word| keywords.contains(word))?;
    let rest = words.find(|word| !keywords.contains(word))?;
    rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()
}

/// Returns a file's public items with their documentation. Methods are named `Type::method`.
fn documented_items(text: &str) -> Vec<(String, String)> {
    let (mut owner, mut documentation, mut found) = ("", String::new(), Vec::new());
    for line in text.lines() {
        if let Some(generic) = line.strip_prefix("impl<") {
            owner = generic.split_once("> ").map_or("", |(_parameters, owner)| owner);
        } else if let Some(plain) = line.strip_prefix("impl ") {
            owner = plain;
        }
        let item = line.trim_start();
        if item.is_empty() {
            documentation.clear();
        } else if let Some(more) = item.strip_prefix("///") {
            documentation.extend([more, "\n"]);
        } else if let Some(name) = public_name(item) {
            let owner = owner.split(['<', ' ']).next().unwrap_or_default();
            let is_method = item.len() < line.len();
            let name = if is_method { format!("{owner}::{name}") } else { name.to_owned() };
            found.push((name, std::mem::take(&mut documentation)));
        }
    }
    found
}

/// Returns whether `code` calls `function`, with or without a turbofish.
fn calls(code: &str, function: &str) -> bool {
    [format!("{function}("), format!("{function}::<")].iter().any(|call| code.contains(call))
}

/// Returns the items that have neither their own example nor a link to one that uses them.
fn without_example(items: &[(String, String)]) -> Vec<&str> {
    let example = |wanted: &str| {
        let (_, text) = items.iter().find(|(name, _)| name == wanted)?;
        text.split("```").nth(1)
    };
    let has_example = |(name, documentation): &&(String, String)| {
        let (owner, last) = name.rsplit_once("::").unwrap_or(("", name));
        let link =
            documentation.split_once("[Example](").and_then(|(_, link)| link.split_once(')'));
        let item = |target: &str| {
            let path = target.replace("Self", owner);
            let modules = ["crate::", "super::", "admin::", "transaction::", "typed::"];
            modules.iter().fold(path, |path, module| path.replace(module, ""))
        };
        let linked = link.and_then(|(target, _)| example(&item(target)));
        let is_type = last.starts_with(char::is_uppercase);
        example(name).is_some() || linked.is_some_and(|code| is_type || calls(code, last))
    };
    items.iter().filter(|item| !has_example(item)).map(|(name, _)| name.as_str()).collect()
}

#[test]
fn public_client_items_have_examples() {
    let for_tools = root().join("kv-client/src/tools");
    let mut items: Vec<(String, String)> = rust_files()
        .iter()
        .filter(|path| {
            path.starts_with(root().join("kv-client/src")) && !path.starts_with(&for_tools)
        })
        .flat_map(|path| documented_items(&fs::read_to_string(path).unwrap()))
        .collect();
    let tools = layers::paths(&fs::read_to_string(for_tools.join("mod.rs")).unwrap());
    items.retain(|(name, documentation)| {
        let owner = name.split("::").next();
        let is_for_tools = tools.iter().any(|path| path.rsplit("::").next() == owner);
        !is_for_tools && !documentation.contains("[tools](crate::tools)")
    });
    assert!(items.len() > 100, "only {} items found", items.len());
    assert_eq!(without_example(&items), [""; 0]);
}

#[test]
fn linked_example_must_use_the_item() {
    let text = "
/// A door.
/// ```
/// door.open();
/// ```
pub struct Door;

impl Door {
    /// [Example](Self)
    pub const fn open(&self) {}

    /// [Example](Self)
    pub fn close(&self) {}
}

/// A window. [Example](Door)
#[derive(Debug)]
pub enum Window {}

/// A wall.
pub async fn wall() {}
";
    assert_eq!(without_example(&documented_items(text)), ["Door::close", "wall"]);
}

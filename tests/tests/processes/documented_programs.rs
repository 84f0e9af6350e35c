//! The Rust programs that the last release shows its users must compile with today's crates, after the changelog's steps.

use std::{fmt::Write as _, fs, path::Path, process::Command};

use tests::{programs, releases::V0_7_0};

/// The folders with a program in each file.
const EXAMPLES: [&str; 5] = ["crates/raft-log", "kv-client", "kv-server", "lsm-store", "raft-core"];
/// The programs with several files.
const PROJECTS: [&str; 2] = ["docs/examples/rust", "lsm-store/examples/soak"];
const READMES: [&str; 4] = [".", "kv-client", "kv-server", "lsm-store"];

/// The changelog's upgrade steps, for the calls that these programs make.
const STEPS: [(&str, &str); 7] = [
    (".typed::<", ".keyspace::<String, "),
    ("Snapshot<Value>", "Snapshot<String, Value>"),
    ("String::from_utf8_lossy(&it.key)", "it.key.clone()"),
    (".await?.is_none() {", ".await?.is_applied() == false {"),
    (".watch_holder()", ".watch_holder().await?"),
    (".await?.succeeded", ".await?.is_applied()"),
    (
        "if !taken.succeeded {\n                continue;\n            }",
        "let kv_client::Conditional::Applied(taken) = taken else { continue };",
    ),
];

/// The dependencies as that release declares them. `{ROOT}` stands for this checkout.
const MANIFEST: &str = r#"
[package]
name = "documented"
edition = "2024"

[workspace]

[dependencies]
kv-client = { path = "{ROOT}/kv-client", default-features = false, features = ["tls", "typed"] }
kv-server = { path = "{ROOT}/kv-server", default-features = false, features = ["embed", "testing"] }
lsm-store = { path = "{ROOT}/lsm-store" }
raft-core = { path = "{ROOT}/raft-core" }
raft-log = { path = "{ROOT}/crates/raft-log" }
raft-rpc = { path = "{ROOT}/raft-rpc" }
bytes = "1"
crossbeam-channel = "0.5"
futures = "0.3"
postcard = { version = "1", features = ["use-std"] }
serde = { version = "1", features = ["derive"] }
serde_json = "1"
tarpc = "*"
tempfile = "3"
tokio = { version = "1", features = ["full"] }
"#;

/// Returns the Rust blocks of a page as programs, with the lines that rustdoc would hide.
fn blocks(page: &str) -> impl Iterator<Item = String> {
    page.split("\n```rust").skip(1).map(|rest| {
        let lines = rest.lines().skip(1).take_while(|line| *line != "```");
        let code = Vec::from_iter(lines.map(|line| line.trim_prefix("# "))).join("\n");
        match code.contains("fn main") {
            true => code,
            false => format!("fn main() {{ let _run = || {{\n{code}\n}}; }}"),
        }
    })
}

#[test]
#[ignore = "compiles the libraries again"]
fn programs_of_the_last_release_compile() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let project = programs!().node.ancestors().nth(2).unwrap().join("releases/documented");
    let source = project.join("source");
    V0_7_0.unpack(&source);

    let mut programs = Vec::from(PROJECTS.map(|folder| source.join(folder).join("main.rs")));
    for folder in EXAMPLES {
        let entries = fs::read_dir(source.join(folder).join("examples")).unwrap();
        programs.extend(entries.map(|it| it.unwrap().path()).filter(|path| path.is_file()));
    }
    for folder in READMES.map(|folder| source.join(folder)) {
        let page = fs::read_to_string(folder.join("README.md")).unwrap();
        for (number, code) in blocks(&page).enumerate() {
            let path = folder.join(format!("readme_{number}.rs"));
            fs::write(&path, code).unwrap();
            programs.push(path);
        }
    }
    assert!(programs.len() >= 25, "too few were found: {programs:#?}");

    let shop = fs::read_dir(source.join(PROJECTS[0])).unwrap().map(|it| it.unwrap().path());
    for path in shop.chain(programs.clone()) {
        let code = fs::read_to_string(&path).unwrap();
        if code.contains("kv_client") {
            fs::write(path, STEPS.iter().fold(code, |code, (old, new)| code.replace(old, new)))
                .unwrap();
        }
    }

    let mut manifest = MANIFEST.replace("{ROOT}", root.to_str().unwrap());
    for (number, path) in programs.iter().enumerate() {
        writeln!(manifest, "[[bin]]\nname = \"program-{number}\"\npath = {path:?}").unwrap();
    }
    fs::write(project.join("Cargo.toml"), manifest).unwrap();
    fs::copy(root.join("Cargo.lock"), project.join("Cargo.lock")).unwrap();
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo.args(["check", "--keep-going"]).current_dir(&project).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

//! Runs the programs of the developers' guide against a cluster with TLS and users.

use std::{fs, path::Path, process::Command};

use kv_test_client::require;

use super::{console, follow, page, read, section};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the names of the source files of a language's programs.
fn sources(language: &str, extension: &str) -> Vec<String> {
    let files = fs::read_dir(format!("{REPOSITORY}/docs/examples/{language}")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(extension)).collect()
}

#[test]
fn pages_link_to_every_program() {
    for (language, extension) in [("python", ".py"), ("go", ".go"), ("rust", ".rs")] {
        let text = read(&format!("docs/examples/{language}/README.md"));
        for name in sources(language, extension) {
            assert!(text.contains(&format!("]({name})")), "{name} has no link");
        }
    }
}

#[test]
fn pages_install_the_tested_clients() {
    let requirement = read("docs/examples/python/requirements.txt");
    assert!(read("docs/examples/python/README.md").contains(&format!("pip install {requirement}")));
    let modules = read("tests/conformance/go.mod");
    let client = modules.lines().find(|line| line.contains("etcd/client/v3 ")).unwrap();
    assert!(read("docs/examples/go/README.md").contains(&client.trim().replace(' ', "@")));
}

#[test]
#[ignore = "needs curl, jq and namespaces"]
fn shell() {
    require::program("curl", "curl");
    require::program("jq", "jq");
    let mut all = section("docs/use/applications.md", "Get a cluster and a user");
    all.extend(page("docs/use/shell.md"));
    follow(&all);
}

/// Runs a scenario of `tests/guides/programs.sh`.
fn run_programs(scenario: &str) {
    require::program("jq", "jq");
    let python = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("python").join("bin");
    require::that(python.exists(), "the Python environment that .ci/install creates");
    let directory = tempfile::tempdir().unwrap();
    let go = directory.path().join("shop");
    // Named as files, the sources are built with that module's dependencies, which the linter has compiled.
    let built = Command::new(require::program("go", "golang"))
        .current_dir(format!("{REPOSITORY}/tests/conformance"))
        .args(["build", "-buildvcs=false", "-o"])
        .arg(&go)
        .args(sources("go", ".go").iter().map(|name| format!("../../docs/examples/go/{name}")))
        .output()
        .unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));

    let (python, go, rust) = (python.display(), go.display(), env!("CARGO_BIN_EXE_example-shop"));
    let mut all = section("docs/use/applications.md", "Get a cluster and a user");
    all.extend(console(&format!(
        "$ bash '{REPOSITORY}/tests/guides/programs.sh' {scenario} '{python}' '{go}' '{rust}'"
    )));
    follow(&all);
}

#[test]
#[ignore = "needs Go, Python, jq and namespaces"]
fn programs_fence_and_fail_over() {
    run_programs("failover");
}

#[test]
#[ignore = "needs Go, Python, jq and namespaces"]
fn programs_outlast_their_leases() {
    run_programs("expiries");
}

#[test]
#[ignore = "needs Go, Python, jq and namespaces"]
fn programs_outlast_frozen_nodes() {
    run_programs("outages");
}

//! The rules for the crates that run in virtual time, as far as Clippy cannot check them.

use std::fs;

use crate::{ARROWS, root, rust_files, shown, tree};

#[test]
fn their_lints_include_those_of_the_workspace() {
    let [all, simulated] = [".clippy.toml", ".clippy-simulated.toml"]
        .map(|it| fs::read_to_string(root().join(it)).unwrap());
    assert_eq!(all.lines().find(|line| !simulated.contains(line)), None);
}

/// Clippy cannot tell tokio's macro from `kv_runtime::select`, which expands to it.
#[test]
fn they_select_with_the_seeded_macro() {
    let simulated =
        ARROWS.iter().map(|it| root().join(it.0)).filter(|it| it.join(".clippy.toml").exists());
    let sources = Vec::from_iter(
        simulated.map(|it| it.join(if it.ends_with("kv-server") { "src/server" } else { "src" })),
    );
    assert!(sources.contains(&root().join("crates/kv-node/src")), "{sources:?}");
    for path in rust_files().iter().filter(|path| sources.iter().any(|it| path.starts_with(it))) {
        let text = fs::read_to_string(path).unwrap();
        let mut code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        assert_eq!(code.find(|line| line.contains("tokio::select")), None, "in {}", shown(path));
    }
}

#[test]
fn installed_programs_lack_the_simulation() {
    for (package, is_simulated) in
        [("kv-server", false), ("kv-client", false), ("kv-testbed", true)]
    {
        assert_eq!(tree(&["-p", package]).contains("generator"), is_simulated, "{package}");
    }
}

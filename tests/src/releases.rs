//! The binaries of earlier releases, built from the repository's history.
//!
//! They are built once per target directory, in the `dev` profile, reusing the dependencies that were compiled for the
//! tests. Their own crates are not optimised, because the tests do not need the speed. Set `KV_RELEASES=DIR` to use
//! prebuilt binaries at `DIR/VERSION/kv-server` and `DIR/VERSION/kvctl` instead.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use crate::process::Programs;

/// The stable crates, which are not in `crates/`.
const CRATES: [&str; 5] = ["raft-core", "raft-rpc", "lsm-store", "kv-client", "kv-server"];

/// Dependency declarations of the first release, each with a replacement that has today's features. With different
/// features, these crates and their dependents would be compiled again.
const SAME_FEATURES: [[&str; 2]; 3] = [
    [
        r#"proptest = "1.12""#,
        r#"proptest = { version = "1.12", default-features = false, features = ["std"] }"#,
    ],
    [
        r#"rustix = "1.1""#,
        r#"rustix = { version = "1.1", features = ["param", "rand", "system"] }"#,
    ],
    [r#"zstd = "0.14""#, r#"zstd = { version = "0.14", default-features = false }"#],
];

/// Features of dependencies that the first release does not declare. They are added to a crate that needs nothing else.
const MORE_FEATURES: &str = r#"
[build-dependencies]
syn = "2"

[dev-dependencies]
futures-channel = "0.3"
tokio-util = { version = "0.7", features = ["io"] }
"#;

/// A release that must interoperate with the binaries under test.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// The version number.
    pub number: &'static str,
    /// The commit that was released.
    commit: &'static str,
    /// Edits the manifests in its source directory, so that it reuses today's compiled dependencies.
    align_features: Option<fn(&Path)>,
}

/// The first release.
pub const V0_1_0: Release = Release {
    number: "0.1.0",
    commit: "215fc5260c094f90f3c89a75acd70bfd7529b0de",
    align_features: Some(align_features_of_0_1),
};

/// The first release with TLS, users and etcd's protocol.
pub const V0_3_0: Release = Release {
    number: "0.3.0",
    commit: "11416ffa70512f5785f4fbc34740a7dba46a6974",
    align_features: None,
};

/// The first release with named members, blob files and continuous backups.
pub const V0_4_0: Release = Release {
    number: "0.4.0",
    commit: "d7b03ee9f6d25df9106b2272a3fb9c81ae983943",
    align_features: None,
};

/// The first release with pair quorums, the roll call and incarnations.
pub const V0_5_0: Release = Release {
    number: "0.5.0",
    commit: "a6c5ee21cad76c07db747c5cf4e8fbe862908f58",
    align_features: None,
};

/// The first release with limits and fair writes.
pub const V0_6_0: Release = Release {
    number: "0.6.0",
    commit: "01ce52e9b65cf04fe0bf1d93d0413edf145d3192",
    align_features: None,
};

impl Release {
    /// Returns the release's binaries, building them in the target directory of `current` if necessary.
    ///
    /// # Panics
    /// If they cannot be found or built. The message explains why and how to fix it.
    #[must_use]
    pub fn programs(&self, current: &Programs) -> Programs {
        if let Some(binaries) = env::var_os("KV_RELEASES") {
            let programs = in_directory(&Path::new(&binaries).join(self.number));
            assert!(
                programs.node.exists() && programs.kvctl.exists(),
                "KV_RELEASES is set, but {} or kvctl beside it is missing",
                programs.node.display()
            );
            return programs;
        }
        // TARGET/PROFILE/PROGRAM
        let target = current.node.ancestors().nth(2).expect("cargo has put the program there");
        let (directory, _lock) = lock_directory(target, self.number);
        let programs = in_directory(&directory.join("build/debug"));
        if !(programs.node.exists() && programs.kvctl.exists()) {
            eprintln!("building the programs of release {}", self.number);
            let source = directory.join("source");
            self.unpack(&source);
            self.build(&source, target, &directory.join("build"));
        }
        programs
    }

    /// Extracts the release's sources into `source`.
    fn unpack(&self, source: &Path) {
        if source.exists() {
            fs::remove_dir_all(source).unwrap();
        }
        fs::create_dir_all(source).unwrap();
        let archive = source.with_extension("tar");
        let written = Command::new("git")
            .current_dir(repository())
            .args(["archive", "--format=tar", "-o"])
            .args([archive.as_os_str(), self.commit.as_ref()])
            .output()
            .unwrap();
        assert!(
            written.status.success(),
            "release {} is commit {}, which cannot be taken from this repository: {}\n\
             fetch the whole history (`git fetch --unshallow`), or use prebuilt binaries with KV_RELEASES=DIR",
            self.number,
            self.commit,
            errors(&written)
        );
        let unpacked = Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(source).output();
        let unpacked = unpacked.unwrap();
        assert!(unpacked.status.success(), "tar: {}", errors(&unpacked));
        fs::remove_file(archive).unwrap();
        if let Some(align_features) = self.align_features {
            align_features(source);
        }
        // Today's profile replaces that of the release.
        let path = source.join("Cargo.toml");
        let mut manifest: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        manifest.remove("profile");
        fs::write(path, manifest.to_string()).unwrap();
    }

    fn build(&self, source: &Path, target: &Path, binaries: &Path) {
        let mut build = cargo("build", source, target);
        // Not `--locked`: with our features, some packages in its `Cargo.lock` are unused. The locked versions still
        // apply.
        build.args(["--workspace", "--bin", "kv-server", "--bin", "kvctl"]);
        // Dev-dependencies affect feature resolution, and building an example activates them. All registry dependencies
        // then match those of the tests.
        build.args(["--example", "four_nodes_in_memory"]);
        // The dependencies are optimized as for the tests, but the release's own crates would take too long.
        build.args(profile("test").iter().flat_map(|setting| ["--config", setting]));
        let internal = fs::read_dir(source.join("crates")).into_iter().flatten();
        let internal = internal.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        for name in internal.chain(CRATES.map(str::to_owned)) {
            for setting in ["opt-level=0", "debug=false", "debug-assertions=false"] {
                build.arg("--config").arg(format!("profile.dev.package.{name}.{setting}"));
            }
        }
        run(build.arg("--target-dir").arg(binaries));
    }
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns the directory of a release, and its lock. Concurrent callers wait here, and then find the work done.
fn lock_directory(target: &Path, release: &str) -> (PathBuf, File) {
    let directory = target.join("releases").join(release);
    fs::create_dir_all(&directory).unwrap();
    let lock = File::create(directory.join("lock")).unwrap();
    lock.lock().unwrap();
    (directory, lock)
}

/// Returns a Cargo command for the workspace in `source`, which reuses the compiled dependencies in `target`.
fn cargo(command: &str, source: &Path, target: &Path) -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg(command);
    for setting in profile("dev") {
        cargo.arg("--config").arg(setting);
    }
    // As for this test, whose dependencies it reuses.
    cargo.arg("--config").arg(format!("profile.dev.debug-assertions={}", cfg!(debug_assertions)));
    // Cargo has set these for this test. `ring` watches them, so it would be compiled again, here and then for the tests.
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&*name);
        }
    }
    cargo.current_dir(source).env("CARGO_BUILD_BUILD_DIR", target).env("CARGO_INCREMENTAL", "0");
    cargo
}

fn run(cargo: &mut Command) {
    let output = cargo.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{cargo:?} fails:\n{}", errors(&output));
}

fn align_features_of_0_1(source: &Path) {
    let manifest = source.join("Cargo.toml");
    let mut text = fs::read_to_string(&manifest).unwrap();
    for [named, same] in SAME_FEATURES {
        assert!(text.contains(named), "{}: no {named}", manifest.display());
        text = text.replace(named, same);
    }
    fs::write(manifest, text).unwrap();
    let core = source.join("raft-core/Cargo.toml");
    let text = fs::read_to_string(&core).unwrap();
    // Only its benchmarks need this.
    let text = text.replace("divan.workspace = true\n", "");
    fs::write(core, text.replace("\n[dev-dependencies]\n", MORE_FEATURES)).unwrap();
}

fn in_directory(directory: &Path) -> Programs {
    let [node, kvctl]: [PathBuf; 2] = ["kv-server", "kvctl"].map(|name| directory.join(name));
    Programs { node, kvctl }
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim_end().to_owned()
}

/// Returns one of our profiles as settings for `dev`, so that dependencies are not rebuilt.
fn profile(name: &str) -> Vec<String> {
    fn flatten(at: &str, value: &toml::Value, settings: &mut Vec<String>) {
        let Some(table) = value.as_table() else { return settings.push(format!("{at}={value}")) };
        for (key, value) in table {
            flatten(&format!("{at}.\"{key}\""), value, settings);
        }
    }
    let manifest = repository().join("Cargo.toml");
    let manifest: toml::Table = fs::read_to_string(manifest).unwrap().parse().unwrap();
    let mut settings = Vec::new();
    flatten("profile.dev", &manifest["profile"][name], &mut settings);
    // An environment override applies to both builds, but `--config` would take precedence over it.
    settings.retain(|setting| {
        let name = setting.split('=').next().unwrap().replace('"', "");
        env::var_os(format!("CARGO_{}", name.replace(['.', '-'], "_").to_uppercase())).is_none()
    });
    settings
}

//! The binaries of earlier releases, built from the repository's history.
//!
//! They are built once per target directory, without optimization, because the tests do not need the speed. Each uses the
//! versions in its own `Cargo.lock`, so the releases share compiled dependencies with each other, but not with the tests. Set
//! `KV_RELEASES=DIR` to use prebuilt binaries at `DIR/VERSION/kv-server` and `DIR/VERSION/kvctl` instead.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use crate::process::{Programs, run};

/// An earlier release.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// The version number.
    pub number: &'static str,
    /// The commit that was released.
    commit: &'static str,
}

/// The first release.
pub const V0_1_0: Release =
    Release { number: "0.1.0", commit: "215fc5260c094f90f3c89a75acd70bfd7529b0de" };

/// The first release with TLS, users and etcd's protocol.
pub const V0_3_0: Release =
    Release { number: "0.3.0", commit: "11416ffa70512f5785f4fbc34740a7dba46a6974" };

/// The first release with named members, blob files and continuous backups.
pub const V0_4_0: Release =
    Release { number: "0.4.0", commit: "d7b03ee9f6d25df9106b2272a3fb9c81ae983943" };

/// The first release with pair quorums, the roll call and incarnations.
pub const V0_5_0: Release =
    Release { number: "0.5.0", commit: "a6c5ee21cad76c07db747c5cf4e8fbe862908f58" };

/// The first release with limits and fair writes.
pub const V0_6_0: Release =
    Release { number: "0.6.0", commit: "01ce52e9b65cf04fe0bf1d93d0413edf145d3192" };

/// The first release with standbys, takeovers and writes that create their leases.
pub const V0_7_0: Release =
    Release { number: "0.7.0", commit: "38feb4a2ba0c491d8e0b1ab8645f927a0e78fe76" };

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
            build(&source, &target.join("releases/shared"), &directory.join("build"));
        }
        programs
    }

    /// Builds the release's binaries, and checks their version.
    ///
    /// # Panics
    /// If they cannot be built, or are those of another release.
    pub fn assert_builds(&self, current: &Programs) {
        let version = run(&self.programs(current).node, &["--version"]).stdout;
        let version = String::from_utf8_lossy(&version);
        assert!(version.contains(self.number), "{version}");
    }

    /// Extracts the release's sources into `source`.
    ///
    /// # Panics
    /// If the repository lacks its commit.
    pub fn unpack(&self, source: &Path) {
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
        // Today's profile replaces that of the release. It optimizes only a few hot crates, such as the password hashes.
        let path = source.join("Cargo.toml");
        let mut manifest = read_toml(&path);
        let profiles = read_toml(&repository().join("Cargo.toml")).remove("profile").unwrap();
        let dev = toml::Table::from_iter([("dev".to_owned(), profiles["dev"].clone())]);
        manifest.insert("profile".to_owned(), dev.into());
        fs::write(path, manifest.to_string()).unwrap();
    }
}

/// Builds the programs of the workspace in `source`. Other releases reuse the dependencies in `shared`.
fn build(source: &Path, shared: &Path, binaries: &Path) {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // With `--workspace`, the dependencies would also get the features that only tests need.
    cargo.args(["build", "--locked", "-p", "kv-server", "-p", "kv-client"]);
    cargo.args(["--bin", "kv-server", "--bin", "kvctl", "--target-dir"]).arg(binaries);
    cargo.current_dir(source).env("CARGO_BUILD_BUILD_DIR", shared).env("CARGO_INCREMENTAL", "0");
    // `.ci/run` enables them, to check today's code.
    cargo.env_remove("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS");
    let output = cargo.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{cargo:?} fails:\n{}", errors(&output));
}

fn read_toml(path: &Path) -> toml::Table {
    fs::read_to_string(path).unwrap().parse().unwrap()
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

fn in_directory(directory: &Path) -> Programs {
    let [node, kvctl]: [PathBuf; 2] = ["kv-server", "kvctl"].map(|name| directory.join(name));
    Programs { node, kvctl }
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim_end().to_owned()
}

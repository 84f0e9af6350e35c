//! A preloaded library that gives a node the disk, the address and the resolver of a simulated machine.
//!
//! The library reads its settings from files on every call, so they can change while the node runs.

use std::{
    fs,
    io::Write as _,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use tempfile::NamedTempFile;

/// A sync delay that outlasts any test.
pub const HANG: Duration = Duration::from_secs(86_400);

/// Compiles the library into `directory`, and returns its path.
///
/// # Panics
/// If the C compiler fails.
#[must_use]
pub fn build(directory: &Path) -> PathBuf {
    let (source, library) = (directory.join("shim.c"), directory.join("shim.so"));
    fs::write(&source, include_str!("shim.c")).unwrap();
    let mut command = Command::new("cc");
    let output = command.args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl");
    let output = output.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    library
}

/// A part of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Files {
    /// The Raft log.
    Log,
    /// The files of the state machine.
    Tables,
    /// Every file.
    All,
}

/// The settings of one machine.
#[derive(Debug)]
pub struct Shim(PathBuf);

impl Shim {
    /// Creates the directory for the settings.
    ///
    /// # Panics
    /// If that fails.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        fs::create_dir_all(&directory).unwrap();
        Self(directory)
    }

    /// Returns the variable that a node needs besides `LD_PRELOAD`, as an argument of `env`.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("SHIM_DIRECTORY={}", self.0.display())
    }

    /// Sets the source address of the node's connections.
    pub fn set_address(&self, address: Ipv4Addr) {
        self.set("address", &address.to_string());
    }

    /// Makes the node resolve `name`, which must end with `.test`, to `address`.
    pub fn resolve(&self, name: &str, address: Ipv4Addr) {
        self.set(name, &address.to_string());
    }

    /// Makes each sync of `files` take `delay`, including those in progress. Other files are not delayed.
    pub fn delay_syncs(&self, files: Files, delay: Duration) {
        let part = match files {
            Files::Log => "/raft-log",
            Files::Tables => "/store",
            Files::All => "/",
        };
        self.set("sync", &format!("{}{part}", delay.as_millis()));
    }

    /// Ends all delays.
    pub fn restore_disk(&self) {
        // There may be none.
        drop(fs::remove_file(self.0.join("sync")));
    }

    fn set(&self, name: &str, value: &str) {
        // The library must never see a partial file.
        let mut file = NamedTempFile::new_in(&self.0).unwrap();
        file.write_all(value.as_bytes()).unwrap();
        file.persist(self.0.join(name)).unwrap();
    }
}

//! Feeds arbitrary bytes to the parsers of outside input. `docs/internals/testing.md` explains how to run the targets.
//!
//! Each function panics if it finds a bug, and otherwise returns whether the parser accepted the input.

mod backup;
mod etcd_files;
mod frames;
mod gateway;

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

pub use backup::{backup_files, snapshot_file};
pub use etcd_files::{etcd_database, etcd_wal};
pub use frames::native_frames;
pub use gateway::{grpc_bodies, json_bodies};

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build().unwrap());

/// Reads a file as `kvctl import` does. The first line of the input has the file's name and the options.
pub fn imports(input: &[u8]) -> bool {
    let (arguments, file) = first_line(input);
    kv_cli::parses_as_import(&String::from_utf8_lossy(arguments), file.to_vec())
}

fn first_line(input: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

//! [`PastRepairs`]: the file `REPAIRS`, from which `kvctl doctor` learns of repairs that have left no other trace.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lsm_store::{small_file, vfs::Vfs};
use parking_lot::Mutex;

use super::LOG_TARGET;

pub(crate) const REPAIRS_FILE: &str = "REPAIRS";
const REPAIRS_MAX: usize = 8;
const TEXT_CHARS_MAX: usize = 400;

/// The latest repairs of a node, one per line: the seconds since the Unix epoch, and a description.
#[derive(Debug)]
pub struct PastRepairs {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    writing: Mutex<()>,
}

impl PastRepairs {
    /// Returns the record in `data_dir`.
    #[must_use]
    pub fn new(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Self {
        Self { vfs, path: data_dir.join(REPAIRS_FILE), writing: Mutex::new(()) }
    }

    /// Returns the repairs with their times since the Unix epoch, oldest first. Unreadable ones are skipped.
    #[must_use]
    pub fn read(&self) -> Vec<(Duration, String)> {
        let bytes = small_file::read_bytes(&*self.vfs, &self.path).ok().flatten();
        let parse = |line: &str| {
            let (at, text) = line.split_once(' ')?;
            Some((Duration::from_secs(at.parse().ok()?), text.to_owned()))
        };
        String::from_utf8_lossy(&bytes.unwrap_or_default()).lines().filter_map(parse).collect()
    }

    /// Adds a repair. Blocks on disk I/O. A failure is only logged, since the node works without the record.
    pub fn add(&self, at: Duration, text: &str) {
        let _writing = self.writing.lock();
        let mut all = self.read();
        all.push((at, text.replace('\n', " ").chars().take(TEXT_CHARS_MAX).collect()));
        let latest = all.iter().skip(all.len().saturating_sub(REPAIRS_MAX));
        let lines: Vec<_> = latest.map(|(at, text)| format!("{} {text}\n", at.as_secs())).collect();
        if let Err(error) = small_file::replace(&*self.vfs, &self.path, lines.concat().as_bytes()) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot record a repair");
        }
    }
}

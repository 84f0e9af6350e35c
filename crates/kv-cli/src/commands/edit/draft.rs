//! [`Draft`]: the file that the editor works on.

use std::{fs, io};

use bytes::Bytes;
use tempfile::TempPath;
use tokio::process::Command;

use super::text::as_typed;
use crate::failure::Failure;
use crate::output::narrate;

/// A private file with a value. Once it has been changed, it outlives any failure, including Ctrl-C.
pub(super) struct Draft {
    path: TempPath,
    before: Bytes,
    is_settled: bool,
}

impl Draft {
    pub(super) fn new(before: Bytes) -> Result<Self, Failure> {
        let file = tempfile::Builder::new().prefix("kvctl-edit-").tempfile().map_err(failed)?;
        fs::write(&file, &before).map_err(failed)?;
        Ok(Self { path: file.into_temp_path(), before, is_settled: false })
    }

    /// Runs the editor, and returns the new value.
    pub(super) async fn edit(&mut self) -> Result<Vec<u8>, Failure> {
        let setting = |name| std::env::var_os(name).filter(|it| !it.is_empty());
        let editor = ["KVCTL_EDITOR", "VISUAL", "EDITOR"].into_iter().find_map(setting);
        let mut command = editor.unwrap_or_else(|| "vi".into());
        command.push(" \"$1\"");
        // Use a shell, because the variable may include arguments.
        let mut child = Command::new("sh");
        child.arg("-c").arg(&command).arg("kvctl").arg(&self.path);
        let status = child.status().await.map_err(|error| Failure::io("the editor", error))?;
        if !status.success() {
            narrate(&format!("nothing was stored: the editor ended with {status}"));
            return Err(Failure::No);
        }
        let after = self.read().map_err(failed)?;
        // So that `put --file` would store the same. Rewriting in place could lose the text on a full disk.
        let directory = self.path.parent().unwrap_or(&self.path);
        drop(tempfile::NamedTempFile::new_in(directory).and_then(|exact| {
            fs::write(&exact, &after)?;
            Ok(exact.persist(&self.path)?)
        }));
        Ok(after)
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        fs::read(&self.path).map(|saved| as_typed(&self.before, &saved))
    }

    /// Leaves the file behind, and prints `message` with its path.
    pub(super) fn keep(&mut self, message: &str) {
        self.is_settled = true;
        self.path.disable_cleanup(true);
        narrate(&format!("{message} in {}", self.path.display()));
    }

    pub(super) fn discard(mut self) {
        self.is_settled = true;
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_settled && self.read().is_ok_and(|after| after != self.before) {
            self.keep("for `kvctl put KEY --file`, your text is");
        }
    }
}

fn failed(error: io::Error) -> Failure {
    Failure::io("the file to edit", error)
}

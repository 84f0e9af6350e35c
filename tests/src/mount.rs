//! A small file system that a test can fill.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use kv_test_client::require;

/// A tmpfs that is unmounted on drop.
#[derive(Debug)]
pub struct Mount(PathBuf);

impl Mount {
    /// Mounts a tmpfs.
    ///
    /// # Panics
    /// If that is not permitted.
    #[must_use]
    pub fn new(at: &Path, size: &str) -> Self {
        fs::create_dir_all(at).unwrap();
        let options = format!("size={size}");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(at)
            .stderr(Stdio::null())
            .status();
        let is_mounted = mounted.is_ok_and(|status| status.success());
        require::that(is_mounted, "permission to mount a tmpfs");
        Self(at.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily: an exiting process may still have a file open.
        drop(Command::new("umount").arg("-l").arg(&self.0).status());
    }
}

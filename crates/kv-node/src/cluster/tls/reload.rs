//! Reloads the TLS files when they change. New connections use the new files, unless those are worse than the old.

use std::{os::unix::fs::MetadataExt as _, path::Path, sync::Arc, time::Duration};

use super::{Expected, LOG_TARGET, Loaded, NodeTls, unix_now};
use crate::{base::lifecycle::Lifecycle, cluster::ClusterHandle};

/// The interval at which the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies the contents of a file, behind any symbolic links. The change time cannot be preserved by a copy.
type Stamp = Option<(u64, u64, u64, i64, i64)>;

/// The state of a group of files that are reloaded together.
#[derive(Debug, Default)]
pub(super) struct Watched {
    /// The versions in use.
    stamps: Vec<Stamp>,
    /// The reason why the current versions are not in use.
    pub(super) rejected: Option<String>,
}

impl Watched {
    /// Must be called before the files are read, so that no change is missed.
    pub(super) fn new<'a>(files: impl IntoIterator<Item = &'a Path>) -> Self {
        let stamp = |file: &Path| {
            let it = file.metadata().ok()?;
            Some((it.dev(), it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
        };
        Self { stamps: files.into_iter().map(stamp).collect(), rejected: None }
    }
}

impl NodeTls {
    /// Reloads the files when they change, until the node shuts down.
    pub(crate) async fn watch_files(
        self: Arc<Self>,
        cluster: Arc<ClusterHandle>,
        lifecycle: Arc<Lifecycle>,
    ) {
        loop {
            kv_runtime::select! {
                biased;
                () = lifecycle.winding_down() => return,
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
            }
            let (this, expected) = (Arc::clone(&self), cluster.expected_of_certificate());
            // This only fails if the task panics or the runtime shuts down.
            drop(kv_runtime::spawn_blocking(move || this.reload(&expected)).await);
        }
    }

    /// Each revocation list is reloaded on its own, so that a bad renewal cannot delay a revocation.
    pub(super) fn reload(&self, expected: &Expected) {
        for (group, lists) in self.revocations.iter().enumerate() {
            let Some(lists) = lists else { continue };
            self.refresh(group, Watched::new([lists.file()]), "revocation list", || {
                let closed = lists.reload().map_err(|error| error.to_string())?;
                let file = lists.file().display();
                tracing::info!(target: LOG_TARGET, %file, closed, "reloaded the revocation list");
                Ok(())
            });
        }
        self.refresh(
            self.revocations.len(),
            Watched::new(self.config.files()),
            "certificate",
            || {
                let loaded = Loaded::read(&self.config, self.policy, self.revocations.clone(), &self.trusted);
                let (loaded, now) = (loaded.map_err(|error| error.to_string())?, unix_now());
                let before = self.now.load().problems(self.host_rule, expected, now);
                let mut problems = loaded.problems(self.host_rule, expected, now).into_iter();
                if let Some(problem) = problems.find(|new| {
                    before.iter().all(|old| (old.usage, old.kind) != (new.usage, new.kind))
                }) {
                    return Err(problem.text);
                }
                self.now.store(Arc::new(loaded));
                tracing::info!(target: LOG_TARGET, "new connections use the new certificate");
                let closed = self.now.load().end_distrusted();
                if closed > 0 {
                    tracing::warn!(target: LOG_TARGET, closed, "closed the connections whose CA is no longer trusted");
                }
                Ok(())
            },
        );
    }

    /// Runs `load` if the files of `group` differ from those in use. Rejected files are tried again each time, since a
    /// certificate may become valid later.
    fn refresh(
        &self,
        group: usize,
        current: Watched,
        what: &str,
        load: impl FnOnce() -> Result<(), String>,
    ) {
        let Some(watched) = self.watched.get(group) else { return };
        let is_unchanged = watched.lock().stamps == current.stamps;
        match if is_unchanged { Ok(()) } else { load() } {
            Ok(()) => *watched.lock() = current,
            Err(error) => {
                let text = format!("the new {what} cannot be used: {error}");
                if watched.lock().rejected.replace(text.clone()) != Some(text) {
                    tracing::error!(target: LOG_TARGET, %error, "the new {what} cannot be used; the old one stays");
                }
            }
        }
    }
}

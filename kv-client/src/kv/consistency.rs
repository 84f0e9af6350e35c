//! Read consistency levels, and the revision that session reads depend on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_types::Revision;

/// The consistency of a read: how recent its result must be. Every response includes the revision of the store.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::Consistency;
///
/// let written = kv.put("mode", "on").await?;
/// for how in [
///     Consistency::Linearizable,
///     Consistency::Session,
///     Consistency::AtLeast(written.revision),
///     Consistency::Stale { max_age: Some(Duration::from_secs(10)) },
/// ] {
///     let found = kv.get("mode").consistency(how).await?;
///     println!("{how:?}: {found:?}");
/// }
/// # Ok(()) });
/// ```
#[non_exhaustive]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// Sees every write that was acknowledged, to any client, before the read began.
    #[default]
    Linearizable,
    /// At least as recent as anything that this client or its clones have read or written.
    Session,
    /// At least as recent as this revision; if necessary, the node waits for it.
    AtLeast(Revision),
    /// Reads the node's own copy immediately, however old it is.
    Stale {
        /// Fail with [`ErrorKind::TooStale`](crate::ErrorKind::TooStale) unless the read sees every write that was
        /// acknowledged at least this long ago; `None` for no limit.
        max_age: Option<Duration>,
    },
}

/// The newest revision that this client has seen in any response from the current cluster.
#[derive(Debug, Default)]
pub(crate) struct SeenRevision {
    revision: AtomicU64,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the revision belongs to.
    cluster: AtomicU64,
}

impl SeenRevision {
    pub(crate) fn observe(&self, revision: Revision, cluster: u64) {
        self.forget_others(cluster);
        // Load first, so that responses with an older revision do not take the cache line for writing.
        if self.revision.load(Ordering::Relaxed) < revision.0 {
            self.revision.fetch_max(revision.0, Ordering::Relaxed);
        }
    }

    /// Resets the revision if the cluster was replaced.
    fn forget_others(&self, cluster: u64) {
        if self.cluster.load(Ordering::Acquire) < cluster {
            self.revision.store(0, Ordering::Relaxed);
            self.cluster.fetch_max(cluster, Ordering::Release);
        }
    }

    /// Converts `consistency` to its wire form.
    pub(crate) fn resolve(&self, consistency: Consistency, cluster: u64) -> kv_types::Consistency {
        self.forget_others(cluster);
        match consistency {
            Consistency::Linearizable => kv_types::Consistency::Linearizable,
            Consistency::Session => {
                kv_types::Consistency::AtLeast(Revision(self.revision.load(Ordering::Relaxed)))
            }
            Consistency::AtLeast(revision) => kv_types::Consistency::AtLeast(revision),
            Consistency::Stale { max_age } => kv_types::Consistency::stale(max_age),
        }
    }
}

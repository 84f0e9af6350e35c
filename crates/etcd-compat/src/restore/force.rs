//! `--force-new-cluster`: `kv-server recover`, in place.
//!
//! etcd drops all other members at every start with this flag, so a flag that is left on splits a cluster that has grown again.
//! Here it takes effect once: a marker file disables it until the node has started without it.

use std::{io, path::Path, sync::Arc, time::UNIX_EPOCH};

use kv_replica::{describe_recovery, recover_in_place};
use lsm_store::{
    small_file,
    vfs::{RealVfs, Vfs, create_dir_durable},
};

use super::record::remove;

const LOG_TARGET: &str = "kv_server::cli::etcd::restore::force";

pub(crate) const MARKER: &str = "FORCED";

/// Applies the flag to `dir`. `is_formatted` tells whether it holds a node.
pub(super) fn apply(dir: &Path, is_forced: bool, is_formatted: bool) -> io::Result<()> {
    let marker = dir.join(MARKER);
    if !is_forced {
        return remove(dir, MARKER);
    }
    if is_formatted && marker.try_exists()? {
        tracing::warn!(target: LOG_TARGET,
            "ignoring --force-new-cluster, which has already taken effect: remove the flag; to force a new cluster again, \
             delete {}",
            marker.display()
        );
        return Ok(());
    }
    if is_formatted {
        let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let recovery = recover_in_place(&vfs, dir, kv_runtime::entropy(), now);
        let recovery = describe_recovery(&recovery.map_err(io::Error::other)?);
        tracing::warn!(target: LOG_TARGET, "forced a new cluster with this node as its only member; {recovery}");
    }
    create_dir_durable(&RealVfs, dir)?;
    small_file::replace(&RealVfs, &marker, b"").map_err(io::Error::other)
}

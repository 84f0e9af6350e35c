//! [`FormerLog`]: decides whether a removed node may delete its data when it joins again.
//!
//! A removal proves nothing about that data: the majority that removed the node may have been restored from images.

use std::{path::Path, sync::Arc};

use kv_state::{identity::Identity, level::Level};
use lsm_store::vfs::{Vfs, VfsLock};
use raft_core::LogPos;
use raft_log::parts::{LogOptions, open};

use crate::{config::StorageConfig, directories::LOG_DIR};

/// What the log of a removed node holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FormerLog {
    /// Its last position, unless it is damaged or has lost entries that the engine may have.
    pub end: Option<LogPos>,
    /// Whether it includes the removal, and so matched the log of the leader that removed the node.
    has_removal: bool,
}

impl FormerLog {
    pub(super) fn read(vfs: &Arc<dyn Vfs>, dir: &Path, lock: &Arc<dyn VfsLock>) -> Option<Self> {
        let identity = Identity::read(&**vfs, dir, Level::NEWEST).ok()??;
        let options = LogOptions {
            store_id: identity.store_id(LOG_DIR),
            segment_bytes: StorageConfig::default().log_segment_bytes,
            epoch_seed: 0,
            bootstrap: None,
            helper: false,
        };
        let log = open(Arc::clone(vfs), &dir.join(LOG_DIR), options, Arc::clone(lock)).ok()??;
        let state = Some(log.state).filter(|it| it.quarantine.is_none())?;
        let has_removal =
            state.memberships.last().is_some_and(|it| it.1.is_removed(identity.node_id));
        Some(Self { end: Some(state.last), has_removal })
    }

    /// Returns whether the cluster has all of it, given the members' [verdicts](raft_core::Raft::has_committed) on its end.
    #[must_use]
    pub fn is_redundant(&self, verdicts: &[bool]) -> bool {
        // A member that lags may deny what the others confirm.
        verdicts.contains(&true) || self.has_removal && verdicts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_removal_counts_only_if_no_member_can_tell() {
        let is_redundant = |has_removal, verdicts: &[bool]| {
            FormerLog { end: Some(LogPos::default()), has_removal }.is_redundant(verdicts)
        };
        assert!(is_redundant(false, &[false, true]) && is_redundant(true, &[]));
        assert!(!is_redundant(false, &[]) && !is_redundant(true, &[false]));
    }
}

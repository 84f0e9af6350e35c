//! Removes obsolete segments, from any thread, concurrently with the writer.

use std::sync::{Arc, OnceLock};

use lsm_table::error::Result;

use super::maintenance::{Maintenance, Removal};
use super::reader::Shared;
use super::syncer::check_alive;

/// Removes segments of a journal. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SegmentRemover {
    pub(super) shared: Arc<Shared>,
    pub(super) maintenance: Arc<Maintenance>,
    pub(super) poison: Arc<OnceLock<String>>,
}

impl SegmentRemover {
    /// See [`Journal::remove_segments_below`](super::Journal::remove_segments_below).
    pub(crate) fn remove_below(&self, segment: u64) -> Result<u64> {
        check_alive(&self.poison)?;
        let (oldest_kept, after) = self.shared.kept_from(segment);
        let mut removed = 0;
        while let Some(path) = self.shared.forget_oldest_below(oldest_kept) {
            self.maintenance.remove(Removal { path, after: after.clone() })?;
            removed += 1;
        }
        Ok(removed)
    }

    /// Returns the number of the oldest segment, or 0 if there is none.
    pub(crate) fn oldest_segment(&self) -> u64 {
        self.shared.oldest()
    }
}

//! Removes the segments of a store's log that a restart does not need.

use std::collections::BTreeMap;
use std::sync::Arc;

use lsm_table::error::Result;
use parking_lot::Mutex;

use crate::journal::SegmentRemover;

/// Removes segments whose batches are all in tables, after every flush. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct WalPruner {
    /// The number of the last batch in each segment.
    segments: Arc<Mutex<BTreeMap<u64, u64>>>,
    remover: SegmentRemover,
}

impl WalPruner {
    /// Creates a pruner. `segments` maps each existing segment to the number of its last batch.
    pub(crate) fn new(segments: BTreeMap<u64, u64>, remover: SegmentRemover) -> Self {
        Self { segments: Arc::new(Mutex::new(segments)), remover }
    }

    /// Records that `last` is now the last batch of `segment`.
    pub(crate) fn appended(&self, segment: u64, last: u64) {
        self.segments.lock().insert(segment, last);
    }

    /// Removes the segments that are not needed once tables hold the batches up to `durable`.
    ///
    /// # Errors
    /// `Io`, which poisons the log; `Poisoned`.
    pub(crate) fn prune(&self, durable: u64) -> Result<()> {
        let mut segments = self.segments.lock();
        // A segment that has a successor is in the map with its last batch.
        let first_kept = first_needed(&segments, durable).unwrap_or(u64::MAX);
        self.remover.remove_below(first_kept)?;
        let oldest = self.remover.oldest_segment();
        segments.retain(|segment, _| *segment >= oldest);
        Ok(())
    }
}

/// Returns the first segment with a batch above `durable`, given each segment's last batch.
fn first_needed(segments: &BTreeMap<u64, u64>, durable: u64) -> Option<u64> {
    segments.iter().find(|(_, last)| **last > durable).map(|(segment, _)| *segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_needed_until_last_batch_is_flushed() {
        let segments = BTreeMap::from([(3, 10), (4, 20), (6, 30)]);
        assert_eq!(first_needed(&segments, 9), Some(3), "batch 10 is not in tables");
        assert_eq!(first_needed(&segments, 10), Some(4), "all of segment 3 is");
        assert_eq!(first_needed(&segments, 29), Some(6), "batch 30 is not");
        assert_eq!(first_needed(&segments, 30), None, "everything is");
    }
}

//! [`Retired`]: removes unused checkpoints at a limited rate.
//!
//! After a long transfer, a checkpoint may be the last owner of gigabytes. Freeing them at once stalls the log's syncs
//! on file systems that discard freed blocks, and with them every write.

use std::{collections::VecDeque, time::Duration};

use kv_state::LiveStore;
use lsm_store::{Checkpoint, SnapshotTable};
use raft_core::Micros;

/// The amount after which removal pauses.
const STEP_BYTES: u64 = 16 << 20;

/// The rate of removal, which is that of the engine's own obsolete tables.
const BYTES_PER_SECOND: u64 = 256 << 20;

/// The checkpoints that await removal. Whatever cannot be removed is left to the next start.
#[derive(Debug, Default)]
pub(super) struct Retired {
    /// Each checkpoint, with the remaining tables that only it refers to.
    queue: VecDeque<(Checkpoint, Vec<SnapshotTable>)>,
    resumes_at: Micros,
}

impl Retired {
    pub(super) fn push(&mut self, now: Micros, store: &LiveStore, checkpoint: Checkpoint) {
        let replaced = store.now().replaced_tables(&checkpoint);
        self.queue.push_back((checkpoint, replaced));
        self.resumes_at = self.resumes_at.max(now);
    }

    /// Returns when to call [`Retired::remove_due`].
    pub(super) fn deadline(&self) -> Option<Micros> {
        (!self.queue.is_empty()).then_some(self.resumes_at)
    }

    /// Removes as much as the rate allows.
    pub(super) fn remove_due(&mut self, now: Micros) {
        if self.deadline().is_some_and(|due| due <= now) {
            let micros = self.remove(STEP_BYTES).saturating_mul(1_000_000) / BYTES_PER_SECOND;
            self.resumes_at = now.after(Duration::from_micros(micros));
        }
    }

    pub(super) fn remove_all(&mut self) {
        self.remove(u64::MAX);
    }

    /// Removes files until `bytes` are freed or none is left. Returns the bytes freed.
    fn remove(&mut self, bytes: u64) -> u64 {
        let mut freed = 0;
        while freed < bytes
            && let Some((checkpoint, mut replaced)) = self.queue.pop_front()
        {
            if let Some(table) = replaced.pop() {
                let _removed_later = checkpoint.remove_table(table.uid).is_err();
                freed += table.len;
                self.queue.push_front((checkpoint, replaced));
            } else {
                let _removed_later = checkpoint.remove().is_err();
            }
        }
        freed
    }
}

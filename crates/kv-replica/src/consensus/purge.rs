//! Removes every entry that is in the log now, so that deleted values leave the disk.
//!
//! ```text
//! start a new segment ─► apply and flush what precedes it ─► the core compacts that far ─► remove the older segments
//! ```

use std::time::Duration;

use kv_state::jobs::ApplyJob;
use raft_core::{LogIndex, Micros};
use raft_log::LogJob;

use super::Consensus;
use crate::io::Outputs;

const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// A purge in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Purge {
    upto: LogIndex,
    is_rolled: bool,
    /// The time of the next flush, and the pause after it. Only a later job reports that a flush has finished.
    flush_at: Micros,
    pause: Duration,
}

impl<W> Consensus<W> {
    /// Handles [`ReplicaInput::PurgeLog`](crate::ReplicaInput::PurgeLog).
    pub(super) fn begin_purge(&mut self, now: Micros) {
        let upto = self.raft.status().last.index;
        self.raft.compact_eagerly(upto);
        self.purge = Some(Purge { upto, is_rolled: false, flush_at: now, pause: FIRST_PAUSE });
    }

    /// Takes the next step. Call it before the core's effects are performed, since they may append entries.
    pub(super) fn continue_purge(&mut self, now: Micros, out: &mut Outputs<W>) {
        let Some(purge) = &mut self.purge else { return };
        if !std::mem::replace(&mut purge.is_rolled, true) {
            out.log.push(LogJob::Roll);
        }
        if now < purge.flush_at {
            return;
        }
        (purge.flush_at, purge.pause) = (now.after(purge.pause), purge.pause.saturating_mul(3) / 2);
        let base = self.raft.status().base;
        if base.index >= purge.upto && self.applied.durable >= base.index {
            // The core may have compacted that far before there was a new segment.
            out.log.push(LogJob::Compact { upto: base });
            self.purge = None;
        } else if (self.applied.durable.next()..=self.applied.index).contains(&purge.upto) {
            out.apply.push(ApplyJob::Flush);
        }
    }

    /// Returns when the next step is due.
    pub(super) fn purge_deadline(&self) -> Option<Micros> {
        self.purge.map(|purge| purge.flush_at)
    }
}
